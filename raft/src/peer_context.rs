//! Encodes and decodes the messages of one manager, and records what they say about its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::config::millis;
use crate::disk::DiskStatus;
use crate::format::LogIdPb;
use crate::peers::Peers;
use crate::revert_guard::RevertGuard;
use crate::storage::log::LogStore;
use crate::storage::snapshot::Snapshots;
use crate::timing::Timing;
use crate::types::{LogId, Types};
use crate::wire::{self, Body, ClusterIdentity, Empty, ReportPb, Sender};
use crate::{ClusterEpoch, Member, RaftId, Transport, Unreachable};

/// The data that every exchange with a peer needs.
pub(crate) struct PeerContext {
    pub(crate) local_id: RaftId,
    pub(crate) identity: ClusterIdentity,
    #[cfg(feature = "sim")]
    pub(crate) injected_faults: crate::sim::InjectedFaults,
    pub(crate) transport: Arc<dyn Transport>,
    /// Maximum time without a response on an append stream.
    pub(crate) append_timeout: Duration,
    /// Maximum time without progress while a snapshot is sent and installed.
    pub(crate) snapshot_timeout: Duration,
    pub(crate) snapshots: Snapshots,
    pub(crate) log: LogStore,
    /// Number of snapshots whose transmission was started.
    pub(crate) snapshots_sent: AtomicU64,
    /// The index of the committed membership entry that removed this manager, as reported by a peer.
    pub(crate) removed_by: AtomicU64,
    pub(crate) leader_contact: LeaderContact,
    /// The current members, from which clients refresh their peer's address, because it may change while they are in
    /// use.
    pub(crate) members: Mutex<BTreeMap<RaftId, Member>>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) timing: Timing,
    pub(crate) revert_guard: Arc<RevertGuard>,
    /// The index of the last locally applied entry. Updated earlier than the index in the status.
    pub(crate) applied: watch::Receiver<u64>,
    /// Reads the [position](crate::types::position) on this manager's disk, once openraft has started.
    pub(crate) durable_position: OnceLock<Box<dyn Fn() -> Option<LogId> + Send + Sync>>,
    /// A later cluster epoch seen in a peer's message; 0 if none. Once set, this manager stops sending and accepting
    /// messages.
    pub(crate) superseded_by: AtomicU64,
    /// The state of the followers' disks, as they last reported it.
    pub(crate) disks: Mutex<BTreeMap<RaftId, DiskStatus>>,
    /// The members without space for their log, as the leader last reported them.
    pub(crate) disk_full_members: Mutex<BTreeSet<RaftId>>,
}

impl PeerContext {
    /// Sends a request to a peer and returns the response.
    pub(crate) async fn send_request(
        &self,
        to: &Member,
        body: Body,
        deadline: Duration,
    ) -> Result<Body, Unreachable> {
        self.exchange(to, self.encode(to.id, body), deadline).await
    }

    /// Exchanges reports with a peer.
    pub(crate) async fn ping(&self, to: &Member, deadline: Duration) -> Result<(), Unreachable> {
        let response = self.call(to, self.encode(to.id, Body::Ping(Empty {})), deadline).await?;
        // 0.2.0 rejects the message, which is a round trip too.
        drop(self.decode_frame(response));
        self.revert_guard.record_response(to.id);
        Ok(())
    }

    async fn call(&self, to: &Member, frame: Bytes, deadline: Duration) -> Result<Bytes, Unreachable> {
        let response = timeout(deadline, self.transport.call(to, frame, deadline)).await;
        response.map_err(|_| Unreachable(format!("no response from {to} within {deadline:?}")))?
    }

    pub(crate) async fn exchange(
        &self,
        to: &Member,
        frame: Bytes,
        deadline: Duration,
    ) -> Result<Body, Unreachable> {
        let response = self.call(to, frame, deadline).await?;
        self.decode_response(to, response)
    }

    pub(crate) fn decode_response(&self, from: &Member, frame: Bytes) -> Result<Body, Unreachable> {
        let (sender, body) = self.decode_frame(frame).map_err(Unreachable)?;
        if sender != from.id {
            return Err(Unreachable(format!("{from} responded as manager {sender}")));
        }
        match body {
            Body::AppendDone(done) => {
                self.peers.record_ack(sender, done.matched.map(LogId::from));
                let mut disks = self.disks.lock().expect("nothing panics while it holds this lock");
                disks.insert(sender, done.disk());
                Ok(body)
            }
            Body::Refused(rejected) => {
                Err(Unreachable(format!("{from} rejected the request: {}", rejected.reason)))
            }
            body => Ok(body),
        }
    }

    /// Decodes a message's envelope. If the sender belongs to a later cluster epoch, that epoch is recorded.
    pub(crate) fn decode_frame(&self, frame: Bytes) -> Result<(RaftId, Body), String> {
        if let Some(now) = self.superseded_by() {
            return Err(format!(
                "this manager belongs to cluster epoch {}, but the current epoch is {now}",
                self.identity.epoch
            ));
        }
        let (sender, body) = wire::open(self.identity, self.local_id, frame).map_err(|rejected| {
            if let Some(newer) = rejected.newer_epoch {
                self.superseded_by.fetch_max(newer.0, Ordering::Relaxed);
            }
            rejected.message
        })?;
        self.record_sender(sender, &body);
        if self.revert_guard.is_reverted() {
            return Err("this manager's log has gone back in time".into());
        }
        Ok((sender.id, body))
    }

    fn record_sender(&self, sender: Sender, body: &Body) {
        self.peers.record_message(sender.id, sender.report);

        let report = sender.report.unwrap_or_default();
        self.timing.record_peer_need(Duration::from_millis(report.needed_timeout_ms));
        if matches!(body, Body::Append(_)) {
            self.timing.follow_leader(Duration::from_millis(report.timeout_ms));
        }
        if let Some(remembered) = report.remembered {
            self.revert_guard.check_position(sender.id, remembered.into());
        }
        self.revert_guard.record_response(sender.id);
    }

    pub(crate) fn encode(&self, to: RaftId, body: Body) -> Bytes {
        wire::encode_envelope(self.identity, self.sender(to), to, body)
    }

    fn sender(&self, to: RaftId) -> Sender {
        self.revert_guard.record_informed(to);
        let report = ReportPb {
            durable: self.durable_position.get().and_then(|read| read()).map(LogIdPb::from),
            remembered: self.peers.durable_position(to).map(LogIdPb::from),
            last_log: self.log.last_log_id().map(LogIdPb::from),
            needed_timeout_ms: millis(self.timing.needed_timeout()),
            timeout_ms: millis(self.timing.timeout()),
            has_leader: self.timing.has_leader(),
        };
        #[cfg(feature = "sim")]
        if self.injected_faults.ignore_reverts {
            let report = ReportPb { remembered: None, last_log: None, ..report };
            return Sender { id: self.local_id, report: Some(report) };
        }
        Sender { id: self.local_id, report: Some(report) }
    }

    /// Encodes an append request, along with the leader's list of members whose disks are full.
    pub(crate) fn encode_append(&self, to: RaftId, request: &AppendEntriesRequest<Types>) -> Bytes {
        let full = self.members_with_full_disk(true).into_iter().map(|id| id.0).collect();
        wire::encode_append(self.identity, self.sender(to), to, request, full)
    }

    /// The members whose log disk is full. A leader uses the followers' reports; other members use the leader's.
    pub(crate) fn members_with_full_disk(&self, is_leader: bool) -> BTreeSet<RaftId> {
        if is_leader {
            let disks = self.disks.lock().expect("nothing panics while it holds this lock");
            return disks.iter().filter(|(_, disk)| disk.full).map(|(id, _)| *id).collect();
        }
        self.disk_full_members.lock().expect("nothing panics while it holds this lock").clone()
    }

    /// Returns the newer cluster epoch seen in a peer's message, if any.
    pub(crate) fn superseded_by(&self) -> Option<ClusterEpoch> {
        Some(self.superseded_by.load(Ordering::Relaxed)).filter(|epoch| *epoch != 0).map(ClusterEpoch)
    }
}

/// The time of the last message from the leader, as recorded by the receiving side.
#[derive(Default)]
pub(crate) struct LeaderContact(Mutex<Option<std::time::Instant>>);

impl LeaderContact {
    pub(crate) fn record_now(&self) {
        *self.0.lock().expect("nothing panics while it holds this lock") = Some(std::time::Instant::now());
    }

    pub(crate) fn last_contact(&self) -> Option<std::time::Instant> {
        *self.0.lock().expect("nothing panics while it holds this lock")
    }
}
