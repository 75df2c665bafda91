//! Creates a log whose initial state comes from a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::failpoint::check_failpoint;
use crate::log::open_wal;
use crate::storage::snapshot::Snapshots;
use crate::storage::wal::{Completion, Op, Wal};
use crate::storage::{Dir, Identity, exists};
use crate::types::{LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, Vote};
use crate::{Config, Frozen, Member, OpenError};

/// The term of the compacted entries that the restored state represents.
const TERM: u64 = 1;

/// Creates a log in [`Config::dir`], which must not contain a log yet. The first `index` entries are already compacted
/// into `state`, and `local_member` is the only member. The cluster epoch is [`Config::epoch`]. This function blocks.
///
/// A crash can leave a partial log, which must be removed with [`crate::wipe`]. The caller should therefore record that
/// the log exists only after this function returns.
///
/// # Errors
/// See [`OpenError`]; [`OpenError::Start`] if the directory already contains a log.
pub fn create_from_backup(
    config: &Config,
    local_member: &Member,
    index: u64,
    state: Box<dyn Frozen>,
) -> Result<(), OpenError> {
    let start = |reason: String| OpenError::Start { dir: config.dir.clone(), reason };
    let io = |error| OpenError::io(&config.dir, error);
    if exists(&config.dir).map_err(io)? {
        return Err(start("a log already exists there".into()));
    }
    let dir = Arc::new(Dir::open(
        &config.dir,
        Identity { cluster: config.cluster, id: config.id },
        config.wrapping_key.as_ref(),
    )?);
    let leader_id = LeaderId { term: TERM, node_id: local_member.id.0 };
    let last = LogId { leader_id, index };
    let members = BTreeMap::from([(local_member.id.0, local_member.contact())]);
    let membership = Membership::new(vec![BTreeSet::from([local_member.id.0])], members)
        .map_err(|error| start(error.to_string()))?;
    let last_membership = StoredMembership::new(Some(last), membership);

    check_failpoint("begin.snapshot").map_err(io)?;
    let snapshots = Snapshots::open(dir.clone())?;
    let write = || {
        let mut file = snapshots.create(SnapshotMeta { last_log_id: Some(last), last_membership })?;
        state.write(&mut file)?;
        snapshots.install(file.finish()?)?;
        check_failpoint("begin.vote")
    };
    write().map_err(io)?;

    let (wal, _) = open_wal(&dir, config)?;
    let written = write_and_sync(&wal, |done| Op::Vote { vote: Vote::new(TERM, local_member.id.0), done })
        .and_then(|()| check_failpoint("begin.purge"))
        .and_then(|()| write_and_sync(&wal, |done| Op::Purge { upto: last, done }))
        .and_then(|()| check_failpoint("begun"));
    wal.close();
    written.map_err(io)
}

/// Writes a record, and waits until it is durable.
fn write_and_sync(wal: &Wal, op: impl FnOnce(Completion) -> Op) -> std::io::Result<()> {
    let (done, completion) = oneshot::channel();
    wal.push(op(Completion::Notify(done)));
    let writer_stopped = || std::io::Error::other("the WAL writer stopped unexpectedly");
    completion.blocking_recv().unwrap_or_else(|_| Err(writer_stopped()))
}
