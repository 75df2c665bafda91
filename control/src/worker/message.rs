//! A task's status message or error, together with its reason code.

use crate::model::TaskReason;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) reason: Option<TaskReason>,
    pub(super) text: String,
}

impl Message {
    /// The message for a reason. `detail` continues its text.
    pub(super) fn new(reason: TaskReason, detail: &str) -> Self {
        Self { reason: Some(reason), text: format!("{}{detail}", reason.prefix()) }
    }

    /// A message that no code acts on.
    pub(super) fn plain(text: impl Into<String>) -> Self {
        Self { reason: None, text: text.into() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
