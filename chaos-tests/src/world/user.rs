//! The user, who changes the cluster all the time, and the machines that join.

use super::leader::Ticket;
use super::machine::{Image, Machine, Power};
use super::membership::QuorumCheck;
use super::schedules::DATABASE;
use super::{Event, InjectedBug, MachineIndex, World};
use crate::invariants;
use rswarm_control::admission::{
    self, ClusterInit, JoinRequest, NetworkSpec, NodeUpdate, Rejection, Request, RequestResult,
};
use rswarm_control::model::{
    Availability, Condition, Constraint, ContainerSpec, Dependencies, EndpointSpec, FailureAction,
    HTTP_LABEL, HttpRoute, JoinTokens, Labels, Mode, OnNodeLoss, PortMode, PortSpec, Probe, Protocol,
    Readiness, Resources, RestartCondition, RestartPolicy, Role, SecretString, ServiceSpec, Settings,
    TaskResources, TaskSpec, UpdateConfig, UpdateOrder,
};
use rswarm_control::{Proposal, State, Timestamp, level};
use std::sync::Arc;
use std::time::Duration;

const GIB: u64 = 1 << 30;
/// The maximum number of services at a time.
const SERVICES_MAX: usize = 8;
/// The maximum number of machines, including those that have left.
pub(super) const MACHINES_MAX: usize = 12;
/// The number of times that an unanswered request is repeated.
const ATTEMPTS_MAX: u32 = 40;

/// A pending request.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    request: Request,
    tries: u32,
    /// The machine that sends the request for itself.
    machine: Option<MachineIndex>,
}

impl World {
    /// Bootstraps a cluster on the first machine, and joins others.
    pub(super) fn bootstrap(&mut self) {
        let managers = self.rng.pick(&[1, 3, 3, 3, 5]).unwrap_or(3);
        let workers = self.rng.below(5);
        self.bootstrap_with(managers, workers);
    }

    pub(super) fn bootstrap_with(&mut self, managers: u64, workers: u64) {
        let bootstrap_node = self.add_machine();
        let secret = |letter: &str| SecretString(letter.repeat(16));
        let init = ClusterInit {
            name: "simulated".into(),
            id_seed: self.seed.wrapping_mul(0x9e37_79b9),
            ca_cert_pem: "certificate".into(),
            ca_key_pem: secret("k"),
            tokens: JoinTokens { worker: secret("w"), manager: secret("m") },
            settings: Settings::default(),
            hostname: self.machines[bootstrap_node].name.clone(),
            addr: self.machines[bootstrap_node].addr.clone(),
            availability: Availability::Active,
            description: self.machines[bootstrap_node].description.clone(),
        };
        let at = Timestamp(self.now);
        match admission::init(&self.log.committed_state, &init, at) {
            Ok((changes, RequestResult::Node(node))) => {
                self.bootstrap_log(bootstrap_node, Proposal { changes, proposed_at: at });
                self.register_node(bootstrap_node, node, bootstrap_node);
                if self.options.injected_bug == Some(InjectedBug::FrozenDialer) {
                    self.machines[bootstrap_node].frozen_dialer =
                        self.machines[bootstrap_node].credentials.clone();
                }
            }
            other => {
                self.fail(invariants::NOTHING_PANICS, format!("cannot bootstrap the cluster: {other:?}"))
            }
        }
        for number in 1..managers + workers {
            let role = if number < managers { Role::Manager } else { Role::Worker };
            self.join(role);
        }
    }

    fn add_machine(&mut self) -> MachineIndex {
        let m = self.machines.len();
        let capacity = Resources {
            nano_cpus: self.rng.between(2, 8) * 1_000_000_000,
            memory_bytes: self.rng.between(2, 16) * GIB,
        };
        let mut machine = Machine::new(m, capacity);
        machine.description.level = self.operator.level;
        self.machines.push(machine);
        m
    }

    pub(super) fn join(&mut self, role: Role) {
        self.numbered_join(role);
    }

    /// Returns the machine, and the number of its request.
    pub(super) fn numbered_join(&mut self, role: Role) -> (MachineIndex, u64) {
        let m = self.add_machine();
        let tokens = self.log.committed_state.cluster().map(|cluster| cluster.tokens.clone());
        let secret = tokens.map(|tokens| if role == Role::Manager { tokens.manager } else { tokens.worker });
        let machine = &self.machines[m];
        let join = JoinRequest {
            secret: secret.unwrap_or_else(|| SecretString(String::new())),
            hostname: machine.name.clone(),
            addr: machine.addr.clone(),
            availability: Availability::Active,
            description: machine.description.clone(),
        };
        (m, self.numbered_request(Request::Join(join), Some(m)))
    }

    /// Makes a machine a node.
    fn register_node(&mut self, m: MachineIndex, node: rswarm_control::NodeId, leader: MachineIndex) {
        self.machines[m].node = Some(node);
        self.machines[m].agent.known_managers = vec![leader];
        self.issue_first_certificate(m, leader);
        self.note(|| format!("m{m} is node {node}"));
        if self.machines[m].power == Power::On {
            self.start_daemon(m);
        }
    }

    pub(super) fn request(&mut self, request: Request, machine: Option<MachineIndex>) {
        self.numbered_request(request, machine);
    }

    /// Returns the request's number. It stays in `requests` until it succeeds, is rejected or is abandoned.
    pub(super) fn numbered_request(&mut self, request: Request, machine: Option<MachineIndex>) -> u64 {
        let number = self.next_id();
        self.requests.insert(number, PendingRequest { request, tries: 0, machine });
        self.schedule(1, Event::SendRequest { request: number });
        number
    }

    /// Sends a request to the leader, or to a manager that believes it is the leader.
    pub(super) fn send_request(&mut self, number: u64) {
        let Some(pending) = self.requests.get_mut(&number) else { return };
        pending.tries += 1;
        let mut request = pending.request.clone();
        let tries = pending.tries;
        if tries > ATTEMPTS_MAX {
            self.requests.remove(&number);
            return;
        }
        let is_leader = |m: &MachineIndex| {
            self.machines[*m].leadership.as_ref().is_some_and(|o| o.is_ready) && self.is_running(*m)
        };
        let leaders: Vec<MachineIndex> = (0..self.machines.len()).filter(is_leader).collect();
        let Some(m) = self.rng.pick(&leaders) else {
            return self.schedule(500, Event::SendRequest { request: number });
        };
        if let Request::ChangeCronJob { now, .. } | Request::ChangeBackup { now, .. } = &mut request {
            match self.wall_time(m) {
                Some(time) => *now = time,
                None => return self.schedule(100, Event::SendRequest { request: number }),
            }
        }
        let clock = self.read_clock(m);
        let Some(replica) = self.machines[m].replica.as_ref() else { return };
        let at = clock.proposal_time(&replica.state);
        match admission::admit(&replica.state, &request, at) {
            Ok((changes, response)) if changes.is_empty() => self.on_response(number, response),
            Ok((changes, _)) if replica.state.unmet_feature_level(&changes).is_some() => {
                self.note(|| "rejected: not all managers support this feature yet".into());
                self.requests.remove(&number);
            }
            Ok((changes, response)) => {
                let proposal = Proposal { changes, proposed_at: at };
                match self.check_quorum(m, &request, &proposal) {
                    QuorumCheck::Passed => {
                        self.propose(m, proposal, Ticket::User { request: number, response })
                    }
                    QuorumCheck::Rejected => drop(self.requests.remove(&number)),
                    QuorumCheck::TryLater => self.schedule(100, Event::SendRequest { request: number }),
                }
            }
            Err(rejected) => {
                self.note(|| format!("rejected: {rejected}"));
                match rejected {
                    Rejection::Conflict(_) => self.schedule(100, Event::SendRequest { request: number }),
                    _ => drop(self.requests.remove(&number)),
                }
            }
        }
    }

    /// Checks that an acknowledged request was carried out.
    pub(super) fn on_response(&mut self, number: u64, response: RequestResult) {
        let Some(pending) = self.requests.remove(&number) else { return };
        let state = &self.log.committed_state;
        let is_applied = match (&pending.request, response) {
            (Request::CreateService { .. }, RequestResult::Service(id)) => {
                state.service(id).is_some() && super::namespaces::is_within_quota(state)
            }
            (
                Request::RemoveService { .. } | Request::RemoveServiceWithin { .. },
                RequestResult::Service(id),
            ) => state.service(id).is_none(),
            (Request::CreateNetwork(_), RequestResult::Network(id)) => state.network(id).is_some(),
            (Request::CreateFileObject(_), RequestResult::FileObject(id)) => state.file_object(id).is_some(),
            (Request::RemoveFileObject { .. }, RequestResult::FileObject(id)) => {
                state.file_object(id).is_none()
            }
            (Request::Join(_), RequestResult::Node(id)) => state.node(id).is_some(),
            (Request::RemoveNode { .. }, RequestResult::Node(id)) => state.node(id).is_none(),
            _ => true,
        };
        if !is_applied {
            self.fail(invariants::ACKNOWLEDGED_IS_APPLIED, format!("{:?}", pending.request));
        }
        match (pending.request, response, pending.machine) {
            (Request::Join(_), RequestResult::Node(node), Some(m)) => {
                let leader = self.log.leader.unwrap_or(0);
                self.register_node(m, node, leader);
            }
            (Request::AddPayload(_), RequestResult::Payload(payload), _) => self.reference_payload(payload),
            (Request::Leave { .. }, _, Some(m)) => {
                self.note(|| format!("m{m} has left"));
                self.machines[m].leaving = true;
                if self.machines[m].power == Power::On {
                    self.remove_all_tasks(m);
                }
                self.schedule(1_000, Event::Gone { m });
            }
            _ => {}
        }
    }

    /// Retries a request whose response was lost. The response may then say that it was already applied.
    pub(super) fn on_lost_response(&mut self, number: u64) {
        self.regenerate_root(number);
        let wait = self.rng.between(50, 1_000);
        self.schedule(wait, Event::SendRequest { request: number });
    }

    /// Gives a repeated rotation request a new root. The daemon generates one for each call, so two rotations never
    /// have the same root.
    fn regenerate_root(&mut self, number: u64) {
        let Some(PendingRequest { request: Request::RotateRoot(_), tries, .. }) = self.requests.get(&number)
        else {
            return;
        };
        let root = self.generate_root(&format!("{number}.{tries}"));
        if let (Some(root), Some(pending)) = (root, self.requests.get_mut(&number)) {
            pending.request = Request::RotateRoot(root);
        }
    }

    /// Makes the user's next request.
    pub(super) fn make_user_request(&mut self) {
        if self.faults_stopped {
            return;
        }
        let pause = self.rng.between(300, 6_000);
        self.schedule(pause, Event::User);
        let number = self.user_requests;
        self.user_requests += 1;
        if self.options.skipped.user_requests.contains(&number) {
            return;
        }
        if self.change_placement() || self.options.operations && self.change_file_objects() {
            return;
        }
        let state = self.log.committed_state.clone();
        // Volume moves are not simulated, so the service with a volume keeps its spec.
        let services: Vec<_> = state
            .services()
            .filter(|it| it.spec.name != DATABASE && !it.spec.name.starts_with(super::delivery::STACK))
            .cloned()
            .collect();
        let chosen = services.get(self.rng.below(services.len() as u64) as usize).cloned();
        let name = chosen.as_ref().map(|service| service.spec.name.clone());
        let roll = self.rng.below(100);
        // This injected bug shows only in failing updates.
        if let (Some(InjectedBug::OneFailureMore), Some(old), 25..) =
            (self.options.injected_bug, &chosen, roll)
            && let Mode::Replicated { replicas: 2.. } = old.spec.mode
        {
            return self.request_failing_update(old);
        }
        if self.options.operations && matches!(roll, 79 | 80) {
            return self.apply_set();
        }
        match (roll, chosen, name) {
            (0..=24, _, _) | (_, None, _) | (_, _, None) => {
                if services.len() < SERVICES_MAX {
                    let number = self.next_id();
                    let spec = self.spec();
                    let name = format!("s{number}");
                    let networks = self.networks();
                    let depends_on = dependencies(&state, number);
                    let mut spec = ServiceSpec { name, depends_on, ..spec };
                    spec.endpoint.http = routes(&state, number);
                    self.choose_namespace_and_priority(&mut spec, &networks);
                    self.request(Request::CreateService { spec, networks }, None);
                }
            }
            (25..=44, _, Some(service)) => {
                let replicas = u32::try_from(self.rng.below(9)).unwrap_or(1);
                self.request(Request::ScaleService { service, replicas }, None);
            }
            (45..=48, _, Some(service)) => {
                let pause = self.rng.percent(40);
                self.request(Request::PauseUpdate { service, pause }, None);
            }
            (49..=52, Some(old), Some(service)) => {
                let revisions: Vec<u64> = old.previous.iter().map(|revision| revision.number).collect();
                let to = if self.rng.percent(50) { None } else { self.rng.pick(&revisions) };
                self.request(Request::RollbackService { service, version: None, to }, None);
            }
            (53..=64, Some(old), Some(service)) => {
                let mut spec = self.spec();
                spec.name.clone_from(&old.spec.name);
                // A service keeps its mode; in most cases the user respects that.
                if self.rng.percent(90) && spec.mode.is_job() == old.spec.mode.is_job() {
                    spec.mode = old.spec.mode.clone();
                }
                let networks = self.networks();
                let version = self.rng.percent(50).then_some(old.meta.version);
                self.request(Request::UpdateService { service, version, spec, networks }, None);
            }
            (65..=70, _, Some(service)) => self.request(Request::RemoveService { service }, None),
            (71..=73, _, Some(service)) => {
                let stop_grace = Duration::from_secs(1);
                self.request(Request::RemoveServiceWithin { service, stop_grace }, None);
            }
            (74..=77, _, _) => {
                let number = self.next_id();
                self.request(Request::CreateNetwork(NetworkSpec::new(format!("n{number}"))), None);
            }
            (78..=79, _, _) => {
                let networks: Vec<_> = state.networks().map(|network| network.name.clone()).collect();
                let network = networks[self.rng.below(networks.len() as u64) as usize].clone();
                self.request(Request::RemoveNetwork { network }, None);
            }
            _ => self.change_nodes(&state),
        }
    }

    /// Asks for an update that cannot start, and that is to stop at its first failure.
    fn request_failing_update(&mut self, old: &rswarm_control::model::Service) {
        let mut spec = old.spec.clone();
        Arc::make_mut(&mut spec.task).containers[0].image = format!("unstartable:{}", self.rng.below(4));
        spec.update = UpdateConfig::default();
        let service = spec.name.clone();
        let networks = Vec::new();
        self.request(Request::UpdateService { service, version: None, spec, networks }, None);
    }

    fn change_nodes(&mut self, state: &rswarm_control::State) {
        let nodes: Vec<_> = state.nodes().cloned().collect();
        let Some(node) = nodes.get(self.rng.below(nodes.len() as u64) as usize) else { return };
        let text = node.id.to_string();
        let mut update = NodeUpdate { node: text.clone(), ..NodeUpdate::default() };
        match self.rng.below(100) {
            0..=44 => {
                let availabilities =
                    [Availability::Active, Availability::Active, Availability::Pause, Availability::Drain];
                update.availability = self.rng.pick(&availabilities);
            }
            45..=64 => {
                let disk = self.rng.pick(&["ssd", "hdd"]).unwrap_or("ssd");
                let serves_http = (disk == "ssd").to_string();
                update.labels_add = Labels::from([
                    ("disk".to_owned(), disk.to_owned()),
                    (HTTP_LABEL.to_owned(), serves_http),
                ]);
            }
            65..=79 => {
                let should_promote = node.role == Role::Worker && state.manager_count() < 5;
                update.role = Some(if should_promote { Role::Manager } else { Role::Worker });
            }
            80..=86 => {
                let force = self.rng.percent(70);
                return self.request(Request::RemoveNode { node: text, force }, None);
            }
            87..=91 => {
                let machine = self.machines.iter().position(|machine| machine.node == Some(node.id));
                let force = self.rng.percent(50);
                return self.request(Request::Leave { node: node.id, force }, machine);
            }
            _ if self.machines.len() < MACHINES_MAX => {
                let role = if self.rng.percent(30) { Role::Manager } else { Role::Worker };
                return self.join(role);
            }
            _ => return,
        }
        self.request(Request::UpdateNode(update), None);
    }

    fn networks(&mut self) -> Vec<String> {
        let names: Vec<String> =
            self.log.committed_state.networks().map(|network| network.name.clone()).collect();
        let position = self.rng.below(names.len() as u64) as usize;
        if self.rng.percent(60) { Vec::new() } else { names.get(position).cloned().into_iter().collect() }
    }

    pub(super) fn spec(&mut self) -> ServiceSpec {
        let image = if self.rng.percent(75) { Some("steady") } else { self.rng.pick(&Image::NAMES) };
        let version = self.rng.below(4);
        let mut container = ContainerSpec::new(format!("{}:{version}", image.unwrap_or("steady")));
        container.stop_grace = Duration::from_secs(self.rng.between(1, 10));
        container.readiness = (image == Some("moody")).then(|| Readiness::new(Probe::Tcp(80)));
        let reservations = Resources {
            nano_cpus: self.rng.below(4) * 250_000_000,
            memory_bytes: self.rng.below(5) * GIB / 2,
        };
        let mut task = TaskSpec {
            containers: vec![container],
            resources: TaskResources { reservations, ..TaskResources::default() },
            ..TaskSpec::default()
        };
        if self.rng.percent(30) {
            task.restart = RestartPolicy {
                condition: self
                    .rng
                    .pick(&[RestartCondition::Any, RestartCondition::OnFailure, RestartCondition::None])
                    .unwrap_or(RestartCondition::Any),
                delay: Duration::from_millis(self.rng.between(0, 5_000)),
                max_attempts: self.rng.percent(50).then_some(u32::try_from(self.rng.below(4)).unwrap_or(0)),
                window: Duration::from_secs(self.rng.pick(&[0, 0, 30]).unwrap_or(0)),
                in_place: false,
                shares_attempts: false,
            };
        }
        if self.rng.percent(20) {
            let text =
                self.rng.pick(&["node.labels.disk==ssd", "node.labels.disk!=hdd", "node.role==worker"]);
            let constraint = text.and_then(|text| text.parse::<Constraint>().ok());
            task.placement.constraints.extend(constraint);
        }
        let mut endpoint = EndpointSpec::default();
        if self.rng.percent(25) {
            let published = 8_000 + u16::try_from(self.rng.below(6)).unwrap_or(0);
            let mode = self.rng.pick(&[PortMode::Ingress, PortMode::Host]).unwrap_or(PortMode::Ingress);
            let published = (mode == PortMode::Host || self.rng.percent(50)).then_some(published);
            endpoint.ports.push(PortSpec {
                published,
                target: 80,
                protocol: Protocol::Tcp,
                mode,
                proxy_protocol: false,
                host_ip: None,
            });
        }
        let update = UpdateConfig {
            parallelism: u32::try_from(self.rng.below(3)).unwrap_or(1),
            delay: Duration::from_secs(self.rng.pick(&[0, 0, 2]).unwrap_or(0)),
            monitor: Duration::from_secs(self.rng.between(0, 5)),
            order: if self.rng.percent(40) { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst },
            failure_action: self
                .rng
                .pick(&[FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback])
                .unwrap_or(FailureAction::Pause),
            max_failure_permille: self.rng.pick(&[0, 0, 250]).unwrap_or(0),
            progress_deadline: Duration::from_secs(self.rng.pick(&[0, 20, 60]).unwrap_or(0)),
            on_delete: false,
            paused: false,
            healthy_time: Duration::from_millis(self.rng.pick(&[0, 0, 1_500]).unwrap_or(0)),
        };
        let action = if self.rng.percent(20) { FailureAction::Continue } else { FailureAction::Pause };
        let rollback = UpdateConfig { failure_action: action, ..update.clone() };
        let replicas = u32::try_from(self.rng.below(7)).unwrap_or(1);
        let labels = Labels::new();
        let deadline = Duration::from_secs(self.rng.pick(&[0, 0, 20]).unwrap_or(0));
        let max_concurrent = u32::try_from(self.rng.below(3)).unwrap_or(0);
        let mode = match self.rng.below(100) {
            0..=14 => Mode::Global,
            15..=29 => Mode::ReplicatedJob { completions: replicas, max_concurrent, deadline },
            30..=36 => Mode::GlobalJob { deadline },
            _ => Mode::Replicated { replicas },
        };
        let (mut update, mut rollback) = (update, rollback);
        let losses = [None, None, Some(OnNodeLoss::Fence), Some(OnNodeLoss::Fence), Some(OnNodeLoss::Wait)];
        task.on_node_loss = self.rng.pick(&losses).unwrap_or(None);
        if task.is_fenced() {
            update.order = UpdateOrder::StopFirst;
            rollback.order = UpdateOrder::StopFirst;
        }
        if mode.is_job() {
            update = UpdateConfig::default();
            rollback = UpdateConfig::default();
            if task.restart.condition == RestartCondition::Any {
                task.restart.condition = RestartCondition::OnFailure;
            }
            if self.rng.percent(60) {
                task.containers[0].image = format!("done:{version}");
            }
        }
        self.choose_placement(&mut task);
        let task = Arc::new(task);
        ServiceSpec {
            name: String::new(),
            labels,
            mode,
            task,
            update,
            rollback,
            endpoint,
            depends_on: Default::default(),
            optional_dependencies: Default::default(),
            scheduling: None,
            strategy: None,
            defaults: Default::default(),
            spelling: None,
        }
    }

    /// Creates a service of stable tasks, for a drill.
    pub(super) fn create_plain_service(&mut self, name: &str, replicas: u32) {
        let spec = ServiceSpec::new(name, replicas, ContainerSpec::new("steady"));
        self.request(Request::CreateService { spec, networks: Vec::new() }, None);
    }

    /// Gives most services whose tasks keep failing a working image.
    pub(super) fn repair_services(&mut self) {
        for id in self.failing_services() {
            let Some(service) = self.log.committed_state.service(id).cloned() else { continue };
            let name = service.spec.name.clone();
            if self.rng.percent(30) {
                self.request(Request::RemoveService { service: name }, None);
                continue;
            }
            let mut spec = service.spec.clone();
            let container = &mut Arc::make_mut(&mut spec.task).containers[0];
            container.image = "steady:9".into();
            // That image does not answer a readiness probe.
            container.readiness = None;
            self.request(
                Request::UpdateService { service: name, version: None, spec, networks: Vec::new() },
                None,
            );
        }
    }
}

/// The routes of a new service; most have none. As for dependencies, the choice draws no random numbers.
fn routes(state: &State, number: u64) -> Vec<HttpRoute> {
    let is_routed = number % 4 == 1 && state.feature_level() >= level::HTTP_ROUTES;
    is_routed
        .then(|| HttpRoute {
            address: format!("s{number}.test"),
            port: HttpRoute::DEFAULT_PORT,
            options: Vec::new(),
        })
        .into_iter()
        .collect()
}

/// The service for which a new one waits; most wait for none. The choice draws no random numbers, so that the other
/// services of a seed stay as they are.
fn dependencies(state: &State, number: u64) -> Dependencies {
    if !number.is_multiple_of(3) || state.feature_level() < level::DEPENDENCIES {
        return Dependencies::new();
    }
    let service_count = state.services().count().max(1);
    let other = state.services().nth(usize::try_from(number / 3).unwrap_or(0) % service_count);
    let condition = |is_job: bool| match number % 2 {
        _ if is_job => Condition::Completed,
        0 => Condition::Healthy,
        _ => Condition::Started,
    };
    other.map(|other| (other.spec.name.clone(), condition(other.spec.mode.is_job()))).into_iter().collect()
}
