//! The metadata, times and conditions that all kinds share.

use crate::json::{Json, object_mut};
use crate::object::Object;
use crate::resource::Resource;
use rswarm_control::Timestamp;
use rswarm_control::model::Manifest;
use rswarm_control::state::State;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// The namespace and name filter of a request; `None` matches everything.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) namespace: Option<&'a str>,
    pub(super) name: Option<&'a str>,
}

impl Scope<'_> {
    pub(super) fn contains(self, namespace: &str, name: &str) -> bool {
        self.namespace.is_none_or(|it| it == namespace) && self.name.is_none_or(|it| it == name)
    }

    pub(super) fn manifests(self, state: &State) -> impl Iterator<Item = &Manifest> {
        state.manifests().map(|it| &**it).filter(move |it| self.contains(&it.namespace, &it.name))
    }
}

/// A stored object, without a status.
pub(super) fn stored(state: &State, manifest: &Manifest) -> Object {
    let mut object = crate::stored::stored_object(state, manifest);
    raise_version(&mut object, manifest.version);
    object
}

/// Builds the metadata of an object that is derived from cluster state. `identity` goes into the UID, to distinguish it
/// from earlier objects of the same name.
pub(super) fn derived_object(
    kind: &str,
    (namespace, name): (&str, &str),
    identity: &str,
    created_at: Timestamp,
    version: u64,
) -> Object {
    Object(without_nulls(json!({
        "apiVersion": Resource::for_kind(kind).map(|it| it.api_version),
        "kind": kind,
        "metadata": {
            "name": name,
            "namespace": non_empty(namespace),
            "uid": uid(&format!("{kind} {name} {identity}")),
            "creationTimestamp": time(created_at),
            "resourceVersion": version.max(1).to_string(),
        },
    })))
}

/// A UUID that depends only on `identity` (RFC 9562, version 8).
pub(super) fn uid(identity: &str) -> String {
    let bits =
        Sha256::digest(identity).iter().take(16).fold(0_u128, |bits, byte| (bits << 8) | u128::from(*byte));
    let hex = format!("{bits:032x}");
    format!("{}-{}-8{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}

/// Sets `key` in the object at a dotted path, unless the value is null.
pub(super) fn set(object: &mut Object, path: &str, key: &str, value: impl Into<Value>) {
    let value = value.into();
    if !value.is_null() {
        path.split('.').fold(&mut object.0, |parent, key| object_mut(parent, key))[key] = value;
    }
}

/// Replaces a top-level field such as `status`.
pub(super) fn set_section(object: &mut Object, key: &str, value: Value) {
    *object_mut(&mut object.0, key) = without_nulls(value);
}

pub(super) fn version(object: &Object) -> u64 {
    object.0["metadata"]["resourceVersion"].text().parse().unwrap_or_default()
}

pub(super) fn raise_version(object: &mut Object, index: u64) {
    let index = version(object).max(index);
    set(object, "metadata", "resourceVersion", index.to_string());
}

/// Builds an `ObjectReference` to an object.
pub(super) fn reference(to: &Object) -> Value {
    without_nulls(json!({
        "apiVersion": to.api_version(),
        "kind": to.kind(),
        "name": to.name(),
        "namespace": non_empty(to.namespace()),
        "uid": to.0["metadata"]["uid"],
    }))
}

pub(super) fn set_controller(object: &mut Object, owner: &Object) {
    let mut owner = reference(owner);
    crate::json::remove(&mut owner, "namespace");
    owner["controller"] = true.into();
    set(object, "metadata", "ownerReferences", vec![owner]);
}

pub(super) fn condition(kind: &str, is_true: bool, reason: &str, message: &str, since: Timestamp) -> Value {
    json!({
        "type": kind,
        "status": if is_true { "True" } else { "False" },
        "reason": non_empty(reason),
        "message": non_empty(message),
        "lastTransitionTime": time(since),
    })
}

/// Formats a timestamp as RFC 3339 in whole seconds, as Kubernetes does.
pub(super) fn time(at: Timestamp) -> String {
    rswarm_formats::short::format_rfc3339((at.0 / 1000).saturating_mul(1_000_000_000))
}

pub(super) fn cpu_quantity(nano_cpus: u64) -> Option<String> {
    crate::quantity::canonical(&format!("{}m", nano_cpus.div_ceil(1_000_000)).into())
}

pub(super) fn byte_quantity(bytes: u64) -> Option<String> {
    crate::quantity::canonical(&format!("{}Ki", bytes.div_ceil(1024)).into())
}

pub(super) fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

pub(super) fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(map) => map
            .into_iter()
            .filter(|(_, it)| !it.is_null())
            .map(|(key, it)| (key, without_nulls(it)))
            .collect(),
        Value::Array(items) => items.into_iter().filter(|it| !it.is_null()).map(without_nulls).collect(),
        other => other,
    }
}
