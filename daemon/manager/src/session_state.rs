//! Tracks what a session has sent to its node, and derives the next messages from that.

use super::deltas::{LatestState, TableDelta};
use super::manager_list::ManagerList;
use rswarm_control::dispatch::assignment::{AssignedTask, Assignment, AssignmentDelta};
use rswarm_control::dispatch::endpoints::{self, DirectoryPart};
use rswarm_control::ids::{NodeId, TaskId};
use rswarm_control::model::Node;
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::to_node::What as Down;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::task::JoinError;
use tokio::time::Instant;

/// What has been sent to the node in this session.
#[derive(Default)]
pub struct SessionState {
    /// The sequence number of the last delta sent.
    pub table_version: u64,
    /// The generation of the node's table.
    generation: u64,
    /// The parts of the endpoint directory that the node is subscribed to.
    subscribed_parts: BTreeSet<DirectoryPart>,
    /// The full table, for a node that does not support deltas.
    table: Option<endpoints::EndpointTable>,
    /// The node's assignment.
    assignment: Option<Assignment>,
    /// Task stops that have not been sent to the node yet.
    deferred_stops: VecDeque<DeferredStops>,
    /// The list of managers sent to the node.
    pub managers: Option<pb::ManagerList>,
    /// The trusted root certificates sent to the node.
    pub roots: Option<pb::Roots>,
    /// The manager list and node record from which `managers` and `roots` were derived.
    pub derived_from: Option<(Arc<ManagerList>, Arc<Node>)>,
}

/// Tasks that will be told to stop once no node routes new connections to them.
struct DeferredStops {
    /// The log index at which the stop was requested. All nodes' routes must be current up to this index first.
    index: u64,
    /// When the wait for the nodes' routes began.
    since: Instant,
    tasks: Vec<TaskId>,
}

impl SessionState {
    /// Whether the lists of managers and root certificates were derived from these same records.
    pub fn is_derived_from(&self, manager_list: &Arc<ManagerList>, node: &Arc<Node>) -> bool {
        self.derived_from
            .as_ref()
            .is_some_and(|(old, known)| Arc::ptr_eq(old, manager_list) && Arc::ptr_eq(known, node))
    }

    /// Whether the node has been sent an assignment.
    pub fn has_assignment(&self) -> bool {
        self.assignment.is_some()
    }

    /// Whether the node has a task that stops when its lease expires.
    pub fn has_fenced_tasks(&self) -> bool {
        let mut tasks = self.assignment.iter().flat_map(|assignment| assignment.tasks.values());
        tasks.any(|task| !task.is_terminal && task.spec.is_fenced())
    }

    /// Returns the assignment update for the node, if any, and whether the update stops a task. Only a session's first
    /// update can stop tasks; later stops are deferred, see [`Self::deferred_stops`].
    pub fn assignment_update(&mut self, state: &State, node: NodeId) -> (Option<Down>, bool) {
        let is_first = self.assignment.is_none();
        let generation = state.applied_index();
        let mut changes = self.assignment.get_or_insert_default().update(state, node);
        let has_stops = is_first && changes.tasks.iter().any(AssignedTask::should_stop);
        if !is_first {
            let (stopping_tasks, other_tasks) =
                changes.tasks.into_iter().partition(AssignedTask::should_stop);
            changes.tasks = other_tasks;
            self.defer_stops(generation, stopping_tasks);
        }
        let message = match &self.assignment {
            Some(held) if is_first => Some(Down::Assignment(pb::Assignment { generation, ..held.into() })),
            _ if changes.is_empty() => None,
            _ => Some(Down::Difference(pb::AssignmentDifference { generation, ..(&changes).into() })),
        };
        (message, has_stops)
    }

    fn defer_stops(&mut self, index: u64, stopping_tasks: Vec<AssignedTask>) {
        if !stopping_tasks.is_empty() {
            let tasks = stopping_tasks.iter().map(|task| task.id).collect();
            self.deferred_stops.push_back(DeferredStops { index, since: Instant::now(), tasks });
        }
    }

    /// The log index of the first batch of deferred stops, and when their wait began.
    pub fn next_deferred_stop(&self) -> Option<(u64, Instant)> {
        self.deferred_stops.front().map(|deferred| (deferred.index, deferred.since))
    }

    /// The message that stops the first batch of deferred tasks, excluding those that have exited in the meantime.
    pub fn take_deferred_stops(&mut self) -> Option<Down> {
        let deferred = self.deferred_stops.pop_front()?;
        let assignment = self.assignment.as_ref()?;
        let tasks = deferred.tasks.iter().filter_map(|task| assignment.tasks.get(task));
        let tasks = tasks.filter(|task| task.should_stop()).map(|task| AssignedTask::clone(task)).collect();
        let changes = AssignmentDelta { tasks, ..AssignmentDelta::default() };
        let generation = deferred.index;
        let message = || Down::Difference(pb::AssignmentDifference { generation, ..(&changes).into() });
        (!changes.is_empty()).then(message)
    }

    /// Builds the endpoint directory update for a node that supports deltas, based on its current
    /// [assignment](Self::assignment_update). If `deltas` is `None`, the update has a full snapshot of each part that
    /// the node needs.
    pub async fn update(
        &mut self,
        latest: &LatestState,
        deltas: Option<Vec<Arc<TableDelta>>>,
    ) -> Result<Option<pb::TableUpdate>, JoinError> {
        let deltas = deltas.filter(|_| self.generation != 0);
        if deltas.is_none() {
            self.generation = 0;
            self.subscribed_parts = BTreeSet::new();
        }
        let networks = self.assignment.iter().flat_map(|assignment| assignment.networks.keys().copied());
        let mut needed = endpoints::required_parts(networks, latest.is_published);
        // Parts other than networks (nodes, published ports) stay subscribed.
        needed.extend(self.subscribed_parts.iter().filter(|part| !matches!(part, DirectoryPart::Network(_))));
        let mut parts = Vec::new();
        for part in &needed {
            if self.subscribed_parts.contains(part) {
                let deltas = deltas.iter().flatten();
                parts.extend(deltas.filter_map(|table_version| table_version.parts.get(part).cloned()));
            } else {
                parts.extend(latest.encode_full_part(*part).await?);
            }
        }
        let left = self.subscribed_parts.difference(&needed).filter_map(|part| match part {
            DirectoryPart::Network(network) => Some(network.0),
            DirectoryPart::Nodes | DirectoryPart::Published => None,
        });
        let left: Vec<u64> = left.collect();
        self.subscribed_parts = needed;
        let is_changed = self.generation == 0 || !parts.is_empty() || !left.is_empty();
        Ok(is_changed.then(|| {
            let generation = latest.state.applied_index();
            let follows = std::mem::replace(&mut self.generation, generation);
            pb::TableUpdate { follows, generation, parts, left }
        }))
    }

    /// The node's whole table, if it has changed.
    pub fn changed_table(&mut self, latest: &LatestState, node: NodeId) -> Option<pb::Table> {
        let table = endpoints::table_for_node(&latest.state, node);
        let is_changed = self.table.as_ref() != Some(&table);
        let message =
            is_changed.then(|| pb::Table { generation: latest.state.applied_index(), ..(&table).into() });
        self.table = Some(table);
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deltas::{DeltaPublisher, PendingChanges};
    use crate::session_progress::SessionProgress;
    use rswarm_agent::DirectoryReplica;
    use rswarm_control::admission::{self, ClusterInit, Request, RequestResult};
    use rswarm_control::model::{
        Availability, ContainerSpec, Description, Health, JoinTokens, Observed, PortMode, PortSpec, Protocol,
        Resources, SecretString, ServiceSpec, Settings,
    };
    use rswarm_control::state::{Change, Proposal, Report};
    use rswarm_control::{ControlLoop, Heartbeats, Timestamp};

    /// A cluster of one node whose tasks always reach the desired state.
    struct Testbed {
        state: State,
        node: NodeId,
        control_loop: ControlLoop,
        heartbeats: Heartbeats,
    }

    const NOW: Timestamp = Timestamp(1_000_000);

    impl Testbed {
        fn new() -> Self {
            let description = Description {
                capacity: Resources { nano_cpus: 64_000_000_000, memory_bytes: 64 << 30 },
                ..Description::default()
            };
            let secret = |letter: &str| SecretString(letter.repeat(16));
            let init = ClusterInit {
                name: "test".into(),
                id_seed: 42,
                ca_cert_pem: "cert".into(),
                ca_key_pem: SecretString("key".into()),
                tokens: JoinTokens { worker: secret("w"), manager: secret("m") },
                settings: Settings::default(),
                hostname: "n1".into(),
                addr: "192.0.2.1:2377".into(),
                availability: Availability::Active,
                description: description.clone(),
            };
            let state = State::default();
            let (changes, response) = admission::init(&state, &init, NOW).expect("an empty state");
            let RequestResult::Node(node) = response else { panic!("init answers with the founder") };
            let mut bed =
                Self { state, node, control_loop: ControlLoop::default(), heartbeats: Heartbeats::new(NOW) };
            bed.commit(changes);
            let hostname = "n1".into();
            let session =
                admission::SessionRequest { node, hostname, addr: "192.0.2.1:2377".into(), description };
            bed.submit(&Request::OpenSession(session));
            bed.heartbeats.record_heartbeat(node, NOW);
            bed
        }

        fn commit(&mut self, changes: Vec<Change>) {
            let index = self.state.applied_index() + 1;
            self.state.apply(index, &Proposal { changes, proposed_at: NOW }).expect("nobody else writes");
        }

        fn submit(&mut self, request: &Request) {
            let (changes, _) = admission::admit(&self.state, request, NOW).expect("it may be asked");
            self.commit(changes);
        }

        /// Runs a service with this many tasks and a published port.
        fn run(&mut self, name: &str, replicas: u32) {
            let port = PortSpec {
                published: None,
                target: 80,
                protocol: Protocol::Tcp,
                mode: PortMode::Ingress,
                proxy_protocol: false,
                host_ip: None,
            };
            let mut spec = ServiceSpec::new(name, replicas, ContainerSpec::new("web"));
            spec.endpoint.ports.push(port);
            self.submit(&Request::CreateService { spec, networks: Vec::new() });
            loop {
                let plan = self.control_loop.reconcile(&self.state, &self.heartbeats, NOW);
                if plan.changes.is_empty() {
                    break;
                }
                self.commit(plan.changes);
            }
            self.report(Observed::Assigned, Observed::Running);
        }

        /// Reports a new state for all tasks that are in the state `from`.
        fn report(&mut self, from: Observed, to: Observed) {
            let tasks = self.state.tasks().filter(|task| task.observed == from);
            let report = |id| Report {
                task: id,
                node: self.node,
                observed: to,
                message: String::new(),
                error: String::new(),
                exit_code: None,
                pid: Some(1),
                health: Health::Unchecked,
                ready: None,
                closed_ports: Default::default(),
                image_digests: Default::default(),
                containers: Vec::new(),
                exposed_port: Default::default(),
                reason: None,
            };
            let reports = tasks.map(|task| Change::Report(report(task.id))).collect();
            self.commit(reports);
        }
    }

    #[test]
    fn a_node_gets_other_changes_before_a_task_is_asked_to_stop() {
        let mut bed = Testbed::new();
        bed.run("old", 2);
        let mut session_state = SessionState::default();
        assert!(session_state.assignment_update(&bed.state, bed.node).0.is_some());
        let service = "old".to_owned();
        bed.submit(&Request::ScaleService { service: service.clone(), replicas: 1 });
        bed.run("new", 3);
        let (message, ends) = session_state.assignment_update(&bed.state, bed.node);
        let Some(Down::Difference(changes)) = message else { panic!("there is something new") };
        assert_eq!((changes.tasks.len(), ends), (3, false));
        let (index, _) = session_state.next_deferred_stop().expect("one is to end");
        assert_eq!(index, bed.state.applied_index());
        let Some(Down::Difference(changes)) = session_state.take_deferred_stops() else {
            panic!("it is asked to")
        };
        assert_eq!((changes.tasks.len(), changes.generation), (1, index));
        assert!(
            session_state.next_deferred_stop().is_none() && session_state.take_deferred_stops().is_none()
        );

        // Tasks that have exited in the meantime are not told to stop.
        bed.submit(&Request::ScaleService { service, replicas: 0 });
        bed.run("newer", 1);
        session_state.assignment_update(&bed.state, bed.node);
        assert!(session_state.next_deferred_stop().is_some());
        bed.report(Observed::Running, Observed::Failed);
        session_state.assignment_update(&bed.state, bed.node);
        assert!(session_state.take_deferred_stops().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn all_deltas_some_deltas_and_snapshots_yield_the_same_table() {
        let mut bed = Testbed::new();
        let tables = DeltaPublisher::new(Arc::new(bed.state.clone()));
        let session_progress = SessionProgress::new([]);
        let mut each = SessionState::default();
        let mut some = SessionState::default();
        let mut old = SessionState::default();
        let mut by_each = DirectoryReplica::default();
        let mut by_some = DirectoryReplica::default();
        let mut whole = None;
        let mut sizes = Vec::new();
        for round in 0..100 {
            tokio::time::advance(std::time::Duration::from_secs(1)).await;
            let last = Arc::new(bed.state.clone());
            bed.run(&format!("web{round}"), 2);
            tables
                .publish_delta(
                    &last,
                    &Arc::new(bed.state.clone()),
                    &session_progress,
                    &mut PendingChanges::default(),
                )
                .await;
            let now = endpoints::table_for_node(&bed.state, bed.node);

            let (latest, deltas) = tables.deltas_since(each.table_version);
            each.assignment_update(&bed.state, bed.node);
            let changes =
                each.update(&latest, deltas).await.expect("it can be said").expect("something has changed");
            each.table_version = latest.sequence;
            sizes.push(changes.parts.iter().map(|part| part.len()).sum::<usize>());
            assert_eq!(by_each.apply_delta(&changes), Ok(()));
            assert_eq!(by_each.table_for_node(bed.node), now);

            whole = old.changed_table(&latest, bed.node).or(whole);
            let whole =
                whole.clone().map(|table| endpoints::EndpointTable::try_from(table).expect("it is valid"));
            assert_eq!(whole.as_ref(), Some(&now));

            // Sometimes more deltas are skipped than are retained.
            if [0, 3, 4, 70, 99].contains(&round) {
                let (latest, deltas) = tables.deltas_since(some.table_version);
                assert_eq!(deltas.is_none(), round == 70, "{round}");
                some.assignment_update(&bed.state, bed.node);
                let changes = some
                    .update(&latest, deltas)
                    .await
                    .expect("it can be said")
                    .expect("something has changed");
                some.table_version = latest.sequence;
                assert_eq!(by_some.apply_delta(&changes), Ok(()));
                assert_eq!(by_some.table_for_node(bed.node), now);
            }
        }
        let first = sizes[1];
        let last = sizes[99];
        assert!(last < first * 2, "what is told grows with what changed, not with what there is: {sizes:?}");

        // A node that could not apply a delta.
        let (latest, _) = tables.deltas_since(each.table_version);
        let changes =
            each.update(&latest, None).await.expect("it can be said").expect("everything is told anew");
        assert_eq!(changes.follows, 0);
        let mut anew = DirectoryReplica::default();
        assert_eq!(anew.apply_delta(&changes), Ok(()));
        assert_eq!(anew.table_for_node(bed.node), endpoints::table_for_node(&bed.state, bed.node));
        let changes = each.update(&latest, Some(Vec::new())).await.expect("it can be said");
        assert_eq!(changes, None, "nothing is new");
    }
}
