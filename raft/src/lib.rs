//! Consensus: a replicated, durable log of bytes.
//!
//! A [`Log`] on each manager keeps the same entries in the same order, passes them to a [`StateMachine`], and
//! completes a proposal once a quorum has it on disk and it was applied. The meaning of the bytes and the
//! transport of frames to other managers ([`Transport`]) are defined by the user of this crate. The consensus
//! algorithm is openraft's; the write-ahead log, the snapshots and the messages are our own. openraft's types
//! appear neither in this crate's API nor on disk nor on the wire.
#![forbid(unsafe_code)]

mod clock;
mod compaction;
mod config;
mod disk;
mod engine;
mod error;
mod failpoint;
mod followers;
mod force;
mod format;
mod from_backup;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod log;
mod match_index_probe;
mod membership;
pub mod memory;
mod monitor;
mod network;
mod peer_context;
mod peers;
mod reads;
mod revert_guard;
mod serve;
#[cfg(feature = "sim")]
pub mod sim;
mod stall;
mod status;
mod storage;
mod timing;
mod transport;
mod types;
mod wire;
mod wrapping_key;

use std::fmt;
use std::io::{self, Read, Write};

use bytes::Bytes;

pub use config::Config;
pub use disk::{DiskFull, DiskStatus};
pub use engine::ProposalResult;
pub use error::{ChangeError, OpenError, ProposeError, ReadError, TransferError};
pub use followers::Follower;
pub use force::force_new_cluster;
pub use from_backup::create_from_backup;
pub use log::Log;
pub use membership::MemberRole;
pub use status::{Role, Status};
pub use storage::rekey::{is_key_wrapped, unwrap_key, wrap_new_key};
pub use storage::{exists, wipe};
pub use timing::RECENT_ELECTIONS_PERIOD;
pub use transport::{Exchange, Frames, ResponseStream, Transport, Unreachable};
pub use wire::{COMMAND_BYTES_MAX, FRAME_BYTES_MAX};
pub use wrapping_key::WrappingKey;

/// A manager's Raft member ID. **Invariant:** never reused, not even for the same machine after its directory was
/// wiped. The index of the entry that approved the join is a good choice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftId(pub u64);

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A random number that identifies a cluster, the same on all its managers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterTag(pub u64);

impl fmt::Display for ClusterTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A cluster epoch. Each [`force_new_cluster`] starts a new epoch, whose managers reject messages from earlier epochs.
/// The upper half is a counter. The lower half is random, because two managers can be forced independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterEpoch(pub u64);

impl ClusterEpoch {
    /// The epoch of a cluster that was never force-created.
    pub const FIRST: Self = Self(1);

    /// The next epoch. `tail` becomes its random lower half.
    pub fn next(self, tail: u32) -> Self {
        Self(((self.0 >> 32) + 1) << 32 | u64::from(tail))
    }

    /// Returns the epoch for a cluster that is restored at `unix_seconds` from a backup of this epoch. The original
    /// cluster might have moved to later epochs since the backup, so the counter jumps to the number of seconds since
    /// the start of 2026 in order to exceed those epochs.
    pub fn restored(self, unix_seconds: u64, tail: u32) -> Self {
        const START_OF_2026: u64 = 1_767_225_600;
        /// The minimum increment, in case the machine's clock is wrong.
        const INCREMENT_MIN: u64 = 1000;
        let by_clock = Some(unix_seconds.saturating_sub(START_OF_2026)).filter(|seconds| *seconds < 1 << 31);
        Self(((self.0 >> 32) + INCREMENT_MIN).max(by_clock.unwrap_or(0)) << 32 | u64::from(tail))
    }

    /// The position in the sequence of epochs, from 1.
    pub fn number(self) -> u64 {
        (self.0 >> 32) + 1
    }

    /// Whether `other` is a later epoch. Two epochs with the same parent do not precede each other.
    pub fn precedes(self, other: Self) -> bool {
        self.number() < other.number()
    }
}

impl Default for ClusterEpoch {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

/// A member of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// The manager's Raft member ID.
    pub id: RaftId,
    /// The address of the manager's control port, as "ip:port".
    pub addr: String,
    /// The node ID that the manager's certificate must have when another manager connects to it.
    pub node: String,
}

impl Member {
    fn new(id: u64, contact: &types::Contact) -> Self {
        Self { id: RaftId(id), addr: contact.addr.clone(), node: contact.node.clone() }
    }

    fn contact(&self) -> types::Contact {
        types::Contact { addr: self.addr.clone(), node: self.node.clone() }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "manager {} at {}", self.id, self.addr)
    }
}

/// A committed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's index. Indexes increase, with gaps for Raft's internal entries.
    pub index: u64,
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The command, as it was proposed.
    pub bytes: Bytes,
}

/// The replicated state machine, which interprets the entries.
///
/// Every manager applies the same entries in the same order, so `apply` must depend on nothing else: no
/// clock, no randomness. After a restart the newest snapshot is restored, and the entries after it are
/// applied again. A panic in any of these functions stops the log; [`Status::fatal_error`] reports it.
pub trait StateMachine: Send + 'static {
    /// Applies a batch and returns a response for each entry, in order; the responses go to the proposers. Runs
    /// on an async worker, so it must not block. Data for readers is best published once, at the end.
    fn apply(&mut self, entries: Vec<Entry>) -> Vec<Bytes>;

    /// Returns an immutable view of the current state, for a snapshot. Must be cheap, because no entries are applied
    /// during the call.
    fn freeze(&self) -> Box<dyn Frozen>;

    /// Replaces the state with a snapshot written by [`Frozen::write`], which covers all entries up to `index`.
    ///
    /// # Errors
    /// If the bytes cannot be read or are invalid; the log then stops.
    fn restore(&mut self, index: u64, from: &mut dyn Read) -> io::Result<()>;
}

/// An immutable view of the state, from which a snapshot is written.
pub trait Frozen: Send + 'static {
    /// Writes the state. Runs on a thread that may block, while entries are applied to the live state.
    ///
    /// # Errors
    /// If writing to `to` fails. The log then stops, since it cannot be compacted.
    fn write(self: Box<Self>, to: &mut dyn Write) -> io::Result<()>;
}
