//! The defaults that the Kubernetes API server fills in, as the API reference documents them.
//!
//! A workload's `replicas` stays unset, so that applying it leaves the current count alone.

use crate::json::{Json, object_mut, remove};
use crate::object::Object;
use crate::schema;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// Fills in the defaults of an object whose types have been checked.
pub(crate) fn fill(object: &mut Object) {
    let kind = object.kind().to_owned();
    if kind == "Secret" {
        for (key, text) in remove(&mut object.0, "stringData").unwrap_or_default().entries() {
            object_mut(&mut object.0, "data")[key] = BASE64_STANDARD.encode(text.text()).into();
        }
    }
    if ["Job", "ReplicationController"].contains(&kind.as_str()) && object.labels().entries().next().is_none()
    {
        let labels = json!({"labels": object.0["spec"]["template"]["metadata"]["labels"]});
        add_missing(object_mut(&mut object.0, "metadata"), labels);
    }
    fill_value(&kind, &mut object.0);
}

fn fill_value(type_name: &str, value: &mut Value) {
    if let Value::Array(items) = value {
        return items.iter_mut().for_each(|item| fill_value(type_name, item));
    }
    let defaults = pod_defaults(type_name, value).or_else(|| workload_defaults(type_name, value));
    if let Some(defaults) = defaults.or_else(|| other_defaults(type_name, value)) {
        add_missing(value, defaults);
    }
    for (name, field) in value.as_object_mut().into_iter().flatten() {
        if let Some(inner) = schema::field_type(type_name, name) {
            fill_value(inner, field);
        }
    }
}

fn add_missing(value: &mut Value, defaults: Value) {
    let (Value::Object(value), Value::Object(defaults)) = (value, defaults) else { return };
    for (key, default) in defaults.into_iter().filter(|(_, default)| !default.is_null()) {
        match value.get_mut(&key) {
            // Go clients send an unset target port as 0.
            Some(port) if key == "targetPort" && (*port == 0 || *port == "") => *port = default,
            Some(present) => add_missing(present, default),
            None => drop(value.insert(key, default)),
        }
    }
}

fn pod_defaults(type_name: &str, value: &Value) -> Option<Value> {
    Some(match type_name {
        "PodSpec" => {
            let account = value.get("serviceAccountName").or(value.get("serviceAccount"));
            json!({
                "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "schedulerName": "default-scheduler",
                "securityContext": {}, "terminationGracePeriodSeconds": 30,
                "serviceAccount": account, "serviceAccountName": account,
            })
        }
        "Container" => {
            let name = value["image"].text().rsplit('/').next().unwrap_or_default();
            let is_latest = !name.contains(':') || name.ends_with(":latest") || name.contains(":latest@");
            json!({
                "imagePullPolicy": if is_latest { "Always" } else { "IfNotPresent" }, "resources": {},
                "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
            })
        }
        "ContainerPort" | "NetworkPolicyPort" => json!({"protocol": "TCP"}),
        "Probe" => {
            json!({"timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3})
        }
        "HTTPGetAction" => json!({"path": "/", "scheme": "HTTP"}),
        "GRPCAction" => json!({"service": ""}),
        "ObjectFieldSelector" => json!({"apiVersion": "v1"}),
        "Volume" if value.entries().count() == 1 => json!({"emptyDir": {}}),
        "HostPathVolumeSource" => json!({"type": ""}),
        "ServiceAccountTokenProjection" => json!({"expirationSeconds": 3600}),
        "ConfigMapVolumeSource"
        | "SecretVolumeSource"
        | "DownwardAPIVolumeSource"
        | "ProjectedVolumeSource" => {
            json!({"defaultMode": 0o644})
        }
        _ => return None,
    })
}

fn workload_defaults(type_name: &str, value: &Value) -> Option<Value> {
    let rolling = |settings: Value| json!({"type": "RollingUpdate", "rollingUpdate": settings});
    let is_rolling = value["type"].is_null() || value["type"] == "RollingUpdate";
    Some(match type_name {
        "DeploymentSpec" => {
            json!({"strategy": {}, "revisionHistoryLimit": 10, "progressDeadlineSeconds": 600})
        }
        "DeploymentStrategy" if is_rolling => rolling(json!({"maxSurge": "25%", "maxUnavailable": "25%"})),
        "DaemonSetSpec" => json!({"updateStrategy": {}, "revisionHistoryLimit": 10}),
        "DaemonSetUpdateStrategy" if is_rolling => rolling(json!({"maxSurge": 0, "maxUnavailable": 1})),
        "StatefulSetSpec" => json!({
            "podManagementPolicy": "OrderedReady", "updateStrategy": {}, "revisionHistoryLimit": 10,
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
        }),
        "StatefulSetUpdateStrategy" if value["type"].is_null() => rolling(json!({})),
        "RollingUpdateStatefulSetStrategy" => json!({"partition": 0}),
        "ReplicationControllerSpec" if value["selector"].is_null() => {
            json!({"selector": value["template"]["metadata"]["labels"]})
        }
        "Job" if value["spec"].is_object() => json!({"spec": {
            "completions": value["spec"]["parallelism"].is_null().then_some(1), "parallelism": 1, "backoffLimit": 6,
            "completionMode": "NonIndexed", "suspend": false, "manualSelector": false,
            "podReplacementPolicy": "TerminatingOrFailed",
        }}),
        "CronJobSpec" => json!({
            "concurrencyPolicy": "Allow", "suspend": false, "successfulJobsHistoryLimit": 3, "failedJobsHistoryLimit": 1,
        }),
        "HorizontalPodAutoscalerSpec" => json!({"minReplicas": 1, "metrics": [
            {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}}},
        ]}),
        _ => return None,
    })
}

fn other_defaults(type_name: &str, value: &Value) -> Option<Value> {
    Some(match type_name {
        "ServiceSpec" if value["type"] == "ExternalName" => json!({"sessionAffinity": "None"}),
        "ServiceSpec" => json!({
            "type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
            "externalTrafficPolicy": matches!(value["type"].text(), "NodePort" | "LoadBalancer").then_some("Cluster"),
            "allocateLoadBalancerNodePorts": (value["type"] == "LoadBalancer").then_some(true),
        }),
        "ServicePort" => json!({"protocol": "TCP", "targetPort": value["port"]}),
        "NetworkPolicySpec" if value["egress"].items().is_empty() => {
            json!({"podSelector": {}, "policyTypes": ["Ingress"]})
        }
        "NetworkPolicySpec" => json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}),
        "Secret" => json!({"type": "Opaque"}),
        "Namespace" => {
            json!({"metadata": {"labels": {"kubernetes.io/metadata.name": value["metadata"]["name"]}}})
        }
        "PersistentVolumeClaim" => json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim"}),
        "PersistentVolumeClaimSpec" => json!({"volumeMode": "Filesystem"}),
        "PersistentVolumeSpec" => {
            json!({"volumeMode": "Filesystem", "persistentVolumeReclaimPolicy": "Retain"})
        }
        "StorageClass" => json!({"reclaimPolicy": "Delete", "volumeBindingMode": "Immediate"}),
        "PriorityClass" => json!({"preemptionPolicy": "PreemptLowerPriority"}),
        "RoleRef" => json!({"apiGroup": RBAC_GROUP}),
        "Subject" if value["kind"] != "ServiceAccount" => json!({"apiGroup": RBAC_GROUP}),
        "LimitRangeItem" if value["type"] == "Container" => {
            let mut item = value.clone();
            for (target, source) in
                [("default", "max"), ("defaultRequest", "default"), ("defaultRequest", "min")]
            {
                let inherited = json!({target: item[source]});
                add_missing(&mut item, inherited);
            }
            item
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_without_labels_gets_those_of_its_pods() {
        for (labels, expected) in [(json!({}), json!({"app": "a"})), (json!({"b": "c"}), json!({"b": "c"}))] {
            let spec = json!({"template": {"metadata": {"labels": {"app": "a"}}}});
            let mut job = Object(json!({"kind": "Job", "metadata": {"labels": labels}, "spec": spec}));
            fill(&mut job);
            assert_eq!(*job.labels(), expected);
        }
    }
}
