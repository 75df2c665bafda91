//! Diagnostics about fields of the input.

use std::fmt;

/// The path to a value in nested objects and lists: `TaskTemplate.Networks[1].Target`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldPath(pub Vec<PathSegment>);

/// One segment of a field path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathSegment {
    /// An object key.
    Key(String),
    /// A zero-based list index.
    Item(usize),
}

impl FieldPath {
    /// Returns this path with a key appended.
    #[must_use]
    pub fn key(&self, key: &str) -> Self {
        Self([&self.0[..], &[PathSegment::Key(key.to_owned())]].concat())
    }

    /// Returns this path with a list index appended.
    #[must_use]
    pub fn item(&self, index: usize) -> Self {
        Self([&self.0[..], &[PathSegment::Item(index)]].concat())
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.0.iter().enumerate() {
            match step {
                PathSegment::Key(key) if index == 0 => f.write_str(key)?,
                PathSegment::Key(key) => write!(f, ".{key}")?,
                PathSegment::Item(index) => write!(f, "[{index}]")?,
            }
        }
        Ok(())
    }
}

/// A diagnostic about a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The field's path.
    pub field_path: FieldPath,
    /// The message for the user.
    pub text: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.field_path.0.is_empty() {
            write!(f, "{}: ", self.field_path)?;
        }
        f.write_str(&self.text)
    }
}

/// The error for input that cannot be converted: one or more reasons, each with its field path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection(pub Vec<Note>);

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, note) in self.0.iter().enumerate() {
            write!(f, "{}{note}", if index == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}

impl std::error::Error for Rejection {}
