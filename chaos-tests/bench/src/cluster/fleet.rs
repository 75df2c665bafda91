//! Simulated worker nodes: real certificates, sessions and decisions, but no containers.

use crate::testbed::Testbed;
use anyhow::{Context, Result};
use futures_util::{StreamExt, TryStreamExt};
use rswarm::api::local::JoinAttempt;
use rswarm_agent::MemberStatus;
use rswarm_agent::SessionMessage;
use rswarm_agent::session::{KnownManagers, Outbox, Session};
use rswarm_base::identity::tls::Credentials;
use rswarm_base::identity::token::JoinToken;
use rswarm_base::identity::{ManagerAddr, ca};
use rswarm_base::rpc::dial::Dialer;
use rswarm_control::dispatch::assignment::{Assignment, AssignmentDelta};
use rswarm_control::ids::{NodeId, TaskId};
use rswarm_control::model::{Description, Resources};
use rswarm_control::worker::{Action, Observation, SequencedAction, Worker};
use rswarm_proto::convert;
use rswarm_proto::v1 as pb;
use rswarm_raft::ClusterEpoch;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How many nodes join at the same time.
const JOIN_CONCURRENCY: usize = 32;
/// Messages from the leader that one node's queue holds.
const QUEUE_CAPACITY: usize = 16;
/// The capacity of each node, which is more than its tasks ask for.
const CAPACITY: Resources = Resources { nano_cpus: 16_000_000_000, memory_bytes: 64 << 30 };
/// The process id reported for every container.
const PID: u32 = 1;

/// Simulated worker nodes: real certificates, sessions and decisions, but no containers.
pub struct Fleet {
    expected: Arc<Expectations>,
    stop: CancellationToken,
    tracker: TaskTracker,
    /// A runtime of its own, so that the nodes do not delay the code that measures.
    runtime: Mutex<Option<Runtime>>,
}

/// Services whose tasks are all expected to be delivered to their nodes, and the number of prepared tasks.
#[derive(Default)]
struct Expectations(Mutex<BTreeMap<String, ExpectedService>>, AtomicU64);

struct ExpectedService {
    count: usize,
    assigned: BTreeSet<TaskId>,
    done: Option<oneshot::Sender<Instant>>,
}

impl Fleet {
    /// Joins `count` nodes, and returns when each has a session.
    pub async fn join(testbed: &Testbed, count: u32) -> Result<Arc<Self>> {
        let entry_node = testbed.managers()[0].clone();
        let request = pb::GetJoinTokensRequest::default();
        let tokens = testbed.client(&entry_node).await?.control.get_join_tokens(request).await?.into_inner();
        let token: JoinToken = tokens.worker.parse()?;
        let addrs: Vec<String> = testbed
            .managers()
            .iter()
            .map(|name| Ok(format!("{}:2377", testbed.address(name)?)))
            .collect::<Result<_>>()?;
        let fleet = Arc::new(Self {
            expected: Arc::default(),
            stop: CancellationToken::new(),
            tracker: TaskTracker::new(),
            runtime: Mutex::new(None),
        });
        let runtime =
            Builder::new_multi_thread().enable_all().build().context("cannot start the async runtime")?;
        let handle = runtime.handle().clone();
        *fleet.runtime.lock().unwrap_or_else(PoisonError::into_inner) = Some(runtime);
        let joined = futures_util::stream::iter(0..count)
            .map(|number| fleet.join_node(number, &addrs, &token, &handle))
            .buffer_unordered(JOIN_CONCURRENCY)
            .try_collect::<Vec<()>>();
        joined.await?;
        Ok(fleet)
    }

    /// Resolves when the nodes know all `count` tasks of a service that is yet to be created.
    pub fn expect(&self, service: &str, count: u32) -> oneshot::Receiver<Instant> {
        let (sender, report) = oneshot::channel();
        let service_entry =
            ExpectedService { count: count as usize, assigned: BTreeSet::new(), done: Some(sender) };
        let mut expected = self.expected.0.lock().unwrap_or_else(PoisonError::into_inner);
        expected.insert(service.to_owned(), service_entry);
        report
    }

    /// The number of tasks that the nodes have prepared since the last call.
    pub fn take_task_count(&self) -> u64 {
        self.expected.1.swap(0, Ordering::Relaxed)
    }

    /// Closes all sessions.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Joins one node and waits for its first assignment.
    async fn join_node(
        &self,
        number: u32,
        addrs: &[String],
        token: &JoinToken,
        runtime: &Handle,
    ) -> Result<()> {
        let hostname = format!("sim{number}");
        let description = Description {
            capacity: CAPACITY,
            os: std::env::consts::OS.into(),
            arch: std::env::consts::ARCH.into(),
            engine_version: env!("CARGO_PKG_VERSION").into(),
            ..Description::default()
        };
        let (key_pem, csr_pem) = ca::generate_key_and_csr()?;
        let request = pb::IssueCertificateRequest {
            csr_pem,
            secret: token.secret.clone(),
            hostname: hostname.clone(),
            // An address that no node connects to, because the tasks have no networks.
            addr: format!("198.18.{}.{}:2377", number / 250 % 250, number % 250 + 1),
            availability: pb::Availability::Active.into(),
            description: Some((&description).into()),
        };
        let issued = JoinAttempt::new(addrs, token).request_certificate(request).await?;
        let credentials = Credentials::new(&issued.cert_pem, &issued.ca_pem, &key_pem)?;
        let addresses = issued.managers.iter().map(|manager| ManagerAddr {
            node: manager.node_id.clone(),
            addr: manager.addr.clone(),
            raft_id: manager.raft_id,
        });
        let managers = KnownManagers { addresses: addresses.collect(), ..KnownManagers::default() };
        let (message_tx, message_rx) = mpsc::channel(QUEUE_CAPACITY);
        let outbox = Outbox::default();
        let epoch = ClusterEpoch(issued.epoch);
        let (member_status, member_status_rx) =
            watch::channel(MemberStatus { epoch, member_id: 0, log_lost: false });
        let session = Session {
            dialer: Arc::new(Dialer::new(credentials, issued.cluster_id.clone())?),
            outbox: outbox.clone(),
            disk_counter: Default::default(),
            revert_marker: Default::default(),
            message_tx,
            managers: Arc::new(Mutex::new(managers)),
            build_hello: Box::new(move || {
                Box::pin(std::future::ready(pb::Hello {
                    hostname: hostname.clone(),
                    description: Some((&description).into()),
                    ..Default::default()
                }))
            }),
            last_leader_contact: watch::channel(None).0,
            member_status: member_status_rx,
            trusted_roots: watch::channel(None).0,
            reconnect_signal: Arc::default(),
        };
        let node: NodeId = issued.node_id.parse().context("invalid node ID")?;
        let (first_assignment, first_assignment_rx) = oneshot::channel();
        let agent = Agent {
            worker: Worker::new(node, BTreeMap::new()),
            assignment: Assignment::default(),
            outbox,
            expected: self.expected.clone(),
            first_assignment: Some(first_assignment),
            table: 0,
            decodes_updates: number == 0,
            _member_status: member_status,
        };
        let stop = self.stop.clone();
        self.tracker.spawn_on(async move { session.maintain(stop).await }, runtime);
        self.tracker.spawn_on(agent.run(message_rx), runtime);
        first_assignment_rx.await.context("the session closed before the first assignment")
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.get_mut().unwrap_or_else(PoisonError::into_inner).take() {
            // This may be an async thread, which must not block.
            runtime.shutdown_background();
        }
    }
}

/// One simulated node.
struct Agent {
    worker: Worker,
    assignment: Assignment,
    outbox: Outbox,
    expected: Arc<Expectations>,
    /// Notified when the first assignment arrives.
    first_assignment: Option<oneshot::Sender<()>>,
    /// The generation of this node's table.
    table: u64,
    /// Whether this node decodes the updates to its table. Only the first node does: in a real cluster each
    /// node decodes them on its own machine, and here one machine stands for a thousand.
    decodes_updates: bool,
    _member_status: watch::Sender<MemberStatus>,
}

impl Agent {
    async fn run(mut self, mut message_rx: mpsc::Receiver<SessionMessage>) {
        while let Some(message) = message_rx.recv().await {
            match message {
                SessionMessage::Assignment(message) => {
                    let Ok(assignment) = Assignment::try_from(message) else { return };
                    self.assign(assignment);
                    self.first_assignment.take().map(|first_assignment| first_assignment.send(()));
                }
                SessionMessage::Difference(message) => {
                    let Ok(delta) = AssignmentDelta::try_from(message) else { return };
                    let mut assignment = std::mem::take(&mut self.assignment);
                    assignment.apply_delta(delta);
                    self.assign(assignment);
                }
                SessionMessage::Table(table) => self.outbox.ack_table(table.generation),
                SessionMessage::Update(update) if update.follows != 0 && update.follows != self.table => {
                    self.outbox.request_resync(self.table);
                }
                SessionMessage::Update(update) => {
                    if self.decodes_updates && convert::decode_parts(&update).is_err() {
                        return;
                    }
                    self.table = update.generation;
                    self.outbox.ack_table(update.generation);
                }
                // Only fenced tasks need these messages, and this node has none.
                SessionMessage::Managers(_) | SessionMessage::HeartbeatAcked(_) => {}
                // Its tasks have no files.
                SessionMessage::Payload(_) => {}
                SessionMessage::Outdated(_) | SessionMessage::Rejected { .. } => return,
            }
        }
    }

    fn assign(&mut self, assignment: Assignment) {
        self.expected.record(&assignment);
        let effects = self.worker.set_assignment(&assignment);
        self.outbox.retain_reports(|task| assignment.tasks.contains_key(task));
        self.assignment = assignment;
        self.execute(effects);
    }

    /// Simulates the effects. Their results are observed only after all of them have run.
    fn execute(&mut self, effects: Vec<SequencedAction>) {
        let mut effects = VecDeque::from(effects);
        let mut observations = VecDeque::new();
        loop {
            for effect in effects.drain(..) {
                match effect.action {
                    Action::Report(report) => self.outbox.put(report.task, (&report).into()),
                    Action::Prepare(task) => {
                        self.expected.1.fetch_add(1, Ordering::Relaxed);
                        observations.push_back((task.id, Observation::Prepared));
                    }
                    Action::Start(task) => observations.push_back((task, Observation::Running { pid: PID })),
                    Action::Stop { task, .. } | Action::Evict { task, .. } => {
                        observations.push_back((
                            task,
                            Observation::Ended { exit_code: Some(0), error: String::new() },
                        ));
                    }
                    Action::UpdateInPlace { .. } => {}
                    Action::Remove(task) => observations.push_back((task, Observation::Gone)),
                }
            }
            let Some((task, observation)) = observations.pop_front() else { return };
            effects.extend(self.worker.handle_observation(task, observation));
        }
    }
}

impl Expectations {
    /// Records the tasks that a node has been assigned.
    fn record(&self, assignment: &Assignment) {
        let mut expected = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for task in assignment.tasks.values() {
            let Some(service) = expected.get_mut(&task.service_name) else { continue };
            service.assigned.insert(task.id);
            if service.assigned.len() >= service.count
                && let Some(done_sender) = service.done.take()
            {
                let _ = done_sender.send(Instant::now());
                expected.remove(&task.service_name);
            }
        }
    }
}
