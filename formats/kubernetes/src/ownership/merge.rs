//! Changes an object to match an applied configuration.

use super::field_set::FieldSet;
use super::node::{Node, entry_name, item_name};
use crate::schema::table::FieldSchema;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, VecDeque};

/// Removes the fields that the manager applied before, unless they are still `owned` by it or by another manager.
pub(super) fn prune(node: Node, value: &mut Value, before: Option<&FieldSet>, owned: Option<&FieldSet>) {
    let child_sets = |name: &str| (before.and_then(|it| it.child(name)), owned.and_then(|it| it.child(name)));
    match (node, value) {
        (Node::List(list), Value::Array(items)) => items.retain_mut(|item| {
            let (before, owned) = child_sets(&item_name(list, item));
            prune(Node::item(list), item, before, owned);
            // Only ownership of the list item itself keeps it; owning one of its fields, such as a container's image,
            // does not.
            !before.is_some_and(|it| it.is_member) || owned.is_some_and(|it| it.is_member)
        }),
        (Node::Struct(_) | Node::Map(_), Value::Object(entries)) => entries.retain(|key, entry| {
            let (Some(inner), (before, owned)) = (node.entry(key), child_sets(&entry_name(key))) else {
                return true;
            };
            // A struct that is no longer owned is removed along with its defaults. A collection is kept while it may
            // have unowned entries.
            let is_collection = inner.is_granular(entry)
                && (!matches!(inner, Node::Struct(_)) || ["metadata", "spec"].contains(&key.as_str()));
            let is_released = owned.is_none() && (before.is_some() || is_dependent_default(node, key));
            prune(inner, entry, before, owned);
            !is_released || is_collection && entry.as_object().is_none_or(|it| !it.is_empty())
        }),
        _ => {}
    }
}

/// Merges the fields of `config` into `live`, keeping all other fields. Nulls in `config` are ignored.
pub(super) fn merge(node: Node, live: Value, config: &Value) -> Value {
    match (node, config) {
        (Node::List(list), Value::Array(items)) => {
            merge_list(list, if let Value::Array(live) = live { live } else { Vec::new() }, items)
        }
        (Node::Struct(_) | Node::Map(_), Value::Object(entries)) => {
            let mut merged = if let Value::Object(live) = live { live } else { Map::new() };
            for (key, value) in entries.iter().filter(|(_, it)| !it.is_null()) {
                let old = merged.remove(key).unwrap_or_default();
                merged.insert(key.clone(), merge(node.entry(key).unwrap_or(Node::Atomic), old, value));
            }
            merged.into()
        }
        _ => config.clone(),
    }
}

/// Whether the default of `key` depends on another field. If unowned, such a default is recomputed, so that it cannot
/// contradict that field.
fn is_dependent_default(node: Node, key: &str) -> bool {
    match node {
        Node::Struct("PodSpec") => ["serviceAccount", "serviceAccountName"].contains(&key),
        Node::Struct("ServiceSpec") => {
            ["allocateLoadBalancerNodePorts", "externalTrafficPolicy"].contains(&key)
        }
        Node::Struct(name) => name.ends_with("Strategy"),
        _ => false,
    }
}

/// Merges two lists. Applied items take their order from `config`, and every other live item stays after the applied
/// item that it followed.
fn merge_list(list: &'static FieldSchema, live: Vec<Value>, config: &[Value]) -> Value {
    let mut positions: BTreeMap<String, VecDeque<usize>> = BTreeMap::new();
    for (at, item) in config.iter().enumerate() {
        positions.entry(item_name(list, item)).or_default().push_back(at);
    }
    // For each applied item, its live form and the items that follow it.
    let mut slots: Vec<(Value, Vec<Value>)> = vec![Default::default(); config.len()];
    let mut merged = Vec::new();
    let mut last = None;
    for item in live {
        match (positions.get_mut(&item_name(list, &item)).map(VecDeque::pop_front), last) {
            (Some(Some(at)), _) => (slots[at].0, last) = (item, Some(at)),
            // Drop the item: its key occurs more often in the live list than in `config`.
            (Some(None), _) => {}
            (None, Some(at)) => slots[at].1.push(item),
            (None, None) => merged.push(item),
        }
    }
    for (item, (old, followers)) in config.iter().zip(slots) {
        merged.push(merge(Node::item(list), old, item));
        merged.extend(followers);
    }
    merged.into()
}
