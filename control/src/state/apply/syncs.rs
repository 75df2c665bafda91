//! Applies changes to Git syncs.

use super::Transaction;
use crate::model::GitSync;
use crate::state::{StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn set_sync(
        &mut self,
        name: &str,
        version: u64,
        sync: Option<&GitSync>,
    ) -> Result<(), StaleProposal> {
        if self.state.sync(name).map_or(0, |existing| existing.version) != version {
            return stale_error("the sync has changed");
        }
        let Some(sync) = sync else {
            self.state.syncs.remove(name);
            return Ok(());
        };
        if sync
            .stacks
            .keys()
            .filter_map(|stack| self.state.sync_of(stack))
            .any(|(other, _)| other.name != name)
        {
            return stale_error("another sync has claimed the stack");
        }
        let sync = GitSync { name: name.to_owned(), version: self.index, ..sync.clone() };
        self.state.syncs.insert(name.to_owned(), Arc::new(sync));
        Ok(())
    }
}
