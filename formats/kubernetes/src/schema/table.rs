//! The table of types. A line is either `@ API_VERSION KIND TYPE`, or a type's name and its fields, each written as
//! `name:type:protobuf number:flags:merge key`. A field without a name inlines another type. No type contains itself.

use std::collections::BTreeMap;
use std::sync::LazyLock;

const SCHEMA_TEXT: &str = concat!(include_str!("types.txt"), include_str!("custom_types.txt"));

/// The type name for kinds whose schema is unknown, apart from `metadata`.
pub(crate) const UNSTRUCTURED: &str = "Unstructured";

static TYPES: LazyLock<BTreeMap<&str, Vec<FieldSchema>>> = LazyLock::new(|| {
    let lines: BTreeMap<_, _> = SCHEMA_TEXT
        .lines()
        .filter(|it| !it.starts_with(['#', '@']))
        .filter_map(|it| it.split_once(' '))
        .collect();
    lines.keys().map(|name| (*name, parse_fields(&lines, name))).collect()
});

static KINDS: LazyLock<Vec<[&str; 3]>> = LazyLock::new(|| {
    SCHEMA_TEXT
        .lines()
        .filter_map(|it| Vec::from_iter(it.strip_prefix("@ ")?.split(' ')).try_into().ok())
        .collect()
});

#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldSchema {
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    /// The type of the value, or of each item or entry.
    pub(crate) item: Type,
    /// The protobuf field number; 0 if the field is not decoded as part of this type.
    pub(crate) number: u64,
    flags: &'static str,
    /// The field that identifies the items of a list; may be empty.
    pub(crate) merge_key: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Single,
    List,
    Map,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    String,
    Bool,
    Int32,
    Int64,
    Bytes,
    Quantity,
    IntOrString,
    Time,
    Any,
    Struct(&'static str),
}

#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Flag {
    Required = b'r',
    OmittedWhenZero = b'o',
    /// A struct that the API server returns even if it is empty.
    AlwaysPresent = b'a',
    /// A list that a strategic merge patch merges instead of replacing it.
    Merged = b'm',
    RetainsKeys = b'k',
}

impl FieldSchema {
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.as_bytes().contains(&(flag as u8))
    }

    pub(crate) fn struct_name(&self) -> Option<&'static str> {
        if let Type::Struct(name) = self.item { Some(name) } else { None }
    }

    /// Whether the API server omits this value from its output, as Go's `omitempty` does.
    pub(crate) fn omits(&self, value: &serde_json::Value) -> bool {
        let is_zero = || {
            *value == ""
                || *value == 0
                || *value == false
                || self.item == Type::Quantity && *value == "0"
                || value.as_array().is_some_and(Vec::is_empty)
                || value.as_object().is_some_and(serde_json::Map::is_empty)
        };
        value.is_null() || self.has(Flag::OmittedWhenZero) && is_zero()
    }
}

/// The schema type of `kind` in `api_version`, falling back to the kind's storage version.
pub(crate) fn root_type(api_version: &str, kind: &str) -> &'static str {
    let versions = KINDS.iter().filter(|it| it[1] == kind);
    versions.min_by_key(|it| it[0] != api_version).map_or(UNSTRUCTURED, |it| it[2])
}

/// The JSON fields of a type.
pub(crate) fn fields(type_name: &str) -> impl Iterator<Item = &'static FieldSchema> + use<> {
    TYPES.get(type_name).into_iter().flatten().filter(|it| !it.name.is_empty())
}

pub(crate) fn field(type_name: &str, name: &str) -> Option<&'static FieldSchema> {
    fields(type_name).find(|it| it.name == name)
}

pub(super) fn field_by_number(type_name: &str, number: u64) -> Option<&'static FieldSchema> {
    TYPES.get(type_name)?.iter().find(|it| it.number == number && number != 0)
}

fn parse_fields(lines: &BTreeMap<&str, &'static str>, type_name: &str) -> Vec<FieldSchema> {
    let mut fields = Vec::new();
    for text in lines.get(type_name).copied().unwrap_or_default().split_whitespace() {
        let mut parts = text.split(':');
        let [name, item, number, flags, merge_key] =
            std::array::from_fn(|_| parts.next().unwrap_or_default());
        let (shape, item) = match item.split_at_checked(2) {
            Some(("[]", item)) => (Shape::List, item),
            Some(("{}", item)) => (Shape::Map, item),
            _ => (Shape::Single, item),
        };
        if name.is_empty() {
            fields.extend(parse_fields(lines, item).into_iter().map(|it| FieldSchema { number: 0, ..it }));
        }
        let item = match item {
            "string" => Type::String,
            "bool" => Type::Bool,
            "int32" => Type::Int32,
            "int64" => Type::Int64,
            "bytes" => Type::Bytes,
            "quantity" => Type::Quantity,
            "intstr" => Type::IntOrString,
            "time" => Type::Time,
            "any" => Type::Any,
            name => Type::Struct(name),
        };
        fields.push(FieldSchema { name, shape, item, number: number.parse().unwrap_or(0), flags, merge_key });
    }
    fields
}
