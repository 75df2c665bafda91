//! State accessors for the release history of stacks and other apply sets.

use super::State;
use super::release_history::{original_release, release_before_withdrawal, release_target};
use crate::model::history::Selector;
use crate::model::legacy;
use crate::model::{Release, ReleaseOutcome};
use imbl::OrdMap;
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// The release that the next outcome for this log index goes to. A batch can create several releases of a stack,
    /// which get their outcomes in order.
    pub(crate) fn release_to_judge(&self, owner: &str, index: u64) -> Option<&Arc<Release>> {
        let mut created = self.releases_of(owner);
        created.retain(|release| release.index == index);
        if self.feature_level() < crate::level::BATCHED_RELEASES {
            created.truncate(1);
        }
        let open = created.iter().find(|release| release.outcome == Some(ReleaseOutcome::InProgress));
        open.or(created.last()).copied()
    }

    /// All releases as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn release_map(&self) -> &OrdMap<(String, u64), Arc<Release>> {
        &self.releases
    }

    /// The retained releases of the stack (apply set) named `owner`, oldest first.
    pub fn releases_of(&self, owner: &str) -> Vec<&Arc<Release>> {
        let range = (owner.to_owned(), u64::MIN)..=(owner.to_owned(), u64::MAX);
        self.releases.range(range).map(|(_, release)| release).collect()
    }

    /// Adds a release to its stack's history. It drops none, because restoring a snapshot must not change the state.
    pub(super) fn put_release(&mut self, mut release: Arc<Release>) {
        let owner = release.set.owner.clone();
        if let Some(last) = self.releases_of(&owner).last() {
            share_specs(Arc::make_mut(&mut release), last);
        }
        self.releases.insert((owner, release.number), release);
    }

    /// Keeps only the newest `count` releases of the stack `owner`. Unless `count` is zero, the default rollback target
    /// and the releases that a Git sync refers to are kept too.
    pub(super) fn truncate_releases(&mut self, owner: &str, count: usize) {
        let releases = self.releases_of(owner);
        let surplus: Vec<u64> = releases.iter().rev().skip(count).map(|release| release.number).collect();
        let spared = if count > 0 { self.needed_releases(owner) } else { Vec::new() };
        for number in surplus.into_iter().filter(|number| !spared.contains(number)) {
            self.releases.remove(&(owner.to_owned(), number));
        }
    }

    fn needed_releases(&self, owner: &str) -> Vec<u64> {
        let synced = self.sync_of(owner).map(|(_, stack)| stack);
        if !self.stores_history() {
            return Vec::from_iter(synced.map(legacy::sync::retained_release));
        }
        let target = release_target(self, owner, Selector::Default).ok().map(|target| target.entry);
        let mut restorable = Vec::from_iter(target.map(AsRef::as_ref));
        let mut needed = Vec::new();
        if let Some(stack) = synced {
            needed.extend([stack.release, stack.commit_release]);
            // The latest release is the target once another commit fails.
            let targets = target.into_iter().chain(self.releases_of(owner).pop());
            restorable.extend(targets.map(|target| original_release(self, target)));
        }
        for release in restorable {
            let withdrawn = release.withdrawn_services.iter();
            let substitutes =
                withdrawn.filter_map(|service| release_before_withdrawal(self, release, service));
            needed.extend(substitutes.map(|substitute| substitute.number));
            needed.push(release.number);
        }
        needed
    }
}

/// Deduplicates the task specs that two releases have in common, to save memory.
fn share_specs(release: &mut Release, last: &Release) {
    let previous: BTreeMap<&str, _> =
        last.set.services.iter().map(|it| (it.spec.name.as_str(), it)).collect();
    for service in &mut release.set.services {
        let before = previous.get(service.spec.name.as_str());
        if let Some(before) = before.filter(|before| before.spec.task == service.spec.task) {
            service.spec.task = before.spec.task.clone();
        }
    }
}
