//! Conversions between messages and the model. Conversion to the model checks everything and names the
//! invalid field; conversion to a message cannot fail. Both directions are generated from a stored type's declaration,
//! or from one list of fields here, and a new field does not compile until it is mapped to a message field.

mod assignment;
mod brief;
mod container;
mod declared;
mod delta;
mod field;
mod file_object;
mod health;
mod insight;
mod load;
mod message;
mod network;
mod node;
mod outcome;
mod placement;
mod profile;
mod service;
mod set;
mod table;
mod task;

pub use brief::{Tasks, brief_service, brief_tasks, service_bytes};
pub use delta::{decode_part, decode_parts, encode_part};
pub(crate) use field::{OnWire, decode_map, field};
pub(crate) use message::{choices, messages, nested, pair, put, take};
pub use task::decode_report;
pub(crate) use task::{decode_task, task_without_spec};

use std::convert::Infallible;
use std::fmt;

/// The error for a message with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Invalid {
    /// The path of the field from the outermost message: `spec.task.containers[0].image`.
    pub field: String,
    /// The kind of error.
    pub problem: Problem,
}

/// The kinds of errors in a field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// A required field is missing.
    #[error("is missing")]
    Missing,
    /// The number of an enum value is unknown; the sender may be newer.
    #[error("has the unknown value {0}; the sender may be running a newer version")]
    UnknownEnumValue(i32),
    /// A number is too large.
    #[error("is {value}, but the maximum is {max}")]
    TooLarge {
        /// The value that exceeds the maximum.
        value: u64,
        /// The largest allowed value.
        max: u64,
    },
    /// Any other error, as a message.
    #[error("{0}")]
    Malformed(String),
}

impl Invalid {
    pub(crate) fn new(field: &str, problem: Problem) -> Self {
        Self { field: field.into(), problem }
    }

    /// The same error, with the name of the enclosing field or message added to the path.
    pub(crate) fn within_field(mut self, outer: impl fmt::Display) -> Self {
        let dot = if self.field.is_empty() || self.field.starts_with('[') { "" } else { "." };
        self.field = format!("{outer}{dot}{}", self.field);
        self
    }
}

/// Creates an error with an empty field path; the caller adds the field's name.
impl From<Problem> for Invalid {
    fn from(problem: Problem) -> Self {
        Self::new("", problem)
    }
}

impl From<Infallible> for Invalid {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

pub(crate) fn required<T>(field: &str, value: Option<T>) -> Result<T, Invalid> {
    value.ok_or_else(|| Invalid::new(field, Problem::Missing))
}

pub(crate) fn require_at_most(max: u16, field: &str, value: impl Into<u16>) -> Result<(), Invalid> {
    let value = value.into();
    if value > max {
        return Err(Invalid::new(field, Problem::TooLarge { value: value.into(), max: max.into() }));
    }
    Ok(())
}

/// Runs `check` on a decoded value, to validate it or fill in fields.
pub(crate) fn finish_decoding<M>(
    mut value: M,
    check: impl FnOnce(&mut M) -> Result<(), Invalid>,
) -> Result<M, Invalid> {
    check(&mut value).map(|()| value)
}
