//! Reads JSON objects key by key. Keys are case-insensitive, as in Docker Engine. A key that is not consumed is
//! rejected unless its value is empty, because it would set something that the model does not support.

use crate::named::Named;
use crate::note::{FieldPath, Note, Rejection};
use crate::short::parse_permille;
use serde_json::{Map, Value as Json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// The keys of an object that are still to be read.
///
/// An invalid value is reported at its field path and then treated as absent, so that one pass finds all errors.
/// As in Docker, null and an absent key mean the same; only [`Fields::read_or_keep`] distinguishes them.
pub(super) struct Fields<'a> {
    field_path: FieldPath,
    /// The original keys and their values, indexed by lowercase key.
    values: BTreeMap<String, (&'a str, &'a Json)>,
    /// The values consumed so far, with their keys in canonical case.
    taken: Map<String, Json>,
    diagnostics: &'a Diagnostics,
}

/// The maximum number of diagnostics per kind, so that a bad request cannot cause a huge response.
const NOTES_MAX: usize = 100;

/// The diagnostics from parsing one object.
#[derive(Default)]
struct Diagnostics {
    errors: RefCell<Vec<Note>>,
    warnings: RefCell<Vec<Note>>,
    keeps_spelling: bool,
}

/// Reads a whole object, and returns the result with any warnings.
pub(super) fn read<T>(json: &Json, read: impl FnOnce(&mut Fields) -> T) -> Result<(T, Vec<Note>), Rejection> {
    parse_root(json, Diagnostics::default(), read).map(|(value, _, notes)| (value, notes))
}

/// Like [`read`], and also returns the object with its keys in their canonical case, without nulls and empty strings.
pub(super) fn read_canonical<T>(
    json: &Json,
    read: impl FnOnce(&mut Fields) -> T,
) -> Result<(T, Json, Vec<Note>), Rejection> {
    parse_root(json, Diagnostics { keeps_spelling: true, ..Diagnostics::default() }, read)
}

fn parse_root<T>(
    json: &Json,
    diagnostics: Diagnostics,
    read: impl FnOnce(&mut Fields) -> T,
) -> Result<(T, Json, Vec<Note>), Rejection> {
    let (value, canonical) = parse_nested(FieldPath::default(), Some(json), &diagnostics, read);
    match diagnostics.errors.into_inner() {
        rejected if rejected.is_empty() => Ok((value, canonical, diagnostics.warnings.into_inner())),
        rejected => Err(Rejection(rejected)),
    }
}

/// Looks up a key case-insensitively; null if it is absent.
pub fn get_ignoring_case<'a>(object: &'a Json, key: &str) -> &'a Json {
    let mut values = object.as_object().into_iter().flatten();
    let found = values.find(|(name, value)| name.eq_ignore_ascii_case(key) && !value.is_null());
    found.map_or(&Json::Null, |(_, value)| value)
}

fn parse_nested<'a, T>(
    field_path: FieldPath,
    json: Option<&'a Json>,
    diagnostics: &'a Diagnostics,
    read: impl FnOnce(&mut Fields<'a>) -> T,
) -> (T, Json) {
    let mut fields = Fields { field_path, values: BTreeMap::new(), taken: Map::new(), diagnostics };
    match json {
        None | Some(Json::Null) => {}
        Some(Json::Object(object)) => object.iter().for_each(|(key, value)| fields.add(key, value)),
        Some(other) => fields
            .reject_at(fields.field_path.clone(), format!("{} is not an object", truncate_for_error(other))),
    }
    let value = read(&mut fields);
    for (key, _) in fields.values.values().filter(|(_, value)| !is_empty(value)) {
        fields.reject(key, "not supported by rswarm");
    }
    (value, if json.is_some_and(Json::is_object) { Json::Object(fields.taken) } else { Json::Null })
}

impl<'a> Fields<'a> {
    fn add(&mut self, key: &'a str, value: &'a Json) {
        let lower = key.to_ascii_lowercase();
        match self.values.get(&lower) {
            Some(_) if value.is_null() => {}
            // Reject conflicting keys that differ only in case. Docker would use the last one, but the key order is not
            // known here.
            Some((other, known)) if !known.is_null() && *known != value => {
                self.reject(key, format!("specified twice, also as `{other}`"));
            }
            _ => drop(self.values.insert(lower, (key, value))),
        }
    }

    fn remove(&mut self, key: &str) -> Option<&'a Json> {
        self.values.remove(&key.to_ascii_lowercase()).map(|(_, value)| value).filter(|value| !value.is_null())
    }

    fn record(&mut self, key: &str, value: Json) {
        if !value.is_null() && value != "" {
            self.taken.insert(key.to_owned(), value);
        }
    }

    /// Rejects all remaining keys, even empty ones. For objects in which a key's presence alone selects an option.
    pub(super) fn reject_rest(&mut self, reason: &str) {
        for (key, _) in std::mem::take(&mut self.values).into_values().filter(|(_, value)| !value.is_null()) {
            self.reject(key, reason);
        }
    }

    pub(super) fn reject(&self, key: &str, text: impl Into<String>) {
        self.reject_at(self.field_path.key(key), text);
    }

    fn reject_at(&self, field_path: FieldPath, text: impl Into<String>) {
        let mut rejected = self.diagnostics.errors.borrow_mut();
        if rejected.len() < NOTES_MAX {
            rejected.push(Note { field_path, text: text.into() });
        }
    }

    /// Records a warning about a key.
    pub(super) fn warn(&self, key: &str, text: impl Into<String>) {
        let mut warnings = self.diagnostics.warnings.borrow_mut();
        if warnings.len() < NOTES_MAX {
            warnings.push(Note { field_path: self.field_path.key(key), text: text.into() });
        }
    }

    /// Whether values that the model cannot represent are preserved in the [spelling](super::spelling), the record of
    /// how the client wrote the spec.
    pub(super) fn keeps_spelling(&self) -> bool {
        self.diagnostics.keeps_spelling
    }

    /// Whether the key is still to be read, and has a value other than null.
    pub(super) fn has(&self, key: &str) -> bool {
        self.values.get(&key.to_ascii_lowercase()).is_some_and(|(_, value)| !value.is_null())
    }

    /// Consumes and ignores keys that do not affect the desired state.
    pub(super) fn skip(&mut self, keys: &[&str]) {
        for key in keys {
            self.take(key, "", Some);
        }
    }

    /// Reads an rswarm-only key. Docker clients drop such keys, so an absent key keeps the previous value, and null
    /// clears it.
    pub(super) fn read_or_keep<T: Clone>(
        &mut self,
        key: &str,
        before: &T,
        read: impl FnOnce(&mut Self, &str) -> T,
    ) -> T {
        if self.values.contains_key(&key.to_ascii_lowercase()) { read(self, key) } else { before.clone() }
    }

    /// Consumes a value using `read`, which returns `None` if it is invalid.
    fn take<T>(&mut self, key: &str, expected: &str, read: impl FnOnce(&'a Json) -> Option<T>) -> Option<T> {
        let json = self.remove(key)?;
        self.record(key, json.clone());
        let value = read(json);
        if value.is_none() {
            self.reject(key, format!("{} is not {expected}", truncate_for_error(json)));
        }
        value
    }

    /// A string; `None` if it is empty.
    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        self.take(key, "a string", Json::as_str).filter(|text| !text.is_empty()).map(ToOwned::to_owned)
    }

    /// Parses a string with `read`; `None` if it is empty.
    pub(super) fn parse_with<T, E: ToString>(
        &mut self,
        key: &str,
        read: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let text = self.text(key)?;
        read(&text).map_err(|error| self.reject(key, error.to_string())).ok()
    }

    /// Parses an enum value of the model by name.
    pub(super) fn parse_enum<T: Named>(&mut self, key: &str) -> Option<T> {
        self.parse_with(key, |text| {
            let found = T::ALL.iter().copied().find(|value| value.name().eq_ignore_ascii_case(text));
            found.ok_or_else(|| {
                unknown_value_message(text, &T::ALL.iter().map(|value| value.name()).collect::<Vec<_>>())
            })
        })
    }

    /// Accepts only one of these strings, which all match the default behavior.
    pub(super) fn accept_only(&mut self, key: &str, allowed: &[&str]) {
        self.parse_with(key, |text| {
            if allowed.contains(&text) { Ok(()) } else { Err(unknown_value_message(text, allowed)) }
        });
    }

    /// A boolean, false by default.
    pub(super) fn boolean(&mut self, key: &str) -> bool {
        self.take(key, "true or false", Json::as_bool).unwrap_or_default()
    }

    /// An integer that fits in `T`.
    pub(super) fn number<T: TryFrom<i128>>(&mut self, key: &str) -> Option<T> {
        self.take(key, "an integer in the allowed range", |json| {
            let number = json.as_i64().map(i128::from).or_else(|| json.as_u64().map(i128::from))?;
            T::try_from(number).ok()
        })
    }

    /// An integer; `None` if it is 0.
    pub(super) fn nonzero_number<T: TryFrom<i128> + Default + PartialEq>(&mut self, key: &str) -> Option<T> {
        self.number(key).filter(|number| *number != T::default())
    }

    pub(super) fn duration(&mut self, key: &str) -> Option<Duration> {
        self.number(key).map(Duration::from_nanos)
    }

    /// A ratio from 0 to 1, in thousandths.
    pub(super) fn permille(&mut self, key: &str) -> Option<u16> {
        self.take(key, "a number from 0 to 1", |json| {
            json.as_number().and_then(|number| parse_permille(&number.to_string()).ok())
        })
    }

    pub(super) fn strings(&mut self, key: &str) -> Vec<String> {
        self.parse_each(key, |text| Ok::<_, String>(text.to_owned()))
    }

    pub(super) fn ports(&mut self, key: &str) -> Vec<u16> {
        let read = |json: &Json| json.as_array()?.iter().map(|port| port.as_u64()?.try_into().ok()).collect();
        self.take(key, "a list of port numbers", read).unwrap_or_default()
    }

    /// Parses a list of strings with `read`.
    pub(super) fn parse_each<T, E: ToString>(
        &mut self,
        key: &str,
        read: impl Fn(&str) -> Result<T, E>,
    ) -> Vec<T> {
        let list = self.take(key, "a list", Json::as_array);
        let parse_item = |(index, json): (usize, &Json)| {
            let value = match json.as_str() {
                Some(text) => read(text).map_err(|error| error.to_string()),
                None => Err(format!("{} is not a string", truncate_for_error(json))),
            };
            value.map_err(|reason| self.reject_at(self.field_path.key(key).item(index), reason)).ok()
        };
        list.into_iter().flatten().enumerate().filter_map(parse_item).collect()
    }

    /// Whether the mount options contain `on` rather than `off`. Each option is a list that holds the option's name.
    pub(super) fn toggle_option(&mut self, key: &str, [off, on]: [&str; 2]) -> bool {
        let list = self.take(key, "a list", Json::as_array);
        let names = list.into_iter().flatten().map(|option| option.get(0).and_then(Json::as_str));
        let mut is_on = false;
        for name in names {
            match name {
                Some(name) if name == on => is_on = true,
                Some(name) if name == off => is_on = false,
                other => self.reject(key, unknown_value_message(other.unwrap_or_default(), &[on, off])),
            }
        }
        is_on
    }

    /// A string map with user-defined keys, such as labels.
    pub(super) fn string_map(&mut self, key: &str) -> BTreeMap<String, String> {
        let object = self.take(key, "an object", Json::as_object);
        let parse_entry = |(name, json): (&String, &Json)| {
            if json.as_str().is_none() {
                self.reject_at(
                    self.field_path.key(key).key(name),
                    format!("{} is not a string", truncate_for_error(json)),
                );
            }
            Some((name.clone(), json.as_str()?.to_owned()))
        };
        object.into_iter().flatten().filter_map(parse_entry).collect()
    }

    /// Reads a nested object. If it is absent, `read` sees an empty one.
    pub(super) fn object<T>(&mut self, key: &str, read: impl FnOnce(&mut Fields<'a>) -> T) -> T {
        let (value, canonical) =
            parse_nested(self.field_path.key(key), self.remove(key), self.diagnostics, read);
        self.record(key, canonical);
        value
    }

    /// Reads a list of objects. `read` also receives each index, and returns `None` to skip an item.
    pub(super) fn objects<T>(
        &mut self,
        key: &str,
        mut read: impl FnMut(&mut Fields<'a>, usize) -> Option<T>,
    ) -> Vec<T> {
        let list = self.take(key, "a list", Json::as_array);
        let field_path = self.field_path.key(key);
        let parse_item = |(index, json): (usize, &'a Json)| {
            parse_nested(field_path.item(index), Some(json), self.diagnostics, |fields| read(fields, index))
        };
        let (values, canonical): (Vec<_>, Vec<_>) =
            list.into_iter().flatten().enumerate().map(parse_item).unzip();
        if list.is_some() {
            self.record(key, canonical.into());
        }
        values.into_iter().flatten().collect()
    }
}

fn unknown_value_message(text: &str, allowed: &[&str]) -> String {
    format!("invalid value `{text}`; expected {}", allowed.join(" or "))
}

/// A truncated value, for an error message.
fn truncate_for_error(json: &Json) -> String {
    format!("`{}`", json.to_string().chars().take(80).collect::<String>())
}

/// Whether a value is what Docker clients send for an unset field.
fn is_empty(json: &Json) -> bool {
    match json {
        Json::Null | Json::Bool(false) => true,
        Json::Bool(true) => false,
        Json::Number(number) => number.as_f64() == Some(0.0),
        Json::String(text) => text.is_empty(),
        Json::Array(values) => values.iter().all(is_empty),
        Json::Object(values) => values.values().all(is_empty),
    }
}
