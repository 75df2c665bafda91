//! An object during a build, which overlays can still address by its earlier names.

use crate::json::object_mut;
use crate::manifest::{Document, Source};
use crate::object::{Object, ObjectKey};
use crate::resource::Resource;
use serde_json::Value;

pub(super) struct Item {
    pub object: Object,
    pub source: Source,
    /// The object's keys before each rename, oldest first.
    pub former_keys: Vec<ObjectKey>,
    /// The `namePrefix` and `nameSuffix` of each overlay that sets either, innermost overlay first.
    pub affixes: Vec<[String; 2]>,
    pub needs_hash: bool,
}

impl Item {
    pub fn new(Document { object, source }: Document) -> Self {
        Self { object, source, former_keys: Vec::new(), affixes: Vec::new(), needs_hash: false }
    }

    /// Sets the metadata field `name` or `namespace`, and records the object's previous key.
    pub fn rename(&mut self, field: &str, value: &str) {
        self.former_keys.push(self.object.key());
        object_mut(&mut self.object.0, "metadata")[field] = value.into();
    }

    pub fn keys(&self) -> impl Iterator<Item = ObjectKey> {
        self.former_keys.iter().cloned().chain([self.object.key()])
    }

    pub fn has_or_had_key(&self, target: &ObjectKey) -> bool {
        let has_namespace =
            |key: &ObjectKey| namespace_or_default(&key.namespace) == namespace_or_default(&target.namespace);
        self.object.kind() == target.kind
            && self
                .keys()
                .any(|key| key.name == target.name && (has_namespace(&key) || !is_namespaced(&key.kind)))
    }
}

pub(super) fn namespace_or_default(namespace: &str) -> &str {
    if namespace.is_empty() { "default" } else { namespace }
}

pub(super) fn is_namespaced(kind: &str) -> bool {
    Resource::for_kind(kind).is_none_or(|resource| resource.is_namespaced)
}

/// Calls `visitor` with each value at a dotted path, in which a list stands for all of its items.
pub(super) fn visit(value: &mut Value, path: &str, visitor: &mut dyn FnMut(&mut Value)) {
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, path, visitor)),
        Value::Null => {}
        _ if path.is_empty() => visitor(value),
        _ => value.get_mut(key).into_iter().for_each(|inner| visit(inner, rest, visitor)),
    }
}

/// Adds entries to the map at a dotted path, which is created if necessary.
pub(super) fn extend(value: &mut Value, path: &str, entries: &Value) {
    for (key, entry) in entries.as_object().into_iter().flatten() {
        path.split('.').fold(&mut *value, object_mut)[key] =
            if entry.is_null() { "".into() } else { entry.clone() };
    }
}
