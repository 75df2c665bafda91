//! Batched table deltas for the nodes' sessions: the changes since the previous delta are computed and
//! encoded once for all sessions. The more there is to send, the less often deltas are published. Changes that
//! remove a task from load balancing are sent sooner. So are a service's last few missing tasks, but only to the
//! nodes that they are assigned to.

use super::cluster::View;
use super::delta_rate::DeltaRate;
use super::session_progress::SessionProgress;
use super::threads;
use bytes::Bytes;
use rswarm_control::affected_nodes::{self, AffectedNodes};
use rswarm_control::endpoints::{self, Part};
use rswarm_control::ids::NodeId;
use rswarm_control::state::State;
use rswarm_proto::convert;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, OnceCell, Semaphore, SemaphorePermit};
use tokio::task::JoinError;

/// How many deltas are retained for lagging sessions. A session that needs older ones sends everything
/// again.
const RETAINED_MAX: usize = 32;
/// The maximum number of nodes that receive a large message concurrently.
const LARGE_SENDS_MAX: usize = 16;
/// The maximum number of nodes whose messages are prepared concurrently. This bounds how long the manager's other work
/// has to wait.
const CONCURRENT_PREPARES_MAX: usize = 8;

/// The changes for nodes since all sessions were last woken.
#[derive(Default)]
pub(super) struct Due {
    /// The log index at which all sessions were last woken.
    all_woken: u64,
    /// Whether there are sessions to wake.
    is_owed: bool,
    /// Whether they must be woken soon.
    is_urgent: bool,
    /// Nodes that are woken immediately, ahead of the others.
    hurried: BTreeSet<NodeId>,
    /// Nodes whose assignment may differ.
    affected: AffectedNodes,
    /// The size of the deltas in bytes.
    size: u64,
}

/// Publishes table deltas during a term as leader.
pub struct DeltaPublisher {
    deltas: Mutex<DeltaLog>,
    wanted: Notify,
    /// Held while a large message is sent to a node.
    large_permits: Semaphore,
    /// Held while a node's messages are prepared.
    prepare_permits: Semaphore,
}

struct DeltaLog {
    /// The latest deltas, oldest first; at least one.
    retained: VecDeque<Arc<TableDelta>>,
    /// The last dropped delta that changed tables.
    forgotten: u64,
    latest: Latest,
    /// A log index for which a session waits.
    wanted: u64,
}

/// The changes since the previous delta.
#[derive(Clone, Debug)]
pub struct TableDelta {
    /// The delta's sequence number.
    pub number: u64,
    /// The nodes whose assignment may differ.
    pub affected: AffectedNodes,
    /// The encoded changes of tables, by the parts that have changed.
    pub parts: BTreeMap<Part, Bytes>,
}

/// The full state as of the latest delta.
#[derive(Clone)]
pub struct Latest {
    /// The delta's sequence number.
    pub number: u64,
    /// The state.
    pub state: Arc<State>,
    /// Whether any port is published.
    pub is_published: bool,
    whole: Arc<Mutex<BTreeMap<Part, Arc<OnceCell<Bytes>>>>>,
}

impl Latest {
    fn new(number: u64, state: Arc<State>) -> Self {
        let is_published = endpoints::is_published(&state);
        Self { number, state, is_published, whole: Arc::default() }
    }

    /// A whole part of the directory, encoded. It may be large, so it is encoded only once, on a blocking
    /// thread.
    pub async fn whole(&self, part: Part) -> Result<Bytes, JoinError> {
        let cell = {
            let mut whole = self.whole.lock().unwrap_or_else(PoisonError::into_inner);
            whole.entry(part).or_default().clone()
        };
        let encode = || {
            let state = self.state.clone();
            crate::background::spawn_blocking(move || convert::part(&endpoints::whole(&state, part)))
        };
        cell.get_or_try_init(encode).await.cloned()
    }
}

impl DeltaPublisher {
    /// Starts with an initial delta for `state`.
    pub fn new(state: Arc<State>) -> Self {
        let first = TableDelta { number: 1, affected: AffectedNodes::All, parts: BTreeMap::new() };
        let latest = Latest::new(first.number, state);
        let deltas = DeltaLog { retained: [Arc::new(first)].into(), latest, forgotten: 0, wanted: 0 };
        let [large_permits, prepare_permits] = [LARGE_SENDS_MAX, CONCURRENT_PREPARES_MAX].map(Semaphore::new);
        Self { deltas: Mutex::new(deltas), wanted: Notify::new(), large_permits, prepare_permits }
    }

    /// The latest delta, with its state.
    pub fn latest(&self) -> Latest {
        self.deltas().latest.clone()
    }

    /// The latest state, and all deltas after the given one if they are still retained.
    pub fn since(&self, number: u64) -> (Latest, Option<Vec<Arc<TableDelta>>>) {
        let deltas = self.deltas();
        let later = || {
            deltas.retained.iter().filter(|table_version| table_version.number > number).cloned().collect()
        };
        (deltas.latest.clone(), (number >= deltas.forgotten).then(later))
    }

    /// Acquires a permit to send a large message.
    pub async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        self.large_permits.acquire().await.ok()
    }

    /// Acquires a permit to prepare a node's messages.
    pub async fn acquire_prepare_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.prepare_permits.acquire().await.ok()
    }

    /// Requests a delta that includes the log entry `index`, without delay.
    pub fn want(&self, index: u64) {
        let mut deltas = self.deltas();
        if deltas.latest.state.index() < index {
            deltas.wanted = deltas.wanted.max(index);
            drop(deltas);
            self.wanted.notify_one();
        }
    }

    /// Publishes deltas and wakes the affected sessions, while it is polled.
    pub async fn publish(&self, view: View, session_progress: &SessionProgress) {
        let mut watch = view.watch();
        let mut last = self.deltas().latest.state.clone();
        session_progress.pass(last.index(), &AffectedNodes::All, false, &BTreeSet::new());
        session_progress.wake(&AffectedNodes::All);
        let mut checked = last.clone();
        let mut due = Due::default();
        let mut rate = DeltaRate::default();
        loop {
            let state = view.state();
            let is_new = state.index() > last.index();
            if is_new {
                due.is_urgent = due.is_urgent || endpoints::removes_backends(&checked, &state);
                due.hurried.extend(affected_nodes::completed(&checked, &state));
                checked = state.clone();
            } else if !due.is_owed {
                if watch.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let is_urgent = due.is_urgent || self.deltas().wanted > due.all_woken;
            let few = (1..=rate.lagging_max).contains(&due.hurried.len());
            tokio::select! {
                biased;
                () = rate.wait(is_urgent, session_progress) => {
                    if is_new {
                        self.publish_delta(&last, &state, session_progress, &mut due).await;
                    }
                    session_progress.wake(&due.affected);
                    rate = DeltaRate::after(due.size, session_progress.sessions());
                    due = Due { all_woken: state.index(), ..Due::default() };
                    last = state;
                }
                () = tokio::time::sleep_until(rate.quick), if is_new && few && !is_urgent => {
                    self.publish_delta(&last, &state, session_progress, &mut due).await;
                    rate.was_quick();
                    last = state;
                }
                () = self.wanted.notified() => {}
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
        due: &mut Due,
    ) {
        let (last, now) = (last.clone(), state.clone());
        let made = threads::first(move || {
            let changes = endpoints::between(&last, &now);
            let parts: BTreeMap<Part, Bytes> =
                changes.iter().map(|(part, change)| (*part, convert::part(change))).collect();
            (affected_nodes::between(&last, &now), parts)
        });
        self.commit_delta(made.await, state, session_progress, due);
    }

    /// Publishes the changes in `made`. If they could not be computed, all nodes get everything again, so
    /// that no change is lost.
    fn commit_delta(
        &self,
        made: Result<(AffectedNodes, BTreeMap<Part, Bytes>), JoinError>,
        state: &Arc<State>,
        session_progress: &SessionProgress,
        due: &mut Due,
    ) {
        let (affected, is_change) = {
            let mut deltas = self.deltas();
            let number = deltas.latest.number + 1;
            let (affected, parts) = made.unwrap_or_else(|error| {
                tracing::error!(%error, "cannot compute a table delta; sending all nodes a full resync");
                deltas.retained.clear();
                deltas.forgotten = number;
                (AffectedNodes::All, BTreeMap::new())
            });
            due.size += parts.values().map(|part| part.len() as u64).sum::<u64>();
            due.affected = std::mem::take(&mut due.affected).with(&affected);
            let to_wake = (affected.clone(), !parts.is_empty());
            deltas.retained.push_back(Arc::new(TableDelta { number, affected, parts }));
            deltas.forget();
            deltas.latest = Latest::new(number, state.clone());
            to_wake
        };
        let hurried = std::mem::take(&mut due.hurried);
        tracing::debug!(
            index = state.index(),
            size = due.size,
            hurried = hurried.len(),
            "publishing a table delta"
        );
        session_progress.pass(state.index(), &affected, is_change, &hurried);
        due.is_owed = true;
    }

    fn deltas(&self) -> MutexGuard<'_, DeltaLog> {
        self.deltas.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DeltaLog {
    /// Drops the oldest deltas. Nodes affected by a dropped one are added to the next. So a session that
    /// has missed only deltas without table changes can still follow.
    fn forget(&mut self) {
        while self.retained.len() > RETAINED_MAX {
            let (Some(old), Some(next)) = (self.retained.pop_front(), self.retained.pop_front()) else {
                return;
            };
            let affected = old.affected.clone().with(&next.affected);
            if !old.parts.is_empty() {
                self.forgotten = old.number;
            }
            self.retained.push_front(Arc::new(TableDelta { affected, ..(*next).clone() }));
        }
    }
}

impl TableDelta {
    /// Whether the delta may change the node's assignment.
    pub fn touches(&self, node: NodeId) -> bool {
        self.affected.has(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manager::cluster::Fsm;
    use futures_util::future::join_all;
    use rswarm_control::admission::{self, Init, Join, Request};
    use rswarm_control::model::{
        Availability, ContainerSpec, Description, JoinTokens, Resources, Secret, ServiceSpec, Settings,
    };
    use rswarm_control::state::{Change, Proposal};
    use rswarm_control::{ControlLoop, Heartbeats, Timestamp};
    use rswarm_proto::store;
    use rswarm_raft::{Entry, StateMachine};
    use std::time::Duration;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    #[tokio::test]
    async fn after_an_edition_that_could_not_be_computed_all_nodes_get_everything() {
        let tables = DeltaPublisher::new(Arc::default());
        let session_progress = SessionProgress::new([]);
        let (first, _) = tables.since(0);
        let empty = || Ok((AffectedNodes::These([].into()), BTreeMap::new()));
        tables.commit_delta(empty(), &first.state, &session_progress, &mut Due::default());
        assert!(tables.since(first.number).1.is_some_and(|deltas| deltas.len() == 1));

        let broken = tokio::task::spawn_blocking(|| std::panic::resume_unwind(Box::new("a bug"))).await;
        tables.commit_delta(broken, &first.state, &session_progress, &mut Due::default());
        let (latest, deltas) = tables.since(first.number + 1);
        assert!(deltas.is_none(), "a node with the edition before gets everything");
        assert!(tables.since(latest.number).1.is_some_and(|deltas| deltas.is_empty()));
        tables.commit_delta(empty(), &first.state, &session_progress, &mut Due::default());
        assert!(tables.since(latest.number).1.is_some_and(|deltas| deltas.len() == 1));
    }

    /// A replicated state that a leader changes, one reconcile pass at a time.
    struct Cluster {
        fsm: Fsm,
        view: View,
        control_loop: ControlLoop,
        heard: Heartbeats,
    }

    const NOW: Timestamp = Timestamp(1_000_000);

    impl Cluster {
        fn commit(&mut self, changes: Vec<Change>) {
            let index = self.view.state().index() + 1;
            let bytes = store::encode_proposal(&Proposal { changes, at: NOW });
            self.fsm.apply(vec![Entry { index, term: 1, bytes }]);
            assert_eq!(self.view.state().index(), index, "nobody else writes");
        }

        fn ask(&mut self, request: &Request) {
            let (changes, _) = admission::admit(&self.view.state(), request, NOW).expect("it is allowed");
            self.commit(changes);
        }

        fn turn(&mut self) {
            let changes = self.control_loop.turn(&self.view.state(), &self.heard, NOW).changes;
            if !changes.is_empty() {
                self.commit(changes);
            }
        }

        fn create(&mut self, name: &str, replicas: u32) {
            let spec = ServiceSpec::new(name, replicas, ContainerSpec::new("demo"));
            self.ask(&Request::CreateService { spec, networks: vec![] });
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
            Cluster { fsm, view, control_loop: ControlLoop::default(), heard: Heartbeats::new(NOW) };
        let capacity = Resources { nano_cpus: 64_000_000_000, memory_bytes: 64 << 30 };
        let description = Description { capacity, ..Description::default() };
        let init = Init {
            name: "test".into(),
            id_seed: 7,
            ca_cert_pem: "cert".into(),
            ca_key_pem: Secret("key".into()),
            tokens: JoinTokens { worker: Secret("w".repeat(16)), manager: Secret("m".repeat(16)) },
            settings: Settings::default(),
            hostname: "m1".into(),
            addr: "192.0.2.255:2377".into(),
            availability: Availability::Drain,
            description: Description::default(),
        };
        let (changes, _) = admission::init(&State::default(), &init, NOW).expect("an empty state");
        cluster.commit(changes);
        for number in 0..nodes {
            let (hostname, addr) = (format!("n{number}"), format!("192.0.2.{number}:2377"));
            let (secret, description) = (Secret("w".repeat(16)), description.clone());
            let availability = Availability::Active;
            let join = Request::Join(Join { secret, hostname, addr, availability, description });
            cluster.ask(&join);
        }
        let state = cluster.view.state();
        for node in state.nodes().filter(|node| node.availability == Availability::Active) {
            let (hostname, addr) = (node.hostname.clone(), node.addr.clone());
            let description = description.clone();
            cluster.ask(&Request::OpenSession(admission::Session {
                node: node.id,
                hostname,
                addr,
                description,
            }));
            cluster.heard.beat(node.id, NOW);
        }
        cluster
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_service_reaches_its_nodes_while_all_are_busy_with_a_large_one() {
        let mut cluster = cluster(100);
        let state = cluster.view.state();
        let (tables, session_progress) = (DeltaPublisher::new(state.clone()), SessionProgress::new([]));
        let (report, mut tells) = mpsc::unbounded_channel();
        let sessions = state.nodes().map(|node| {
            let (id, session_progress, report, tables) =
                (node.id, &session_progress, report.clone(), &tables);
            let wake = session_progress.open(id, 1).expect("there is no other");
            async move {
                let mut index = 0;
                while report.send((id, index)).is_ok() {
                    wake.woken().await;
                    index = tables.since(0).0.state.index();
                    // Sent, but never confirmed.
                    session_progress.seen(id, 1, index, true);
                }
            }
        });
        let sessions = join_all(sessions.collect::<Vec<_>>());
        let publish = tables.publish(cluster.view.clone(), &session_progress);
        let story = async {
            cluster.create("large", 5_000);
            cluster.turn();
            while tells.recv().await.is_some_and(|(_, index)| index < cluster.view.state().index()) {}
            let began = Instant::now();
            cluster.create("small", 10);
            cluster.turn();
            let placed = cluster.view.state().index();
            let mut small = cluster.nodes_of("small");
            assert_eq!(small.len(), 10);
            let mut others = 0;
            while others < 90 {
                let (node, index) = tells.recv().await.expect("sessions");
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

    #[tokio::test]
    async fn a_node_that_was_not_woken_for_long_gets_the_changes_and_not_everything() {
        let tables = DeltaPublisher::new(Arc::default());
        let session_progress = SessionProgress::new([]);
        let (first, _) = tables.since(0);
        let (one, another) = (NodeId(1), NodeId(2));
        let commit_delta = |node, parts: &[Part]| {
            let parts = parts.iter().map(|part| (*part, Bytes::from_static(b"news"))).collect();
            let made = Ok((AffectedNodes::These([node].into()), parts));
            tables.commit_delta(made, &first.state, &session_progress, &mut Due::default());
        };
        commit_delta(one, &[]);
        for _ in 0..3 * RETAINED_MAX {
            commit_delta(another, &[]);
        }
        commit_delta(another, &[Part::Nodes]);
        let deltas = tables.since(first.number).1.expect("nothing that it needs is forgotten");
        assert!(deltas.len() <= RETAINED_MAX);
        assert_eq!(deltas.iter().filter(|table_version| !table_version.parts.is_empty()).count(), 1);
        assert!(
            deltas.iter().any(|table_version| table_version.touches(one)),
            "nor that it is to look at its tasks"
        );
        for _ in 0..RETAINED_MAX {
            commit_delta(another, &[Part::Nodes]);
        }
        assert!(tables.since(first.number).1.is_none());
        assert!(tables.since(first.number + 1).1.is_none());
    }
}
