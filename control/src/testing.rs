//! A leader's state for the unit tests of this crate's private functions. It has no workers, containers or disks: a test
//! commits each report itself, in any order. Tests of a whole cluster use the world of `model-tests`, which unit tests
//! cannot link, because it would bring a second copy of this crate's types.

use crate::admission::{self, ClusterInit, JoinRequest, Rejection, Request, RequestResult, SessionRequest};
use crate::ids::{NodeId, PayloadId, ServiceId, TaskId};
use crate::leader::control_loop::{ControlLoop, tick};
use crate::model::*;
use crate::reconcile::liveness::Heartbeats;
use crate::reconcile::plan::Plan;
use crate::state::{ApplyResult, Change, Proposal, Report, StaleProposal, State};
use crate::time::Timestamp;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const MIB: u64 = 1 << 20;

pub(crate) struct Testbed {
    pub(crate) state: State,
    pub(crate) heartbeats: Heartbeats,
    control_loop: ControlLoop,
    pub(crate) now: Timestamp,
    index: u64,
}

impl Testbed {
    /// A cluster with one manager, `m1`, which is drained and so gets no tasks.
    pub(crate) fn new() -> Self {
        let now = Timestamp(100_000);
        let mut testbed = Self {
            state: State::default(),
            heartbeats: Heartbeats::new(now),
            control_loop: ControlLoop::default(),
            now,
            index: 0,
        };
        let (changes, _) = admission::init(&testbed.state, &init(), now).expect("an empty state");
        testbed.commit(changes).expect("no concurrent changes");
        testbed
    }

    pub(crate) fn commit(&mut self, changes: Vec<Change>) -> Result<ApplyResult, StaleProposal> {
        self.index += 1;
        self.state.apply(self.index, &Proposal { changes, proposed_at: self.now })
    }

    pub(crate) fn submit(&mut self, request: &Request) -> Result<RequestResult, Rejection> {
        let (changes, response) = admission::admit(&self.state, request, self.now)?;
        self.commit(changes).expect("what was just admitted can be applied");
        Ok(response)
    }

    /// The result of a request, as a string.
    pub(crate) fn message(&mut self, request: &Request) -> String {
        match self.submit(request) {
            Ok(_) => "done".into(),
            Err(rejected) => {
                let kind = format!("{rejected:?}");
                format!("{}: {rejected}", kind.split('(').next().unwrap_or_default())
            }
        }
    }

    pub(crate) fn node(&mut self, hostname: &str, memory_mib: u64) -> NodeId {
        let secret = self.state.cluster().expect("a cluster").tokens.worker.clone();
        let capacity = Resources { nano_cpus: 4_000_000_000, memory_bytes: memory_mib * MIB };
        let description =
            Description { capacity, os: "linux".into(), arch: "x86_64".into(), ..Description::default() };
        let number = self.state.nodes().count() + 1;
        let addr = format!("192.0.{}.{}:2377", 2 + number / 250, number % 250);
        let hostname = hostname.to_owned();
        let availability = Availability::Active;
        let session = (hostname.clone(), addr.clone(), description.clone());
        let join = JoinRequest { secret, hostname, addr, availability, description };
        let Ok(RequestResult::Node(node)) = self.submit(&Request::Join(join)) else {
            panic!("a valid token")
        };
        let (hostname, addr, description) = session;
        self.submit(&Request::OpenSession(SessionRequest { node, hostname, addr, description }))
            .expect("a member");
        self.heartbeats.record_heartbeat(node, self.now);
        node
    }

    /// Upgrades all nodes to the latest feature level, and lets the cluster raise its own.
    pub(crate) fn upgrade(&mut self) {
        let nodes: Vec<NodeId> = self.state.nodes().map(|node| node.id).collect();
        for node in nodes {
            self.alter(node, |node| node.description.level = crate::level::LATEST);
        }
        self.tick();
    }

    /// Changes a node directly, without a request.
    pub(crate) fn alter(&mut self, id: NodeId, change: impl FnOnce(&mut Node)) {
        let mut snapshot = self.state.snapshot();
        let node = snapshot.nodes.iter_mut().find(|node| node.id == id);
        change(Arc::make_mut(node.expect("a member")));
        self.state = State::restore(snapshot);
    }

    pub(crate) fn service(&mut self, spec: ServiceSpec) -> ServiceId {
        match self.submit(&Request::CreateService { spec, networks: vec![] }) {
            Ok(RequestResult::Service(service)) => service,
            other => panic!("{other:?}"),
        }
    }

    /// Adds a payload for a secret or config.
    pub(crate) fn payload(&mut self, bytes: &[u8]) -> PayloadId {
        match self.submit(&Request::AddPayload(RedactedBytes(bytes.into()))) {
            Ok(RequestResult::Payload(id)) => id,
            other => panic!("{other:?}"),
        }
    }

    /// Replaces the spec of the service with this name.
    pub(crate) fn update(&mut self, spec: ServiceSpec) {
        let service = spec.name.clone();
        let update = Request::UpdateService { service, version: None, spec, networks: vec![] };
        self.submit(&update).expect("nothing is wrong with it");
    }

    pub(crate) fn scale(&mut self, service: &str, replicas: u32) {
        let scale = Request::ScaleService { service: service.into(), replicas };
        self.submit(&scale).expect("a good number");
    }

    pub(crate) fn tick(&mut self) -> Plan {
        let plan = self.control_loop.reconcile(&self.state, &self.heartbeats, self.now);
        assert_eq!(
            plan,
            tick(&self.state, &self.heartbeats, self.now),
            "the leader's caches must not affect the plan"
        );
        let without_skipping =
            ControlLoop::without_skipping().reconcile(&self.state, &self.heartbeats, self.now);
        assert_eq!(plan, without_skipping, "skipping unchanged objects must not affect the plan");
        if !plan.changes.is_empty() {
            self.commit(plan.changes.clone()).expect("a plan can be applied");
        }
        plan
    }

    /// Runs one reconcile pass, after which all placed tasks are running.
    pub(crate) fn settle(&mut self) {
        self.tick();
        self.report_all_running();
    }

    /// Lets the rollouts in progress finish, so that their versions have served.
    pub(crate) fn roll_out(&mut self) {
        for _ in 0..12 {
            self.state.nodes().for_each(|node| self.heartbeats.record_heartbeat(node.id, self.now));
            self.tick();
            let placed = self.state.tasks().filter(|task| task.is_live() && task.node.is_some());
            for task in placed.cloned().collect::<Vec<_>>() {
                self.report(task.id, if task.is_wanted() { Observed::Running } else { Observed::Shutdown });
            }
            self.pass(Duration::from_secs(1));
        }
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
    }

    pub(crate) fn tasks(&self, service: ServiceId) -> Vec<Arc<Task>> {
        let mut tasks: Vec<_> = self.state.tasks_of(service).cloned().collect();
        tasks.sort_by_key(|task| task.meta.number);
        tasks
    }

    pub(crate) fn report(&mut self, task: TaskId, observed: Observed) {
        let report = self.report_of(task, observed);
        self.commit(vec![Change::Report(report)]).expect("reports are never stale");
    }

    pub(crate) fn report_of(&self, task: TaskId, observed: Observed) -> Report {
        let node = self.state.task(task).and_then(|task| task.node).expect("a task with a node");
        let message = String::new();
        let error = String::new();
        let health = Health::Unchecked;
        let ready = None;
        Report {
            task,
            node,
            observed,
            message,
            error,
            exit_code: None,
            pid: None,
            health,
            ready,
            closed_ports: Default::default(),
            image_digests: Default::default(),
            containers: Vec::new(),
            exposed_port: Default::default(),
            reason: None,
        }
    }

    pub(crate) fn report_all_running(&mut self) {
        let placed: Vec<_> = self
            .state
            .tasks()
            .filter(|task| task.node.is_some() && task.is_live() && task.is_wanted())
            .map(|task| task.id)
            .collect();
        for task in placed {
            self.report(task, Observed::Running);
        }
    }
}

/// A cluster of this version with a node for tasks.
pub(crate) fn testbed() -> Testbed {
    let mut testbed = Testbed::new();
    testbed.node("n1", 4_000);
    testbed.upgrade();
    testbed
}

pub(crate) fn init() -> ClusterInit {
    ClusterInit {
        name: "test".into(),
        id_seed: 7,
        ca_cert_pem: "cert".into(),
        ca_key_pem: SecretString("key".into()),
        tokens: JoinTokens { worker: SecretString("w".repeat(16)), manager: SecretString("m".repeat(16)) },
        settings: Settings::default(),
        hostname: "m1".into(),
        addr: "192.0.2.1:2377".into(),
        availability: Availability::Drain,
        description: Description::default(),
    }
}

pub(crate) fn spec(name: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec::new(name, replicas, ContainerSpec::new("demo"))
}

pub(crate) fn with_task(mut spec: ServiceSpec, change: impl FnOnce(&mut TaskSpec)) -> ServiceSpec {
    change(Arc::make_mut(&mut spec.task));
    spec
}

pub(crate) fn port(published: Option<u16>, target: u16, mode: PortMode) -> PortSpec {
    PortSpec { published, target, protocol: Protocol::Tcp, mode, proxy_protocol: false, host_ip: None }
}
