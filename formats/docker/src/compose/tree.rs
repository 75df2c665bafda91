//! A Compose file as a tree whose values carry their source locations.

use std::fmt;
use std::sync::Arc;

/// A value with its location in a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The location of the value's first character.
    pub location: Location,
    /// The value.
    pub value: Value,
}

/// A location in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The file's name.
    pub file: Arc<str>,
    /// The line, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
}

/// A value in a file.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `null`, `~`, or nothing.
    Null,
    /// Any scalar, exactly as written: `0440` stays `0440`.
    Text {
        /// The text, without quotes.
        text: String,
        /// Whether it is a quoted or block scalar, and so always a string.
        quoted: bool,
    },
    /// A list.
    List(Vec<Node>),
    /// A mapping, in the file's order. No key occurs twice.
    Map(Vec<(Key, Node)>),
}

/// A key with its location.
#[derive(Clone, Debug, PartialEq)]
pub struct Key {
    /// The key.
    pub name: String,
    /// The key's location in the file.
    pub location: Location,
}

impl Node {
    /// The value of a key, if this is a mapping that has it.
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|(name, _)| name.name == key).map(|(_, value)| value)
    }

    /// The mutable version of [`Self::get`].
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        match &mut self.value {
            Value::Map(entries) => {
                entries.iter_mut().find(|(name, _)| name.name == key).map(|(_, value)| value)
            }
            Value::Null | Value::Text { .. } | Value::List(_) => None,
        }
    }

    /// The entries of a mapping; none for any other value.
    pub fn entries(&self) -> &[(Key, Self)] {
        match &self.value {
            Value::Map(entries) => entries,
            Value::Null | Value::Text { .. } | Value::List(_) => &[],
        }
    }

    /// The items of a list; none for any other value.
    pub fn items(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            Value::Null | Value::Text { .. } | Value::Map(_) => &[],
        }
    }

    /// The text of a scalar.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text { text, .. } => Some(text),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}
