//! Applies changes to the release history of stacks and other apply sets.

use super::Transaction;
use crate::model::{Release, ReleaseOutcome};
use crate::state::{StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn add_release(&mut self, release: &Release) -> Result<(), StaleProposal> {
        let owner = &release.set.owner;
        let last = self.state.releases_of(owner).last().map_or(0, |last| last.number);
        if release.number.checked_sub(1) != Some(last) {
            return stale_error(format!("another release of {owner} was created concurrently"));
        }
        let index = if release.outcome.is_none() { 0 } else { self.index };
        let mut manifests = Vec::from_iter(self.state.manifests_of(owner).map(|it| (**it).clone()));
        manifests.retain(|manifest| !release.dropped_manifests.contains(&manifest.reference()));
        manifests.iter_mut().for_each(|it| it.truncate_history(0));
        let mut versions = release.versions.clone();
        if self.state.stores_history() {
            let declared = release.set.services.iter();
            for service in declared.filter_map(|declared| self.state.service_by_name(&declared.spec.name)) {
                versions.entry(service.spec.name.clone()).or_insert_with(|| service.desired_version());
            }
        }
        self.state.put_release(Arc::new(Release {
            at: self.proposed_at,
            index,
            manifests,
            versions,
            ..release.clone()
        }));
        self.state.truncate_releases(owner, Release::KEPT_MAX);
        Ok(())
    }

    pub(super) fn set_outcome(&mut self, owner: &str, index: u64, outcome: ReleaseOutcome, reason: &str) {
        if let Some(release) = self.state.release_to_judge(owner, index) {
            let release =
                Release { outcome: Some(outcome), reason: reason.to_owned(), ..Release::clone(release) };
            self.state.releases.insert((owner.to_owned(), release.number), Arc::new(release));
        }
    }

    pub(super) fn drop_releases(&mut self, owner: &str) {
        self.state.truncate_releases(owner, 0);
    }
}
