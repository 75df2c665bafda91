//! Changes to accounts.

use super::Transaction;
use crate::model::Account;
use crate::state::{StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn set_account(
        &mut self,
        key: &str,
        version: u64,
        account: Option<&Account>,
    ) -> Result<(), StaleProposal> {
        let existing = self.state.accounts.get(key).map_or(0, |existing| existing.version);
        // Also accept this log entry's index as the version: an earlier change in the same proposal may have set it,
        // and the proposer cannot know the index in advance.
        if existing != version && existing != self.index {
            return stale_error("the account has changed");
        }
        let Some(account) = account else {
            self.state.accounts.remove(key);
            return Ok(());
        };
        let account = Account { key: key.to_owned(), version: self.index, ..account.clone() };
        self.state.accounts.insert(key.to_owned(), Arc::new(account));
        Ok(())
    }
}
