//! Builds the response to a write. `kubectl diff` compares the result of a dry run with the object that it reads, so
//! the two must differ only in what the write changes.

use crate::json::{object_mut, remove};
use crate::object::{Object, ObjectKey};
use crate::resource::Resource;
use crate::status;
use crate::stored::{PARTLY_WRITABLE_KINDS, entries_mut, placeholder, stored_object};
use rswarm_control::model::Manifest;
use rswarm_control::state::State;

/// The object to return from a write, with derived fields but no status. Secret values become placeholders even if they
/// are readable, because only reads are audited. A changed value gets a distinct placeholder.
pub fn written_object(before: &State, after: &State, key: &ObjectKey) -> Option<Object> {
    let manifest = after.manifest(&key.namespace, &key.kind, &key.name);
    if key.kind != "Secret" {
        let is_written = manifest.is_some() || PARTLY_WRITABLE_KINDS.contains(&key.kind.as_str());
        let resource = Resource::for_kind(&key.kind).filter(|_| is_written);
        let rendered = resource.and_then(|resource| status::get(after, resource, &key.namespace, &key.name));
        let mut object = rendered.or_else(|| Some(stored_object(after, manifest?)))?;
        remove(&mut object.0, "status");
        return Some(object);
    }
    let manifest = manifest?;
    let mut secret = stored_object(after, &Manifest { is_readable: false, ..Manifest::clone(manifest) });
    let old = before.manifest(&key.namespace, &key.kind, &key.name);
    for (name, value) in entries_mut(&mut secret.0, "data") {
        if old.is_some_and(|old| old.values.get(name) != manifest.values.get(name)) {
            *value = placeholder(key, &format!("{name} (changed)")).into();
        }
    }
    Some(secret)
}

/// Builds a dry run's response by copying server metadata, status and unchanged Secret values from `current` into the
/// [written object](written_object).
pub fn dry_run_result(mut written: Object, current: &Object) -> Object {
    let key = current.key();
    for field in ["resourceVersion", "uid", "creationTimestamp"] {
        object_mut(&mut written.0, "metadata")[field] = current.0["metadata"][field].clone();
    }
    if let Some(status) = current.0.get("status") {
        *object_mut(&mut written.0, "status") = status.clone();
    }
    for (name, value) in entries_mut(&mut written.0, "data") {
        if key.kind == "Secret" && *value == placeholder(&key, name) {
            *value = current.0["data"][name].clone();
        }
    }
    written
}
