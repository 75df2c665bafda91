//! The task that pings the other managers, watches its own timer and the leader, and adjusts the timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, MissedTickBehavior};

use crate::clock::ClockTime;
use crate::engine::Core;
use crate::status::MetricsReceiver;
use crate::{Member, RaftId, Status};

const TICK: Duration = Duration::from_millis(100);
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until it is aborted.
pub(crate) async fn run(core: Arc<Core>) {
    let mut monitor = Monitor { core: &core, pings: BTreeMap::new(), leader: None, quorum_acked_at: None };
    let mut in_flight = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            due = ticks.tick() => core.context.timing.record_timer_delay(due.elapsed()),
            Some((peer, round_trip)) = in_flight.next() => monitor.finish_ping(peer, round_trip),
        }
        let status = core.status();
        monitor.watch_leader(&status);
        monitor.adjust_timeouts(&status).await;

        monitor.pings.retain(|peer, _| status.member(*peer).is_some());
        for peer in status.members().filter(|member| member.id != status.id) {
            if monitor.is_ping_due(peer.id, &status) {
                monitor.pings.insert(peer.id, Ping::InFlight);
                in_flight.push(ping(&core, peer.clone()));
            }
        }
    }
}

/// Measures a round trip. Heartbeats cannot, because openraft abandons those that take longer than their interval.
async fn ping(core: &Core, peer: Member) -> (RaftId, Option<Duration>) {
    let sent_at = Instant::now();
    let response = core.context.ping(&peer, PING_TIMEOUT).await;
    (peer.id, response.ok().map(|()| sent_at.elapsed()))
}

enum Ping {
    InFlight,
    Finished(Instant),
}

struct Monitor<'a> {
    core: &'a Core,
    /// The last ping of each peer. A peer without one is pinged at once.
    pings: BTreeMap<RaftId, Ping>,
    /// The last known leader, and its term.
    leader: Option<(RaftId, u64)>,
    /// If that is this manager, when a quorum last acknowledged it.
    quorum_acked_at: Option<ClockTime>,
}

impl Monitor<'_> {
    fn is_ping_due(&self, peer: RaftId, status: &Status) -> bool {
        let finished_at = match self.pings.get(&peer) {
            None => return true,
            Some(Ping::InFlight) => return false,
            Some(Ping::Finished(at)) => at,
        };
        let context = &self.core.context;
        let newly_overdue = self.core.heartbeat_interval() * 3 / 2..self.core.election_timeout() * 2;
        let is_overdue = context.peers.silence(peer).is_some_and(|silence| newly_overdue.contains(&silence));
        let is_urgent = (status.is_leader() && is_overdue) || context.revert_guard.is_checking();
        finished_at.elapsed() >= if is_urgent { TICK / 2 } else { PING_INTERVAL }
    }

    fn finish_ping(&mut self, peer: RaftId, round_trip: Option<Duration>) {
        self.pings.insert(peer, Ping::Finished(Instant::now()));
        let Some(round_trip) = round_trip else { return };

        let needs_confirmation = self.core.context.timing.record_round_trip(peer, round_trip);
        if needs_confirmation {
            self.pings.remove(&peer);
        }
    }

    fn watch_leader(&mut self, status: &Status) {
        let Some(leader) = status.leader.as_ref().map(|leader| (leader.id, status.term)) else { return };
        if self.leader.replace(leader).is_some_and(|previous| previous != leader) {
            let absence = self.quorum_acked_at.take().map(ClockTime::real_elapsed);
            self.core.context.timing.record_new_leader(absence);
        }
        if status.is_leader()
            && let Some(acked_at) = self.core.raft.metrics().current().last_quorum_acked
        {
            self.quorum_acked_at = Some(*acked_at);
        }
    }

    async fn adjust_timeouts(&self, status: &Status) {
        let context = &self.core.context;
        let timing = &context.timing;
        if !status.is_leader() {
            return timing.adapt();
        }
        if status.voters.iter().any(|voter| context.peers.has_fixed_timeouts(voter.id)) {
            return timing.use_shortest_timeout();
        }
        let before = timing.timeout();
        timing.adapt();
        if timing.timeout() > before {
            // The followers must learn of the longer interval before the next regular heartbeat. An error means that
            // the log has stopped.
            let _ = self.core.raft.trigger().heartbeat().await;
        }
    }
}
