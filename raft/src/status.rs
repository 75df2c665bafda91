//! The status of a manager's Raft log, and the task that derives it from openraft's metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{RaftMetrics, ServerState};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::peer_context::PeerContext;
use crate::types::{LogId, StoredMembership, Types};
use crate::{ClusterEpoch, Member, RaftId};

/// A manager's Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Accepts proposals.
    Leader,
    /// Replicates the log and votes.
    Follower,
    /// Stands for election.
    Candidate,
    /// Replicates the log without voting, or is not a member (yet).
    #[default]
    Learner,
    /// Was shut down or has failed.
    Stopped,
}

/// The status of a manager's Raft log. An index is 0 if there is no such entry yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct Status {
    pub id: RaftId,
    pub role: Role,
    pub term: u64,
    /// The leader, as far as the manager knows. A follower that is cut off continues to name its last leader;
    /// see [`Status::quorum_seen_at`].
    pub leader: Option<Member>,
    /// The last index known to be committed.
    pub committed: u64,
    pub applied: u64,
    pub last_log: u64,
    /// The last index that the newest snapshot covers.
    pub snapshot: u64,
    /// The last index that was removed from the log.
    pub purged: u64,
    pub voters: Arc<[Member]>,
    /// The non-voting members, sorted by ID.
    pub learners: Arc<[Member]>,
    /// The index of the log entry that established the current membership.
    pub membership_index: u64,
    /// Whether a change of voters is in progress.
    pub joint: bool,
    /// On a leader, the time of the last quorum acknowledgment; on a follower, the time of the leader's last message.
    /// Updated without notifying watchers.
    pub quorum_seen_at: Option<Instant>,
    /// The current interval of a leader's heartbeats. All timeouts of the log change in proportion to it.
    pub heartbeat_interval: Duration,
    /// How often the leader has changed within [`crate::RECENT_ELECTIONS_PERIOD`], other than by a transfer.
    pub recent_elections: usize,
    /// Whether this manager has forgotten votes or entries, as when its disk is reverted to a snapshot. It then no longer
    /// votes or replicates, and must never be started with this ID again.
    pub reverted: bool,
    /// Whether this manager has been removed from the Raft group. If so, it receives no more entries and should wipe
    /// its directory.
    pub removed: bool,
    /// The cluster epoch to which this log belongs.
    pub epoch: ClusterEpoch,
    /// A newer cluster epoch, if the cluster has moved to it without this manager. The manager then no longer votes or
    /// replicates, and must be shut down.
    pub superseded: Option<ClusterEpoch>,
    /// The error that stopped the log, if any. The log must then be reopened.
    pub fatal_error: Option<String>,
    /// Whether committed entries have been waiting to be applied for [`crate::Config::stall_timeout`] without progress.
    pub stalled: bool,
}

impl Status {
    /// Whether this manager is the leader.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Whether this manager has a vote.
    pub fn is_voter(&self) -> bool {
        self.voters.iter().any(|voter| voter.id == self.id)
    }

    /// The voter or learner with this id.
    pub fn member(&self, id: RaftId) -> Option<&Member> {
        self.members().find(|member| member.id == id)
    }

    /// The voter or learner with this node id.
    pub fn member_by_node(&self, node: &str) -> Option<&Member> {
        self.members().find(|member| member.node == node)
    }

    /// All members: voters, then learners.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.voters.iter().chain(self.learners.iter())
    }

    /// Replaces the status by `next`, and returns whether to notify watchers.
    fn replace_with(&mut self, mut next: Self) -> bool {
        // Exclude `quorum_seen_at` from the comparison, so that a heartbeat alone does not notify watchers.
        let seen_at = next.quorum_seen_at.take();
        self.quorum_seen_at = None;
        let has_changed = *self != next;
        *self = next;
        self.quorum_seen_at = seen_at;
        has_changed
    }
}

pub(crate) type Metrics = RaftMetrics<Types>;

/// Minimum time between status updates, unless the leader, a vote or the membership changes.
const PUBLISH_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The most changes of an idle log's metrics within [`PUBLISH_INTERVAL_MIN`]: a tick of openraft, and a heartbeat or its
/// responses.
const IDLE_CHANGES_MAX: u32 = 4;

/// Converts openraft's metrics to statuses until openraft stops. Runs as a task.
pub(crate) async fn publish(
    mut metrics: impl MetricsReceiver,
    mut server_metrics: openraft::alias::WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    status: Arc<watch::Sender<Status>>,
    context: Arc<PeerContext>,
    stall: Duration,
    is_applying: impl Fn() -> bool + Send,
) {
    let mut members = MemberCache::default();
    let mut stalls = crate::stall::StallDetector::new(stall, Instant::now());
    let mut membership = 0;
    let mut burst_started_at = tokio::time::Instant::now();
    let mut burst_polls = 0;
    loop {
        let now = metrics.current();
        let mut next = members.status(&now);
        next.stalled = stalls.is_stalled(next.applied, next.committed, is_applying(), Instant::now());
        if next.role != Role::Leader {
            next.quorum_seen_at = context.leader_contact.last_contact();
        }
        if next.membership_index != membership {
            membership = next.membership_index;
            let members = next.members().map(|member| (member.id, member.clone())).collect();
            *context.members.lock().expect("nothing panics while it holds this lock") = members;
        }
        let left_out_by = context.removed_by.load(Ordering::Relaxed);
        next.removed = left_out_by > next.membership_index;
        next.epoch = context.identity.epoch;
        next.heartbeat_interval = context.timing.heartbeat_interval();
        next.recent_elections = context.timing.recent_elections();
        next.reverted = context.revert_guard.is_reverted();
        next.superseded = context.superseded_by();
        let is_changed = status.send_if_modified(|status| status.replace_with(next));
        // Throttle polling only under load, when the metrics change several times per entry or read. In an idle
        // cluster, waking up for the timer would cost more than the polls that it saves.
        if burst_started_at.elapsed() >= PUBLISH_INTERVAL_MIN {
            burst_started_at = tokio::time::Instant::now();
            burst_polls = 0;
        }
        burst_polls += 1;
        if is_changed || burst_polls > IDLE_CHANGES_MAX {
            tokio::select! {
                () = sleep(PUBLISH_INTERVAL_MIN) => {}
                // An error means that openraft has stopped, which is detected below.
                _ = server_metrics.changed() => {}
            }
        }
        // Poll at least once a second, because openraft's metrics do not change when this manager is removed or stalls.
        let has_changed = timeout(Duration::from_secs(1), metrics.wait_for_change()).await;
        if let Ok(false) = has_changed {
            let now = metrics.current();
            status.send_modify(|status| {
                status.role = Role::Stopped;
                status.leader = None;
                if let Err(reason) = &now.running_state {
                    status.fatal_error.get_or_insert_with(|| reason.to_string());
                }
            });
            return;
        }
    }
}

/// A minimal interface to openraft's metrics watch channel. The metrics are cloned, because holding a borrow would
/// block openraft.
pub(crate) trait MetricsReceiver: Send {
    fn current(&self) -> Metrics;
    /// Waits for the metrics to change; returns `false` once openraft has stopped.
    fn wait_for_change(&mut self) -> impl Future<Output = bool> + Send;
}

impl MetricsReceiver for openraft::alias::WatchReceiverOf<Types, Metrics> {
    fn current(&self) -> Metrics {
        self.borrow_watched().clone()
    }

    async fn wait_for_change(&mut self) -> bool {
        self.changed().await.is_ok()
    }
}

/// Caches the voters and learners, so that they are converted from openraft's form only when the membership changes.
#[derive(Default)]
struct MemberCache {
    source: Option<Arc<StoredMembership>>,
    voters: Arc<[Member]>,
    learners: Arc<[Member]>,
}

impl MemberCache {
    fn status(&mut self, metrics: &Metrics) -> Status {
        self.update(&metrics.membership_config);
        let index = |id: &Option<LogId>| id.map_or(0, |id| id.index);
        let failed = metrics.running_state.as_ref().err().map(|reason| reason.to_string());
        let role = match metrics.state {
            _ if failed.is_some() => Role::Stopped,
            ServerState::Leader => Role::Leader,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        };
        let mut status = Status {
            id: RaftId(metrics.id),
            role,
            term: metrics.current_term,
            leader: None,
            committed: index(&metrics.local_committed),
            applied: index(&metrics.last_applied),
            last_log: metrics.last_log_index.unwrap_or(0),
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            membership_index: index(metrics.membership_config.log_id()),
            joint: metrics.membership_config.get_joint_config().len() > 1,
            quorum_seen_at: metrics
                .last_quorum_acked
                .and_then(|at| Instant::now().checked_sub(at.real_elapsed())),
            heartbeat_interval: Duration::default(),
            recent_elections: 0,
            reverted: false,
            removed: false,
            epoch: ClusterEpoch::FIRST,
            superseded: None,
            fatal_error: failed,
            stalled: false,
        };
        status.leader = metrics.current_leader.and_then(|id| status.member(RaftId(id)).cloned());
        status
    }

    fn update(&mut self, membership: &Arc<StoredMembership>) {
        if self.source.as_ref().is_some_and(|source| Arc::ptr_eq(source, membership)) {
            return;
        }
        let voters: std::collections::BTreeSet<u64> = membership.voter_ids().collect();
        let members =
            || membership.nodes().map(|(id, contact)| (voters.contains(id), Member::new(*id, contact)));
        self.voters = members().filter(|(voter, _)| *voter).map(|(_, member)| member).collect();
        self.learners = members().filter(|(voter, _)| !*voter).map(|(_, member)| member).collect();
        self.source = Some(membership.clone());
    }
}
