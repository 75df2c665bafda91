//! Errors and warnings about fields.

use crate::object::{Field, ObjectKey};
use rswarm_formats::terminal::escape;
use std::fmt;

/// The maximum number of diagnostics kept per object and severity.
const DIAGNOSTICS_PER_OBJECT_MAX: usize = 50;
/// The maximum length of a diagnostic's path or message, in characters.
const TEXT_MAX: usize = 600;

/// How a diagnostic affects the object that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The object is applied, but a field has no effect or a different one.
    Warning,
    /// The object refers to another one that does not exist yet, and cannot run until it does.
    Missing,
    /// The object is rejected.
    Error,
}

/// A problem with a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// How the problem affects the object.
    pub severity: Severity,
    /// The object that contains the field.
    pub object: ObjectKey,
    /// The field's path; empty for the whole object.
    pub path: String,
    /// The cause and the fix. It never contains a secret's value.
    pub message: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.path.is_empty() { "" } else { ": " };
        f.write_str(&escape(&format!("{}: {}{separator}{}", self.object, self.path, self.message)))
    }
}

/// The diagnostics of an operation, in the order in which they were found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnostics(pub Vec<Diagnostic>);

impl Diagnostics {
    /// Records an error about a field.
    pub fn error(&mut self, field: &Field<'_>, message: impl AsRef<str>) {
        self.add(Severity::Error, field.object.key(), &field.path, message.as_ref());
    }

    /// Warns about a field.
    pub fn warn(&mut self, field: &Field<'_>, message: impl AsRef<str>) {
        self.add(Severity::Warning, field.object.key(), &field.path, message.as_ref());
    }

    /// Reports that a field refers to something that does not exist.
    pub fn missing(&mut self, field: &Field<'_>, message: impl AsRef<str>) {
        self.add(Severity::Missing, field.object.key(), &field.path, message.as_ref());
    }

    /// Adds a diagnostic, unless it is a duplicate or its object has reached the limit.
    pub fn add(&mut self, severity: Severity, object: ObjectKey, path: &str, message: &str) {
        let [path, message] = [path, message].map(|text| text.chars().take(TEXT_MAX).collect());
        let new = Diagnostic { severity, object, path, message };
        let earlier = || self.0.iter().rev().take_while(|it| it.object == new.object);
        if earlier().filter(|it| it.severity == severity).count() < DIAGNOSTICS_PER_OBJECT_MAX
            && earlier().all(|it| *it != new)
        {
            self.0.push(new);
        }
    }

    /// Whether any diagnostic is an error.
    pub fn has_errors(&self) -> bool {
        self.0.iter().any(|it| it.severity == Severity::Error)
    }
}

impl fmt::Display for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|diagnostic| writeln!(f, "{diagnostic}"))
    }
}
