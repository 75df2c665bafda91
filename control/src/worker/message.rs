//! A task's status message or error, together with its reason code.

use crate::model::TaskReason;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StatusMessage {
    pub(super) reason: Option<TaskReason>,
    pub(super) text: String,
}

impl StatusMessage {
    /// Builds the message for a reason code, with `detail` appended to the standard text.
    pub(super) fn new(reason: TaskReason, detail: &str) -> Self {
        Self { reason: Some(reason), text: format!("{}{detail}", reason.message_prefix()) }
    }

    /// Builds a message without a reason code, for display only.
    pub(super) fn without_reason(text: impl Into<String>) -> Self {
        Self { reason: None, text: text.into() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
