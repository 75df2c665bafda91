//! Checks an object's types, and gives it the form in which an API server stores it. Messages never quote a value.

use super::table::{self, FieldSchema, Flag, Shape, Type, UNSTRUCTURED};
use crate::diagnostic::{Diagnostics, Severity};
use crate::object::{Object, ObjectKey, join_path};
use crate::quantity;
use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use rswarm_control::util::spelling::typo_hint;
use serde_json::{Map, Value};
use std::collections::VecDeque;

/// A base64 engine that accepts non-zero trailing bits, as Go's decoder does.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);
/// The maximum number of unknown fields per object that get a "did you mean" hint, because each hint searches the
/// schema.
const HINTS_MAX: usize = 20;

/// Checks types and required fields. Removes nulls, zero values, `status`, fields of the wrong type, and unknown fields,
/// which are reported with the given severity.
pub fn normalize(object: &mut Object, unknown_fields: Option<Severity>, diagnostics: &mut Diagnostics) {
    let root = table::root_type(object.api_version(), object.kind());
    let mut normalizer = Normalizer {
        key: object.key(),
        unknown_fields,
        diagnostics,
        ancestors: Vec::new(),
        unknown_count: 0,
    };
    normalizer.check_item(Type::Struct(root), &mut object.0, "");
}

struct Normalizer<'a> {
    key: ObjectKey,
    unknown_fields: Option<Severity>,
    diagnostics: &'a mut Diagnostics,
    /// The type and path of each enclosing struct, outermost first.
    ancestors: Vec<(&'static str, String)>,
    unknown_count: usize,
}

impl Normalizer<'_> {
    fn check_struct(&mut self, name: &'static str, entries: &mut Map<String, Value>, path: &str) {
        self.ancestors.push((name, path.to_owned()));
        entries.retain(|key, value| {
            let field = table::field(name, key);
            if field.is_none() && name != UNSTRUCTURED {
                self.report_unknown(name, path, key);
                return false;
            }
            let is_status = key == "status" && field.is_none_or(|it| it.item == Type::Any);
            !value.is_null() && !is_status
        });
        for field in table::fields(name) {
            if !entries.contains_key(field.name) && field.has(Flag::Required) {
                self.report(Severity::Error, &join_path(path, field.name), "required field is missing");
            } else if field.has(Flag::AlwaysPresent) {
                entries.entry(field.name).or_insert_with(|| Map::new().into());
            }
            let Some(value) = entries.get_mut(field.name) else { continue };
            self.check_field(field, value, &join_path(path, field.name));
            if field.omits(value) {
                entries.remove(field.name);
            }
        }
        self.ancestors.pop();
    }

    fn check_field(&mut self, field: &FieldSchema, value: &mut Value, path: &str) {
        match (field.shape, value) {
            (Shape::Single, value) => self.check_item(field.item, value, path),
            (Shape::List, Value::Array(items)) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.check_item(field.item, item, &format!("{path}[{index}]"));
                }
            }
            (Shape::Map, Value::Object(entries)) => {
                for (key, entry) in entries {
                    self.check_item(field.item, entry, &join_path(path, key));
                }
            }
            (Shape::List, value) => self.reject(value, path, "a list"),
            (Shape::Map, value) => self.reject(value, path, "a mapping"),
        }
    }

    fn check_item(&mut self, expected: Type, value: &mut Value, path: &str) {
        if let Some(converted) = unquote(expected, value) {
            self.report(Severity::Warning, path, "this field is not a string; remove the quotes");
            *value = converted;
        }
        // Within a list or a map, null stands for the zero value.
        match expected {
            Type::String | Type::Bytes if value.is_null() => *value = "".into(),
            Type::Quantity if value.is_null() => *value = "0".into(),
            Type::Struct(_) if value.is_null() => *value = Map::new().into(),
            _ => {}
        }
        let is_int32 = value.as_i64().is_some_and(|it| i32::try_from(it).is_ok());
        let (is_valid, description) = match expected {
            Type::Any => return,
            Type::String => (value.is_string(), "a string; quote it"),
            Type::Bool => (value.is_boolean(), "true or false"),
            Type::Int32 => (is_int32, "a 32-bit integer"),
            Type::Int64 => (value.is_i64(), "an integer"),
            Type::IntOrString => (is_int32 || value.is_string(), "a 32-bit integer or a string"),
            Type::Time => {
                (value.as_str().is_some_and(|it| it.parse::<jiff::Timestamp>().is_ok()), "an RFC 3339 time")
            }
            Type::Quantity => {
                *value = quantity::canonical(value).into();
                (!value.is_null(), "a quantity that is not negative, such as 500m or 64Mi")
            }
            Type::Bytes => {
                let bytes = value.as_str().and_then(|it| BASE64.decode(it.replace(['\r', '\n'], "")).ok());
                *value = bytes.map(|it| BASE64.encode(it)).into();
                (!value.is_null(), "base64; a Secret takes plain text in `stringData`")
            }
            Type::Struct(name) => match value {
                Value::Object(entries) => return self.check_struct(name, entries, path),
                _ => (false, "a mapping"),
            },
        };
        if !is_valid {
            self.reject(value, path, description);
        }
    }

    fn report_unknown(&mut self, type_name: &str, path: &str, key: &str) {
        let Some(severity) = self.unknown_fields else { return };
        self.unknown_count += 1;
        let mut hint = String::new();
        if self.unknown_count <= HINTS_MAX && key.len() <= 64 {
            let names = || table::fields(type_name).map(|it| it.name);
            hint = match (names().find(|it| it.eq_ignore_ascii_case(key)), self.nearest_path(key)) {
                (Some(name), _) => format!("; did you mean `{name}`?"),
                (None, Some(path)) => format!("; it belongs at `{path}`"),
                (None, None) => typo_hint(key, names()),
            };
        }
        self.report(severity, &join_path(path, key), &format!("unknown field{hint}"));
    }

    /// Suggests where a misplaced field belongs: the closest field named `key` in an enclosing struct, or up to three
    /// steps away in the schema.
    fn nearest_path(&self, key: &str) -> Option<String> {
        let ancestors = self.ancestors.iter().rev().cloned().enumerate();
        let mut queue = VecDeque::from_iter(ancestors);
        let mut found = Vec::new();
        while let Some((distance, (name, path))) = queue.pop_front() {
            for field in table::fields(name) {
                if field.name == key {
                    found.push((distance, join_path(&path, key)));
                } else if let Some(child) =
                    field.struct_name().filter(|_| distance < 3 && field.name != "initContainers")
                {
                    let suffix = if field.shape == Shape::List { "[]" } else { "" };
                    queue.push_back((distance + 1, (child, join_path(&path, field.name) + suffix)));
                }
            }
        }
        found.into_iter().min_by_key(|(distance, _)| *distance).map(|(_, path)| path)
    }

    fn reject(&mut self, value: &mut Value, path: &str, expected: &str) {
        self.report(Severity::Error, path, &format!("expected {expected}"));
        *value = Value::Null;
    }

    fn report(&mut self, severity: Severity, path: &str, message: &str) {
        self.diagnostics.add(severity, self.key.clone(), path, message);
    }
}

/// Converts a quoted number or boolean to the expected type. Numbers are never converted to strings, because parsing
/// `1.10` or `0644` loses the original text.
fn unquote(expected: Type, value: &Value) -> Option<Value> {
    match (expected, value) {
        (Type::Bool, Value::String(text)) => text.parse::<bool>().ok().map(Value::from),
        (Type::Int32 | Type::Int64 | Type::IntOrString, Value::String(text)) => {
            i64::from_str_radix(text, if text.starts_with('0') { 8 } else { 10 }).ok().map(Value::from)
        }
        _ => None,
    }
}
