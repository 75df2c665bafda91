//! Tracks the health of each repository of a backup policy, based on the results of backups, restores,
//! verifications and listings.

use super::{Destination, SnapshotInfo, destination_node};
use crate::model::{BackupPolicy, BackupRepository, BackupResult, BackupVerification, StoredSnapshot};
use crate::rejection::Rejection;
use crate::schedule::format_utc;
use crate::state::State;
use crate::time::{Timestamp, WallTime};
use std::collections::BTreeMap;

const WEEK_MS: u64 = 7 * 24 * 3600 * 1000;
const SNAPSHOTS_MISSING_MESSAGE: &str = "all earlier snapshots have vanished; find out what removed them";

/// Whether the run that began at `started_at` first reads the whole repository, to replace corrupt data. A restore or a
/// verification shows when a volume's needs that. Nothing reads the cluster's while the cluster exists, so its first run
/// in each week does.
pub fn needs_repair(policy: &BackupPolicy, destination: &str, started_at: WallTime) -> bool {
    let is_suspected =
        policy.repository(destination).is_some_and(|repository| repository.suspected_at.is_some());
    let last_week = policy.last_stored_in(destination).map(|(time, _)| time.0 / WEEK_MS);
    is_suspected || (policy.volume.is_empty() && last_week != Some(started_at.0 / WEEK_MS))
}

/// Records a snapshot of the run that began at `started_at`. Returns an error for the run if the earlier ones are gone.
pub(super) fn record_snapshot(
    policy: &mut BackupPolicy,
    stored: &StoredSnapshot,
    started_at: WallTime,
) -> Option<String> {
    let repository = entry(policy, &stored.destination)?;
    let has_vanished = repository.has_snapshots && stored.is_first;
    repository.has_snapshots = true;
    repository.is_lost = false;
    repository.listed_newest = None;
    repository.suspected_at.take_if(|at| *at < started_at);
    repository.damage = match (has_vanished, stored.corrupt_packs) {
        (true, _) => SNAPSHOTS_MISSING_MESSAGE.into(),
        (false, 0) => return None,
        (false, _) => "a backup replaced corrupt data, so earlier snapshots may be incomplete".into(),
    };
    repository.damaged_at = started_at;
    policy.verified.take_if(|it| it.destination == stored.destination && it.error.is_empty());
    has_vanished.then(|| format!("{}: {SNAPSHOTS_MISSING_MESSAGE}", stored.destination))
}

/// Records the newest of the cluster's own snapshots in each destination that was listed.
pub(super) fn record_listings(
    policy: &mut BackupPolicy,
    newest_by_destination: &BTreeMap<&str, Option<&SnapshotInfo>>,
    now: Timestamp,
) {
    // A policy that was removed and declared again still has its backups.
    if policy.last_stored.is_none() {
        let found =
            newest_by_destination.iter().filter_map(|(destination, newest)| Some((*destination, (*newest)?)));
        let newest = found.max_by_key(|(_, snapshot)| snapshot.time);
        policy.last_stored = newest.map(|(destination, snapshot)| result_of(destination, snapshot));
    }
    for (destination, newest) in newest_by_destination {
        match newest {
            Some(snapshot) => record_newest(policy, destination, snapshot.time, WallTime(now.0)),
            None if policy.repository(destination).is_some() => record_loss(policy, destination),
            None => {}
        }
    }
}

fn record_newest(policy: &mut BackupPolicy, destination: &str, newest: WallTime, now: WallTime) {
    let stored_at = policy.last_stored_in(destination).map(|(time, _)| time);
    let Some(repository) = entry(policy, destination) else { return };
    if let Some(vanished) = repository.listed_newest.or(stored_at).filter(|expected| *expected > newest) {
        repository.damage =
            format!("the snapshot of {} has vanished; find out what removed it", format_utc(vanished));
        repository.damaged_at = now;
    }
    repository.has_snapshots = true;
    repository.is_lost = false;
    repository.listed_newest = Some(newest).filter(|newest| Some(*newest) != stored_at);
}

fn result_of(destination: &str, snapshot: &SnapshotInfo) -> BackupResult {
    let stored = StoredSnapshot {
        destination: destination.to_owned(),
        id: snapshot.id.clone(),
        total_bytes: snapshot.total_bytes,
        sent_bytes: snapshot.added_bytes,
        ..StoredSnapshot::default()
    };
    BackupResult {
        started_at: snapshot.time,
        finished_at: snapshot.time,
        stored: vec![stored],
        ..BackupResult::default()
    }
}

/// Records a verification result. Success does not clear suspected corruption, because other snapshots may use other
/// pack files.
pub(crate) fn record_verification(policy: &mut BackupPolicy, mut result: BackupVerification) {
    let has_failed = !result.error.is_empty();
    if has_failed {
        mark_possibly_corrupt(policy, &result.destination, result.at);
    }
    if let Some(repository) = entry(policy, &result.destination) {
        result.destination.clone_from(&repository.destination);
        repository.is_lost = false;
        repository.failure = has_failed.then(|| result.clone());
        if !has_failed && repository.suspected_at.is_none() {
            repository.damage.clear();
        }
    }
    policy.verified = Some(result);
}

/// Records that a download has found missing or corrupt data.
pub(crate) fn record_damage(policy: &mut BackupPolicy, destination: &str, now: WallTime) {
    mark_possibly_corrupt(policy, destination, now);
    if let Some(repository) = entry(policy, destination) {
        repository.damage = "a snapshot had missing or corrupt data".into();
        repository.damaged_at = now;
    }
}

/// Records that a destination no longer has the snapshots that were stored in it.
pub(crate) fn record_loss(policy: &mut BackupPolicy, destination: &str) {
    if let Some(repository) = entry(policy, destination) {
        repository.is_lost = repository.has_snapshots;
    }
    policy.verified.take_if(|it| it.destination == destination && it.error.is_empty());
}

/// Records the loss of the repositories on nodes that have been removed.
pub(super) fn record_removed_nodes(state: &State, policy: &mut BackupPolicy) {
    let stored = policy.repositories.iter().filter(|it| it.has_snapshots && !it.is_lost);
    for destination in stored.map(|it| it.destination.clone()).collect::<Vec<_>>() {
        if let Ok(Destination::Node(name)) = destination.parse()
            && let Err(Rejection::NotFound(_)) = destination_node(state, &name)
        {
            record_loss(policy, &destination);
        }
    }
}

/// Marks the repository at `destination` as possibly corrupt. If the policy does not list that destination, marks all
/// its repositories, because it may be an alias for any of them.
fn mark_possibly_corrupt(policy: &mut BackupPolicy, destination: &str, now: WallTime) {
    let names = match entry(policy, destination) {
        Some(_) => vec![destination.to_owned()],
        None => policy.spec.destinations.clone(),
    };
    for name in names {
        if let Some(repository) = entry(policy, &name) {
            repository.suspected_at = Some(now);
        }
    }
}

/// Gets or creates the repository record for `destination`. Returns `None` if the policy does not list that
/// destination.
fn entry<'a>(policy: &'a mut BackupPolicy, destination: &str) -> Option<&'a mut BackupRepository> {
    let target = destination.parse::<Destination>().ok()?;
    let name =
        policy.spec.destinations.iter().find(|it| it.parse::<Destination>().is_ok_and(|it| it == target))?;
    if policy.repository(name).is_none() {
        policy.repositories.push(BackupRepository { destination: name.clone(), ..Default::default() });
    }
    policy.repositories.iter_mut().find(|it| it.destination == *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> BackupPolicy {
        let mut policy = BackupPolicy::default();
        policy.spec.destinations = vec!["node:a".into(), "node:b".into()];
        policy
    }

    fn verify(policy: &mut BackupPolicy, destination: &str, error: &str) {
        let destination = destination.into();
        let error = error.into();
        record_verification(policy, BackupVerification { destination, error, ..Default::default() });
    }

    fn store(policy: &mut BackupPolicy, is_first: bool, started_at: u64) -> Option<String> {
        let stored = StoredSnapshot { destination: "node:a".into(), is_first, ..Default::default() };
        record_snapshot(policy, &stored, WallTime(started_at))
    }

    #[test]
    fn a_repository_is_lost_with_its_node_until_the_next_snapshot() {
        let mut policy = policy();
        let mut testbed = crate::testing::Testbed::new();
        let without_node = testbed.state.clone();
        let node = testbed.node("a", 1024);
        testbed.upgrade();
        store(&mut policy, true, 1);
        verify(&mut policy, "node:a", "");
        testbed.commit(vec![policy.clone().into_change()]).expect("a policy");
        assert!(crate::reconcile::backups::removal_warning(&testbed.state, node).is_some());
        record_removed_nodes(&testbed.state, &mut policy);
        assert!(!policy.repositories[0].is_lost);
        record_removed_nodes(&without_node, &mut policy);
        assert!(policy.repositories[0].is_lost && policy.verification().is_none());
        store(&mut policy, false, 2);
        assert!(!policy.repositories[0].is_lost);
    }

    #[test]
    fn only_the_same_destination_clears_a_failed_verification() {
        let mut policy = policy();
        for (destination, error, failures) in [("node:a", "corrupt", 1), ("node:b", "", 1), ("node:a", "", 0)]
        {
            verify(&mut policy, destination, error);
            assert_eq!(policy.failed_verifications().count(), failures);
        }
    }

    #[test]
    fn a_repository_is_suspected_until_a_later_run_has_checked_it() {
        for destination in ["node:a", "node:alias"] {
            let mut policy = policy();
            record_damage(&mut policy, destination, WallTime(5));
            verify(&mut policy, "node:a", "");
            for (started_at, is_suspected) in [(4, true), (6, false)] {
                store(&mut policy, false, started_at);
                assert_eq!(policy.repositories[0].suspected_at.is_some(), is_suspected);
            }
        }
    }

    #[test]
    fn the_repository_of_the_cluster_is_repaired_once_a_week() {
        let mut policy = policy();
        let stored = vec![StoredSnapshot { destination: "node:a".into(), ..Default::default() }];
        policy.last_stored =
            Some(BackupResult { started_at: WallTime(WEEK_MS), stored, ..Default::default() });
        assert!(!needs_repair(&policy, "node:a", WallTime(2 * WEEK_MS - 1)));
        assert!(needs_repair(&policy, "node:a", WallTime(2 * WEEK_MS)));
        policy.volume = "data".into();
        assert!(!needs_repair(&policy, "node:a", WallTime(2 * WEEK_MS)));
    }

    #[test]
    fn vanished_snapshots_fail_one_run_and_stay_reported() {
        let mut policy = policy();
        assert_eq!(store(&mut policy, true, 1), None);
        verify(&mut policy, "node:a", "");
        assert!(store(&mut policy, true, 2).is_some() && policy.verification().is_none());
        assert_eq!(store(&mut policy, false, 3), None);
        assert_eq!(policy.repositories[0].damage, SNAPSHOTS_MISSING_MESSAGE);
    }
}
