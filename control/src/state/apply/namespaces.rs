//! Changes to namespaces.

use super::Transaction;
use crate::model::Namespace;
use crate::state::{StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn touch_namespace(&mut self, name: &str, sequence: u64) -> Result<(), StaleProposal> {
        let old = self.state.namespace_or_default(name);
        if !self.state.has_namespace(name) || old.sequence != sequence && old.sequence != self.index {
            return stale_error("the namespace has changed");
        }
        self.state
            .namespaces
            .insert(name.to_owned(), Arc::new(Namespace { sequence: self.index, ..Namespace::clone(&old) }));
        Ok(())
    }

    pub(super) fn set_namespace(
        &mut self,
        name: &str,
        version: u64,
        namespace: Option<&Namespace>,
    ) -> Result<(), StaleProposal> {
        let existing = self.state.namespaces.get(name).map_or(0, |existing| existing.version);
        // Also accept this log entry's index as the version: an earlier change in the same proposal may have set it,
        // and the proposer cannot know the index in advance.
        if existing != version && existing != self.index {
            return stale_error("the namespace has changed");
        }
        let Some(namespace) = namespace else {
            self.state.namespaces.remove(name);
            return Ok(());
        };
        let old = self.state.namespace_or_default(name);
        let (created_index, created_at) = if self.state.has_namespace(name) {
            (old.created_index, old.created_at)
        } else {
            (self.index, self.proposed_at)
        };
        let namespace = Namespace {
            created_index,
            created_at,
            name: name.to_owned(),
            version: self.index,
            sequence: self.index,
            ..namespace.clone()
        };
        self.state.namespaces.insert(name.to_owned(), Arc::new(namespace));
        Ok(())
    }
}
