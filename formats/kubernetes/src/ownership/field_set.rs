//! Sets of fields, and their `FieldsV1` form. A set names fields and the keys of list items, and never holds a value.

use super::node::Node;
use crate::json::Json;
use crate::object::Object;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The maximum nesting depth of a field set that a client supplies.
const DEPTH_MAX: usize = 32;
/// The maximum length of one path segment in a message, in characters.
const NAME_CHARS_MAX: usize = 300;
/// The metadata fields that a field manager can own. The others identify the object or belong to the server.
const OWNED_METADATA: [&str; 5] =
    ["f:annotations", "f:finalizers", "f:generateName", "f:labels", "f:ownerReferences"];

/// A trie of field names. No child is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldSet {
    /// Whether the set has this field itself, and not only fields within it.
    pub(super) is_member: bool,
    children: BTreeMap<String, Self>,
}

impl FieldSet {
    /// All fields that an object sets.
    pub(super) fn of(object: &Object) -> Self {
        Self::changed(&Object::default(), object)
    }

    /// The fields that were added or changed between `old` and `new`.
    pub(super) fn changed(old: &Object, new: &Object) -> Self {
        Self::compare(Node::root(new), Some(&old.0), &new.0).owned_fields(new)
    }

    /// The fields of `old` that `new` lacks.
    pub(super) fn removed(old: &Object, new: &Object) -> Self {
        let mut removed = Self::of(old);
        removed.retain_absent(Node::root(new), &new.0);
        removed
    }

    pub(super) fn parse(value: &Value) -> Option<Self> {
        let mut set = Self::parse_at_depth(value, 0)?;
        set.is_member = false;
        Some(set)
    }

    pub(super) fn to_json(&self) -> Value {
        let mut entries: Map<_, _> =
            self.children.iter().map(|(key, it)| (key.clone(), it.to_json())).collect();
        if self.is_member && !entries.is_empty() {
            entries.insert(".".into(), json!({}));
        }
        entries.into()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }

    pub(super) fn child(&self, name: &str) -> Option<&Self> {
        self.children.get(name)
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.is_member |= other.is_member;
        for (name, child) in &other.children {
            self.children.entry(name.clone()).or_default().add(child);
        }
    }

    pub(super) fn subtract(&mut self, other: &Self) {
        self.is_member &= !other.is_member;
        self.children.retain(|name, child| {
            other.child(name).into_iter().for_each(|it| child.subtract(it));
            !child.is_empty()
        });
    }

    pub(super) fn intersection(&self, other: &Self) -> Self {
        let shared = self
            .children
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), it.intersection(other.child(name)?))));
        Self {
            is_member: self.is_member && other.is_member,
            children: shared.filter(|(_, it)| !it.is_empty()).collect(),
        }
    }

    /// The paths of up to `max` fields in the set, formatted like `.spec.containers[name="web"].image`.
    pub(super) fn paths(&self, max: usize) -> Vec<String> {
        let mut paths = Vec::from_iter((self.is_member && max > 0).then(String::new));
        for (name, child) in &self.children {
            if paths.len() >= max {
                break;
            }
            let step = match name.split_at_checked(2).unwrap_or_default() {
                ("k:", keys) => {
                    let keys: Value = keys.parse().unwrap_or_default();
                    format!(
                        "[{}]",
                        Vec::from_iter(keys.entries().map(|(key, it)| format!("{key}={it}"))).join(",")
                    )
                }
                ("v:", item) => format!("[={item}]"),
                (_, field) => format!(".{field}"),
            };
            let step: String = step.chars().take(NAME_CHARS_MAX).collect();
            let child_paths = child.paths(max - paths.len());
            paths.extend(child_paths.into_iter().map(|rest| format!("{step}{rest}")));
        }
        paths
    }

    fn compare(node: Node, old: Option<&Value>, new: &Value) -> Self {
        if !node.is_granular(new) {
            return Self { is_member: old != Some(new), ..Self::default() };
        }
        let old_parts = old.map(|it| node.parts(it)).unwrap_or_default();
        let parts = node.parts(new);
        let mut set = Self { is_member: old.is_none() && parts.is_empty(), ..Self::default() };
        for (name, (inner, value)) in parts {
            let old = old_parts.get(&name).map(|it| it.1);
            let mut child = Self::compare(inner, old, value);
            child.is_member |= old.is_none() && matches!(node, Node::List(_));
            if !child.is_empty() {
                set.children.insert(name, child);
            }
        }
        set
    }

    fn retain_absent(&mut self, node: Node, value: &Value) {
        let parts = node.parts(value);
        self.is_member = false;
        self.children.retain(|name, child| {
            parts.get(name).into_iter().for_each(|(inner, value)| child.retain_absent(*inner, value));
            !child.is_empty()
        });
    }

    /// Drops the fields that cannot have an owner, and moves a Secret's `stringData` under `data`, where it is stored.
    fn owned_fields(mut self, object: &Object) -> Self {
        self.is_member = false;
        if object.kind() == "Secret"
            && let Some(string_data) = self.children.remove("f:stringData")
        {
            self.children.entry("f:data".into()).or_default().add(&string_data);
        }
        if let Some(metadata) = self.children.get_mut("f:metadata") {
            metadata.is_member = false;
            metadata.children.retain(|name, _| OWNED_METADATA.contains(&name.as_str()));
        }
        self.children.retain(|name, it| {
            !it.is_empty() && !["f:apiVersion", "f:kind", "f:status"].contains(&name.as_str())
        });
        self
    }

    fn parse_at_depth(value: &Value, depth: usize) -> Option<Self> {
        let entries = value.as_object().filter(|_| depth <= DEPTH_MAX)?;
        let mut set = Self { is_member: entries.is_empty() || entries.contains_key("."), ..Self::default() };
        for (name, child) in entries.iter().filter(|(name, _)| *name != ".") {
            let name = match name.split_at_checked(2)? {
                ("f:", _) => name.clone(),
                // Re-encode the JSON key, because encoders differ in which characters they escape.
                (prefix @ ("k:" | "v:"), text) => format!("{prefix}{}", text.parse::<Value>().ok()?),
                _ => return None,
            };
            set.children.insert(name, Self::parse_at_depth(child, depth + 1)?);
        }
        Some(set)
    }
}
