//! Changes to the releases of sets.

use super::Turn;
use crate::model::Release;
use crate::state::{Stale, stale};
use std::sync::Arc;

impl Turn {
    pub(super) fn add_release(&mut self, release: &Release) -> Result<(), Stale> {
        let owner = &release.set.owner;
        let last = self.state.releases_of(owner).last().map_or(0, |last| last.number);
        if release.number.checked_sub(1) != Some(last) {
            return stale(format!("another release of {owner} came first"));
        }
        self.state.put_release(Arc::new(Release { at: self.at, ..release.clone() }));
        Ok(())
    }

    pub(super) fn drop_releases(&mut self, owner: &str) {
        self.state.keep_releases(owner, 0);
    }
}
