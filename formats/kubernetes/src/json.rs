//! Reads JSON whose types have been checked. As in Kubernetes, a missing field reads as its zero value.

use serde_json::Value;
use std::collections::BTreeMap;

/// JSON accessors that return an empty value if the field is missing or has another type.
pub trait Json {
    /// The value as a string, or `""` if it is not a string.
    fn text(&self) -> &str;
    /// The items of a list.
    fn items(&self) -> &[Value];
    /// The entries of an object.
    fn entries(&self) -> impl Iterator<Item = (&String, &Value)>;
    /// Whether this is `true`.
    fn is_true(&self) -> bool;
    /// The value as an integer, or `None` if it is not an integer or does not fit in `T`.
    fn integer<T: TryFrom<i64>>(&self) -> Option<T>;

    /// The value as a list of strings.
    fn strings(&self) -> Vec<String> {
        self.items().iter().map(|item| item.text().to_owned()).collect()
    }

    /// The value as a map of strings, such as labels.
    fn string_map(&self) -> BTreeMap<String, String> {
        self.entries().map(|(key, value)| (key.clone(), value.text().to_owned())).collect()
    }
}

impl Json for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or_default()
    }

    fn items(&self) -> &[Value] {
        self.as_array().map_or(&[], Vec::as_slice)
    }

    fn entries(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.as_object().into_iter().flatten()
    }

    fn is_true(&self) -> bool {
        *self == Self::Bool(true)
    }

    fn integer<T: TryFrom<i64>>(&self) -> Option<T> {
        self.as_i64()?.try_into().ok()
    }
}

/// The object under `key`, which is created if necessary. Unlike indexing, this never panics: it replaces values of
/// other types.
pub fn object_mut<'a>(parent: &'a mut Value, key: &str) -> &'a mut Value {
    let make_object = |value: &mut Value| {
        if !value.is_object() {
            *value = Value::Object(serde_json::Map::new());
        }
    };
    make_object(parent);
    make_object(&mut parent[key]);
    &mut parent[key]
}

/// The items of the list under `key`.
pub fn items_mut<'a>(parent: &'a mut Value, key: &str) -> &'a mut [Value] {
    parent.get_mut(key).and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

/// Removes an entry from an object.
pub fn remove(parent: &mut Value, key: &str) -> Option<Value> {
    parent.as_object_mut()?.remove(key)
}
