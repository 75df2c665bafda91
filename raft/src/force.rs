//! Recovery from quorum loss: a surviving manager starts a new cluster epoch from its own state, as the only member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::failpoint::check_failpoint;
use crate::log::open_wal;
use crate::storage::snapshot::Snapshots;
use crate::storage::wal::{Completion, Op};
use crate::storage::{Dir, Identity};
use crate::types::{Entry, LogId, Membership, Payload, Vote};
use crate::{ClusterEpoch, Config, Member, OpenError};

/// Starts the next cluster epoch with the manager whose log is in [`Config::dir`] as its only member, and returns the
/// epoch. The log must be closed. All entries are kept, even those not known to be committed, since other managers
/// might have acknowledged them. Messages from the former members are rejected from now on. `tail` is the random half
/// of the new epoch. This function blocks.
///
/// The change is one synced record, so a crash leaves either the old epoch or the new one.
/// [`Config::epoch`] need not be raised before the log is opened again.
///
/// # Errors
/// See [`OpenError`]; [`OpenError::Empty`] if this manager never had the cluster's state.
pub fn force_new_cluster(
    config: &Config,
    local_member: &Member,
    tail: u32,
) -> Result<ClusterEpoch, OpenError> {
    let start = |reason: String| OpenError::Start { dir: config.dir.clone(), reason };
    let identity = Identity { cluster: config.cluster, id: config.id };
    let dir = Arc::new(Dir::open(&config.dir, identity, config.wrapping_key.as_ref())?);
    // Check that the snapshots are readable, just as opening the log would.
    let snapshots = Snapshots::open(dir.clone())?;
    let (wal, recovered) = open_wal(&dir, config)?;
    snapshots.check_covers(recovered.purged)?;
    let Some(last) = recovered.last else {
        return Err(OpenError::Empty { dir: config.dir.clone() });
    };

    let term = recovered.vote.map_or(0, |vote| vote.leader_id.term).max(last.leader_id.term) + 1;
    let vote = Vote::new(term, local_member.id.0);
    let members = BTreeMap::from([(local_member.id.0, local_member.contact())]);
    let membership = Membership::new(vec![BTreeSet::from([local_member.id.0])], members)
        .map_err(|error| start(error.to_string()))?;
    let log_id = LogId { leader_id: vote.leader_id, index: last.index + 1 };
    let entry = Entry { log_id, payload: Payload::Membership(membership) };

    let reached = |point| check_failpoint(point).map_err(|error| OpenError::io(&config.dir, error));
    reached("force.begin")?;
    let epoch = recovered.epoch.next(tail);
    let (done, completion) = oneshot::channel();
    wal.push(Op::Force { epoch, vote, entry, done: Completion::Notify(done) });
    wal.close();
    match completion.blocking_recv() {
        Ok(Ok(())) => reached("force.written").map(|()| epoch),
        Ok(Err(source)) => Err(OpenError::Io { path: config.dir.clone(), source }),
        Err(_) => Err(start("the WAL writer stopped unexpectedly".into())),
    }
}
