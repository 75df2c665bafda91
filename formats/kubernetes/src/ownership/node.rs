//! The granularity of field ownership: which values are atomic, and which have parts that can have different owners.

use crate::json::Json;
use crate::object::Object;
use crate::schema::table::{self, FieldSchema, Flag, Shape, Type, UNSTRUCTURED};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The structs that Kubernetes marks with `+structType=atomic`.
const ATOMIC_TYPES: &str = "ConfigMapKeySelector LabelSelector LocalObjectReference NodeSelector ObjectFieldSelector \
    ObjectReference ResourceFieldSelector RoleRef SecretKeySelector SecretReference ServiceBackendPort \
    TypedLocalObjectReference";
/// The maps that Kubernetes marks with `+mapType=atomic`.
const ATOMIC_MAPS: [&str; 2] = ["selector", "nodeSelector"];
/// The depth to which ownership is tracked in a value without a schema. Together with the schema, this bounds all
/// recursion.
const UNTYPED_DEPTH: u8 = 16;

/// A position in the schema.
#[derive(Clone, Copy)]
pub(super) enum Node {
    /// A value that is owned and replaced as a whole.
    Atomic,
    Struct(&'static str),
    /// A map whose entries are owned separately, down to this depth.
    Map(u8),
    /// A list whose items have keys, or a set.
    List(&'static FieldSchema),
}

impl Node {
    pub(super) fn root(object: &Object) -> Self {
        Self::Struct(table::root_type(object.api_version(), object.kind()))
    }

    /// Whether the parts of `value` are owned separately. A value of the wrong type is treated as atomic, so that it
    /// reaches validation unchanged.
    pub(super) fn is_granular(self, value: &Value) -> bool {
        match self {
            Self::Atomic => false,
            Self::Struct(_) | Self::Map(_) => value.is_object(),
            Self::List(_) => value.is_array(),
        }
    }

    /// The schema node of a struct field or map entry; `None` for an unknown field.
    pub(super) fn entry(self, key: &str) -> Option<Self> {
        let name = match self {
            Self::Struct(name) => name,
            Self::Map(depth @ 2..) => return Some(Self::Map(depth - 1)),
            _ => return Some(Self::Atomic),
        };
        let Some(field) = table::field(name, key) else {
            return (name == UNSTRUCTURED).then_some(Self::Map(UNTYPED_DEPTH));
        };
        Some(match (field.shape, field.item) {
            (Shape::List, _) if field.has(Flag::Merged) => Self::List(field),
            (Shape::Map, _) if !ATOMIC_MAPS.contains(&key) => Self::Map(1),
            (Shape::Single, Type::Struct(name)) if ATOMIC_TYPES.split(' ').all(|it| it != name) => {
                Self::Struct(name)
            }
            _ => Self::Atomic,
        })
    }

    /// The schema node of a list's items.
    pub(super) fn item(list: &FieldSchema) -> Self {
        list.struct_name().map_or(Self::Atomic, Self::Struct)
    }

    /// The parts of a value, by their names in a field set. Nulls count as absent.
    pub(super) fn parts(self, value: &Value) -> BTreeMap<String, (Self, &Value)> {
        match self {
            Self::Atomic => BTreeMap::new(),
            Self::List(list) => {
                value.items().iter().map(|it| (item_name(list, it), (Self::item(list), it))).collect()
            }
            Self::Struct(_) | Self::Map(_) => {
                let present = value.entries().filter(|(_, it)| !it.is_null());
                present.filter_map(|(key, it)| Some((entry_name(key), (self.entry(key)?, it)))).collect()
            }
        }
    }
}

pub(super) fn entry_name(key: &str) -> String {
    format!("f:{key}")
}

/// The `FieldsV1` name of a list item (`k:…` or `v:…`). Unlike in a strategic merge patch, some lists have a second
/// key.
pub(super) fn item_name(list: &FieldSchema, item: &Value) -> String {
    let key = list.merge_key;
    if key.is_empty() {
        return format!("v:{item}");
    }
    let mut keys = Map::from_iter([(key.to_owned(), item[key].clone())]);
    if list.name == "ports" {
        // A quoted port is stored as a number.
        keys.extend(item[key].text().parse::<u16>().ok().map(|it| (key.to_owned(), Value::from(it))));
        let protocol = item["protocol"].as_str().filter(|it| !it.is_empty());
        keys.insert("protocol".into(), protocol.unwrap_or("TCP").into());
    } else if list.name == "topologySpreadConstraints" {
        keys.insert("whenUnsatisfiable".into(), item["whenUnsatisfiable"].clone());
    }
    format!("k:{}", Value::Object(keys))
}
