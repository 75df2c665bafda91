//! Checks of a policy between its runs, so that wrong keys, deleted snapshots and a growing volume do not stay unnoticed
//! until the next one. A deployment does not wait for a check, because its stack may contain the storage server.

use super::{SnapshotInfo, repositories, runs};
use crate::model::{BackupPolicy, FileObjectKind, namespace_of};
use crate::state::State;
use std::collections::BTreeMap;

/// What a check has found. Where it has a `version`, that is the policy's version when the check began.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Finding {
    /// Why destinations cannot be written to with this [`setup`].
    Access { version: u64, setup: String, errors: Vec<String> },
    /// The snapshots in each destination that could be read.
    Snapshots { version: u64, listings: BTreeMap<String, Vec<SnapshotInfo>> },
    /// Whether the volume's node is [short of space](super::space).
    Space { is_short: bool },
}

/// Identifies what can break the destinations of an unchanged policy: the data of its credentials, and a volume that
/// comes to one of their nodes.
pub fn setup(state: &State, policy: &BackupPolicy) -> String {
    let secret = state.file_object_by_name(FileObjectKind::Secret, &policy.spec.credentials);
    let version = secret.map_or(0, |secret| secret.current_version().0);
    let home = state.volume(&policy.volume).and_then(|volume| state.node(volume.home?));
    match home.filter(|home| state.is_backup_destination(&policy.volume, home)) {
        Some(home) => format!("{version} on {}", home.id),
        None => version.to_string(),
    }
}

/// Whether the leader should test the access to a policy's destinations. It repeats a failed test until one succeeds.
pub fn is_due(state: &State, policy: &BackupPolicy) -> bool {
    is_watched(state, policy) && policy.run.is_none() && !has_access(state, policy)
}

/// Whether the leader should list a policy's snapshots from time to time.
pub fn is_listed(state: &State, policy: &BackupPolicy) -> bool {
    is_watched(state, policy) && has_access(state, policy)
}

pub(super) fn is_watched(state: &State, policy: &BackupPolicy) -> bool {
    state.stores_history() && policy.suspended.is_empty() && !policy.is_template()
}

fn has_access(state: &State, policy: &BackupPolicy) -> bool {
    policy.check_error.is_empty() && policy.checked_setup == setup(state, policy)
}

pub(crate) fn record(state: &State, policy: &mut BackupPolicy, finding: &Finding) {
    if !state.stores_history() {
        return;
    }
    match finding {
        Finding::Access { version, .. } | Finding::Snapshots { version, .. }
            if *version != policy.version => {}
        Finding::Access { setup, errors, .. } => {
            policy.checked_setup.clone_from(setup);
            policy.check_error = runs::sanitize_error(&errors.join("; "));
        }
        // A listing can miss both the snapshot that a run adds and those that it removes.
        Finding::Snapshots { .. } if policy.run.is_some() => {}
        Finding::Snapshots { listings, .. } => record_listings(state, policy, listings),
        Finding::Space { is_short } => policy.is_short_of_space = *is_short,
    }
}

fn record_listings(state: &State, policy: &mut BackupPolicy, listings: &BTreeMap<String, Vec<SnapshotInfo>>) {
    let cluster = state.cluster().map(|cluster| cluster.id.to_string());
    let since = state.namespace_created_at(namespace_of(&policy.volume));
    let is_own =
        |snapshot: &&SnapshotInfo| Some(&snapshot.cluster) == cluster.as_ref() && snapshot.time.0 >= since.0;
    let newest_by_destination = listings.iter().map(|(destination, snapshots)| {
        (destination.as_str(), snapshots.iter().filter(is_own).max_by_key(|snapshot| snapshot.time))
    });
    repositories::record_listings(policy, &newest_by_destination.collect(), state.cluster_time());
}
