//! What this manager has heard from the others since it started.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::RaftId;
use crate::types::LogId;
use crate::wire::ReportPb;

/// A peer that sends nothing for this long, although it is pinged, counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Peers(Mutex<BTreeMap<RaftId, Peer>>);

struct Peer {
    seen_at: Instant,
    /// The report in its last message; 0.2.0 sends none.
    report: Option<ReportPb>,
    /// The end of its log in its first message.
    initial_log: Option<LogId>,
    /// The furthest [position](crate::types::position) that it has had on its disk.
    durable: Option<LogId>,
}

impl Peers {
    pub(crate) fn record_message(&self, id: RaftId, report: Option<ReportPb>) {
        let seen_at = Instant::now();
        let initial_log = report.and_then(|report| report.last_log).map(LogId::from);
        let durable = report.and_then(|report| report.durable).map(LogId::from);

        let mut peers = self.lock();
        let peer = peers.entry(id).or_insert(Peer { seen_at, report, initial_log, durable });
        peer.seen_at = seen_at;
        peer.report = report;
        peer.durable = peer.durable.max(durable);
    }

    /// Records that a peer has acknowledged an entry, which its report may not include yet.
    pub(crate) fn record_ack(&self, id: RaftId, entry: Option<LogId>) {
        if let Some(peer) = self.lock().get_mut(&id) {
            peer.durable = peer.durable.max(entry);
        }
    }

    pub(crate) fn durable_position(&self, id: RaftId) -> Option<LogId> {
        self.lock().get(&id)?.durable
    }

    /// The time since a peer's last message.
    pub(crate) fn silence(&self, id: RaftId) -> Option<Duration> {
        self.lock().get(&id).map(|peer| peer.seen_at.elapsed())
    }

    pub(crate) fn has_fixed_timeouts(&self, id: RaftId) -> bool {
        self.lock().get(&id).is_some_and(|peer| peer.report.is_none())
    }

    /// The end of the most complete log that a peer which is still reachable had at the first contact.
    pub(crate) fn longest_initial_log(&self) -> Option<LogId> {
        let peers = self.lock();
        let reachable = peers.values().filter(|peer| peer.seen_at.elapsed() < UNREACHABLE_AFTER);
        reachable.filter_map(|peer| peer.initial_log).max()
    }

    /// Whether a peer is reachable and gets heartbeats from a leader.
    pub(crate) fn has_leader(&self, id: RaftId) -> bool {
        let peers = self.lock();
        let reachable = peers.get(&id).filter(|peer| peer.seen_at.elapsed() < UNREACHABLE_AFTER);
        reachable.and_then(|peer| peer.report).is_some_and(|report| report.has_leader)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RaftId, Peer>> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }
}
