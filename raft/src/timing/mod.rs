//! Heartbeats and election timeouts that follow the network and the load.
//!
//! Each manager tells the others which election timeout it needs, and all use the longest. A leader also announces the
//! one in use, so that no follower expects heartbeats sooner than they are sent. No read or write depends on a timeout
//! for its correctness, so managers may disagree.

mod estimator;

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use estimator::{Estimator, ROUND_TRIPS_PER_TIMEOUT, RecentMax};

use crate::clock::Clock;
use crate::{Config, RaftId};

/// The period that [`crate::Status::recent_elections`] covers.
pub const RECENT_ELECTIONS_PERIOD: Duration = Duration::from_secs(300);
/// How long another manager's timeout counts: longer than an election takes.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(10);

/// The timeouts of one log. "Timeout" means the current value of [`Config::election_max`].
pub(crate) struct Timing {
    pub(crate) clock: Clock,
    shortest_heartbeat: Duration,
    shortest: Duration,
    longest: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    estimator: Estimator,
    announced: RecentMax,
    leader_seen_at: Option<Instant>,
    /// When a leader asked to be replaced, until it has been.
    transfer_at: Option<Instant>,
    elections: Vec<Instant>,
}

impl Timing {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            clock: Clock::new(),
            shortest_heartbeat: config.heartbeat_interval,
            shortest: config.election_max,
            longest: config.election_limit.max(config.election_max),
            state: Mutex::default(),
        }
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.clock.to_real(self.shortest_heartbeat)
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.clock.to_real(self.shortest)
    }

    /// The timeout that this manager's own measurements and configuration call for.
    pub(crate) fn needed_timeout(&self) -> Duration {
        self.bounded(self.state().estimator.needed_timeout(Instant::now()))
    }

    pub(crate) fn record_peer_need(&self, timeout: Duration) {
        self.state().announced.insert(self.bounded(timeout), Instant::now(), ANNOUNCEMENT_LIFETIME);
    }

    /// Records a message from a leader that uses `timeout`, and adopts that at once if it is longer.
    pub(crate) fn follow_leader(&self, timeout: Duration) {
        self.state().leader_seen_at = Some(Instant::now());
        self.record_peer_need(timeout);
        if timeout > self.timeout() {
            self.set_timeout(timeout);
        }
    }

    /// Whether another manager's heartbeats arrive in time.
    pub(crate) fn has_leader(&self) -> bool {
        let seen_at = self.state().leader_seen_at;
        seen_at.is_some_and(|at| at.elapsed() < self.timeout())
    }

    /// Records that the next change of leader is intended.
    pub(crate) fn record_transfer(&self) {
        self.state().transfer_at = Some(Instant::now());
    }

    pub(crate) fn recent_elections(&self) -> usize {
        let mut state = self.state();
        state.elections.retain(|at| at.elapsed() < RECENT_ELECTIONS_PERIOD);
        state.elections.len()
    }

    /// Records a change of leader. If this manager was the leader, it has been without its quorum for `absence`.
    pub(crate) fn record_new_leader(&self, absence: Option<Duration>) {
        let mut state = self.state();
        if state.transfer_at.take().is_some_and(|at| at.elapsed() < self.longest) {
            return;
        }
        state.elections.push(Instant::now());
        // An election takes up to two timeouts. A leader that stayed away much longer did have to be replaced.
        if absence.is_some_and(|absence| absence < self.timeout() * 4) {
            state.estimator.record_spurious_election(self.timeout(), Instant::now());
        }
    }

    pub(crate) fn record_timer_delay(&self, delay: Duration) {
        // No timeout could cover a longer delay.
        if delay < self.longest / 2 {
            self.state().estimator.record_timer_delay(delay, Instant::now());
        }
    }

    /// Returns whether a second round trip like this one would lengthen the timeout.
    pub(crate) fn record_round_trip(&self, peer: RaftId, round_trip: Duration) -> bool {
        self.state().estimator.record_round_trip(peer, round_trip, Instant::now());
        self.bounded(round_trip * ROUND_TRIPS_PER_TIMEOUT) > self.needed_timeout()
    }

    pub(crate) fn use_shortest_timeout(&self) {
        self.set_timeout(self.shortest);
    }

    /// Uses the longest timeout that any manager needs.
    pub(crate) fn adapt(&self) {
        let announced = self.state().announced.get(Instant::now());
        self.set_timeout(self.needed_timeout().max(announced));
    }

    fn set_timeout(&self, timeout: Duration) {
        self.clock.set_slowdown(self.bounded(timeout).div_duration_f64(self.shortest));
    }

    fn bounded(&self, timeout: Duration) -> Duration {
        timeout.clamp(self.shortest, self.longest)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}
