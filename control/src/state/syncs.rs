//! State accessors for Git syncs.

use super::{Change, State};
use crate::model::{GitSync, Release, Source, SyncedStack};
use imbl::OrdMap;
use std::sync::Arc;

impl State {
    /// Whether a set comes from the sync that deploys its stack.
    pub(crate) fn is_from_sync(&self, set: &crate::model::DeclaredSet) -> bool {
        self.sync_of(&set.owner)
            .is_some_and(|(sync, _)| set.files_origin().starts_with(&sync.spec.origin("")))
    }

    /// Like [`Self::sync_of`], if the sync has deployed the stack from manifests and no user has taken it over.
    pub fn sync_of_manifests(&self, stack: &str) -> Option<(&GitSync, &SyncedStack)> {
        let synced = self.sync_of(stack).filter(|(_, stack)| !stack.paused)?;
        let releases = self.releases_of(stack);
        let last = releases.last()?;
        // Only a rollback has no digest. The sync may have returned to a release that a user had deployed.
        let is_restored =
            synced.1.release != 0 && releases.iter().any(|release| release.has_synced_manifests());
        let is_rollback =
            last.set.source_kind() == Source::Manifests && (is_restored || self.is_from_sync(&last.set));
        (last.has_synced_manifests() || is_rollback).then_some(synced)
    }

    /// Whether two different stacks belong to one sync, whose commits can move objects between them.
    pub(crate) fn are_synced_together(&self, stack: &str, other: &str) -> bool {
        stack != other && self.sync_of(stack).is_some_and(|(sync, _)| sync.stacks.contains_key(other))
    }

    /// A stack's last release before `number` that has succeeded.
    pub fn served_release_before(
        &self,
        stack: &str,
        number: u64,
    ) -> Option<&std::sync::Arc<crate::model::Release>> {
        let mut releases = self.releases_of(stack).into_iter();
        releases.rfind(|release| {
            release.number < number && release.outcome == Some(crate::model::ReleaseOutcome::Succeeded)
        })
    }

    /// Looks up a Git sync by name.
    pub fn sync(&self, name: &str) -> Option<&Arc<GitSync>> {
        self.syncs.get(name)
    }

    /// All Git syncs, by name.
    pub fn sync_map(&self) -> &OrdMap<String, Arc<GitSync>> {
        &self.syncs
    }

    /// The Git sync that manages a stack, and the stack's sync status.
    pub fn sync_of(&self, stack: &str) -> Option<(&GitSync, &SyncedStack)> {
        self.syncs.values().find_map(|sync| Some((&**sync, sync.stacks.get(stack)?)))
    }

    /// A retained release of a stack.
    pub fn release(&self, stack: &str, number: u64) -> Option<&Arc<Release>> {
        self.releases.get(&(stack.to_owned(), number))
    }
}

impl GitSync {
    /// Returns the change that stores this Git sync, or `None` if the stored one is identical.
    pub(crate) fn into_change(self, state: &State) -> Option<Change> {
        let name = self.name.clone();
        let version = self.version;
        let has_changed = state.sync(&name).is_none_or(|stored| **stored != self);
        has_changed.then(|| Change::SetSync { name, version, sync: Some(Box::new(self)) })
    }
}
