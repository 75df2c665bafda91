//! Lists the snapshots of each policy from time to time, so that `status` shows the backups that really exist.

use super::check::{record, repository, test_access, wait_while};
use crate::leader_runner::{Controller, Due, Term};
use rswarm_control::model::BackupPolicy;
use rswarm_control::reconcile::backups::checks::{self, Finding};
use rswarm_control::{State, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(3600);
/// The delay after a listing that could not be recorded.
const RETRY_DELAY: Duration = Duration::from_secs(5);
const LISTING_TIMEOUT: Duration = Duration::from_secs(120);
/// Each listing needs tens of megabytes to derive a key, and a new leader makes all of them at once.
static PERMITS: Semaphore = Semaphore::const_new(2);

pub(crate) struct ListingController;

impl Controller for ListingController {
    type Work = ();

    const SCAN_INTERVAL: Duration = Duration::from_millis(500);

    fn due(state: &State, _: Timestamp) -> Due<()> {
        let due =
            state.backup_policies().filter(|policy| checks::is_listed(state, policy) && policy.run.is_none());
        Due { work: due.map(|policy| (policy.volume.clone(), ())).collect(), wake_at: None }
    }

    async fn execute(&self, term: &Term, volume: &str, (): ()) {
        let permit = PERMITS.acquire().await;
        let state = term.manager.cluster().state();
        let Some(policy) = state.backup_policy(volume).cloned() else { return };
        let finding = list(term, &state, &policy).await;
        drop((permit, state));

        // A run makes up for a listing that it has outdated.
        let current = term.manager.cluster().state().backup_policy(volume).cloned();
        let is_outdated = current.is_none_or(|current| {
            current.version != policy.version && current.run.is_none() && current.last == policy.last
        });
        if is_outdated || record(term, volume, finding).await.is_err() {
            return sleep(RETRY_DELAY).await;
        }
        let is_same = |state: &State| {
            state.backup_policy(volume).is_some_and(|current| {
                checks::is_listed(state, current)
                    && current.created_at == policy.created_at
                    && current.checked_setup == policy.checked_setup
                    && current.spec.destinations == policy.spec.destinations
            })
        };
        let _ = timeout(INTERVAL, wait_while(term, Self::SCAN_INTERVAL, is_same)).await;
    }
}

/// If a destination cannot be listed, finds out whether it still takes backups.
async fn list(term: &Term, state: &State, policy: &BackupPolicy) -> Finding {
    let mut listings = BTreeMap::new();
    for name in &policy.spec.destinations {
        let listing = async { repository(term, state, policy, name)?.snapshots().await };
        if let Ok(Ok(snapshots)) = timeout(LISTING_TIMEOUT, listing).await {
            listings.insert(name.clone(), snapshots);
        }
    }
    if listings.len() < policy.spec.destinations.len() {
        let access = test_access(term, state, policy).await;
        if matches!(&access, Finding::Access { errors, .. } if !errors.is_empty()) {
            return access;
        }
    }
    Finding::Snapshots { version: policy.version, listings }
}
