//! Changes to backup policies.

use super::Transaction;
use crate::model::BackupPolicy;
use crate::state::{StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn set_backup_policy(
        &mut self,
        volume: &str,
        version: u64,
        policy: Option<&BackupPolicy>,
    ) -> Result<(), StaleProposal> {
        let existing = self.state.backup_policies.get(volume).map_or(0, |existing| existing.version);
        // Also accept this log entry's index as the version: an earlier change in the same proposal may have set it,
        // and the proposer cannot know the index in advance.
        if existing != version && existing != self.index {
            return stale_error("the backup policy has changed");
        }
        let Some(policy) = policy else {
            self.state.backup_policies.remove(volume);
            return Ok(());
        };
        let policy = BackupPolicy { volume: volume.to_owned(), version: self.index, ..policy.clone() };
        self.state.backup_policies.insert(volume.to_owned(), Arc::new(policy));
        Ok(())
    }
}
