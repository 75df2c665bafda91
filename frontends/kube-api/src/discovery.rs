//! The documents that describe the server: its version, resources and schemas.

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::{self, Response};
use crate::{scale, versions};
use http::StatusCode;
use rswarm_kubernetes::resource::{ALL, KindSupport, Resource, group_of};
use rswarm_kubernetes::schema;
use serde_json::{Map, Value, json};

/// The minor version of Kubernetes whose API this follows.
const MINOR_VERSION: &str = "34";
const OPENAPI_V2_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// The resources and subresources without stored objects: API version, name, kind, whether it has a namespace, verbs.
#[rustfmt::skip]
const VIRTUAL_RESOURCES: &[(&str, &str, &str, bool, &str)] = &[
    ("v1", "pods/attach", "PodAttachOptions", true, "create get"),
    ("v1", "pods/exec", "PodExecOptions", true, "create get"),
    ("v1", "pods/log", "Pod", true, "get"),
    ("v1", "pods/portforward", "PodPortForwardOptions", true, "create get"),
    ("authentication.k8s.io/v1", "selfsubjectreviews", "SelfSubjectReview", false, "create"),
    ("authorization.k8s.io/v1", "selfsubjectaccessreviews", "SelfSubjectAccessReview", false, "create"),
    ("authorization.k8s.io/v1", "selfsubjectrulesreviews", "SelfSubjectRulesReview", false, "create"),
    ("metrics.k8s.io/v1beta1", "nodes", "NodeMetrics", false, "get list"),
    ("metrics.k8s.io/v1beta1", "pods", "PodMetrics", true, "get list"),
];

/// The kinds that `kubectl get all` lists.
const CATEGORY_ALL: &str = "Pod Service ReplicationController Deployment StatefulSet DaemonSet ReplicaSet Job CronJob HorizontalPodAutoscaler";

pub(crate) fn serve(call: &Call) -> Result<Response> {
    let mut served = api_versions().into_iter();
    let document = match call.path.as_str() {
        "healthz" | "livez" | "readyz" => return Ok(response::bytes(StatusCode::OK, "text/plain", "ok")),
        "version" => Some(json!({
            "major": "1", "minor": MINOR_VERSION,
            "gitVersion": format!("v1.{MINOR_VERSION}.0+rswarm-{}", env!("CARGO_PKG_VERSION")),
            "platform": if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" },
            "gitCommit": "", "gitTreeState": "", "buildDate": "", "goVersion": "", "compiler": "rustc",
        })),
        "api" => Some(json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []})),
        "apis" => {
            let groups: Vec<Value> = served
                .filter(|it| *it != versions::AUTOSCALING_V1)
                .filter_map(|it| group(group_of(it)))
                .collect();
            Some(json!({"apiVersion": "v1", "kind": "APIGroupList", "groups": groups}))
        }
        "openapi/v2" => {
            return Ok(response::bytes(StatusCode::OK, OPENAPI_V2_TYPE, schema::OPENAPI_V2_PROTOBUF));
        }
        "openapi/v3" => {
            let entry =
                |path: String| (path.clone(), json!({"serverRelativeURL": format!("/openapi/v3/{path}")}));
            let stored = served.filter(|version| {
                *version != versions::EVENTS_V1 && versions::resources(version).next().is_some()
            });
            Some(json!({"paths": Map::from_iter(stored.map(path_of).map(entry))}))
        }
        path => match path.strip_prefix("openapi/v3/") {
            Some(path) => served.find(|it| path_of(it) == path).and_then(schema::openapi_v3),
            None => served
                .find(|it| path_of(it) == path)
                .map(resource_list)
                .or_else(|| group(path.strip_prefix("apis/")?)),
        },
    };
    Ok(response::json(StatusCode::OK, &document.ok_or_else(ApiError::unknown_path)?))
}

/// The verbs that a resource supports.
pub(crate) fn verbs(resource: &Resource) -> &'static str {
    match resource.handling {
        KindSupport::Applied | KindSupport::Ignored(_) => {
            "create delete deletecollection get list patch update watch"
        }
        _ if resource.kind == "Node" => "get list patch update watch",
        KindSupport::Derived | KindSupport::Rejected(_) => "get list watch",
    }
}

/// All groups and versions, in order of preference.
fn api_versions() -> Vec<&'static str> {
    let mut versions = Vec::new();
    for version in ALL
        .iter()
        .map(|it| it.api_version)
        .chain([versions::AUTOSCALING_V1, versions::EVENTS_V1])
        .chain(VIRTUAL_RESOURCES.iter().map(|it| it.0))
    {
        if !versions.contains(&version) {
            versions.push(version);
        }
    }
    versions
}

fn path_of(api_version: &str) -> String {
    format!("{}/{api_version}", if api_version.contains('/') { "apis" } else { "api" })
}

fn group(name: &str) -> Option<Value> {
    let version =
        |it: &str| Some(json!({"groupVersion": it, "version": it.strip_prefix(name)?.strip_prefix('/')?}));
    let versions: Vec<Value> = api_versions().into_iter().filter_map(version).collect();
    Some(
        json!({"apiVersion": "v1", "kind": "APIGroup", "name": name, "preferredVersion": versions.first()?, "versions": versions}),
    )
}

fn resource_list(api_version: &str) -> Value {
    let entry = |name: &str, kind: &str, is_namespaced: bool, verbs: &str| json!({"name": name, "singularName": "", "kind": kind, "namespaced": is_namespaced, "verbs": Vec::from_iter(verbs.split(' '))});
    let mut entries = Vec::new();
    for resource in versions::resources(api_version) {
        let mut main = entry(resource.plural, resource.kind, resource.is_namespaced, verbs(resource));
        main["singularName"] = resource.kind.to_lowercase().into();
        main["shortNames"] = resource.short_name.split_whitespace().collect();
        main["categories"] =
            CATEGORY_ALL.split(' ').filter(|it| *it == resource.kind).map(|_| "all").collect();
        entries.push(main);
        let (kind, group, verbs) = match resource.kind {
            "Pod" => ("Eviction", "policy", "create"),
            _ if scale::is_scalable(resource) => ("Scale", "autoscaling", "get patch update"),
            _ => continue,
        };
        let mut subresource =
            entry(&format!("{}/{}", resource.plural, kind.to_lowercase()), kind, true, verbs);
        subresource["group"] = group.into();
        subresource["version"] = "v1".into();
        entries.push(subresource);
    }
    entries.extend(
        VIRTUAL_RESOURCES.iter().filter(|it| it.0 == api_version).map(|it| entry(it.1, it.2, it.3, it.4)),
    );
    json!({"apiVersion": "v1", "kind": "APIResourceList", "groupVersion": api_version, "resources": entries})
}
