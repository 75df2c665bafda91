//! Detects nodes that no longer respond.
//!
//! The times of heartbeats stay in the leader's memory and never enter the log; only a change of a node's
//! status does.

mod clocks;
mod congestion;
mod disk_counters;

pub use clocks::LeaderClock;

use crate::ids::NodeId;
use crate::model::{DiskCounter, Node, NodeStatus, Observed, Role};
use crate::reconcile::plan::{PlanBuilder, ReachableNodes, WaitReason, WaitSubject};
use crate::state::{Change, State};
use crate::time::{Timestamp, WallTime};
use clocks::ManagerClocks;
use congestion::Congestion;
use disk_counters::DiskCounters;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval of a node's heartbeats.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The longest interval, for the largest clusters.
pub const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The longest interval of a node with fenced tasks. A reply confirms the heartbeat before, so a lease has to outlast
/// two intervals and their delays.
pub const FENCED_HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The cluster-wide heartbeat rate above which the heartbeat interval is lengthened.
const HEARTBEATS_PER_SECOND_MAX: u64 = 2_000;
/// Time without a heartbeat after which a node is suspect and gets no new connections.
pub const SUSPECT_AFTER: Duration = Duration::from_millis(1_000);
/// Time without a heartbeat after which a node is down. Including the time to start replacement tasks, failover takes
/// three seconds.
pub const DOWN_AFTER: Duration = Duration::from_millis(2_500);
/// Time without a heartbeat after which a node is down if its daemon has announced a restart. Its containers are still
/// running, and an upgrade on a slow machine takes longer than [`DOWN_AFTER`].
pub const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
/// How long rescheduling is paused after many nodes have stopped responding at once.
pub const RESCHEDULING_PAUSE: Duration = Duration::from_secs(30);
/// How long a node that has just reconnected still counts as missing. Nodes return one by one; without this window,
/// the tasks of the remaining nodes would be rescheduled as soon as enough nodes were back.
pub const RECOVERY_WINDOW: Duration = Duration::from_secs(5);
/// Rescheduling is paused if more than this percentage of the nodes is missing.
pub const RESCHEDULING_PAUSE_PERCENT: usize = 55;
/// Smallest cluster in which rescheduling is ever paused.
pub const RESCHEDULING_PAUSE_NODES_MIN: usize = 5;

/// A node that has had no confirmation from a leader for this long stops its fenced tasks.
pub const LEASE_DURATION: Duration = Duration::from_secs(6);
/// Grace period after which fenced tasks are killed, even if their own stop grace period is longer.
pub const LEASE_GRACE: Duration = Duration::from_secs(4);
/// Time without a heartbeat after which a down node has certainly stopped its fenced tasks, even if its clock runs 5%
/// slower than the leader's.
pub const FENCED_AFTER: Duration = Duration::from_secs(12);

/// Upper bound of the adaptive timeout after which a node is suspect, for each second of a longer heartbeat interval.
const SUSPECT_MAX: Duration = Duration::from_secs(5);
/// The same for the timeout after which a node is down.
const DOWN_MAX: Duration = Duration::from_secs(15);

/// Time that a new leader gives nodes to reach it before it places new tasks, if more than one node is
/// missing.
const LEADER_DISCOVERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The heartbeats that a leader has received during its term.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Heartbeats {
    tracking_since: Timestamp,
    /// The leader's own node.
    leader_node: Option<NodeId>,
    /// The nodes that vote in the Raft group, which follows the managers' roles with a delay.
    voters: Vec<NodeId>,
    nodes: BTreeMap<NodeId, LastHeartbeat>,
    clocks: ManagerClocks,
    congestion: Congestion,
    disk_counters: DiskCounters,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct LastHeartbeat {
    at: Timestamp,
    /// The longest recent gap between two heartbeats; decays over time.
    longest_gap: Duration,
}

/// When a node was last heard from, and how long it may stay silent.
#[derive(Clone, Copy)]
struct Contact {
    at: Timestamp,
    suspect_after: Duration,
    down_after: Duration,
}

impl Heartbeats {
    /// Creates an empty record for a leader whose term began at `since`. Timeouts are measured from that time.
    pub fn new(since: Timestamp) -> Self {
        Self { tracking_since: since, ..Self::default() }
    }

    /// Sets the leader's own node, which is present even if it has not opened a session yet.
    pub fn set_leader_node(&mut self, node: NodeId) {
        self.leader_node = Some(node);
    }

    /// Records which nodes vote in the Raft group.
    pub fn set_voters(&mut self, voters: impl IntoIterator<Item = NodeId>) {
        self.voters = voters.into_iter().collect();
    }

    /// Whether a node that has left or was removed still has its vote.
    pub(crate) fn has_departed_voter(&self, state: &State) -> bool {
        let has_left = |node: &Arc<Node>| node.status == NodeStatus::Left && node.role == Role::Worker;
        let has_departed = |id: &NodeId| state.node(*id).is_none_or(has_left);
        self.voters.iter().any(has_departed)
    }

    /// The nodes that may get new tasks, judged by their heartbeats.
    pub(crate) fn reachable_nodes(&self, state: &State, now: Timestamp) -> ReachableNodes {
        let is_confirmed = |node: &Node| {
            let is_new = node.status_since >= self.tracking_since;
            is_new || self.leader_node == Some(node.id) || self.nodes.contains_key(&node.id)
        };
        let open = |node: &&Arc<Node>| node.accepts_tasks();
        let (heartbeats, unconfirmed): (Vec<_>, Vec<_>) =
            state.nodes().filter(open).partition(|node| is_confirmed(node));
        // Nodes that took long to find the leader are still reconnecting.
        if heartbeats.is_empty() || unconfirmed.is_empty() || self.tracking_since > now {
            return ReachableNodes::All;
        }
        let due = self.tracking_since.after(LEADER_DISCOVERY_TIMEOUT);
        if unconfirmed.len() > 1 && now < due {
            return ReachableNodes::Wait(due);
        }
        ReachableNodes::AllExcept(unconfirmed.into_iter().map(|node| node.id).collect())
    }

    /// The interval at which nodes should send heartbeats.
    pub fn interval(&self) -> Duration {
        let millis = self.nodes.len() as u64 * 1_000 / HEARTBEATS_PER_SECOND_MAX;
        // Round up to a multiple of the base interval, because each change restarts every node's timer.
        let millis = millis.next_multiple_of(HEARTBEAT_INTERVAL.as_millis() as u64);
        Duration::from_millis(millis).clamp(HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL_MAX)
    }

    /// Records a heartbeat of a node.
    pub fn record_heartbeat(&mut self, node: NodeId, at: Timestamp) {
        let interval = self.interval();
        let late_range =
            (self.nodes.len() >= congestion::NODES_MIN).then(|| interval + HEARTBEAT_INTERVAL * 2..DOWN_MAX);
        let heartbeat =
            self.nodes.entry(node).or_insert(LastHeartbeat { at, longest_gap: HEARTBEAT_INTERVAL });
        let gap = at.since(heartbeat.at.max(self.tracking_since));
        // A gap this long was an outage, and does not reflect the node's normal jitter.
        if gap < DOWN_AFTER.max(interval * 5 / 2) {
            heartbeat.longest_gap = gap.max(heartbeat.longest_gap.mul_f32(0.9)).max(HEARTBEAT_INTERVAL);
        }
        // Only `set_back` makes it earlier. If cluster time stepped back and forth between two reconcile passes, the node
        // would otherwise seem to have been silent for hours.
        heartbeat.at = heartbeat.at.max(at);
        self.congestion.record(at, late_range.is_some_and(|it| it.contains(&gap)).then_some(gap));
    }

    /// Records the disk counter that a node has sent in its current session.
    pub fn record_disk_counter(&mut self, counter: DiskCounter) {
        self.disk_counters.record(counter);
    }

    /// Whether a node that opens a session with this counter has had a later disk.
    pub fn is_disk_reverted(&self, state: &State, counter: DiskCounter) -> bool {
        self.disk_counters.is_reverted(state, counter)
    }

    /// Records the wall clock reading in a manager's heartbeat. Returns `true` if that manager had no recent reading,
    /// in which case scheduled jobs may be waiting for it.
    pub fn record_manager_clock(&mut self, node: NodeId, wall: WallTime, at: Timestamp) -> bool {
        let was_missing = self.clocks.read(node, at).is_none();
        self.clocks.readings.insert(node, (wall, at));
        was_missing
    }

    /// Records the leader's own clock. Before the first call, wall time is taken to equal cluster time.
    pub fn record_leader_clock(&mut self, clock: LeaderClock, at: Timestamp) {
        self.clocks.leader = Some((clock, at));
    }

    /// The wall time for evaluating schedules: the median of the managers' clocks, or the leader's clock with fewer
    /// than three managers. `None` while there are too few readings to rule out a wrong clock.
    pub fn wall_time(&self, state: &State, now: Timestamp) -> Option<WallTime> {
        self.clocks.median(state.nodes().filter(|node| node.role == Role::Manager).map(|node| node.id), now)
    }

    /// Whether a heartbeat was recorded at a time that the cluster has since been set back from.
    pub fn is_ahead_of(&self, now: Timestamp) -> bool {
        self.nodes.values().any(|heartbeat| heartbeat.at.is_ahead_of(now))
    }

    /// Records that the cluster's time was set back to `now`, so that no node's last heartbeat lies in the future.
    pub fn set_back(&mut self, now: Timestamp) {
        self.tracking_since = self.tracking_since.min(now);
        self.nodes.values_mut().for_each(|heartbeat| heartbeat.at = heartbeat.at.min(now));
    }

    /// Records that the leader itself was not running until `at`, because it or its machine was paused.
    /// Heartbeats missed before then are ignored.
    pub fn record_leader_resume(&mut self, at: Timestamp) {
        self.tracking_since = self.tracking_since.max(at);
    }

    /// Forgets a removed node.
    pub fn remove_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        self.clocks.readings.remove(&node);
    }

    /// Forgets the nodes that are no longer members, which would count toward the [interval](Self::interval).
    pub fn retain_members(&mut self, state: &State) {
        if self.nodes.len() > state.node_map().len() {
            self.nodes.retain(|node, _| state.node(*node).is_some());
            self.disk_counters.retain_members(state);
        }
    }

    /// When this leader last received a heartbeat from a node.
    pub fn last_heartbeat_at(&self, node: NodeId) -> Option<Timestamp> {
        self.nodes.get(&node).map(|heartbeat| heartbeat.at)
    }

    /// A node's last contact and its timeouts. Opening a session counts as contact, since the session's first heartbeat
    /// may still be in flight. Becoming suspect does not change that time.
    fn contact(&self, node: &Node, now: Timestamp) -> Contact {
        let heartbeat = self.nodes.get(&node.id);
        let (suspect_after, down_after) = self.timeouts_after(heartbeat);
        // Rounded up, or the node would be ready again in the next reconcile pass.
        let suspect_millis = u64::try_from(suspect_after.as_millis()).unwrap_or(u64::MAX).saturating_add(1);
        let ready_since = match node.status {
            NodeStatus::Ready if node.status_since <= now => node.status_since,
            NodeStatus::Suspect if node.status_since <= now => {
                Timestamp(node.status_since.0.saturating_sub(suspect_millis))
            }
            _ => Timestamp::default(),
        };
        let at = heartbeat
            .map(|heartbeat| heartbeat.at)
            .unwrap_or_default()
            .max(self.tracking_since)
            .max(ready_since);
        Contact { at, suspect_after, down_after }
    }

    /// Whether a node that is down sends heartbeats again.
    fn has_recovered(&self, node: &Node, now: Timestamp) -> bool {
        self.last_heartbeat_at(node.id).is_some_and(|last| now.since(last) < self.timeouts(node.id).0)
    }

    /// The heartbeat timeouts after which a node is suspect and down. A node that is often late,
    /// because its machine is slow or loaded, gets more time. So do all nodes while many are late.
    pub fn timeouts(&self, node: NodeId) -> (Duration, Duration) {
        self.timeouts_after(self.nodes.get(&node))
    }

    fn timeouts_after(&self, heartbeat: Option<&LastHeartbeat>) -> (Duration, Duration) {
        let interval = self.interval();
        let gap = heartbeat.map_or(Duration::ZERO, |heartbeat| heartbeat.longest_gap);
        let gap = gap.max(interval).max(self.congestion.gap());
        let seconds = (interval.as_millis() as u32).div_ceil(1_000);
        // After a leader change, nodes need a moment to open a session with the new leader.
        let suspect_min = if heartbeat.is_some() { SUSPECT_AFTER } else { SUSPECT_AFTER * 2 };
        (
            (gap * 5 / 2).clamp(suspect_min, SUSPECT_MAX * seconds),
            (gap * 5).clamp(DOWN_AFTER, DOWN_MAX * seconds),
        )
    }
}

/// A pause in rescheduling because many nodes stopped responding at once. The likely cause is a network fault at the
/// leader or between the nodes, and restarting all tasks on the few remaining nodes would make things worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReschedulingPause {
    /// Number of unresponsive nodes.
    pub unresponsive_nodes: usize,
    /// The total number of nodes.
    pub nodes: usize,
    /// If enough nodes have reconnected, the deadline for the remaining nodes to reconnect.
    pub until: Option<Timestamp>,
}

/// The current pause in rescheduling, if there is one.
pub fn rescheduling_pause(
    state: &State,
    heartbeats: &Heartbeats,
    now: Timestamp,
) -> Option<ReschedulingPause> {
    rescheduling_pause_if(state, now, |node| match node.status {
        // A node that has come back in this reconcile pass is no longer missing.
        NodeStatus::Down => !heartbeats.has_recovered(node, now),
        _ => {
            let contact = heartbeats.contact(node, now);
            now.since(contact.at) >= contact.suspect_after
        }
    })
}

/// The pause in rescheduling, derived from the stored state alone. For managers that receive no heartbeats.
pub fn rescheduling_pause_from_state(state: &State, now: Timestamp) -> Option<ReschedulingPause> {
    let has_suspect = state.nodes().any(|node| node.status == NodeStatus::Suspect);
    has_suspect.then(|| rescheduling_pause_if(state, now, |node| node.status != NodeStatus::Ready)).flatten()
}

fn rescheduling_pause_if(
    state: &State,
    now: Timestamp,
    is_unresponsive: impl Fn(&Node) -> bool,
) -> Option<ReschedulingPause> {
    let mut unresponsive = 0;
    let mut nodes = 0;
    let mut recovery_deadlines = Vec::new();
    for node in state.nodes() {
        let recent = now.since(node.status_since) < RESCHEDULING_PAUSE;
        match node.status {
            NodeStatus::Ready | NodeStatus::Suspect => {}
            NodeStatus::Down if recent => {}
            NodeStatus::Unknown | NodeStatus::Down | NodeStatus::Left => continue,
        }
        nodes += 1;
        let until = node.status_since.after(RECOVERY_WINDOW);
        // A node that has only just joined does not count as having reconnected.
        let was_away = node.status_since > node.meta.created_at.after(DOWN_AFTER);
        if is_unresponsive(node) {
            unresponsive += 1;
        } else if node.status == NodeStatus::Ready && was_away && now < until {
            recovery_deadlines.push(until);
        }
    }
    let exceeds_threshold = |missing: usize| missing * 100 > nodes * RESCHEDULING_PAUSE_PERCENT;
    if nodes < RESCHEDULING_PAUSE_NODES_MIN
        || unresponsive == 0
        || !exceeds_threshold(unresponsive + recovery_deadlines.len())
    {
        return None;
    }
    // Find how many reconnected nodes must still count as missing for the pause to continue.
    let needed = (0..=recovery_deadlines.len()).find(|count| exceeds_threshold(unresponsive + count))?;
    recovery_deadlines.sort_unstable_by(|one, other| other.cmp(one));
    let until = needed.checked_sub(1).map(|last| recovery_deadlines[last]);
    Some(ReschedulingPause { unresponsive_nodes: unresponsive, nodes, until })
}

pub(crate) fn update_node_statuses(builder: &mut PlanBuilder, heartbeats: &Heartbeats) {
    let before = builder.state().clone();
    let now = builder.now;
    let pause = LazyCell::new(|| rescheduling_pause(&before, heartbeats, now));
    for node in before.nodes() {
        let (status, due) = evaluate_status(node, heartbeats, now, || *pause);
        match due {
            Some(due) if node.status == NodeStatus::Suspect => {
                builder.defer_until(WaitSubject::Node(node.id), due, WaitReason::HeartbeatTimeout);
            }
            Some(due) => builder.wake_at(due),
            None => {}
        }
        if status != node.status {
            let silence = builder.now.since(heartbeats.contact(node, now).at).as_secs_f32();
            let message = match status {
                NodeStatus::Suspect if node.description.restarting => "its daemon is restarting".into(),
                NodeStatus::Suspect => match *pause {
                    None | Some(ReschedulingPause { until: Some(_), .. }) => {
                        format!("not heard from for {silence:.1} s")
                    }
                    Some(ReschedulingPause { unresponsive_nodes: silent, nodes, until: None }) => format!(
                        "not heard from for {silence:.1} s; {silent} of {nodes} nodes are unresponsive, so rescheduling is \
                         paused for {} s",
                        RESCHEDULING_PAUSE.as_secs()
                    ),
                },
                NodeStatus::Down if node.description.shutting_down => "has shut down".into(),
                NodeStatus::Down => format!("not heard from for {silence:.1} s; its tasks are replaced"),
                NodeStatus::Unknown | NodeStatus::Ready | NodeStatus::Left => String::new(),
            };
            builder.propose(Change::SetNodeStatus { node: node.id, was: node.status, status, message });
        }
        orphan_fenced_tasks(builder, heartbeats, node.id, status);
    }
    if let Some(checkpoint) = heartbeats.disk_counters.checkpoint(builder.state()) {
        builder.propose(checkpoint);
    }
}

/// Marks the fenced tasks of a node that is down or has left as orphaned, once the node has certainly stopped them. A
/// new leader does not know the node's last heartbeat, so it waits the full time.
fn orphan_fenced_tasks(builder: &mut PlanBuilder, heartbeats: &Heartbeats, id: NodeId, status: NodeStatus) {
    let message = match status {
        NodeStatus::Down => "its node is lost and has fenced it",
        NodeStatus::Left => "its node left the cluster",
        _ => return,
    };
    let fenced = builder.state().tasks_on(id).filter(|task| task.is_live() && task.spec.is_fenced());
    let fenced: Vec<_> = fenced.map(|task| task.id).collect();
    let due = heartbeats
        .last_heartbeat_at(id)
        .unwrap_or_default()
        .max(heartbeats.tracking_since)
        .after(FENCED_AFTER);
    if !fenced.is_empty() && due > builder.now {
        return builder.wake_at(due);
    }
    for task in fenced {
        builder.propose(Change::EndTask { task, observed: Observed::Orphaned, message: message.into() });
    }
}

/// A node's current status, and when it changes next if no heartbeat arrives.
fn evaluate_status(
    node: &Node,
    heartbeats: &Heartbeats,
    now: Timestamp,
    rescheduling_pause: impl FnOnce() -> Option<ReschedulingPause>,
) -> (NodeStatus, Option<Timestamp>) {
    let Contact { at: since, suspect_after, down_after } = heartbeats.contact(node, now);
    if node.status == NodeStatus::Ready && now.since(since) < suspect_after {
        return (NodeStatus::Ready, Some(suspect_at(since, suspect_after, now)));
    }
    let down_after = if node.description.restarting { down_after.max(RESTART_TIMEOUT) } else { down_after };
    let pause_deadline = since.after(down_after.max(RESCHEDULING_PAUSE));
    let down_at = match rescheduling_pause() {
        None => since.after(down_after),
        Some(ReschedulingPause { until: None, .. }) => pause_deadline,
        Some(ReschedulingPause { until: Some(until), .. }) => {
            since.after(down_after).max(until).min(pause_deadline)
        }
    };
    match node.status {
        NodeStatus::Unknown | NodeStatus::Left => (node.status, None),
        NodeStatus::Down => {
            (if heartbeats.has_recovered(node, now) { NodeStatus::Ready } else { NodeStatus::Down }, None)
        }
        NodeStatus::Ready | NodeStatus::Suspect if now >= down_at => (NodeStatus::Down, None),
        NodeStatus::Ready | NodeStatus::Suspect => match now.since(since) {
            silence if silence >= suspect_after => (NodeStatus::Suspect, Some(down_at)),
            _ if node.status == NodeStatus::Suspect && heartbeats.last_heartbeat_at(node.id).is_none() => {
                (NodeStatus::Suspect, Some(down_at))
            }
            _ => (NodeStatus::Ready, Some(suspect_at(since, suspect_after, now))),
        },
    }
}

/// At least 1 ms from now, because timestamps truncate the timeout to whole milliseconds.
fn suspect_at(since: Timestamp, suspect_after: Duration, now: Timestamp) -> Timestamp {
    since.after(suspect_after).max(Timestamp(now.0 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Testbed;

    fn beats(heartbeats: &mut Heartbeats, node: NodeId, from: u64, pauses: &[u64]) -> u64 {
        let mut at = from;
        heartbeats.record_heartbeat(node, Timestamp(at));
        for pause in pauses {
            at += pause;
            heartbeats.record_heartbeat(node, Timestamp(at));
        }
        at
    }

    #[test]
    fn regular_heartbeats_get_the_minimum_timeout() {
        let mut heartbeats = Heartbeats::new(Timestamp(0));
        beats(&mut heartbeats, NodeId(1), 0, &[250; 20]);
        assert_eq!(heartbeats.timeouts(NodeId(1)), (SUSPECT_AFTER, DOWN_AFTER));
    }

    #[test]
    fn the_timeout_grows_with_heartbeat_jitter_and_shrinks_again() {
        let mut heartbeats = Heartbeats::new(Timestamp(0));
        let at = beats(&mut heartbeats, NodeId(1), 0, &[250, 800, 900, 250]);
        let (suspect, down) = heartbeats.timeouts(NodeId(1));
        assert!(
            suspect > Duration::from_millis(1_500) && down > Duration::from_secs(3),
            "{suspect:?} {down:?}"
        );
        beats(&mut heartbeats, NodeId(1), at, &[250; 20]);
        assert_eq!(heartbeats.timeouts(NodeId(1)), (SUSPECT_AFTER, DOWN_AFTER));
    }

    #[test]
    fn all_nodes_get_more_time_while_many_are_late_but_not_while_many_are_silent() {
        let mut heartbeats = Heartbeats::new(Timestamp(0));
        let punctual = NodeId(0);
        (0..200).for_each(|node| heartbeats.record_heartbeat(NodeId(node), Timestamp(0)));
        beats(&mut heartbeats, punctual, 0, &[250; 8]);
        assert_eq!(heartbeats.timeouts(punctual), (SUSPECT_AFTER, DOWN_AFTER));
        (1..20).for_each(|node| heartbeats.record_heartbeat(NodeId(node), Timestamp(2_000)));
        assert_eq!(heartbeats.timeouts(punctual), (SUSPECT_MAX, Duration::from_secs(10)));
        beats(&mut heartbeats, punctual, 2_000, &[250; 41]);
        assert_eq!(heartbeats.timeouts(punctual), (SUSPECT_AFTER, DOWN_AFTER));
    }

    #[test]
    fn the_interval_and_the_timeouts_grow_with_the_cluster() {
        let sizes = [(500, 250, 2_500), (1_000, 500, 2_500), (2_000, 1_000, 5_000), (5_000, 2_000, 10_000)];
        for (nodes, interval_ms, down_ms) in sizes {
            let mut heartbeats = Heartbeats::new(Timestamp(0));
            (0..nodes).for_each(|node| heartbeats.record_heartbeat(NodeId(node), Timestamp(0)));
            assert_eq!(
                (heartbeats.interval().as_millis(), heartbeats.timeouts(NodeId(0)).1.as_millis()),
                (interval_ms, down_ms)
            );
        }
    }

    #[test]
    fn an_outage_does_not_count_as_jitter() {
        let mut heartbeats = Heartbeats::new(Timestamp(0));
        beats(&mut heartbeats, NodeId(1), 0, &[250, 60_000, 250]);
        assert_eq!(heartbeats.timeouts(NodeId(1)), (SUSPECT_AFTER, DOWN_AFTER));
    }

    #[test]
    fn missed_heartbeats_are_detected_after_the_clock_is_set_back() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        let late = testbed.now.after(Duration::from_secs(3600));
        testbed.heartbeats.record_heartbeat(node, late);
        testbed.heartbeats.set_back(testbed.now);
        assert_eq!(testbed.heartbeats.last_heartbeat_at(node), Some(testbed.now));
        assert!(!testbed.heartbeats.is_ahead_of(testbed.now));
        testbed.heartbeats.record_heartbeat(node, late);
        assert!(testbed.heartbeats.is_ahead_of(testbed.now), "this one was on its way meanwhile");
    }

    #[test]
    fn a_clock_that_steps_back_and_forth_between_passes_marks_no_node_as_down() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        let hour_ago = testbed.now;
        testbed.pass(Duration::from_secs(3600));
        testbed.heartbeats.record_heartbeat(node, testbed.now);
        testbed.heartbeats.record_heartbeat(node, hour_ago);
        assert_eq!(testbed.tick().changes, []);
    }

    #[test]
    fn a_paused_leader_does_not_mark_nodes_as_down() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.tick();
        testbed.pass(Duration::from_secs(60));
        testbed.heartbeats.record_leader_resume(testbed.now);
        assert_eq!(testbed.tick().changes, []);
        assert_eq!(testbed.state.node(node).expect("a member").status, NodeStatus::Ready);
    }

    #[test]
    fn a_new_leader_gives_sessions_time_to_find_it() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.heartbeats = Heartbeats::new(testbed.now);
        let status = |testbed: &mut Testbed, time| {
            testbed.pass(Duration::from_millis(time));
            testbed.tick();
            testbed.state.node(node).expect("a member").status
        };
        assert_eq!(status(&mut testbed, 1_900), NodeStatus::Ready);
        assert_eq!(status(&mut testbed, 200), NodeStatus::Suspect);
        assert_eq!(status(&mut testbed, 500), NodeStatus::Down);
    }

    #[test]
    fn a_new_leader_prefers_nodes_that_have_sent_heartbeats() {
        let mut testbed = Testbed::new();
        let [n1, n2, n3] = ["n1", "n2", "n3"].map(|host| testbed.node(host, 64));
        testbed.tick();
        testbed.pass(Duration::from_secs(60));
        testbed.heartbeats = Heartbeats::new(testbed.now);
        let placed = |testbed: &mut Testbed, name: &str| {
            let service = testbed.service(crate::testing::spec(name, 2));
            testbed.tick();
            testbed.tasks(service).iter().map(|task| task.node).collect::<Vec<_>>()
        };
        assert!(placed(&mut testbed, "nobody-was-heard").iter().all(Option::is_some), "there is no telling");
        testbed.heartbeats.set_leader_node(n2);
        assert_eq!(placed(&mut testbed, "only-itself"), [None, None], "the others are given a moment");
        assert!(testbed.tick().wake_at.is_some_and(|at| at <= testbed.now.after(LEADER_DISCOVERY_TIMEOUT)));
        testbed.heartbeats.record_heartbeat(n3, testbed.now);
        let both = placed(&mut testbed, "all-but-one");
        assert!(both.contains(&Some(n2)) && both.contains(&Some(n3)), "{both:?}");
        testbed.heartbeats = Heartbeats::new(testbed.now);
        testbed.heartbeats.set_leader_node(n1);
        testbed.pass(LEADER_DISCOVERY_TIMEOUT);
        assert_eq!(placed(&mut testbed, "after-a-moment"), [Some(n1), Some(n1)]);
    }

    #[test]
    fn a_session_counts_as_a_heartbeat() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.tick();
        testbed.pass(Duration::from_secs(60));
        testbed.tick();
        assert_eq!(testbed.state.node(node).expect("a member").status, NodeStatus::Down);
        let hostname = "n1".into();
        let addr = "192.0.2.9:2377".into();
        let session =
            crate::admission::SessionRequest { node, hostname, addr, description: Default::default() };
        testbed.submit(&crate::admission::Request::OpenSession(session)).expect("a member");
        testbed.tick();
        assert_eq!(testbed.state.node(node).expect("a member").status, NodeStatus::Ready);
        testbed.pass(DOWN_AFTER);
        testbed.tick();
        assert_eq!(testbed.state.node(node).expect("a member").status, NodeStatus::Down);
    }

    #[test]
    fn a_session_without_a_beat_makes_a_node_suspect_before_it_is_down() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.heartbeats.record_heartbeat(node, testbed.now);
        testbed.pass(Duration::from_secs(60));
        let opened = testbed.now;
        testbed.alter(node, |node| (node.status, node.status_since) = (NodeStatus::Ready, opened));
        let status = |testbed: &mut Testbed, time| {
            testbed.pass(Duration::from_millis(time));
            testbed.tick();
            testbed.tick();
            testbed.state.node(node).expect("a member").status
        };
        assert_eq!(status(&mut testbed, 1_000), NodeStatus::Suspect);
        assert_eq!(status(&mut testbed, 1_400), NodeStatus::Suspect);
        assert_eq!(status(&mut testbed, 200), NodeStatus::Down);
    }

    #[test]
    fn a_daemon_that_announces_a_restart_gets_more_time_to_return() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.alter(node, |node| node.description.restarting = true);
        testbed.heartbeats.record_heartbeat(node, testbed.now);
        let mut status_after = |time| {
            testbed.pass(time);
            testbed.tick();
            testbed.state.node(node).expect("a member").status
        };
        assert_eq!(status_after(DOWN_AFTER / 2), NodeStatus::Suspect);
        assert_eq!(status_after(RESTART_TIMEOUT / 2), NodeStatus::Suspect);
        assert_eq!(status_after(RESTART_TIMEOUT / 2), NodeStatus::Down);
    }

    #[test]
    fn the_next_check_is_scheduled_for_the_next_deadline() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.heartbeats.record_heartbeat(node, testbed.now);
        let plan = testbed.tick();
        assert_eq!(plan.wake_at, Some(testbed.now.after(SUSPECT_AFTER)));
    }

    #[test]
    fn nodes_that_have_long_been_down_do_not_pause_rescheduling() {
        let mut testbed = Testbed::new();
        let nodes: Vec<NodeId> = (0..9).map(|n| testbed.node(&format!("n{n}"), 64)).collect();
        for gone in &nodes[..6] {
            testbed.alter(*gone, |node| {
                node.status = NodeStatus::Down;
                node.status_since = Timestamp(0);
            });
        }
        testbed.pass(Duration::from_secs(60));
        for node in &nodes[6..] {
            testbed.heartbeats.record_heartbeat(*node, testbed.now);
        }
        assert_eq!(rescheduling_pause(&testbed.state, &testbed.heartbeats, testbed.now), None);
    }
}
