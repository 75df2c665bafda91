//! `metrics.k8s.io`, for `kubectl top` and k9s. Nodes measure whole tasks, so a Pod's usage is reported for its first
//! container.

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::filter::Filter;
use crate::response::{self, Response};
use http::{Method, StatusCode};
use rswarm_control::model::{Observed, namespace_of};
use rswarm_formats::short::format_rfc3339;
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::status;
use rswarm_proto::v1 as pb;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

pub(super) const API_VERSION: &str = "metrics.k8s.io/v1beta1";

pub(super) async fn serve(call: &mut Call) -> Result<Response> {
    let resource =
        ["Pod", "Node"].into_iter().filter_map(Resource::for_kind).find(|it| it.plural == call.target.plural);
    let resource =
        resource.filter(|_| call.target.subresource.is_empty()).ok_or_else(ApiError::unknown_path)?;
    if call.method != Method::GET || call.flag("watch") {
        return Err(ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "metrics support only get and list"));
    }
    let state = call.view().await?;
    let filter = Filter::new(call)?;
    let is_pod = resource.is_namespaced;
    let request = pb::UsageRequest {
        nodes: Vec::new(),
        ask: Some(pb::UseRequest { tasks: is_pod, ..Default::default() }),
    };
    // Resource usage, keyed by node ID or task ID.
    let mut measured = BTreeMap::new();
    for node in call.client.diagnostics.usage(request).await?.into_inner().nodes {
        call.warnings.extend(
            (!node.problem.is_empty())
                .then(|| format!("no metrics from node {}: {}", node.node, node.problem)),
        );
        let usage = node.r#use.unwrap_or_default();
        measured.extend(usage.each.into_iter().chain(usage.machine.map(|used| (node.node, used))));
    }
    let usage = |id: String| {
        let used: &pb::Used = measured.get(&id)?;
        Some(
            json!({"cpu": format!("{}n", used.nano_cpus), "memory": format!("{}Ki", used.memory_bytes / 1024)}),
        )
    };
    let running = state
        .tasks()
        .filter(|task| is_pod && matches!(task.observed, Observed::Starting | Observed::Running));
    let tasks: BTreeMap<_, _> = running
        .map(|task| ((namespace_of(&task.service_name).to_owned(), status::pod_name(&state, task)), task))
        .collect();
    let kind = format!("{}Metrics", resource.kind);
    let name = &call.target.name;
    let now = format_rfc3339(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64);
    let render = |object: &Object| {
        let (key, value) = if is_pod {
            let task = tasks.get(&(object.namespace().to_owned(), object.name().to_owned()))?;
            (
                "containers",
                json!([{"name": status::container_name(&task.spec, 0), "usage": usage(task.id.to_string())?}]),
            )
        } else {
            ("usage", usage(status::find_node(&state, object.name())?.id.to_string())?)
        };
        let metadata =
            json!({"name": object.name(), "namespace": object.namespace(), "labels": object.labels()});
        Some(
            json!({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "timestamp": now, "window": "1s", key: value}),
        )
    };
    let objects = status::list(&state, resource, call.target.namespace.as_deref());
    let body = if name.is_empty() {
        let items: Vec<Value> = objects.iter().filter(|it| filter.matches(it)).filter_map(render).collect();
        json!({"apiVersion": API_VERSION, "kind": format!("{kind}List"), "metadata": {}, "items": items})
    } else {
        objects
            .iter()
            .find(|it| it.name() == name)
            .and_then(render)
            .ok_or_else(|| ApiError::not_found(&kind, name))?
    };
    Ok(response::json(StatusCode::OK, &body))
}
