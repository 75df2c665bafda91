//! Keeps a manager whose disk was reverted to an earlier copy from acting on what it has forgotten.
//!
//! Raft assumes that votes and acknowledged entries stay on disk. Every message therefore states the sender's durable
//! [position](crate::types::position), and the furthest one that the receiver is known to have had. A receiver that is behind that position
//! has been reverted. Its peers forget when they restart, so a manager that has just started also supports no candidate
//! with a shorter log than theirs.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::RaftId;
use crate::peers::Peers;
use crate::storage::log::LogStore;
use crate::transport::Unreachable;
use crate::types::{LeaderId, LogId};

/// After the first peer has responded, how long a starting manager waits for the others.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`Phase::Cautious`] lasts. It must end, because the peer with the longest log may not reach a quorum.
const CAUTIOUS_PERIOD: Duration = Duration::from_secs(10);

/// The phases, which only advance.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// The manager waits for its peers' reports, and neither votes nor accepts entries.
    #[default]
    Checking,
    /// It behaves as if it had the longest log of its peers.
    Cautious,
    Trusted,
    /// It takes no part any more.
    Reverted,
}

pub(crate) struct RevertGuard {
    log: LogStore,
    /// The position at the start.
    initial: Option<LogId>,
    /// The peers that were told a position since then.
    informed: Mutex<BTreeSet<RaftId>>,
    applied: watch::Receiver<u64>,
    peers: Arc<Peers>,
    phase: watch::Sender<Phase>,
    responded: watch::Sender<BTreeSet<RaftId>>,
}

impl RevertGuard {
    pub(crate) fn new(log: LogStore, applied: watch::Receiver<u64>, peers: Arc<Peers>) -> Self {
        Self {
            initial: log.position(),
            informed: Mutex::default(),
            log,
            applied,
            peers,
            phase: Default::default(),
            responded: Default::default(),
        }
    }

    pub(crate) fn is_checking(&self) -> bool {
        *self.phase.borrow() == Phase::Checking
    }

    pub(crate) fn is_reverted(&self) -> bool {
        *self.phase.borrow() == Phase::Reverted
    }

    /// Records a message from a peer. Its report must have been checked.
    pub(crate) fn record_response(&self, peer: RaftId) {
        if self.is_checking() {
            self.responded.send_if_modified(|responded| responded.insert(peer));
        }
    }

    /// Records that a message with this manager's position is being sent to a peer.
    pub(crate) fn record_informed(&self, peer: RaftId) {
        self.informed.lock().expect("nothing panics while it holds this lock").insert(peer);
    }

    fn advance(&self, next: Phase) {
        self.phase.send_modify(|phase| *phase = next.max(*phase));
    }

    /// Takes a manager that has just started through the phases. `peers` are the other voters in its log.
    pub(crate) async fn check_after_start(self: Arc<Self>, peers: BTreeSet<RaftId>) {
        if !peers.is_empty() {
            // The network may come up later than the daemon, and no quorum can form before then.
            let mut responded = self.responded.subscribe();
            drop(responded.wait_for(|responded| !responded.is_empty()).await);
            drop(
                timeout(RESPONSE_TIMEOUT, responded.wait_for(|responded| responded.is_superset(&peers)))
                    .await,
            );
        }
        self.advance(Phase::Cautious);
        sleep(CAUTIOUS_PERIOD).await;
        self.advance(Phase::Trusted);
    }

    /// Compares this manager's position with the one that a peer remembers.
    pub(crate) fn check_position(&self, witness: RaftId, remembered: LogId) {
        // openraft reports a vote in term 0 for an empty log, but never stores it.
        if remembered.leader_id.term == 0 {
            return;
        }
        // A log from before the witness joined may have elected a leader and advanced since, which hides what it lacks.
        let is_informed =
            self.informed.lock().expect("nothing panics while it holds this lock").contains(&witness);
        let current = if is_informed { self.log.position() } else { self.initial };
        // A snapshot is applied before the log is cut to match it.
        let is_in_snapshot = is_informed
            && current.is_some_and(|current| current.leader_id == remembered.leader_id)
            && remembered.index <= *self.applied.borrow();
        if current < Some(remembered) && !is_in_snapshot && !self.is_reverted() {
            tracing::error!(%witness, %remembered, ?current, "this manager's log has gone back in time");
            self.advance(Phase::Reverted);
        }
    }

    /// Waits until this manager may vote for a candidate, possibly itself, whose log ends with `last_log`.
    pub(crate) async fn admit_candidate(&self, last_log: Option<LogId>) -> Result<(), Unreachable> {
        if last_log < self.possibly_forgotten_entry().await? {
            return Err(Unreachable::new("another manager has a more complete log than the candidate"));
        }
        Ok(())
    }

    /// Waits until this manager may accept entries from a leader.
    pub(crate) async fn admit_leader(&self, leader: LeaderId) -> Result<(), Unreachable> {
        if self.possibly_forgotten_entry().await?.is_some_and(|entry| leader < entry.leader_id) {
            return Err(Unreachable::new("another manager has entries from a later leader"));
        }
        Ok(())
    }

    /// The last entry that this manager lacks, but may have acknowledged before it started.
    async fn possibly_forgotten_entry(&self) -> Result<Option<LogId>, Unreachable> {
        let mut phases = self.phase.subscribe();
        let phase = *phases.wait_for(|phase| *phase != Phase::Checking).await.map_err(Unreachable::new)?;
        match phase {
            Phase::Checking | Phase::Cautious => {
                Ok(self.peers.longest_initial_log().filter(|entry| Some(*entry) > self.log.last_log_id()))
            }
            Phase::Trusted => Ok(None),
            Phase::Reverted => Err(Unreachable::new("this manager's log has gone back in time")),
        }
    }
}
