//! A healthy cluster at rest, in memory.

use crate::stacks::{self, APPLICATION_SERVICES, REPLICAS};
use anyhow::{Context, Result, bail, ensure};
use rswarm_control::admission::{self, ClusterInit, JoinRequest, Request, RequestResult, SessionRequest};
use rswarm_control::model::{
    Availability, DeclaredSet, Description, Desired, FileObjectKind, FileObjectSpec, Health, JoinTokens,
    Observed, RedactedBytes, Resources, Role, SecretString, Settings, Task, VolumeCopy,
};
use rswarm_control::reconcile::volumes;
use rswarm_control::{Change, ControlLoop, Heartbeats, NodeId, Proposal, Report, State, Timestamp, level};
use rswarm_formats::compose;
use rswarm_formats::draft::FileObjectDraft;
use rswarm_formats::files::set::{DeployMode, to_declared_set};
use rswarm_formats::files::{Files, ReadResult};
use std::time::Duration;

pub const STACKS: usize = 10;
pub const WORKER_MEMORY_BYTES: u64 = 64 << 30;
const COMPOSE_FILE: &str = "compose.yaml";
/// Longer than the monitor period of a rollout.
const SETTLING_TIME: Duration = Duration::from_secs(10);
const BACKUP_KEYS: &str =
    "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\nRESTIC_PASSWORD=a-long-password\n";

#[derive(Clone)]
pub struct Cluster {
    pub state: State,
    pub heartbeats: Heartbeats,
    pub now: Timestamp,
    pub services: usize,
}

impl Cluster {
    /// A cluster with this many services in [`STACKS`] stacks.
    pub fn with_large_stacks(services: usize, workers: usize) -> Result<Self> {
        let mut cluster = Self::empty(services, workers)?;
        for number in 0..STACKS {
            let set = cluster.read_stack(number, stacks::plain(number, services / STACKS, "app:1"))?;
            cluster.submit(&Request::ApplySet(set))?;
        }
        cluster.run_until_rest()?;
        ensure!(cluster.state.tasks().count() == services * REPLICAS, "tasks were replaced");
        Ok(cluster)
    }

    /// A cluster in which the objects of all kinds grow with the services. Each stack has had an update.
    pub fn with_applications(services: usize, workers: usize) -> Result<Self> {
        let mut cluster = Self::empty(services, workers)?;
        let keys = cluster.upload(FileObjectDraft {
            kind: FileObjectKind::Secret,
            name: "backup-keys".into(),
            labels: Default::default(),
            template: false,
            bytes: RedactedBytes(BACKUP_KEYS.as_bytes().into()),
        })?;
        cluster.submit(&Request::CreateFileObject(keys))?;
        let applications = services / APPLICATION_SERVICES;
        for settings in ["old", "new"] {
            for number in 0..applications {
                let set = cluster.read_stack(number, stacks::application(number, settings))?;
                cluster.submit(&Request::ApplySet(set))?;
            }
            cluster.run_until_rest()?;
        }
        let running = cluster.state.tasks().filter(|task| task.observed == Observed::Running).count();
        ensure!(running == services * REPLICAS + applications, "{running} tasks run");
        Ok(cluster)
    }

    /// A cluster that is to get this many services.
    pub fn empty(services: usize, workers: usize) -> Result<Self> {
        let now = Timestamp(1_700_000_000_000);
        let mut cluster = Self { state: State::default(), heartbeats: Heartbeats::new(now), now, services };
        cluster.init()?;
        for number in 0..workers {
            cluster.join(number)?;
        }
        cluster.run_until_rest()?;
        Ok(cluster)
    }

    /// Converts the Compose file of the stack with this number, and uploads its configs.
    pub fn read_stack(&mut self, number: usize, yaml: String) -> Result<DeclaredSet> {
        let name = stacks::name(number);
        let files = Files { contents: [(COMPOSE_FILE.into(), yaml.into_bytes())].into(), ..Files::default() };
        let options = compose::Options {
            files: vec![COMPOSE_FILE.into()],
            name: Some(name.clone()),
            ..Default::default()
        };
        let ReadResult::Done(mut declared) = compose::read(&files, &options) else {
            bail!("the Compose file needs other files");
        };
        ensure!(declared.is_valid(), "the Compose file is invalid: {:?}", declared.diagnostics);
        let drafts = std::mem::take(&mut declared.file_objects);
        let file_objects = drafts.into_iter().map(|draft| self.upload(draft)).collect::<Result<_>>()?;
        Ok(DeclaredSet {
            file_objects,
            ..to_declared_set(&name, COMPOSE_FILE.into(), declared, DeployMode::default())
        })
    }

    fn upload(&mut self, draft: FileObjectDraft) -> Result<FileObjectSpec> {
        let FileObjectDraft { kind, name, labels, template, bytes } = draft;
        let RequestResult::Payload(payload) = self.submit(&Request::AddPayload(bytes))? else {
            bail!("no payload was added");
        };
        Ok(FileObjectSpec { kind, name, labels, template, payload })
    }

    pub fn submit(&mut self, request: &Request) -> Result<RequestResult> {
        let (changes, result) = admission::admit(&self.state, request, self.now)?;
        self.commit(changes)?;
        Ok(result)
    }

    pub fn commit(&mut self, changes: Vec<Change>) -> Result<()> {
        let index = self.state.applied_index() + 1;
        self.state.apply(index, &Proposal { changes, proposed_at: self.now })?;
        Ok(())
    }

    /// Lets the nodes do as they are told, and time pass, until nothing changes any more.
    pub fn run_until_rest(&mut self) -> Result<()> {
        let mut control_loop = ControlLoop::default();
        loop {
            let index = self.state.applied_index();
            self.now = self.now.after(SETTLING_TIME);
            // Timeouts adapt to the gaps between heartbeats, so begin without any.
            self.heartbeats = Heartbeats::new(self.now);
            for node in self.state.nodes() {
                self.heartbeats.record_heartbeat(node.id, self.now);
            }
            self.settle_with(&mut control_loop)?;
            let reports = self.due_reports()?;
            if !reports.is_empty() {
                self.commit(reports)?;
            }
            if self.state.applied_index() == index {
                return Ok(());
            }
        }
    }

    fn due_reports(&self) -> Result<Vec<Change>> {
        let mut reports = Vec::new();
        for task in self.state.tasks().filter(|task| task.is_live() && task.node.is_some()) {
            let observed = match task.desired {
                Desired::Ready => Observed::Ready,
                Desired::Running => Observed::Running,
                _ => Observed::Shutdown,
            };
            if observed != task.observed {
                reports.push(report(task, observed)?);
            }
        }
        for node in self.state.nodes() {
            let stored = self.state.cluster_volumes().filter(|volume| volume.home == Some(node.id));
            let copies = stored.map(|volume| VolumeCopy {
                name: volume.name.clone(),
                generation: volume.generation,
                ..VolumeCopy::default()
            });
            reports.extend(volumes::record_reported_copies(&self.state, node.id, copies.collect()));
        }
        Ok(reports)
    }

    /// Runs reconcile passes until one has nothing to do.
    pub fn settle_with(&mut self, control_loop: &mut ControlLoop) -> Result<()> {
        loop {
            let plan = control_loop.reconcile(&self.state, &self.heartbeats, self.now);
            if plan.changes.is_empty() {
                return Ok(());
            }
            self.commit(plan.changes)?;
        }
    }

    fn init(&mut self) -> Result<()> {
        let init = ClusterInit {
            name: "costs".into(),
            id_seed: 7,
            ca_cert_pem: String::new(),
            ca_key_pem: secret("k"),
            tokens: JoinTokens { worker: secret("w"), manager: secret("m") },
            settings: Settings::default(),
            hostname: "manager".into(),
            addr: "192.0.2.1:2377".into(),
            availability: Availability::Drain,
            description: description(),
        };
        let (changes, result) = admission::init(&self.state, &init, self.now)?;
        self.commit(changes)?;
        self.open_session(node_id(result)?)
    }

    fn join(&mut self, number: usize) -> Result<()> {
        let request = Request::Join(JoinRequest {
            secret: secret("w"),
            hostname: format!("worker{number:04}"),
            addr: format!("198.18.{}.{}:2377", number / 250, number % 250 + 1),
            availability: Availability::Active,
            description: description(),
        });
        let id = node_id(self.submit(&request)?)?;
        ensure!(self.state.node(id).is_some_and(|node| node.role == Role::Worker), "no worker has joined");
        self.open_session(id)
    }

    fn open_session(&mut self, id: NodeId) -> Result<()> {
        let node = self.state.node(id).context("the node does not exist")?;
        let session = SessionRequest {
            node: id,
            hostname: node.hostname.clone(),
            addr: node.addr.clone(),
            description: description(),
        };
        self.submit(&Request::OpenSession(session)).map(drop)
    }
}

/// A node's report about its task.
pub fn report(task: &Task, observed: Observed) -> Result<Change> {
    Ok(Change::Report(Report {
        task: task.id,
        node: task.node.context("a task has no node")?,
        observed,
        message: String::new(),
        error: String::new(),
        exit_code: None,
        pid: None,
        health: Health::Unchecked,
        ready: None,
        closed_ports: Default::default(),
        image_digests: Default::default(),
        containers: Vec::new(),
        exposed_port: Default::default(),
        reason: None,
    }))
}

fn description() -> Description {
    Description {
        capacity: Resources { nano_cpus: 16_000_000_000, memory_bytes: WORKER_MEMORY_BYTES },
        os: "linux".into(),
        arch: "x86_64".into(),
        level: level::LATEST,
        ..Description::default()
    }
}

fn secret(letter: &str) -> SecretString {
    SecretString(letter.repeat(16))
}

fn node_id(result: RequestResult) -> Result<NodeId> {
    let RequestResult::Node(id) = result else { bail!("no node was created") };
    Ok(id)
}
