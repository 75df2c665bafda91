//! The Raft log's error types. Their variants differ in what the caller can do about the failure.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{ClusterEpoch, ClusterTag, DiskFull, Member, RaftId};

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum OpenError {
    #[error("{} is in use by another process; stop that one first", dir.display())]
    Busy { dir: PathBuf },
    /// A file is missing, or differs from what was written and synced. The manager must not continue under its
    /// [`RaftId`], but can rejoin with a new ID after its directory is wiped.
    #[error("{} is corrupt at byte {offset}: {what}", file.display())]
    Damaged { file: PathBuf, offset: u64, what: &'static str },
    #[error("{} belongs to manager {id} of cluster {cluster}; give this manager a directory of its own", file.display())]
    Foreign { file: PathBuf, cluster: ClusterTag, id: RaftId },
    #[error("{} has format version {found}, but this version of rswarm supports {known}; use a compatible version", file.display())]
    Format { file: PathBuf, found: u32, known: u32 },
    #[error(
        "the log in {} is obsolete: it belongs to cluster epoch {found}, but the current epoch is \
         {known}",
        dir.display()
    )]
    Outdated { dir: PathBuf, found: ClusterEpoch, known: ClusterEpoch },
    #[error("{} contains no cluster state", dir.display())]
    Empty { dir: PathBuf },
    #[error("{} is locked; unlock it first", file.display())]
    Locked { file: PathBuf },
    #[error("invalid configuration: {0}")]
    Config(String),
    #[error("cannot use {}: {source}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot start the log in {}: {reason}", dir.display())]
    Start { dir: PathBuf, reason: String },
}

impl OpenError {
    pub(crate) fn io(path: &Path, source: io::Error) -> Self {
        Self::Io { path: path.to_owned(), source }
    }

    pub(crate) fn damaged(path: &Path, offset: u64, what: &'static str) -> Self {
        Self::Damaged { file: path.to_owned(), offset, what }
    }
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum ProposeError {
    /// This manager is not the leader. The command is not in the log: the caller should send it to the leader, or
    /// wait for one if none is known.
    #[error("this manager is not the leader; {}", leader_text(leader))]
    NotLeader { leader: Option<Member> },
    /// This manager is the leader but cannot reach a quorum. The command is not in the log.
    #[error("a majority of the managers is unreachable")]
    Unavailable,
    /// The command may or may not be committed, now or later. The caller should check before it proposes the
    /// command again.
    #[error("it is not known whether the command was committed: {0}")]
    Unknown(String),
    /// This manager is the leader, its disk is full, and no other manager can take over. The command is not in the log.
    #[error("no space left in {} for the manager's log, which needs {} MiB more", .0.dir.display(), .0.needed_bytes >> 20)]
    Full(DiskFull),
    #[error("the command is too large: {bytes} bytes (maximum {})", crate::COMMAND_BYTES_MAX)]
    TooLarge { bytes: usize },
    #[error("Raft is not running: {0}")]
    Stopped(String),
}

/// Why a linearizable read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum ReadError {
    #[error("no known leader")]
    NoLeader,
    /// The leader or a quorum is unreachable, or responded too late.
    #[error("the read could not be confirmed by a majority of the managers: {0}")]
    Unavailable(String),
    #[error("Raft is not running: {0}")]
    Stopped(String),
}

/// Why a leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum TransferError {
    #[error("this manager is not the leader; {}", leader_text(leader))]
    NotLeader { leader: Option<Member> },
    #[error("cannot transfer leadership: no other voter has responded recently")]
    NoCandidate,
    #[error("manager {0} is not a voter and cannot become the leader")]
    NotVoter(RaftId),
    #[error("no other manager took over within {0:?}")]
    TimedOut(Duration),
    #[error("Raft is not running: {0}")]
    Stopped(String),
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum ChangeError {
    /// This manager is not the leader and could not forward the change.
    #[error("the change must be made by the leader; {}", leader_text(leader))]
    NotLeader { leader: Option<Member> },
    #[error("the new manager did not catch up with the log in time; is it running and reachable?")]
    NotCaughtUp,
    #[error("removing that manager would cause a loss of quorum; bring the unreachable managers back first")]
    WouldLoseQuorum,
    #[error("manager {0} is not a member")]
    NotMember(RaftId),
    #[error("a member needs an address and a node id of 1 to 255 bytes")]
    BadMember,
    /// It is not known how much of the change was made. The caller should check before it tries again.
    #[error("the outcome of the membership change is unknown: {0}")]
    Unknown(String),
    #[error("Raft is not running: {0}")]
    Stopped(String),
}

fn leader_text(leader: &Option<Member>) -> String {
    match leader {
        Some(member) => format!("the leader is {member}"),
        None => "no leader is known".into(),
    }
}
