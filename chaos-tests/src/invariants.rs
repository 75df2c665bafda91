//! The invariants of every cluster, simulated or real, each with a one-sentence description.
//!
//! Safety is checked after every step, and convergence once faults have stopped and the cluster has had time to
//! settle. Invariants that only an observer of the individual steps can check are marked [`Check::Harness`]: the
//! harness that runs the cluster reports violations under the name defined here.

mod certificates;
mod contents;
mod rules;
mod schedules;

pub(crate) use certificates::has_gateway;

use rswarm_control::model::{
    Availability, Condition, Constraint, ConstraintKey, ConstraintOp, Desired, Effect, FailureAction, Health,
    Mode, Node, NodeStatus, Observed, OnNodeLoss, PortMode, Protocol, Resources, RestartCondition, Service,
    Slot, Task, UpdateOrder,
};
use rswarm_control::state::Owner;
use rswarm_control::{Change, NetworkId, NodeId, Proposal, ServiceId, State, TaskId, endpoints};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// A property that must always hold.
#[derive(Debug)]
pub struct Invariant {
    /// A short name, used in reports and in the names of saved seed files.
    pub name: &'static str,
    /// The guarantee, in one sentence.
    pub guarantee: &'static str,
    /// How it is checked.
    pub check: Check,
}

/// The result of a check; an error describes the violation.
pub type CheckResult = Result<(), String>;

/// How, and when, an invariant is checked.
#[derive(Debug)]
pub enum Check {
    /// After each applied entry, on the state.
    State(fn(&State) -> CheckResult),
    /// After each applied entry, on what it did.
    Step(fn(&Step<'_>) -> CheckResult),
    /// Whenever a container was started, on what really runs.
    Containers(fn(&ClusterView<'_>) -> CheckResult),
    /// After faults have stopped and the cluster has converged.
    Converged(fn(&ClusterView<'_>) -> CheckResult),
    /// By the code that runs the cluster.
    Harness,
}

/// One applied entry.
#[derive(Debug)]
pub struct Step<'a> {
    /// The state that its proposer saw; other entries may have been applied since.
    pub planned_from: &'a State,
    /// The state before it.
    pub before: &'a State,
    /// The applied changes.
    pub proposal: &'a Proposal,
    /// The state after it.
    pub after: &'a State,
}

/// The replicated state together with the containers that actually run.
#[derive(Debug)]
pub struct ClusterView<'a> {
    /// The replicated state.
    pub state: &'a State,
    /// The containers on all nodes.
    pub containers: &'a [ContainerInfo],
    /// Tasks whose node was marked down at some point, so a second container in their slot is expected.
    pub exempt_tasks: &'a BTreeSet<TaskId>,
    /// Services whose containers fail on any node.
    pub failing_services: &'a BTreeSet<ServiceId>,
}

/// One container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContainerInfo {
    /// Its task.
    pub task: TaskId,
    /// Its node.
    pub node: NodeId,
    /// Its service.
    pub service: ServiceId,
    /// Its slot.
    pub slot: rswarm_control::model::Slot,
    /// Whether it is running; otherwise it is prepared, or has exited and not yet been removed.
    pub running: bool,
    /// Whether its node stops it when it cannot reach the managers.
    pub fenced: bool,
    /// Whether its probes, if any, have reported it healthy or ready at least once.
    pub was_healthy: bool,
}

macro_rules! invariants {
    ($($id:ident = $name:literal, $guarantee:literal, $check:expr;)*) => {
        $(#[doc = $guarantee] pub const $id: &Invariant =
            &Invariant { name: $name, guarantee: $guarantee, check: $check };)*
        /// All invariants.
        pub const ALL: &[&Invariant] = &[$($id),*];
    };
}

invariants! {
    REPLICAS_AGREE = "replicas agree",
        "Managers that have applied the same entries hold the same state.", Check::Harness;
    SNAPSHOT_ROUND_TRIPS = "snapshot round trip",
        "A state restored from its snapshot equals the original.", Check::Harness;
    ACKNOWLEDGED_IS_APPLIED = "acknowledged writes persist",
        "An acknowledged request has been applied.", Check::Harness;
    IDS_NEVER_REPEAT = "ids never repeat",
        "No object gets an id that another object has had.", Check::Harness;
    STATES_MOVE_FORWARD = "states move forward",
        "The observed and the desired state of a task only move forward.", Check::Step(check_states_move_forward);
    PLACEMENT_IS_VALID = "placement is valid",
        "A task is assigned only to a node that is ready, active and meets its constraints, and to its own if it has one.",
        Check::Step(check_placement);
    PLACEMENT_RULES_HOLD = "placement rules hold",
        "No assignment violates a taint, the limit of replicas per node or an anti-affinity rule.",
        Check::Step(rules::check_colocation);
    ONE_DESIRED_TASK = "one desired task",
        "A slot has at most one live task whose desired state is running, unless a node is or was lost.",
        Check::Containers(check_one_desired_task);
    ONE_RUNNING_CONTAINER = "one container runs",
        "A slot has at most one running container, unless a node was marked down.",
        Check::Containers(check_one_running_container);
    FENCED_RUNS_ONCE = "fenced runs once",
        "A slot has at most one running container of tasks that are fenced, whatever happens to nodes that are members.",
        Check::Containers(check_fencing);
    SLOTS_STAY_RESERVED = "slots stay reserved",
        "A slot whose task waits for its lost node, or has not certainly stopped there, gets no replacement.",
        Check::Step(check_slots_reserved);
    WITHIN_CAPACITY = "within capacity",
        "The reservations of a node's live tasks do not exceed its capacity.", Check::State(check_capacity);
    RESOURCES_CLAIMED_ONCE = "resources claimed once",
        "No generic resource is overcommitted, and no named resource is assigned twice.",
        Check::State(rules::check_generic_resources);
    PAYLOADS_EXIST = "payloads exist",
        "Every payload that a version, a service, a revision, a release or a live task references exists.",
        Check::State(contents::check_payloads_exist);
    PAYLOADS_ARE_DELIVERED = "payloads are delivered",
        "A node's assignment names the secrets, configs and credentials that its live tasks and its gateway need, and no others.",
        Check::State(contents::check_payloads_delivered);
    FILES_MATCH_TASKS = "files match tasks",
        "A node has the payloads that its containers need and, once converged, no others; files match their task's spec.",
        Check::Harness;
    ORDERS_RESUME = "ACME orders resume",
        "The next leader resumes an order that the CA has accepted, until it completes or fails.",
        Check::Step(certificates::check_orders_resume);
    CERTIFICATES_STAY = "certificates are retained",
        "A host with a route keeps its certificate until it expires.", Check::Step(certificates::check_retained);
    ACME_LIMITS_RESPECTED = "ACME limits respected",
        "The CA receives no more orders than it allows, and almost none while it is rate-limiting.", Check::Harness;
    HOSTS_ARE_CERTIFIED = "hosts have certificates",
        "Once converged, each host of a route has a certificate, which exactly the nodes with a gateway hold.",
        Check::Harness;
    ADDRESSES_UNIQUE = "addresses unique",
        "An address of a network has one holder and lies in the network's subnet.", Check::State(check_addresses);
    PORTS_UNIQUE = "ports unique",
        "A port published on every node belongs to one service; one on a task's node to one task there.",
        Check::State(check_ports);
    NETWORKS_DISJOINT = "networks are disjoint",
        "No two networks share a subnet, a VNI or a name.", Check::State(check_networks);
    BACKENDS_ARE_VALID = "backends are valid",
        "Every backend is a desired, running, healthy and ready task on a node that is not marked down.",
        Check::State(check_routes);
    ROUTED_WHEN_HEALTHY = "routed only when healthy",
        "No traffic is routed to a container that has never passed a probe.",
        Check::Containers(check_routed_only_when_healthy);
    NOT_RUN_AGAIN = "jobs are not rerun",
        "A completed slot of a job is not run again, and a job stays within its concurrency limit.",
        Check::Step(check_jobs_not_rerun);
    ONE_RUN_PER_TIME = "one run per time", "No scheduled time of a cron job gets a second run.", Check::Harness;
    RUNS_DO_NOT_OVERLAP = "runs do not overlap",
        "A cron job has one run at a time, unless it allows overlap.", Check::Step(schedules::check_overlap);
    RUNS_ARE_RECORDED = "runs are recorded",
        "The service of each run is in its cron job's history.", Check::State(schedules::check_runs_are_recorded);
    WRITERS_STAY_STOPPED = "writers stay stopped",
        "No task is assigned while a backup keeps the tasks of its volume stopped.",
        Check::Step(schedules::check_writers_stay_stopped);
    RUNS_FINISH = "runs finish",
        "Once converged, no backup is in progress, a cron run is running only if it has an active task, and old runs are removed.",
        Check::Converged(schedules::check_runs_finish);
    WAITS_ONCE = "dependencies block once",
        "A new service that waits for dependencies has no task, and is never blocked again once it has started.",
        Check::Step(check_dependency_wait);
    FAILURES_STOP = "failures stop updates",
        "An update with more failures than it allows replaces no further slot.",
        Check::Step(check_failures_stop_updates);
    BAD_CANARY_IS_REJECTED = "bad canary is rejected",
        "A revision that fails every request never gets beyond its canary.", Check::Harness;
    PLAN_IS_FIXPOINT = "plan is a fixpoint",
        "A plan can be applied to the state it was computed from, and leaves nothing to plan.", Check::Harness;
    INCREMENTAL_PLAN_MATCHES = "incremental plan matches",
        "Incremental reconciliation produces the same plan as reconciliation from scratch.",
        Check::Harness;
    AFFECTED_NODES_COMPLETE = "affected nodes are notified",
        "A node whose assignment or table an entry changes is reported as affected by that entry.",
        Check::Harness;
    STARTED_ONCE = "started once",
        "No task's container is started twice.", Check::Harness;
    RUNS_ONLY_ASSIGNED = "runs only what was assigned",
        "A node starts only tasks that were assigned to it.", Check::Harness;
    FEATURE_LEVEL_RESPECTED = "feature level respected",
        "Nothing is written that a manager of this cluster does not support yet.", Check::Harness;
    TOLERATES_MANAGER_LOSS = "tolerates manager loss",
        "With three managers or more, writes survive the loss of any one after operations have completed.",
        Check::Harness;
    NOTHING_PANICS = "nothing panics", "No decision panics, whatever happened before it.", Check::Harness;
    CONVERGES_IN_TIME = "converges in time",
        "After faults have ended the cluster converges in bounded time.", Check::Harness;
    IDLE_WRITES_NOTHING = "no writes when idle", "A converged cluster proposes nothing.", Check::Harness;
    REPLACED_IN_TIME = "replaced in time",
        "Tasks of an unresponsive node are replaced within 3 s (4 s for the leader), plus their start time.",
        Check::Harness;
    STATE_MATCHES_CONTAINERS = "state matches containers",
        "Once converged, the tasks recorded as running match the running containers.",
        Check::Converged(check_state_matches_containers);
    NO_ORPHANS = "no orphaned containers",
        "Once converged, no node has a container of an unknown task.", Check::Converged(check_no_orphans);
    CONVERGED = "converged",
        "Once converged, each slot of each service runs, has exhausted its restart policy, or reports why it is pending.",
        Check::Converged(check_converged);
    PENDING_FOR_A_REASON = "pending for a reason",
        "Once converged, a task waits for a node only if no node could take it.", Check::Converged(check_pending_tasks);
    DRAINED_IS_EMPTY = "drained is empty",
        "Once converged, nothing runs on a drained node that is ready.", Check::Converged(check_drained_nodes);
    HISTORY_IS_BOUNDED = "history is bounded",
        "Once converged, no slot retains more terminated tasks than the settings and its restart policy require.",
        Check::Converged(check_history_limit);
}

fn fail(text: String) -> CheckResult {
    Err(text)
}

fn check_states_move_forward(step: &Step<'_>) -> CheckResult {
    for after in step.after.tasks() {
        let Some(before) = step.before.task(after.id) else { continue };
        if after.observed < before.observed {
            return fail(format!("{} went from {} to {}", after.name(), before.observed, after.observed));
        }
        if before.observed.is_terminal() && after.observed != before.observed {
            return fail(format!(
                "{} left the terminal state {} for {}",
                after.name(),
                before.observed,
                after.observed
            ));
        }
        if after.desired < before.desired {
            return fail(format!(
                "the desired state of {} went from {} back to {}",
                after.name(),
                before.desired,
                after.desired
            ));
        }
        if before.node.is_some() && after.node != before.node {
            return fail(format!("{} changed its node", after.name()));
        }
    }
    Ok(())
}

fn check_placement(step: &Step<'_>) -> CheckResult {
    for change in &step.proposal.changes {
        let Change::Assign { task, node, .. } = change else { continue };
        // Within the same entry it may have been marked for removal, never forgotten.
        let (Some(task), Some(node)) = (step.after.task(*task), step.after.node(*node)) else { continue };
        if node.status != NodeStatus::Ready || node.availability != Availability::Active {
            return fail(format!(
                "{} was assigned to {}, which accepts no tasks",
                task.name(),
                node.hostname
            ));
        }
        if task.slot.node().is_some_and(|slot_node| slot_node != node.id) {
            return fail(format!("{} was assigned to {}", task.name(), node.hostname));
        }
        if let Some(unmet) = task.spec.placement.constraints.iter().find(|c| !meets(node, c)) {
            return fail(format!("{} was assigned to {} against {unmet:?}", task.name(), node.hostname));
        }
    }
    Ok(())
}

/// Deliberately reimplemented: a check that calls the code under test finds nothing.
fn meets(node: &Node, constraint: &Constraint) -> bool {
    let arch = |name: &str| match name.to_ascii_lowercase().as_str() {
        "amd64" | "x86-64" | "x86_64" => "x86_64".to_owned(),
        "arm64" | "aarch64" => "aarch64".to_owned(),
        other => other.to_owned(),
    };
    let matches_value = |value: &String| {
        let (actual, expected) = match &constraint.key {
            ConstraintKey::NodeId => (node.id.to_string(), value.clone()),
            ConstraintKey::Hostname => (node.hostname.clone(), value.clone()),
            ConstraintKey::Role => (node.role.to_string(), value.clone()),
            ConstraintKey::Label(key) => (node.labels.get(key).cloned().unwrap_or_default(), value.clone()),
            ConstraintKey::EngineLabel(key) => {
                (node.description.labels.get(key).cloned().unwrap_or_default(), value.clone())
            }
            ConstraintKey::PlatformOs => (node.description.os.clone(), value.clone()),
            ConstraintKey::PlatformArch => (arch(&node.description.arch), arch(value)),
        };
        actual.eq_ignore_ascii_case(&expected)
    };
    constraint.values.iter().any(matches_value) == (constraint.op == ConstraintOp::Equal)
}

fn check_one_desired_task(view: &ClusterView<'_>) -> CheckResult {
    let mut holders = BTreeMap::new();
    for task in view.state.tasks() {
        let running = task.is_live() && task.desired == Desired::Running;
        if !running || is_lost(view.state, task) || view.exempt_tasks.contains(&task.id) {
            continue;
        }
        if let Some(other) = holders.insert((task.service, task.slot), task.id)
            && !may_overlap(view.state, other, task.id)
        {
            return fail(format!("{} has two desired tasks: {other} and {}", task.name(), task.id));
        }
    }
    Ok(())
}

/// Whether two tasks may share a slot: one replaces the other, and their service uses a canary, or uses or has used
/// start-first order. The reason for the replacement (a spec change or a drained node) may have changed since.
fn may_overlap(state: &State, one: TaskId, other: TaskId) -> bool {
    let (Some(one), Some(_)) = (state.task(one), state.task(other)) else { return true };
    let Some(service) = state.service(one.service) else { return true };
    let specs = service.previous.iter().map(|revision| &revision.spec).chain([&service.spec]);
    let mut update_configs = specs.flat_map(|spec| [&spec.update, &spec.rollback]);
    service.spec.strategy.is_some_and(|it| it.canary.is_some())
        || update_configs.any(|config| config.order == UpdateOrder::StartFirst)
}

fn is_lost(state: &State, task: &Task) -> bool {
    task.node.is_some_and(|node| state.node(node).is_none_or(|node| node.status.is_lost()))
}

fn check_one_running_container(view: &ClusterView<'_>) -> CheckResult {
    let mut holders = BTreeMap::new();
    for container in view.containers {
        if !container.running || view.exempt_tasks.contains(&container.task) {
            continue;
        }
        if let Some(other) = holders.insert((container.service, container.slot), container.task)
            && !may_overlap(view.state, other, container.task)
        {
            return fail(format!(
                "slot {} of {} runs twice: {other} and {}",
                container.slot, container.service, container.task
            ));
        }
    }
    Ok(())
}

fn check_fencing(view: &ClusterView<'_>) -> CheckResult {
    let mut holders = BTreeMap::new();
    let member = |container: &&ContainerInfo| {
        view.state.node(container.node).is_some_and(|node| node.status != NodeStatus::Left)
    };
    for container in
        view.containers.iter().filter(|container| container.running && container.fenced).filter(member)
    {
        if let Some(other) = holders.insert((container.service, container.slot), container.task) {
            let (slot, service, task) = (container.slot, container.service, container.task);
            return fail(format!("fenced slot {slot} of {service} runs twice: {other} and {task}"));
        }
    }
    Ok(())
}

fn check_slots_reserved(step: &Step<'_>) -> CheckResult {
    for change in &step.proposal.changes {
        let Change::CreateTask(new) = change else { continue };
        let (Some(before), Some(after)) = (step.before.service(new.service), step.after.service(new.service))
        else {
            continue;
        };
        let reserves_slots = [before, after]
            .iter()
            .all(|service| service.spec.task.on_node_loss.is_some_and(|loss| loss != OnNodeLoss::Replace));
        let kept = |state: &State, task: &Task| {
            let node = task.node.and_then(|node| state.node(node));
            task.is_live()
                && task.desired == Desired::Running
                && task.spec_version == new.spec_version
                && node.is_some_and(|node| {
                    node.status == NodeStatus::Down && node.availability != Availability::Drain
                })
        };
        let kept = |task: &&std::sync::Arc<Task>| {
            task.slot == new.slot
                && kept(step.before, task)
                && step.after.task(task.id).is_some_and(|task| kept(step.after, task))
        };
        if let Some(task) = step.before.tasks_of(new.service).find(kept).filter(|_| reserves_slots) {
            return fail(format!("{} is replaced, though {} still reserves the slot", task.name(), task.id));
        }
    }
    Ok(())
}

fn reserved(state: &State, node: NodeId) -> Resources {
    state.tasks_on(node).filter(|task| task.is_live()).fold(Resources::default(), |sum, task| {
        let reservations = task.spec.resources.reservations;
        Resources {
            nano_cpus: sum.nano_cpus + reservations.nano_cpus,
            memory_bytes: sum.memory_bytes + reservations.memory_bytes,
        }
    })
}

fn check_capacity(state: &State) -> CheckResult {
    for node in state.nodes() {
        let (used, capacity) = (reserved(state, node.id), node.description.capacity);
        if used.nano_cpus > capacity.nano_cpus || used.memory_bytes > capacity.memory_bytes {
            return fail(format!("{} has {capacity:?}, of which {used:?} are reserved", node.hostname));
        }
    }
    Ok(())
}

fn check_addresses(state: &State) -> CheckResult {
    let mut allocated: BTreeSet<(NetworkId, Ipv4Addr)> = BTreeSet::new();
    let tasks = state.tasks().filter(|task| task.is_live());
    let of_tasks =
        tasks.flat_map(|task| task.addresses.iter().map(|(network, at)| (*network, *at, task.name())));
    let of_services = state.services().flat_map(|service| {
        service.endpoint.all_vips().map(|(network, at)| (*network, *at, service.spec.name.clone()))
    });
    let of_gateways =
        state.gateway_addresses().map(|(node, network, at)| (network, at, format!("the gateway of {node}")));
    for (network, address, holder) in of_tasks.chain(of_services).chain(of_gateways) {
        if !allocated.insert((network, address)) {
            return fail(format!("{address} of network {network} is held twice, once by {holder}"));
        }
        let Some(network) = state.network(network) else {
            return fail(format!("{holder} has {address} on a network that is gone"));
        };
        let last = network.subnet.nth_address(network.subnet.size() - 1);
        let is_reserved =
            address == network.gateway || address == network.subnet.base() || Some(address) == last;
        if !network.subnet.contains(address) || is_reserved {
            return fail(format!("{holder} has {address} on {} ({})", network.name, network.subnet));
        }
    }
    Ok(())
}

fn check_ports(state: &State) -> CheckResult {
    let mut ingress_ports: BTreeMap<(u16, Protocol), ServiceId> = BTreeMap::new();
    for service in state.services() {
        for port in service.endpoint.ports.iter().filter(|port| port.mode == PortMode::Ingress) {
            if ingress_ports.insert((port.published, port.protocol), service.id).is_some() {
                return fail(format!(
                    "port {} is published twice, once by {}",
                    port.published, service.spec.name
                ));
            }
        }
    }
    Ok(())
}

fn check_networks(state: &State) -> CheckResult {
    let networks: Vec<_> = state.networks().collect();
    for (position, network) in networks.iter().enumerate() {
        let clash = |other: &&std::sync::Arc<rswarm_control::model::Network>| {
            other.subnet.overlaps(network.subnet) || other.vni == network.vni || other.name == network.name
        };
        if let Some(other) = networks[..position].iter().find(|other| clash(other)) {
            return fail(format!("{} and {} share a subnet, a VNI or a name", network.name, other.name));
        }
    }
    Ok(())
}

fn check_routes(state: &State) -> CheckResult {
    // One table of each kind is enough: they differ only in what they omit.
    let Some(node) = state.nodes().nth(state.applied_index() as usize % state.nodes().count().max(1)) else {
        return Ok(());
    };
    let table = endpoints::table_for_node(state, node.id);
    let of_networks = table.networks.values().flat_map(|network| {
        let backends = network.services.iter().flat_map(|service| &service.backends);
        backends.map(|backend| (network.network.vni, backend))
    });
    let of_ports =
        table.ports.iter().flat_map(|port| port.backends.iter().map(|backend| (port.vni, backend)));
    for (vni, backend) in of_networks.chain(of_ports) {
        let network = state.networks().find(|network| network.vni == vni);
        let owner = network.and_then(|network| state.address_owner(network.id, backend.address));
        let task = match owner {
            Some(Owner::Task(task)) => state.task(task),
            Some(Owner::Service(_) | Owner::Gateway(_)) | None => None,
        };
        let Some(task) = task else {
            return fail(format!(
                "{} routes to {}, which belongs to no task",
                node.hostname, backend.address
            ));
        };
        let is_unavailable = backend.node != node.id && is_lost(state, task);
        let is_healthy =
            matches!(task.status.health, Health::Unchecked | Health::Healthy) && !task.status.unready;
        if !is_healthy {
            return fail(format!(
                "{} routes to {}, which is unhealthy or not ready",
                node.hostname,
                task.name()
            ));
        }
        if task.observed != Observed::Running
            || !task.is_wanted()
            || task.node != Some(backend.node)
            || is_unavailable
        {
            return fail(format!("{} routes to {}", node.hostname, task.name()));
        }
    }
    Ok(())
}

fn check_routed_only_when_healthy(view: &ClusterView<'_>) -> CheckResult {
    for container in view.containers.iter().filter(|container| container.running && !container.was_healthy) {
        let Some(service) = view.state.service(container.service) else { continue };
        if endpoints::routable_tasks(view.state, service, container.node)
            .iter()
            .any(|task| task.id == container.task)
        {
            return fail(format!("{} receives traffic but has never passed a probe", container.task));
        }
    }
    Ok(())
}

fn check_state_matches_containers(view: &ClusterView<'_>) -> CheckResult {
    let is_on_ready_node = |task: &&std::sync::Arc<Task>| {
        task.node.and_then(|node| view.state.node(node)).is_some_and(|node| node.status == NodeStatus::Ready)
    };
    let recorded: BTreeSet<TaskId> = view
        .state
        .tasks()
        .filter(|task| matches!(task.observed, Observed::Running | Observed::Starting))
        .filter(is_on_ready_node)
        .map(|task| task.id)
        .collect();
    let actual_containers: BTreeSet<TaskId> = view
        .containers
        .iter()
        .filter(|container| container.running)
        .map(|container| container.task)
        .collect();
    let is_stable = |task: &TaskId| {
        let service = view.state.task(*task).map(|task| task.service);
        service.is_none_or(|service| !view.failing_services.contains(&service))
    };
    match recorded.symmetric_difference(&actual_containers).find(|task| is_stable(task)) {
        None => Ok(()),
        Some(task) if actual_containers.contains(task) => {
            fail(format!("{task} is running but is not recorded as running"))
        }
        Some(task) => fail(format!("{task} is recorded as running but is not running")),
    }
}

fn check_no_orphans(view: &ClusterView<'_>) -> CheckResult {
    match view.containers.iter().find(|container| view.state.task(container.task).is_none()) {
        None => Ok(()),
        Some(container) => {
            fail(format!("node {} holds a container of the unknown task {}", container.node, container.task))
        }
    }
}

fn check_converged(view: &ClusterView<'_>) -> CheckResult {
    let state = view.state;
    for service in state.services().filter(|service| !view.failing_services.contains(&service.id)) {
        let name = &service.spec.name;
        if service.held {
            check_blocked_service(state, service)?;
            continue;
        }
        let mut slots: BTreeMap<_, Vec<&std::sync::Arc<Task>>> = BTreeMap::new();
        for task in state.tasks_of(service.id).filter(|task| task.desired != Desired::Remove) {
            slots.entry(task.slot).or_default().push(task);
        }
        match service.effective_mode() {
            Mode::Replicated { replicas }
                if slots.len() < replicas as usize && awaits_predecessor(state, service, &slots) => {}
            Mode::Replicated { replicas } if slots.len() != replicas as usize => {
                return fail(format!("{name} has {} slots, not {replicas}", slots.len()));
            }
            Mode::Replicated { .. } => {}
            Mode::ReplicatedJob { .. } | Mode::GlobalJob { .. } => {
                check_job_converged(state, service, &slots)?;
                continue;
            }
            Mode::Global => {
                if let Some(node) =
                    state.nodes().find(|n| is_eligible(n, service) && !slots.contains_key(&Slot::Node(n.id)))
                {
                    return fail(format!("{name} has no slot on {}", node.hostname));
                }
                // A task may keep running on a node where it could not start, but is not required to.
                slots.retain(|slot, _| {
                    slot.node().and_then(|n| state.node(n)).is_some_and(|n| is_eligible(n, service))
                });
            }
        }
        for (slot, mut tasks) in slots {
            tasks.sort_by_key(|task| task.meta.number);
            let is_active = |task: &Task| !is_lost(state, task) && task.is_live() && task.is_wanted();
            let runs = tasks.iter().any(|task| is_active(task) && task.observed == Observed::Running);
            let has_pending =
                tasks.iter().any(|task| is_active(task) && task.node.is_none() && !task.note.is_empty());
            let policy = &service.spec.task.restart;
            let restarts_exhausted = tasks.iter().all(|task| !task.is_live())
                && (policy.condition != RestartCondition::Any || policy.max_attempts.is_some());
            if !(runs || has_pending || restarts_exhausted) {
                let last = tasks.last().map(|task| (task.observed, task.desired, task.start_at));
                return fail(format!("{name}.{slot} is not running and reports no reason: {last:?}"));
            }
        }
    }
    for task in state.tasks().filter(|task| state.service(task.service).is_none()) {
        if !is_lost(state, task) {
            return fail(format!("{} outlives its removed service: {}", task.name(), task.observed));
        }
    }
    Ok(())
}

/// Whether the first missing slot of an ordered service has to wait, because the slot before it does not serve. That
/// slot must still report why.
fn awaits_predecessor(
    state: &State,
    service: &Service,
    slots: &BTreeMap<Slot, Vec<&std::sync::Arc<Task>>>,
) -> bool {
    let Some(ordering) = service.ordering().filter(|ordering| !ordering.parallel) else { return false };
    let predecessor = (ordering.first_slot..).map_while(|number| slots.get(&Slot::Replica(number))).last();
    let serves = |task: &Task| task.is_wanted() && task.is_serving() && !is_lost(state, task);
    predecessor.is_some_and(|tasks| !tasks.iter().any(|task| serves(task)))
}

/// Checks that a job has finished, or that each remaining slot is running, waiting for a reason, or abandoned.
fn check_job_converged(
    state: &State,
    service: &Service,
    slots: &BTreeMap<Slot, Vec<&std::sync::Arc<Task>>>,
) -> CheckResult {
    let name = &service.spec.name;
    let has_completed =
        |tasks: &Vec<&std::sync::Arc<Task>>| tasks.iter().any(|task| task.observed == Observed::Completed);
    let is_active = |task: &Task| task.is_live() && task.is_wanted() && !is_lost(state, task);
    let mut idle =
        slots.values().filter(|tasks| !has_completed(tasks) && !tasks.iter().any(|task| is_active(task)));
    if service.expired_at.is_some() {
        let runs = slots.values().flatten().find(|task| is_active(task));
        return runs.map_or(Ok(()), |task| fail(format!("{} outlives its job's deadline", task.name())));
    }
    let complete = match service.spec.mode {
        Mode::ReplicatedJob { completions, .. } => slots.len() == completions as usize,
        _ => state.nodes().all(|n| !is_eligible(n, service) || slots.contains_key(&Slot::Node(n.id))),
    };
    let has_deadline = !service.spec.mode.deadline().is_zero();
    if has_deadline && !slots.values().all(has_completed) {
        return fail(format!("{name} is not over yet, and its deadline is still to come"));
    }
    let active = slots.values().any(|tasks| tasks.iter().any(|task| is_active(task)));
    if !complete && !active && !has_deadline {
        return fail(format!("{name} has {} slots, and no task is active", slots.len()));
    }
    let policy = &service.spec.task.restart;
    let may_give_up = policy.condition == RestartCondition::None || policy.max_attempts.is_some();
    let is_unavailable = |tasks: &Vec<&std::sync::Arc<Task>>| {
        let node = tasks.first().and_then(|task| task.slot.node()).and_then(|node| state.node(node));
        node.is_some_and(|node| !is_eligible(node, service))
    };
    match idle.find(|tasks| !may_give_up && !is_unavailable(tasks)) {
        None => Ok(()),
        Some(tasks) => fail(format!("{name} does not restart slot {:?}", tasks.last().map(|task| task.slot))),
    }
}

/// Checks that a prepared task is not started in a job's slot that has completed.
fn check_completed_slot_stays_idle(state: &State, started: TaskId) -> CheckResult {
    let Some(task) = state.task(started) else { return Ok(()) };
    let is_job = state.service(task.service).is_some_and(|service| service.spec.mode.is_job());
    let has_completed_slot = |other: &Task| {
        (other.slot, other.spec_version) == (task.slot, task.spec_version)
            && other.observed == Observed::Completed
            && other.desired != Desired::Remove
    };
    match is_job && state.tasks_of(task.service).any(|other| has_completed_slot(other)) {
        true => fail(format!("{} is started again", task.name())),
        false => Ok(()),
    }
}

fn check_jobs_not_rerun(step: &Step<'_>) -> CheckResult {
    for change in &step.proposal.changes {
        if let Change::SetDesired { task, desired: Desired::Running } = change {
            check_completed_slot_stays_idle(step.before, *task)?;
        }
        let Change::CreateTask(new) = change else { continue };
        let Some(service) = step.after.service(new.service).filter(|service| service.spec.mode.is_job())
        else {
            continue;
        };
        let of_run = |state: &State| {
            let tasks = state.tasks_of(new.service).filter(|task| task.spec_version == new.spec_version);
            tasks.filter(|task| task.desired != Desired::Remove).cloned().collect::<Vec<_>>()
        };
        let is_completed =
            |task: &std::sync::Arc<Task>| task.slot == new.slot && task.observed == Observed::Completed;
        // A task may complete while the plan that stops it is in flight. Its replacement then must not start.
        let known = if new.desired == Desired::Ready { step.planned_from } else { step.before };
        if of_run(known).iter().any(is_completed) {
            return fail(format!("{}.{} is run again", service.spec.name, new.slot));
        }
        let active = |state: &State| {
            let live = of_run(state).into_iter().filter(|task| task.is_live() && task.is_wanted());
            live.filter(|task| !is_lost(state, task)).map(|task| task.slot).collect::<BTreeSet<_>>().len()
        };
        let (before, after) = (active(step.before), active(step.after));
        if let Mode::ReplicatedJob { max_concurrent: max @ 1.., .. } = service.spec.mode
            && after > before
            && after > max as usize
        {
            return fail(format!(
                "{after} tasks of {} are active, but the limit is {max}",
                service.spec.name
            ));
        }
    }
    Ok(())
}

fn check_dependency_wait(step: &Step<'_>) -> CheckResult {
    for service in step.after.services().filter(|service| service.held) {
        let name = &service.spec.name;
        if step.before.service(service.id).is_some_and(|before| !before.held) {
            return fail(format!("{name} waits again"));
        }
        if let Some(task) = step.after.tasks_of(service.id).next() {
            return fail(format!("{name} waits for others, and has {}", task.name()));
        }
    }
    Ok(())
}

/// Checks that a service waits only while one of its dependencies is not fully running.
fn check_blocked_service(state: &State, service: &Service) -> CheckResult {
    let runs = |name: &str| {
        let other =
            state.service_by_name(name).filter(|other| !is_deployment_incomplete(state, service, other))?;
        let tasks = state.tasks_of(other.id).filter(|task| task.is_serving() && task.is_wanted());
        let slots: BTreeSet<Slot> =
            tasks.filter(|task| !is_lost(state, task)).map(|task| task.slot).collect();
        Some(slots.len() >= other.effective_mode().replicas()? as usize)
    };
    let mut dependencies = service.spec.depends_on.iter();
    match dependencies.all(|(name, condition)| *condition != Condition::Completed && runs(name) == Some(true))
    {
        true => fail(format!("{} is blocked although all its dependencies are running", service.spec.name)),
        false => Ok(()),
    }
}

/// Whether a dependency in the same stack does not run the spec that the deployment declared: its update has not
/// finished, or it was rolled back after the waiting service was deployed.
fn is_deployment_incomplete(state: &State, waiting: &Service, dependency: &Service) -> bool {
    let declarations = waiting.declaration.as_ref().zip(dependency.declaration.as_ref());
    let is_in_one_stack = declarations.is_some_and(|(one, other)| one.owner == other.owner);
    let is_rolled_back = dependency.rollout.index > waiting.rollout.index
        && dependency.update_status.as_ref().is_some_and(|status| status.state.is_rollback());
    let is_outdated = |task: &Task| task.is_live() && task.is_wanted() && task.spec != dependency.spec.task;
    let has_outdated_task = state.tasks_of(dependency.id).any(|task| is_outdated(task));
    is_in_one_stack && (is_rolled_back || has_outdated_task || dependency.pending.is_some())
}

fn check_failures_stop_updates(step: &Step<'_>) -> CheckResult {
    // A failure that is reported while a plan is in flight stops only the next plan.
    let before = step.planned_from;
    for change in &step.proposal.changes {
        let Change::CreateTask(new) = change else { continue };
        let Some(service) = before.service(new.service) else { continue };
        let Some(status) = service.update_status.as_ref().filter(|status| status.state.is_in_progress())
        else {
            continue;
        };
        let config = if status.state.is_rollback() { &service.spec.rollback } else { &service.spec.update };
        if config.failure_action == FailureAction::Continue || new.spec_version != service.spec_version {
            continue;
        }
        // What is replaced because of the update, and not because its node is lost, drained or changed.
        let replaced = before.tasks_of(service.id).any(|task| {
            let node = task.node.and_then(|node| before.node(node));
            task.slot == new.slot
                && task.spec_version != service.spec_version
                && task.is_live()
                && task.is_wanted()
                && node.is_some_and(|node| is_eligible(node, service))
        });
        let mut touched: BTreeMap<Slot, bool> = BTreeMap::new();
        for task in before.tasks_of(service.id).filter(|task| task.desired != Desired::Remove) {
            let is_new = task.spec_version == service.spec_version && task.meta.created_at >= status.since;
            let has_exited =
                matches!(task.observed, Observed::Completed | Observed::Failed | Observed::Rejected);
            let run_time = task.status.running_at.map(|started_at| task.status.at.since(started_at));
            let failed = is_new && has_exited && run_time.is_none_or(|run_time| run_time < config.monitor);
            let outdated = task.is_live() && task.spec_version != service.spec_version;
            if is_new || outdated {
                *touched.entry(task.slot).or_default() |= failed;
            }
        }
        let failures = touched.values().filter(|failed| **failed).count();
        if replaced && failures * 1000 > touched.len() * usize::from(config.max_failure_permille) {
            let slot_count = touched.len();
            return fail(format!(
                "{} keeps updating with {failures} failures in {slot_count} slots",
                service.spec.name
            ));
        }
    }
    Ok(())
}

/// Whether a global service is to have a task on a node.
fn is_eligible(node: &Node, service: &Service) -> bool {
    node.status == NodeStatus::Ready
        && node.availability == Availability::Active
        && !rules::is_tainted(node, &service.spec.task.placement, &[Effect::NoExecute, Effect::NoSchedule])
        && service.spec.task.placement.constraints.iter().all(|constraint| meets(node, constraint))
}

fn check_pending_tasks(view: &ClusterView<'_>) -> CheckResult {
    let state = view.state;
    let host_ports = |task: &Task| -> BTreeSet<(u16, Protocol)> {
        let service = state.service(task.service);
        let ports = service.into_iter().flat_map(|service| &service.endpoint.ports);
        ports.filter(|port| port.mode == PortMode::Host).map(|port| (port.published, port.protocol)).collect()
    };
    let is_pending = |task: &&std::sync::Arc<Task>| task.observed == Observed::Pending && task.is_wanted();
    for task in state.tasks().filter(|task| is_pending(task) && !rules::has_affinity_rules(state, task)) {
        let (requested, ports) = (task.spec.resources.reservations, host_ports(task));
        let fits = |node: &&std::sync::Arc<Node>| {
            let (used, capacity) = (reserved(state, node.id), node.description.capacity);
            node.status == NodeStatus::Ready
                && node.availability == Availability::Active
                && task.slot.node().is_none_or(|slot_node| slot_node == node.id)
                && rules::allows_placement(state, node, task)
                && task.spec.placement.constraints.iter().all(|constraint| meets(node, constraint))
                && used.nano_cpus + requested.nano_cpus <= capacity.nano_cpus
                && used.memory_bytes + requested.memory_bytes <= capacity.memory_bytes
                && state.tasks_on(node.id).filter(|t| t.is_live()).all(|t| host_ports(t).is_disjoint(&ports))
        };
        if let Some(node) = state.nodes().find(fits) {
            return fail(format!(
                "{} waits ({}), though {} could take it",
                task.name(),
                task.note,
                node.hostname
            ));
        }
    }
    Ok(())
}

fn check_drained_nodes(view: &ClusterView<'_>) -> CheckResult {
    // A task that cannot be scheduled elsewhere blocks the other tasks of its service.
    let is_blocked = |service| {
        view.state.tasks_of(service).any(|task| task.is_live() && task.is_wanted() && !task.note.is_empty())
    };
    let runs = |container: &&ContainerInfo| {
        container.running
            && !is_blocked(container.service)
            && !view.failing_services.contains(&container.service)
    };
    for container in view.containers.iter().filter(runs) {
        let node = view.state.node(container.node);
        if node.is_some_and(|n| n.availability == Availability::Drain && n.status == NodeStatus::Ready) {
            return fail(format!("{} runs on node {}, which is drained", container.task, container.node));
        }
    }
    Ok(())
}

fn check_history_limit(view: &ClusterView<'_>) -> CheckResult {
    let limit = view.state.cluster().map_or(0, |cluster| cluster.settings.task_history_limit);
    let mut finished_counts: BTreeMap<_, u32> = BTreeMap::new();
    for task in view.state.tasks().filter(|task| !task.is_live()) {
        let policy = &task.spec.restart;
        let restart_history =
            policy.max_attempts.filter(|_| !policy.window.is_zero()).map_or(0, |max| max + 1);
        let count = finished_counts.entry((task.service, task.slot)).or_default();
        *count += 1;
        if *count > limit.max(restart_history).max(1) {
            return fail(format!("{} terminated tasks of {} are retained", count, task.name()));
        }
    }
    Ok(())
}
