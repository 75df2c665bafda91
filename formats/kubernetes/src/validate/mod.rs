//! Rejects what the Kubernetes API server rejects, beyond wrong types and unknown fields.

mod relations;
mod values;

#[cfg(test)]
pub(crate) use values::allowed_values;

use crate::diagnostic::Diagnostics;
use crate::json::{Json, items_mut, remove};
use crate::object::{Field, Object};
use crate::{pod_security, schema};

/// Validates an object whose defaults have been filled in. `old` is the object that it replaces.
pub(crate) fn check(object: &Object, old: Option<&Object>, diagnostics: &mut Diagnostics) {
    values::check_name(object, diagnostics);
    check_value("ObjectMeta", &object.at("metadata"), diagnostics);
    check_value(object.kind(), &object.root(), diagnostics);
    if let Some(template) = object.pod_template() {
        relations::check_workload(&template, diagnostics);
    }
    if object.kind() == "Namespace" {
        pod_security::check_labels(object, diagnostics);
    }
    if let Some(old) = old {
        check_update(object, old, diagnostics);
    }
}

/// Checks only an object's metadata.
pub(crate) fn check_metadata(object: &Object, diagnostics: &mut Diagnostics) {
    for map in [object.at("metadata.labels"), object.at("metadata.annotations")] {
        for (_, value) in map.map().into_iter().filter(|(_, value)| !value.is_string()) {
            diagnostics.error(&value, "must be a string");
        }
    }
    check_value("ObjectMeta", &object.at("metadata"), diagnostics);
}

fn check_value(type_name: &str, value: &Field<'_>, diagnostics: &mut Diagnostics) {
    if !value.is_object() {
        return value.list().iter().for_each(|item| check_value(type_name, item, diagnostics));
    }
    relations::check(type_name, value, diagnostics);
    for (name, field) in value.map() {
        match schema::field_type(type_name, name) {
            Some(inner) => check_value(inner, &field, diagnostics),
            None => values::check(type_name, name, &field, diagnostics),
        }
    }
}

fn check_update(object: &Object, old: &Object, diagnostics: &mut Diagnostics) {
    let immutable = match object.kind() {
        "Deployment" | "DaemonSet" | "ReplicaSet" => "spec.selector",
        "StatefulSet" => "spec.selector spec.serviceName spec.podManagementPolicy",
        "Job" => "spec.template.spec spec.completions spec.completionMode",
        "PersistentVolumeClaim" => "spec.accessModes spec.volumeMode",
        "PersistentVolume" => "spec.hostPath spec.nfs spec.local",
        "RoleBinding" | "ClusterRoleBinding" => "roleRef",
        "ConfigMap" | "Secret" if old.0["immutable"].is_true() => "immutable type data binaryData",
        "Secret" => "type",
        _ => "",
    };
    let mut changed: Vec<_> =
        immutable.split_whitespace().filter(|path| *object.at(path) != *old.at(path)).collect();
    let claim_names = |object: &Object| -> Vec<String> {
        object
            .at("spec.volumeClaimTemplates")
            .list()
            .iter()
            .map(|it| it.at("metadata.name").text().into())
            .collect()
    };
    changed.extend((claim_names(object) != claim_names(old)).then_some("spec.volumeClaimTemplates"));
    let without_images = |pod: &Object| {
        let mut spec = pod.0["spec"].clone();
        for list in ["containers", "initContainers"] {
            items_mut(&mut spec, list).iter_mut().for_each(|container| drop(remove(container, "image")));
        }
        spec
    };
    changed
        .extend((object.kind() == "Pod" && without_images(object) != without_images(old)).then_some("spec"));
    for path in changed {
        diagnostics.error(&object.at(path), "field is immutable; delete the object and create it again");
    }
}
