//! Previews changes that have not been proposed.

use super::{Change, State, Transaction};
use crate::rejection::Rejection;
use crate::time::Timestamp;

impl State {
    /// The state that these changes would lead to in the next log entry.
    pub(crate) fn after<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a Change>,
        now: Timestamp,
    ) -> Result<Self, Rejection> {
        let mut transaction = Transaction::new(self.clone(), self.applied_index() + 1, now);
        for change in changes {
            transaction.apply(change).map_err(|stale| Rejection::Conflict(stale.to_string()))?;
        }
        Ok(transaction.state)
    }
}
