//! Normalizes a submitted object for storage, and rejects it if it is invalid or unsupported.

#[cfg(test)]
mod effects;
#[cfg(test)]
mod tests;
mod versions;

use crate::diagnostic::{Diagnostics, Severity};
use crate::json::{object_mut, remove};
use crate::object::Object;
use crate::resource::{self, KindSupport, Resource, group_of};
use crate::support::{Effect, Support, SupportTable, stored, warned, whole};
use crate::{defaults, schema, translate, validate};
use rswarm_control::util::spelling::typo_hint;
use serde_json::Value;
use std::sync::LazyLock;

/// How unknown fields are reported, as in the `fieldValidation` query parameter. They are never stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// An unknown field is an error.
    #[default]
    Strict,
    /// An unknown field is dropped with a warning.
    Warn,
    /// An unknown field is dropped silently.
    Ignore,
}

const FIELDS: &[Support] = &[
    whole("ObjectMeta", "name generateName namespace labels annotations resourceVersion"),
    stored("ObjectMeta", "uid generation creationTimestamp"),
    stored("ObjectReference", "apiVersion kind fieldPath resourceVersion uid"),
    warned("ObjectMeta", "finalizers", "deleting an object does not wait for finalizers"),
    warned("ObjectMeta", "ownerReferences", "the object is not deleted with its owner"),
    whole("LabelSelector", "matchLabels matchExpressions"),
];

static SUPPORT: LazyLock<SupportTable> =
    LazyLock::new(|| SupportTable::new(&[translate::FIELDS, &[FIELDS]].concat()));

/// Converts an object to its current version, fills in defaults and validates it. `old` is the object that it replaces.
pub fn prepare(
    object: &mut Object,
    old: Option<&Object>,
    unknown: FieldValidation,
    diagnostics: &mut Diagnostics,
) {
    let mut object_diagnostics = Diagnostics::default();
    match find_resource(object) {
        Ok(resource) => prepare_supported_kind(object, resource, old, unknown, &mut object_diagnostics),
        Err(message) => object_diagnostics.error(&object.at("kind"), message),
    }
    diagnostics.0.append(&mut object_diagnostics.0);
}

/// Converts an object to the storage version of its kind. On failure, returns it unchanged and leaves the error for
/// [`prepare`] to report.
pub(crate) fn current_version(mut object: Object) -> Object {
    let mut converted = object.clone();
    let mut new_diagnostics = Diagnostics::default();
    if let Ok(resource) = find_resource(&object) {
        versions::upgrade(&mut converted, resource, &mut new_diagnostics);
        if !new_diagnostics.has_errors() {
            object = converted;
        }
    }
    object
}

fn prepare_supported_kind(
    object: &mut Object,
    resource: &Resource,
    old: Option<&Object>,
    unknown: FieldValidation,
    diagnostics: &mut Diagnostics,
) {
    remove(&mut object.0, "status");
    let metadata = object_mut(&mut object.0, "metadata");
    let dropped = ["managedFields", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"];
    for field in dropped.into_iter().chain((!resource.is_namespaced).then_some("namespace")) {
        remove(metadata, field);
    }
    // Strip line breaks from base64 values, which may be wrapped.
    let encoded = object.0.get_mut(if resource.kind == "Secret" { "data" } else { "binaryData" });
    for (_, value) in encoded.and_then(Value::as_object_mut).into_iter().flatten() {
        if let Value::String(text) = value {
            text.retain(|c| c != '\r' && c != '\n');
        }
    }
    versions::upgrade(object, resource, diagnostics);
    let severity = match unknown {
        FieldValidation::Strict => Some(Severity::Error),
        FieldValidation::Warn => Some(Severity::Warning),
        FieldValidation::Ignore => None,
    };
    schema::normalize(object, severity, diagnostics);
    if diagnostics.has_errors() {
        return;
    }
    // Drop the `nodeName` that scheduling assigned, which clients echo back when they update a Pod.
    if resource.kind == "Pod" && old.is_some_and(|old| old.at("spec.nodeName").is_null()) {
        remove(object_mut(&mut object.0, "spec"), "nodeName");
    }
    defaults::fill(object);
    validate::check(object, old, diagnostics);
    match resource.handling {
        KindSupport::Ignored(reason) => diagnostics.warn(&object.root(), format!("has no effect: {reason}")),
        _ => SUPPORT.check(Effect::Applied, resource.kind, &object.root(), diagnostics),
    }
}

fn find_resource(object: &Object) -> Result<&'static Resource, String> {
    let kind = object.kind();
    let group = group_of(object.api_version());
    let is_custom = group.contains('.') && !group.ends_with(".k8s.io");
    let Some(resource) = Resource::for_kind(kind).filter(|it| !is_custom || it.group() == group) else {
        return Err(match kind {
            "Kustomization" if !is_custom => "apply a kustomization with `-k DIR`".to_owned(),
            _ if is_custom => format!("{}; leave this object out", resource::NO_OPERATORS),
            _ => format!(
                "rswarm does not support this kind{}",
                typo_hint(kind, resource::ALL.iter().map(|it| it.kind))
            ),
        });
    };
    match resource.handling {
        KindSupport::Applied | KindSupport::Ignored(_) => Ok(resource),
        KindSupport::Derived => {
            Err("objects of this kind describe the cluster's state and cannot be submitted".into())
        }
        KindSupport::Rejected(reason) => Err(format!("{reason}; leave this object out")),
    }
}
