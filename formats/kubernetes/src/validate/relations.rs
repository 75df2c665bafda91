//! Validation rules that involve several fields.

use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::Field;
use crate::{quantity, selector};
use std::collections::BTreeSet;

pub(super) fn check(type_name: &str, value: &Field<'_>, diagnostics: &mut Diagnostics) {
    let has_field = |name: &str| !value.at(name).is_null();
    let count = |names: &str| names.split(' ').filter(|name| has_field(name)).count();
    let is_zero = |name: &str| quantity::number_or_percentage(&value[name], 100, true) == Some(0);
    let problem = match type_name {
        "PodSpec" => return check_pod(value, diagnostics),
        "ServiceSpec" => return check_service(value, diagnostics),
        "ResourceRequirements" => return check_resources(value, diagnostics),
        "Service" | "PersistentVolumeClaim" | "HorizontalPodAutoscaler" | "Ingress" if !has_field("spec") => {
            "needs a `spec`"
        }
        "Container" if !has_field("image") => "needs an `image`",
        "EnvVar" if count("value valueFrom") == 2 => "cannot have both `value` and `valueFrom`",
        "EnvVarSource" | "LifecycleHandler" if value.entries().count() != 1 => "needs exactly one field",
        "EnvFromSource" if count("configMapRef secretRef") != 1 => {
            "needs either `configMapRef` or `secretRef`"
        }
        "Volume" if value.entries().count() > 2 => "cannot have more than one source",
        "Probe" if count("exec httpGet tcpSocket grpc") != 1 => {
            "needs one of `exec`, `httpGet`, `tcpSocket` and `grpc`"
        }
        "DeploymentStrategy" if value["type"] == "Recreate" && has_field("rollingUpdate") => {
            "cannot have `rollingUpdate` with the type Recreate"
        }
        "RollingUpdateDeployment" | "RollingUpdateDaemonSet"
            if is_zero("maxSurge") && is_zero("maxUnavailable") =>
        {
            "`maxSurge` and `maxUnavailable` cannot both be 0"
        }
        "PodDisruptionBudgetSpec" if count("minAvailable maxUnavailable") == 2 => {
            "cannot have both `minAvailable` and `maxUnavailable`"
        }
        "HorizontalPodAutoscalerSpec" if value["minReplicas"].as_u64() > value["maxReplicas"].as_u64() => {
            "`minReplicas` exceeds `maxReplicas`"
        }
        "PersistentVolumeClaimSpec" if count("accessModes resources.requests.storage") < 2 => {
            "needs `accessModes` and `resources.requests.storage`"
        }
        "LabelSelectorRequirement" if value["operator"].text().ends_with("In") != has_field("values") => {
            "needs `values` with the operators In and NotIn, and only with those"
        }
        "Toleration" if !has_field("key") && value["operator"] != "Exists" => {
            "needs a `key`, or the operator Exists"
        }
        _ => return,
    };
    diagnostics.error(value, problem);
}

pub(super) fn check_workload(template: &Field<'_>, diagnostics: &mut Diagnostics) {
    if template.at("spec.containers").items().is_empty() {
        return diagnostics.error(&template.at("spec.containers"), "at least one container is required");
    }
    let kind = template.object.kind();
    let policy = template.at("spec.restartPolicy");
    let selector = template.object.at("spec.selector");
    let labels = template.at("metadata.labels");
    let matches = if kind == "ReplicationController" { selector::contains_all } else { selector::matches };
    match kind {
        "Job" | "CronJob" if *policy == "Always" => {
            diagnostics.error(&policy, "a job needs OnFailure or Never as its restart policy")
        }
        "Pod" | "Job" | "CronJob" => {}
        _ if *policy != "Always" => diagnostics.error(&policy, format!("a {kind} supports only Always")),
        _ if selector.entries().next().is_none() || !matches(&selector, &labels) => {
            diagnostics.error(&selector, format!("does not match {}", labels.path));
        }
        _ => {}
    }
}

fn check_pod(pod: &Field<'_>, diagnostics: &mut Diagnostics) {
    let containers = [pod.at("initContainers").list(), pod.at("containers").list()].concat();
    unique_values(&containers, "name", diagnostics);
    let mut volumes = unique_values(&pod.at("volumes").list(), "name", diagnostics);
    volumes.extend(unique_values(
        &pod.object.at("spec.volumeClaimTemplates").list(),
        "metadata.name",
        diagnostics,
    ));
    for container in containers {
        let mounts = container.at("volumeMounts").list();
        unique_values(&mounts, "mountPath", diagnostics);
        unique_values(&container.at("ports").list(), "name", diagnostics);
        for name in mounts.iter().map(|mount| mount.at("name")).filter(|name| !volumes.contains(name.text()))
        {
            diagnostics.error(&name, format!("the pod has no volume `{}`; add it to `volumes`", name.text()));
        }
    }
}

fn check_service(spec: &Field<'_>, diagnostics: &mut Diagnostics) {
    let ports = spec.at("ports").list();
    if ports.is_empty() && spec["clusterIP"] != "None" && spec["type"] != "ExternalName" {
        diagnostics.error(&spec.at("ports"), "at least one port is required");
    }
    if unique_values(&ports, "name", diagnostics).len() < ports.len() && ports.len() > 1 {
        diagnostics.error(&spec.at("ports"), "each port of a multi-port Service needs its own `name`");
    }
    for port in
        ports.iter().filter_map(|port| port.at("nodePort").present()).filter(|_| spec["type"] == "ClusterIP")
    {
        diagnostics.error(&port, "a Service with a nodePort needs the type NodePort or LoadBalancer");
    }
}

fn check_resources(resources: &Field<'_>, diagnostics: &mut Diagnostics) {
    for (name, request) in resources.at("requests").map() {
        let read = if name == "cpu" { quantity::nanos } else { quantity::units };
        if read(&resources["limits"][name]).is_some_and(|limit| read(&request) > Some(limit)) {
            diagnostics.error(&request, "the request exceeds the limit");
        }
    }
}

/// Collects the value at `path` from each item, and reports duplicates as errors.
fn unique_values<'a>(items: &[Field<'a>], path: &str, diagnostics: &mut Diagnostics) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    for value in items.iter().filter_map(|item| item.at(path).present()) {
        if !seen.insert(value.text()) {
            diagnostics.error(&value, format!("duplicate value `{}`", value.text()));
        }
    }
    seen
}
