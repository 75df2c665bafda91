//! Values with named fields, printed by templates and `--format json`. A struct also contains its empty fields, so that
//! a template can refer to an empty field while a misspelled field name is an error.

use crate::short::{format_duration, format_go_time, format_rfc3339};
use serde_json::json;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

/// Most structures have at most this many fields.
const USUAL_FIELD_COUNT: usize = 8;

/// A value to print.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Null, which is false in a template.
    Nil,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// A string.
    Str(String),
    /// A duration, printed as `1m30s`, and in JSON as nanoseconds.
    Duration(Duration),
    /// A time in nanoseconds since the Unix epoch, in JSON as RFC 3339.
    Time(u64),
    /// A list.
    List(Vec<Value>),
    /// A map with user-defined keys, such as labels.
    Map(BTreeMap<String, Value>),
    /// Values under fixed field names.
    Struct(Struct),
}

/// Values under fixed field names, in order.
#[derive(Clone, Debug, PartialEq)]
pub struct Struct {
    kind: Cow<'static, str>,
    fields: Vec<Field>,
    /// The structure's JSON, if it was serialized in advance.
    serialized: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq)]
struct Field {
    name: Cow<'static, str>,
    value: Value,
    is_always_shown: bool,
}

impl Struct {
    /// A structure without fields; `kind` names it in errors.
    pub fn new(kind: impl Into<Cow<'static, str>>) -> Self {
        Self { kind: kind.into(), fields: Vec::with_capacity(USUAL_FIELD_COUNT), serialized: None }
    }

    /// A structure from pre-serialized JSON. It only supports compact JSON output: templates see no fields.
    pub fn from_json(kind: impl Into<Cow<'static, str>>, json: Arc<str>) -> Self {
        Self { kind: kind.into(), fields: Vec::new(), serialized: Some(json) }
    }

    /// Pre-serializes the structure, for reuse in many objects; see [`Struct::from_json`].
    #[must_use]
    pub fn preserialize(self) -> Self {
        let kind = self.kind.clone();
        Self::from_json(kind, Value::Struct(self).to_json().into())
    }

    /// Adds a field that JSON always shows.
    #[must_use]
    pub fn with(mut self, name: impl Into<Cow<'static, str>>, value: impl Into<Value>) -> Self {
        self.fields.push(Field { name: name.into(), value: value.into(), is_always_shown: true });
        self
    }

    /// Adds a field that JSON leaves out if it is empty.
    #[must_use]
    pub fn with_nonempty(mut self, name: impl Into<Cow<'static, str>>, value: impl Into<Value>) -> Self {
        self.fields.push(Field { name: name.into(), value: value.into(), is_always_shown: false });
        self
    }

    /// Changes the value of an existing field.
    pub fn set(&mut self, name: &str, value: impl Into<Value>) {
        if let Some(field) = self.fields.iter_mut().find(|field| field.name == name) {
            field.value = value.into();
        }
    }

    /// Removes the field at a path through nested structures.
    pub fn remove(&mut self, path: &[&str]) {
        match path {
            [] => {}
            [name] => self.fields.retain(|field| field.name != *name),
            [name, rest @ ..] => {
                let field = self.fields.iter_mut().find(|field| field.name == *name);
                if let Some(Field { value: Value::Struct(inner), .. }) = field {
                    inner.remove(rest);
                }
            }
        }
    }

    /// The name of the structure in errors.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// The value of a field, if it exists.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.fields.iter().find(|field| field.name == name).map(|field| &field.value)
    }

    /// Looks up a field for a template. In Docker's templates, field names are capitalized even if the JSON key is not.
    pub fn template_field(&self, name: &str) -> Option<&Value> {
        let is_key = |field: &&Field| {
            field.name.starts_with(char::is_lowercase) && field.name.eq_ignore_ascii_case(name)
        };
        self.get(name).or_else(|| self.fields.iter().find(is_key).map(|field| &field.value))
    }

    /// The names of the fields, in order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().map(|field| &*field.name)
    }

    /// Whether JSON shows this field even if it is empty.
    pub fn always_serializes(&self, name: &str) -> bool {
        self.fields.iter().any(|field| field.name == name && field.is_always_shown)
    }

    /// Whether every field is empty and would be omitted from JSON.
    fn is_empty(&self) -> bool {
        self.serialized.is_none()
            && self.fields.iter().all(|field| !field.is_always_shown && field.value.is_empty())
    }
}

impl Value {
    /// A time in milliseconds since the Unix epoch.
    pub fn time_ms(at: u64) -> Self {
        Self::Time(at.saturating_mul(1_000_000))
    }

    /// Whether the value is false in a template's `if`.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Nil => true,
            Self::Bool(yes) => !yes,
            Self::Int(number) => *number == 0,
            Self::Float(number) => *number == 0.0,
            Self::Str(text) => text.is_empty(),
            Self::Duration(duration) => duration.is_zero(),
            Self::Time(at) => *at == 0,
            Self::List(values) => values.is_empty(),
            Self::Map(values) => values.is_empty(),
            Self::Struct(_) => false,
        }
    }

    /// The value as JSON, with the fields in their order.
    pub fn to_json(&self) -> String {
        let mut text = String::new();
        self.write_json(&mut text);
        text
    }

    /// Appends the value to `out`, in the format of [`Value::to_json`].
    pub fn write_json(&self, out: &mut String) {
        self.json(out, None).expect("writing to a String cannot fail");
    }

    /// The value as JSON over several lines, indented by four spaces for each level.
    pub fn to_json_pretty(&self) -> String {
        let mut text = String::new();
        self.json(&mut text, Some(0)).expect("writing to a String cannot fail");
        text
    }

    fn json(&self, out: &mut String, indent: Option<usize>) -> fmt::Result {
        match self {
            Self::Nil => out.write_str("null"),
            Self::Bool(yes) => write!(out, "{yes}"),
            Self::Int(number) => write!(out, "{number}"),
            Self::Float(number) => write!(out, "{}", json!(number)),
            Self::Str(text) => write_quoted(out, text),
            Self::Duration(duration) => write!(out, "{}", duration.as_nanos()),
            Self::Time(at) => write_quoted(out, &format_rfc3339(*at)),
            Self::List(values) => {
                write_block(out, indent, ['[', ']'], values.iter(), |out, value, inner_indent| {
                    value.json(out, inner_indent)
                })
            }
            Self::Map(values) => {
                write_block(out, indent, ['{', '}'], values.iter(), |out, (key, value), inner_indent| {
                    write_quoted(out, key)?;
                    write_after_key(out, value, inner_indent)
                })
            }
            Self::Struct(Struct { serialized: Some(json), .. }) => out.write_str(json),
            Self::Struct(object) => {
                let rendered =
                    object.fields.iter().filter(|field| field.is_always_shown || !field.value.is_blank());
                write_block(out, indent, ['{', '}'], rendered, |out, field, inner_indent| {
                    write_field_name(out, field)?;
                    write_after_key(out, &field.value, inner_indent)
                })
            }
        }
    }

    fn is_blank(&self) -> bool {
        match self {
            Self::Struct(object) => object.is_empty(),
            other => other.is_empty(),
        }
    }
}

/// Names that are literals in the code need no escaping.
fn write_field_name(out: &mut String, field: &Field) -> fmt::Result {
    let Cow::Borrowed(name) = field.name else { return write_quoted(out, &field.name) };
    debug_assert!(!name.bytes().any(is_special), "the field name {name:?} needs escaping");
    out.push('"');
    out.push_str(name);
    out.push('"');
    Ok(())
}

/// Whether a byte needs escaping in a JSON string.
fn is_special(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

fn write_after_key(out: &mut String, value: &Value, indent: Option<usize>) -> fmt::Result {
    out.push_str(if indent.is_some() { ": " } else { ":" });
    value.json(out, indent)
}

/// Writes a JSON string as `serde_json` does, but without a copy. Lists contain hundreds of thousands of strings.
fn write_quoted(out: &mut String, text: &str) -> fmt::Result {
    out.push('"');
    let mut rest = text;
    // Few strings need escaping. A branchless scan lets the CPU check many bytes at once.
    let has_special = text.bytes().fold(false, |found, byte| found | is_special(byte));
    while has_special && let Some(at) = rest.bytes().position(is_special) {
        let (plain, special) = rest.split_at(at);
        out.push_str(plain);
        match special.as_bytes()[0] {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            0x08 => out.push_str("\\b"),
            0x0c => out.push_str("\\f"),
            other => write!(out, "\\u{other:04x}")?,
        }
        rest = &special[1..];
    }
    out.push_str(rest);
    out.push('"');
    Ok(())
}

fn write_block<T>(
    out: &mut String,
    indent: Option<usize>,
    [open, close]: [char; 2],
    items: impl Iterator<Item = T>,
    mut write_item: impl FnMut(&mut String, T, Option<usize>) -> fmt::Result,
) -> fmt::Result {
    let inner_indent = indent.map(|depth| depth + 1);
    let line = |out: &mut String, depth: Option<usize>| match depth {
        Some(depth) => write!(out, "\n{:1$}", "", depth * 4),
        None => Ok(()),
    };
    out.push(open);
    let mut any = false;
    for item in items {
        if any {
            out.push(',');
        }
        any = true;
        line(out, inner_indent)?;
        write_item(out, item, inner_indent)?;
    }
    if any {
        line(out, indent)?;
    }
    out.push(close);
    Ok(())
}

/// The text that a template prints.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("<no value>"),
            Self::Bool(yes) => write!(f, "{yes}"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Float(number) => write!(f, "{number}"),
            Self::Str(text) => f.write_str(text),
            Self::Duration(time) => f.write_str(&format_duration(*time)),
            Self::Time(at) => f.write_str(&format_go_time(*at)),
            Self::List(values) => {
                f.write_char('[')?;
                write_space_separated(f, values.iter(), |f, value| write!(f, "{value}"))?;
                f.write_char(']')
            }
            Self::Map(values) => {
                f.write_str("map[")?;
                write_space_separated(f, values.iter(), |f, (key, value)| write!(f, "{key}:{value}"))?;
                f.write_char(']')
            }
            Self::Struct(object) => {
                f.write_char('{')?;
                write_space_separated(f, object.fields.iter(), |f, field| write!(f, "{}", field.value))?;
                f.write_char('}')
            }
        }
    }
}

fn write_space_separated<T>(
    f: &mut fmt::Formatter<'_>,
    items: impl Iterator<Item = T>,
    write_item: impl Fn(&mut fmt::Formatter<'_>, T) -> fmt::Result,
) -> fmt::Result {
    for (index, item) in items.enumerate() {
        if index > 0 {
            f.write_char(' ')?;
        }
        write_item(f, item)?;
    }
    Ok(())
}

macro_rules! values_from {
    ($($type:ty: |$from:ident| $value:expr;)+) => {$(
        impl From<$type> for Value {
            fn from($from: $type) -> Self {
                $value
            }
        }
    )+};
}
values_from! {
    bool: |yes| Self::Bool(yes);
    &str: |text| Self::Str(text.into());
    String: |text| Self::Str(text);
    &String: |text| Self::Str(text.clone());
    u64: |number| Self::Int(i64::try_from(number).unwrap_or(i64::MAX));
    u32: |number| Self::Int(number.into());
    u16: |number| Self::Int(number.into());
    i32: |number| Self::Int(number.into());
    Duration: |duration| Self::Duration(duration);
    Struct: |object| Self::Struct(object);
    &BTreeMap<String, String>: |labels| {
        Self::Map(labels.iter().map(|(key, value)| (key.clone(), value.into())).collect())
    };
    &[String]: |texts| Self::List(texts.iter().map(Into::into).collect());
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Nil, Into::into)
    }
}

impl<T: Into<Value>> From<Vec<T>> for Value {
    fn from(values: Vec<T>) -> Self {
        Self::List(values.into_iter().map(Into::into).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_written_as_serde_json_writes_them() {
        let all: String = (0..0x250_u32).chain(0x1f600..0x1f604).filter_map(char::from_u32).collect();
        for text in ["", "\"", "\\\\", "a\u{0}", "\u{7f}\n\n", "Grüße, \"Welt\"\\n", &all] {
            assert_eq!(Value::from(text).to_json(), json!(text).to_string());
        }
    }

    #[test]
    fn a_structure_that_was_written_before_looks_the_same() {
        let inner = Struct::new("inner").with("A", "\"").with_nonempty("B", "").with_nonempty("C", 3_u32);
        for inner in [inner, Struct::new("empty"), Struct::new("blank").with("A", "")] {
            let outer =
                |inner: &Struct| Value::from(Struct::new("outer").with("Inner", inner.clone())).to_json();
            assert_eq!(outer(&inner), outer(&inner.clone().preserialize()));
        }
    }
}
