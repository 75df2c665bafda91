//! Converts objects from older API versions.

use crate::diagnostic::Diagnostics;
use crate::json::{items_mut, object_mut, remove};
use crate::object::Object;
use crate::resource::{Resource, group_of};
use serde_json::{Value, json};

pub(super) fn upgrade(object: &mut Object, resource: &Resource, diagnostics: &mut Diagnostics) {
    let written = object.api_version().to_owned();
    let current = resource.api_version;
    if written == current {
        return;
    }
    let is_prerelease = written.contains("beta") || written.contains("alpha");
    if is_prerelease && [resource.group(), "extensions"].contains(&group_of(&written)) {
        diagnostics.warn(&object.at("apiVersion"), format!("{written} is outdated; use {current}"));
    } else if (written.as_str(), current) != ("autoscaling/v1", "autoscaling/v2") {
        diagnostics
            .error(&object.at("apiVersion"), format!("{written} has no {}; use {current}", resource.kind));
    }
    object.0["apiVersion"] = current.into();
    let Some(spec) = object.0.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    match resource.kind {
        "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet" if spec["selector"].is_null() => {
            spec["selector"] = json!({"matchLabels": spec["template"]["metadata"]["labels"]});
        }
        "Ingress" => upgrade_ingress(spec),
        "HorizontalPodAutoscaler" => upgrade_autoscaler(spec),
        _ => {}
    }
}

fn upgrade_ingress(spec: &mut Value) {
    let upgrade_backend = |backend: &mut Value| {
        if let Some(name) = remove(backend, "serviceName") {
            let port = remove(backend, "servicePort").unwrap_or_default();
            let key = if port.is_string() { "name" } else { "number" };
            backend["service"] = json!({"name": name, "port": {key: port}});
        }
    };
    if let Some(mut backend) = remove(spec, "backend") {
        upgrade_backend(&mut backend);
        spec["defaultBackend"] = backend;
    }
    let rules = items_mut(spec, "rules").iter_mut().filter_map(|rule| rule.get_mut("http"));
    for path in rules.flat_map(|http| items_mut(http, "paths")) {
        upgrade_backend(object_mut(path, "backend"));
        if path["pathType"].is_null() {
            path["pathType"] = "ImplementationSpecific".into();
        }
    }
}

fn upgrade_autoscaler(spec: &mut Value) {
    if let Some(percent) = remove(spec, "targetCPUUtilizationPercentage") {
        spec["metrics"] =
            json!([{"type": "Resource", "resource": {"name": "cpu", "targetAverageUtilization": percent}}]);
    }
    for resource in items_mut(spec, "metrics").iter_mut().filter_map(|metric| metric.get_mut("resource")) {
        if let Some(percent) = remove(resource, "targetAverageUtilization") {
            resource["target"] = json!({"type": "Utilization", "averageUtilization": percent});
        } else if let Some(value) = remove(resource, "targetAverageValue") {
            resource["target"] = json!({"type": "AverageValue", "averageValue": value});
        }
    }
}
