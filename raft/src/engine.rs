//! The state that a Raft log's handle and background tasks share, including the openraft instance.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::disk::{DiskFull, DiskStatus};
use crate::peer_context::PeerContext;
use crate::status::{Metrics, MetricsReceiver};
use crate::storage::log::LogStore;
use crate::storage::machine::Machine;
use crate::storage::run_blocking;
use crate::storage::snapshot::Snapshots;
use crate::types::{Command, Types};
use crate::wire::COMMAND_BYTES_MAX;
use crate::{Config, Member, ProposeError, RaftId, Role, Status, TransferError};

pub(crate) type Raft = openraft::Raft<Types, Machine>;

/// The result of a proposal that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposalResult {
    /// The entry's index.
    pub index: u64,
    /// The response of the state machine.
    pub response: Bytes,
}

/// The state shared by the Raft log's handle and its background tasks.
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) raft: Raft,
    pub(crate) context: Arc<PeerContext>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) status_sender: Arc<watch::Sender<Status>>,
    /// Locked during a change of membership.
    pub(crate) membership_lock: tokio::sync::Mutex<()>,
    pub(crate) proposals: Semaphore,
    pub(crate) store: LogStore,
    pub(crate) snapshots: Snapshots,
}

impl Core {
    pub(crate) fn status(&self) -> Status {
        let mut status = self.status.borrow().clone();
        status.heartbeat_interval = self.heartbeat_interval();
        match status.role {
            Role::Leader if status.voters.len() == 1 => {
                status.quorum_seen_at = Some(std::time::Instant::now())
            }
            Role::Leader => {}
            _ => status.quorum_seen_at = self.context.leader_contact.last_contact(),
        }
        status
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.context.timing.heartbeat_interval()
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.context.timing.timeout()
    }

    /// Time in which a working quorum would have responded, even if it had to elect a leader first.
    pub(crate) fn quorum_timeout(&self) -> Duration {
        self.config.request_timeout.min(4 * self.election_timeout())
    }

    pub(crate) async fn wait(
        &self,
        max_wait: Duration,
        predicate: impl FnMut(&Status) -> bool,
    ) -> Option<Status> {
        let mut status = self.status.clone();
        let found = timeout(max_wait, status.wait_for(predicate)).await.ok()?.ok()?;
        Some(found.clone())
    }

    pub(crate) async fn propose(&self, command: Bytes) -> Result<ProposalResult, ProposeError> {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: command.len() });
        }
        let deadline = Instant::now() + self.config.request_timeout;
        self.ensure_disk_space().await?;
        let _permit = match self.proposals.try_acquire() {
            Ok(permit) => permit,
            Err(_) => match tokio::time::timeout_at(deadline, self.proposals.acquire()).await {
                Ok(Ok(permit)) => permit,
                Ok(Err(_)) => return Err(ProposeError::Stopped("the log was shut down".into())),
                Err(_) => return Err(ProposeError::Unavailable),
            },
        };
        // openraft rejects writes before the followers first respond, and as soon as they are one election timeout late.
        let give_up_at = deadline.min(Instant::now() + self.quorum_timeout());
        loop {
            match self.write(Command(command.clone()), deadline).await {
                Err(ProposeError::Unavailable) if Instant::now() < give_up_at && !self.quorum_is_lost() => {}
                result => return result,
            }
            // The metrics may still show the lease that openraft has just found expired.
            sleep(Duration::from_millis(1)).await;
            self.wait_for_acks(|metrics| self.has_recent_quorum(metrics) || !metrics.state.is_leader()).await;
        }
    }

    fn has_recent_quorum(&self, metrics: &Metrics) -> bool {
        metrics.last_quorum_acked.is_some_and(|at| at.real_elapsed() < self.election_timeout())
    }

    async fn write(&self, command: Command, deadline: Instant) -> Result<ProposalResult, ProposeError> {
        let mut write = std::pin::pin!(self.raft.client_write(command));
        let written = loop {
            let retry_at = deadline.min(Instant::now() + self.election_timeout());
            match tokio::time::timeout_at(retry_at, &mut write).await {
                Ok(written) => break written,
                Err(_) if Instant::now() >= deadline => {
                    let max_wait = self.config.request_timeout;
                    let reason = format!("not acknowledged by a quorum within {max_wait:?}");
                    return Err(ProposeError::Unknown(reason));
                }
                Err(_) if self.quorum_is_lost() => {
                    let reason = "a majority of the managers became unreachable".into();
                    return Err(ProposeError::Unknown(reason));
                }
                Err(_) => {}
            }
        };
        match written {
            Ok(written) => Ok(ProposalResult { index: written.log_id.index, response: written.data }),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(match self.redirect_target(&forward) {
                    Some(leader) => ProposeError::NotLeader { leader },
                    None => ProposeError::Unavailable,
                })
            }
            Err(RaftError::APIError(error)) => Err(ProposeError::Unknown(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(self.stopped_error(error)),
        }
    }

    /// If the disk is full, waits for another manager to take over leadership. Fails if no manager can.
    async fn ensure_disk_space(&self) -> Result<(), ProposeError> {
        let full = || self.disk_full().filter(|_| self.status.borrow().is_leader());
        if full().is_none() {
            return Ok(());
        }
        let max_wait = self.config.request_timeout.min(2 * self.election_timeout());
        self.wait(max_wait, |status| !status.is_leader()).await;
        full().map_or(Ok(()), |full| Err(ProposeError::Full(full)))
    }

    pub(crate) fn disk_full(&self) -> Option<DiskFull> {
        #[cfg(feature = "sim")]
        if self.config.sim.disk.as_ref().is_some_and(crate::sim::Disk::is_full) {
            return Some(DiskFull { dir: self.config.dir.clone(), needed_bytes: self.config.segment_bytes });
        }
        self.store.gauge().full()
    }

    pub(crate) fn disk_status(&self) -> DiskStatus {
        DiskStatus { full: self.disk_full().is_some(), ..self.store.gauge().disk_status() }
    }

    /// The disk status of the other voters that respond to this leader.
    pub(crate) fn disks_of_voters(&self) -> BTreeMap<RaftId, DiskStatus> {
        let metrics = self.raft.metrics().current();
        let acked = self.acked_within(&metrics, self.election_timeout());
        let disks = self.context.disks.lock().expect("nothing panics while it holds this lock");
        let voters = metrics.membership_config.voter_ids().filter(|id| acked.contains(id)).map(RaftId);
        voters.map(|id| (id, disks.get(&id).copied().unwrap_or_default())).collect()
    }

    /// Whether this leader has gone so long without a response from a quorum that a request would likely time out.
    fn quorum_is_lost(&self) -> bool {
        let metrics = self.raft.metrics().current();
        let max_wait = self.quorum_timeout();
        let is_ack_overdue = metrics.last_quorum_acked.is_some_and(|at| at.real_elapsed() > max_wait);
        // A single voter is its own quorum, however slow its disk is.
        is_ack_overdue && metrics.state.is_leader() && metrics.membership_config.voter_ids().count() > 1
    }

    /// The error for a proposal when the log has stopped. If the log stopped first, nothing was proposed; otherwise the
    /// outcome is unknown.
    fn stopped_error(&self, error: impl Display) -> ProposeError {
        match self.status.borrow().role {
            Role::Stopped => ProposeError::Stopped(error.to_string()),
            _ => ProposeError::Unknown(error.to_string()),
        }
    }

    /// The leader to which openraft redirects a request; `None` if this manager is the leader but has no quorum.
    pub(crate) fn redirect_target(&self, forward: &ForwardToLeader<Types>) -> Option<Option<Member>> {
        let local_id = self.config.id;
        match (&forward.leader_id, &forward.leader_node) {
            (Some(id), Some(contact)) if *id != local_id.0 => Some(Some(Member::new(*id, contact))),
            _ if forward.reason == ForwardReason::LeaseExpired => None,
            _ => Some(self.status.borrow().leader.clone().filter(|leader| leader.id != local_id)),
        }
    }

    pub(crate) async fn transfer_leadership(&self, to: Option<RaftId>) -> Result<Member, TransferError> {
        let status = self.status();
        if !status.is_leader() {
            return Err(TransferError::NotLeader { leader: status.leader });
        }
        let to = match to {
            Some(to) if to == self.config.id => return Err(TransferError::NoCandidate),
            Some(to) if !status.voters.iter().any(|voter| voter.id == to) => {
                return Err(TransferError::NotVoter(to));
            }
            Some(to) => to,
            None if status.voters.iter().all(|voter| voter.id == self.config.id) => {
                return Err(TransferError::NoCandidate);
            }
            None => {
                self.wait_for_acks(|metrics| self.best_successor(metrics).is_some()).await;
                let metrics = self.raft.metrics().current();
                self.best_successor(&metrics).ok_or(TransferError::NoCandidate)?
            }
        };
        self.context.timing.record_transfer();
        let triggered = self.raft.trigger().transfer_leader(to.0).await;
        triggered.map_err(|error| TransferError::Stopped(error.to_string()))?;
        let max_wait = self.quorum_timeout();
        let local_id = self.config.id;
        let has_other_leader =
            |status: &Status| status.leader.as_ref().is_some_and(|leader| leader.id != local_id);
        let status = self.wait(max_wait, has_other_leader).await;
        status.and_then(|status| status.leader).ok_or(TransferError::TimedOut(max_wait))
    }

    /// Returns the responsive voter with the most complete log, which can take over leadership fastest.
    fn best_successor(&self, metrics: &Metrics) -> Option<RaftId> {
        let replication = metrics.replication.as_ref()?;
        let reachable = self.acked_within(metrics, self.election_timeout());
        metrics
            .membership_config
            .voter_ids()
            .filter(|id| reachable.contains(id))
            .max_by_key(|id| replication.get(id).copied().flatten())
            .map(RaftId)
    }

    /// Waits until `has_enough_acks` holds, and returns `false` on timeout. Waiting is necessary because openraft
    /// forgets the members' last responses at each membership change.
    pub(crate) async fn wait_for_acks(&self, has_enough_acks: impl Fn(&Metrics) -> bool) -> bool {
        let deadline = Instant::now() + self.election_timeout() + self.heartbeat_interval();
        let mut metrics = self.raft.metrics();
        loop {
            if has_enough_acks(&metrics.current()) {
                return true;
            }
            if !matches!(tokio::time::timeout_at(deadline, metrics.wait_for_change()).await, Ok(true)) {
                return false;
            }
        }
    }

    /// The other members that have acknowledged a message of this leader within `time`.
    pub(crate) fn acked_within(&self, metrics: &Metrics, time: Duration) -> BTreeSet<u64> {
        let acked = metrics.heartbeat.iter().flatten();
        acked
            .filter(|(id, at)| **id != self.config.id.0 && at.is_some_and(|at| at.real_elapsed() < time))
            .map(|(id, _)| *id)
            .collect()
    }

    pub(crate) async fn stop(&self) {
        self.proposals.close();
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%error, "the Raft task failed while stopping");
        }
        let store = self.store.clone();
        if let Err(error) = run_blocking(move || store.close()).await {
            tracing::error!(%error, "the log could not be closed");
        }
        self.snapshots.close();
        self.status_sender.send_modify(|status| {
            status.role = Role::Stopped;
            status.leader = None;
        });
    }
}
