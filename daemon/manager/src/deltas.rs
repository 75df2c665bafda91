//! Batched table deltas for node sessions. Each delta is computed and encoded once for all sessions. The more data
//! there is to send, the less often deltas are published. Two kinds of change are sent sooner: a task's removal from
//! load balancing, and the assignment of a service's last few missing tasks (only to the nodes that run them).

use super::cluster::StateView;
use super::delta_rate::DeltaRate;
use super::part_snapshots::PartSnapshots;
use super::session_progress::SessionProgress;
use super::threads;
use bytes::Bytes;
use rswarm_control::dispatch::affected_nodes::{self, AffectedNodes};
use rswarm_control::dispatch::endpoints::{self, DirectoryPart};
use rswarm_control::ids::NodeId;
use rswarm_control::state::State;
use rswarm_proto::convert;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, watch};
use tokio::task::JoinError;
use tokio::time::Instant;

/// How many deltas are retained for lagging sessions. A session that falls further behind does a full resync.
const RETAINED_MAX: usize = 32;
/// Deltas beyond `RETAINED_MAX` are retained up to this age and total size in bytes. Many small deltas can be published
/// during one round over thousands of sessions, and if each session then needed a full resync, the next round would
/// take even longer.
const RETENTION_LIMITS: (Duration, usize) = (Duration::from_secs(30), 16 << 20);
/// The maximum number of nodes that receive a large message concurrently.
const LARGE_SENDS_MAX: usize = 16;
/// The maximum number of nodes whose messages are prepared concurrently. This bounds how long the manager's other work
/// has to wait.
const CONCURRENT_PREPARES_MAX: usize = 8;

/// The changes accumulated since all sessions were last woken.
#[derive(Default)]
pub(super) struct PendingChanges {
    /// The log index at which all sessions were last woken.
    last_broadcast_index: u64,
    /// Whether there are sessions to wake.
    needs_wakeup: bool,
    /// Whether the sessions must be woken soon.
    is_urgent: bool,
    /// Nodes that are woken immediately, ahead of the others.
    urgent_nodes: BTreeSet<NodeId>,
    /// Nodes whose assignment may differ.
    affected: AffectedNodes,
    /// The size of the deltas in bytes.
    size: u64,
}

/// Publishes table deltas during a term as leader.
pub struct DeltaPublisher {
    deltas: Mutex<DeltaLog>,
    delta_requested: Notify,
    /// The log index of the latest delta.
    published_index: watch::Sender<u64>,
    /// Held while a large message is sent to a node.
    large_message_permits: Semaphore,
    /// Held while a node's messages are prepared.
    prepare_permits: Semaphore,
}

struct DeltaLog {
    /// The latest deltas, oldest first; at least one.
    retained: VecDeque<Arc<TableDelta>>,
    /// The sequence number of the last discarded delta that changed tables.
    last_dropped: u64,
    latest: LatestState,
    /// The Raft log index up to which changes must be published urgently to all nodes.
    requested_index: u64,
    /// The highest Raft log index that a newly opened session is waiting to see published.
    awaited_index: u64,
    /// The size of the retained deltas.
    retained_bytes: usize,
}

/// The changes since the previous delta.
#[derive(Clone, Debug)]
pub struct TableDelta {
    /// The delta's sequence number.
    pub sequence: u64,
    published_at: Instant,
    /// The nodes whose assignment may differ.
    pub affected: AffectedNodes,
    /// The encoded changes to the nodes' endpoint tables, keyed by the part of the endpoint directory that they affect.
    pub parts: BTreeMap<DirectoryPart, Bytes>,
}

/// The full state as of the latest delta.
#[derive(Clone)]
pub struct LatestState {
    /// The delta's sequence number.
    pub sequence: u64,
    /// The cluster state.
    pub state: Arc<State>,
    /// Whether any service publishes a port.
    pub is_published: bool,
    snapshots: Arc<PartSnapshots>,
}

impl LatestState {
    fn new(number: u64, state: Arc<State>, snapshots: PartSnapshots) -> Self {
        let is_published = endpoints::is_published(&state);
        Self { sequence: number, state, is_published, snapshots: Arc::new(snapshots) }
    }

    /// The messages that give a node one whole part of the endpoint directory: a snapshot, and the deltas since.
    pub async fn encode_full_part(&self, part: DirectoryPart) -> Result<Vec<Bytes>, JoinError> {
        self.snapshots.encode(&self.state, part).await
    }
}

impl DeltaPublisher {
    /// Starts with an initial delta for `state`.
    pub fn new(state: Arc<State>) -> Self {
        let first = TableDelta {
            sequence: 1,
            published_at: Instant::now(),
            affected: AffectedNodes::All,
            parts: BTreeMap::new(),
        };
        let published_index = watch::Sender::new(state.applied_index());
        let latest = LatestState::new(first.sequence, state, PartSnapshots::default());
        let deltas = DeltaLog {
            retained: [Arc::new(first)].into(),
            latest,
            last_dropped: 0,
            requested_index: 0,
            awaited_index: 0,
            retained_bytes: 0,
        };
        let [large_message_permits, prepare_permits] =
            [LARGE_SENDS_MAX, CONCURRENT_PREPARES_MAX].map(Semaphore::new);
        Self {
            deltas: Mutex::new(deltas),
            delta_requested: Notify::new(),
            published_index,
            large_message_permits,
            prepare_permits,
        }
    }

    /// Returns the cluster state and sequence number as of the latest delta.
    pub fn latest(&self) -> LatestState {
        self.lock_deltas().latest.clone()
    }

    /// The latest state, and all deltas after the given one if they are still retained.
    pub fn deltas_since(&self, number: u64) -> (LatestState, Option<Vec<Arc<TableDelta>>>) {
        let deltas = self.lock_deltas();
        let newer_deltas = || {
            deltas
                .retained
                .range(deltas.retained.partition_point(|it| it.sequence <= number)..)
                .cloned()
                .collect()
        };
        (deltas.latest.clone(), (number >= deltas.last_dropped).then(newer_deltas))
    }

    /// Acquires a permit to send a large message.
    pub async fn acquire_permit(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        self.large_message_permits.acquire().await.ok()
    }

    /// Acquires a permit to prepare a node's messages.
    pub async fn acquire_prepare_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.prepare_permits.acquire().await.ok()
    }

    /// Requests a delta that includes the log entry `index`, without delay.
    pub fn request_index(&self, index: u64) {
        let mut deltas = self.lock_deltas();
        if deltas.latest.state.applied_index() < index {
            deltas.requested_index = deltas.requested_index.max(index);
            drop(deltas);
            self.delta_requested.notify_one();
        }
    }

    /// Waits until a delta that includes the Raft log entry `index` is published, without triggering an early broadcast
    /// to the other sessions.
    pub async fn wait_for_index(&self, index: u64) {
        {
            let mut deltas = self.lock_deltas();
            deltas.awaited_index = deltas.awaited_index.max(index);
        }
        self.delta_requested.notify_one();
        // This cannot fail, because `self` owns the channel's sender.
        let _ = self.published_index.subscribe().wait_for(|published| *published >= index).await;
    }

    /// Publishes deltas and wakes the affected sessions until the future is dropped.
    pub async fn publish(&self, view: StateView, session_progress: &SessionProgress) {
        let mut watch = view.watch();
        let mut last = self.lock_deltas().latest.state.clone();
        session_progress.announce_delta(last.applied_index(), &AffectedNodes::All, false, &BTreeSet::new());
        session_progress.wake(&AffectedNodes::All);
        let mut checked = last.clone();
        let mut due = PendingChanges::default();
        let mut rate = DeltaRate::default();
        loop {
            let state = view.state();
            let is_new = state.applied_index() > last.applied_index();
            if is_new {
                due.is_urgent = due.is_urgent || endpoints::removes_backends(&checked, &state);
                due.urgent_nodes.extend(affected_nodes::fully_scheduled_nodes(&checked, &state));
                checked = state.clone();
            } else if !due.needs_wakeup {
                if watch.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let is_urgent = due.is_urgent || self.lock_deltas().requested_index > due.last_broadcast_index;
            let has_few_urgent = (1..=rate.lagging_max).contains(&due.urgent_nodes.len());
            let is_awaited = self.lock_deltas().awaited_index > last.applied_index();
            tokio::select! {
                biased;
                () = rate.wait(is_urgent, session_progress) => {
                    if is_new {
                        self.publish_delta(&last, &state, session_progress, &mut due).await;
                    }
                    session_progress.wake(&due.affected);
                    rate = DeltaRate::after_broadcast(due.size, session_progress.session_count());
                    due = PendingChanges { last_broadcast_index: state.applied_index(), ..PendingChanges::default() };
                    last = state;
                }
                () = tokio::time::sleep_until(rate.next_targeted), if is_new && (has_few_urgent && !is_urgent || is_awaited) => {
                    self.publish_delta(&last, &state, session_progress, &mut due).await;
                    rate.record_targeted_delta();
                    last = state;
                }
                () = self.delta_requested.notified() => {}
                changed = watch.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Publishes a delta. Wakes the nodes with urgent changes; the others are recorded in `due`.
    pub(super) async fn publish_delta(
        &self,
        last: &Arc<State>,
        state: &Arc<State>,
        session_progress: &SessionProgress,
        due: &mut PendingChanges,
    ) {
        let last = last.clone();
        let now = state.clone();
        let computed = threads::run_with_priority(move || {
            let changes = endpoints::deltas_between(&last, &now);
            let parts: BTreeMap<DirectoryPart, Bytes> =
                changes.iter().map(|(part, change)| (*part, convert::encode_part(change))).collect();
            (affected_nodes::affected_between(&last, &now), parts)
        });
        self.commit_delta(computed.await, state, session_progress, due);
    }

    /// Publishes the changes in `computed`. If computing them failed, all nodes get a full resync, so no change is lost.
    fn commit_delta(
        &self,
        computed: Result<(AffectedNodes, BTreeMap<DirectoryPart, Bytes>), JoinError>,
        state: &Arc<State>,
        session_progress: &SessionProgress,
        due: &mut PendingChanges,
    ) {
        let (affected, is_change) = {
            let mut deltas = self.lock_deltas();
            let number = deltas.latest.sequence + 1;
            let (affected, parts) = computed.unwrap_or_else(|error| {
                tracing::error!(%error, "cannot compute a table delta; sending all nodes a full resync");
                deltas.retained.clear();
                deltas.retained_bytes = 0;
                deltas.last_dropped = number;
                deltas.latest.snapshots = Arc::default();
                (AffectedNodes::All, BTreeMap::new())
            });
            let size: usize = parts.values().map(Bytes::len).sum();
            due.size += size as u64;
            deltas.retained_bytes += size;
            due.affected = std::mem::take(&mut due.affected).union(&affected);
            let snapshots = deltas.latest.snapshots.followed_by(&parts);
            let to_wake = (affected.clone(), !parts.is_empty());
            deltas.retained.push_back(Arc::new(TableDelta {
                sequence: number,
                published_at: Instant::now(),
                affected,
                parts,
            }));
            deltas.drop_oldest();
            deltas.latest = LatestState::new(number, state.clone(), snapshots);
            to_wake
        };
        let mut hurried = std::mem::take(&mut due.urgent_nodes);
        if hurried.len() > super::delta_rate::lagging_max(session_progress.session_count()) {
            // With this many urgent nodes, prioritize none, because they would all bypass the limits on concurrent
            // messages.
            hurried.clear();
        }
        tracing::debug!(
            index = state.applied_index(),
            size = due.size,
            hurried = hurried.len(),
            "publishing a table delta"
        );
        session_progress.announce_delta(state.applied_index(), &affected, is_change, &hurried);
        self.published_index.send_replace(state.applied_index());
        due.needs_wakeup = true;
    }

    fn lock_deltas(&self) -> MutexGuard<'_, DeltaLog> {
        self.deltas.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DeltaLog {
    /// Drops the oldest deltas, merging their affected nodes into the next delta. A session therefore needs no full
    /// resync unless a dropped delta changed tables.
    fn drop_oldest(&mut self) {
        let is_old = |delta: &Arc<TableDelta>| {
            delta.parts.is_empty() || delta.published_at.elapsed() > RETENTION_LIMITS.0
        };
        while self.retained.len() > RETAINED_MAX
            && (self.retained_bytes > RETENTION_LIMITS.1 || self.retained.front().is_some_and(is_old))
        {
            let (Some(old), Some(next)) = (self.retained.pop_front(), self.retained.pop_front()) else {
                return;
            };
            self.retained_bytes -= old.parts.values().map(Bytes::len).sum::<usize>();
            let affected = old.affected.clone().union(&next.affected);
            if !old.parts.is_empty() {
                self.last_dropped = old.sequence;
            }
            self.retained.push_front(Arc::new(TableDelta { affected, ..(*next).clone() }));
        }
    }
}

impl TableDelta {
    /// Whether the delta may change the node's assignment.
    pub fn affects_node(&self, node: NodeId) -> bool {
        self.affected.contains(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Fsm;
    use futures_util::future::join_all;
    use rswarm_control::admission::{self, ClusterInit, JoinRequest, Request};
    use rswarm_control::model::{
        Availability, ContainerSpec, Description, JoinTokens, Resources, SecretString, ServiceSpec, Settings,
    };
    use rswarm_control::state::{Change, Proposal};
    use rswarm_control::{ControlLoop, Heartbeats, Timestamp};
    use rswarm_proto::store;
    use rswarm_raft::{Entry, StateMachine};
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn after_a_delta_that_could_not_be_computed_all_nodes_get_everything() {
        let tables = DeltaPublisher::new(Arc::default());
        let session_progress = SessionProgress::new([]);
        let (first, _) = tables.deltas_since(0);
        let empty = || Ok((AffectedNodes::These([].into()), BTreeMap::new()));
        tables.commit_delta(empty(), &first.state, &session_progress, &mut PendingChanges::default());
        assert!(tables.deltas_since(first.sequence).1.is_some_and(|deltas| deltas.len() == 1));

        let broken = tokio::task::spawn_blocking(|| std::panic::resume_unwind(Box::new("a bug"))).await;
        tables.commit_delta(broken, &first.state, &session_progress, &mut PendingChanges::default());
        let (latest, deltas) = tables.deltas_since(first.sequence + 1);
        assert!(deltas.is_none(), "a node with the edition before gets everything");
        assert!(tables.deltas_since(latest.sequence).1.is_some_and(|deltas| deltas.is_empty()));
        tables.commit_delta(empty(), &first.state, &session_progress, &mut PendingChanges::default());
        assert!(tables.deltas_since(latest.sequence).1.is_some_and(|deltas| deltas.len() == 1));
    }

    /// A replicated state that a leader changes, one reconcile pass at a time.
    struct Cluster {
        fsm: Fsm,
        view: StateView,
        control_loop: ControlLoop,
        heartbeats: Heartbeats,
    }

    const NOW: Timestamp = Timestamp(1_000_000);

    impl Cluster {
        fn commit(&mut self, changes: Vec<Change>) {
            let index = self.view.state().applied_index() + 1;
            let bytes = store::encode_proposal(&Proposal { changes, proposed_at: NOW });
            self.fsm.apply(vec![Entry { index, term: 1, bytes }]);
            assert_eq!(self.view.state().applied_index(), index, "nobody else writes");
        }

        fn submit(&mut self, request: &Request) {
            let (changes, _) = admission::admit(&self.view.state(), request, NOW).expect("it is allowed");
            self.commit(changes);
        }

        fn run_control_loop(&mut self) {
            let changes = self.control_loop.reconcile(&self.view.state(), &self.heartbeats, NOW).changes;
            if !changes.is_empty() {
                self.commit(changes);
            }
        }

        fn create(&mut self, name: &str, replicas: u32) {
            let spec = ServiceSpec::new(name, replicas, ContainerSpec::new("demo"));
            self.submit(&Request::CreateService { spec, networks: vec![] });
        }

        fn nodes_of(&self, name: &str) -> BTreeSet<NodeId> {
            let state = self.view.state();
            let tasks = state.tasks().filter(|task| task.service_name == name);
            tasks.filter_map(|task| task.node).collect()
        }
    }

    fn cluster(nodes: u8) -> Cluster {
        let (fsm, view) = Fsm::new();
        let mut cluster =
            Cluster { fsm, view, control_loop: ControlLoop::default(), heartbeats: Heartbeats::new(NOW) };
        let capacity = Resources { nano_cpus: 64_000_000_000, memory_bytes: 64 << 30 };
        let description = Description { capacity, ..Description::default() };
        let init = ClusterInit {
            name: "test".into(),
            id_seed: 7,
            ca_cert_pem: "cert".into(),
            ca_key_pem: SecretString("key".into()),
            tokens: JoinTokens {
                worker: SecretString("w".repeat(16)),
                manager: SecretString("m".repeat(16)),
            },
            settings: Settings::default(),
            hostname: "m1".into(),
            addr: "192.0.2.255:2377".into(),
            availability: Availability::Drain,
            description: Description::default(),
        };
        let (changes, _) = admission::init(&State::default(), &init, NOW).expect("an empty state");
        cluster.commit(changes);
        for number in 0..nodes {
            let hostname = format!("n{number}");
            let addr = format!("192.0.2.{number}:2377");
            let secret = SecretString("w".repeat(16));
            let description = description.clone();
            let availability = Availability::Active;
            let join = Request::Join(JoinRequest { secret, hostname, addr, availability, description });
            cluster.submit(&join);
        }
        let state = cluster.view.state();
        for node in state.nodes().filter(|node| node.availability == Availability::Active) {
            let hostname = node.hostname.clone();
            let addr = node.addr.clone();
            let description = description.clone();
            cluster.submit(&Request::OpenSession(admission::SessionRequest {
                node: node.id,
                hostname,
                addr,
                description,
            }));
            cluster.heartbeats.record_heartbeat(node.id, NOW);
        }
        cluster
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_service_reaches_its_nodes_while_all_are_busy_with_a_large_one() {
        let mut cluster = cluster(100);
        let state = cluster.view.state();
        let tables = DeltaPublisher::new(state.clone());
        let session_progress = SessionProgress::new([]);
        let (report, mut reports) = mpsc::unbounded_channel();
        let sessions = state.nodes().map(|node| {
            let id = node.id;
            let session_progress = &session_progress;
            let report = report.clone();
            let tables = &tables;
            let wake = session_progress.open(id, 1).expect("there is no other");
            async move {
                let mut index = 0;
                while report.send((id, index)).is_ok() {
                    wake.wait().await;
                    index = tables.deltas_since(0).0.state.applied_index();
                    // Sent, but never confirmed.
                    session_progress.record_checked(id, 1, index, true);
                }
            }
        });
        let sessions = join_all(sessions.collect::<Vec<_>>());
        let publish = tables.publish(cluster.view.clone(), &session_progress);
        let story = async {
            cluster.create("large", 5_000);
            cluster.run_control_loop();
            while reports.recv().await.is_some_and(|(_, index)| index < cluster.view.state().applied_index())
            {
            }
            let began = Instant::now();
            cluster.create("small", 10);
            cluster.run_control_loop();
            let placed = cluster.view.state().applied_index();
            let mut small = cluster.nodes_of("small");
            assert_eq!(small.len(), 10);
            let mut others = 0;
            while others < 90 {
                let (node, index) = reports.recv().await.expect("sessions");
                if index < placed {
                    continue;
                }
                if small.remove(&node) {
                    assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
                } else {
                    assert!(began.elapsed() > Duration::from_millis(200), "{:?}", began.elapsed());
                    others += 1;
                }
            }
            assert_eq!(small, BTreeSet::new());
            assert!(began.elapsed() < Duration::from_millis(2_500), "{:?}", began.elapsed());
        };
        tokio::select! {
            _ = sessions => panic!("sessions do not end"),
            () = publish => panic!("the view is there"),
            () = story => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_snapshot_is_reused_with_the_deltas_since() {
        let mut cluster = cluster(10);
        cluster.create("large", 12_000);
        (0..24).for_each(|_| cluster.run_control_loop());
        let before = cluster.view.state();
        let network = before.tasks().next().expect("a task").addresses[0].0;
        let part = DirectoryPart::Network(network);
        let tables = DeltaPublisher::new(before.clone());
        let first = tables.latest().encode_full_part(part).await.expect("it is encoded");

        cluster.create("small", 3);
        cluster.run_control_loop();
        let after = cluster.view.state();
        let session_progress = SessionProgress::new([]);
        tables.publish_delta(&before, &after, &session_progress, &mut PendingChanges::default()).await;
        let reused = tables.latest().encode_full_part(part).await.expect("it is encoded");
        assert_eq!(reused.len(), 2);
        assert!(reused[0] == first[0], "the snapshot was encoded again");

        tokio::time::advance(Duration::from_secs(60)).await;
        tables.publish_delta(&after, &after, &session_progress, &mut PendingChanges::default()).await;
        let fresh = tables.latest().encode_full_part(part).await.expect("it is encoded");
        assert_eq!(fresh.len(), 1);
        let directory = |parts| {
            let update = rswarm_proto::v1::TableUpdate { parts, ..Default::default() };
            let mut directory = endpoints::EndpointDirectory::default();
            for delta in convert::decode_parts(&update).expect("valid parts") {
                directory.apply_delta(delta).expect("it matches");
            }
            directory
        };
        assert!(directory(reused) == directory(fresh));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_not_woken_for_long_gets_the_changes_and_not_everything() {
        let tables = DeltaPublisher::new(Arc::default());
        let session_progress = SessionProgress::new([]);
        let (first, _) = tables.deltas_since(0);
        let one = NodeId(1);
        let another = NodeId(2);
        let commit_delta = |node, parts: &[DirectoryPart]| {
            let parts = parts.iter().map(|part| (*part, Bytes::from_static(b"news"))).collect();
            let computed = Ok((AffectedNodes::These([node].into()), parts));
            tables.commit_delta(computed, &first.state, &session_progress, &mut PendingChanges::default());
        };
        commit_delta(one, &[]);
        for _ in 0..3 * RETAINED_MAX {
            commit_delta(another, &[]);
        }
        commit_delta(another, &[DirectoryPart::Nodes]);
        let deltas = tables.deltas_since(first.sequence).1.expect("nothing that it needs is forgotten");
        assert!(deltas.len() <= RETAINED_MAX);
        assert_eq!(deltas.iter().filter(|table_version| !table_version.parts.is_empty()).count(), 1);
        assert!(
            deltas.iter().any(|table_version| table_version.affects_node(one)),
            "nor that it is to look at its tasks"
        );
        for _ in 0..RETAINED_MAX {
            commit_delta(another, &[DirectoryPart::Nodes]);
        }
        assert!(tables.deltas_since(first.sequence).1.is_some(), "recent deltas are kept");
        tokio::time::advance(RETENTION_LIMITS.0 * 2).await;
        commit_delta(another, &[]);
        assert!(tables.deltas_since(first.sequence).1.is_none());
        assert!(tables.deltas_since(first.sequence + 1).1.is_none());
    }
}
