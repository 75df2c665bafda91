//! The invariants of every cluster, simulated or real, each with a one-sentence description.
//!
//! Safety is checked after every step, and convergence once faults have stopped and the cluster has had time to
//! settle. Invariants that only an observer of the individual steps can check are marked [`Check::Harness`]: the
//! harness that runs the cluster reports violations under the name defined here.

mod certificates;
mod converged;
mod dependencies;
mod file_objects;
mod jobs;
mod network;
mod placement;
mod rules;
mod schedules;
mod slots;
mod updates;

pub(crate) use certificates::has_gateway;

use rswarm_control::model::Task;
use rswarm_control::{NodeId, Proposal, ServiceId, State, TaskId};
use std::collections::BTreeSet;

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
        "The observed and the desired state of a task only move forward.",
        Check::Step(slots::check_states_move_forward);
    PLACEMENT_IS_VALID = "placement is valid",
        "A task is assigned only to a node that is ready, active and meets its constraints, and to its own if it has one.",
        Check::Step(placement::check_placement);
    PLACEMENT_RULES_HOLD = "placement rules hold",
        "No assignment violates a taint, the limit of replicas per node or an anti-affinity rule.",
        Check::Step(rules::check_colocation);
    ONE_DESIRED_TASK = "one desired task",
        "A slot has at most one live task whose desired state is running, unless a node is or was lost.",
        Check::Containers(slots::check_one_desired_task);
    ONE_RUNNING_CONTAINER = "one container runs",
        "A slot has at most one running container, unless a node was marked down.",
        Check::Containers(slots::check_one_running_container);
    FENCED_RUNS_ONCE = "fenced runs once",
        "A slot has at most one running container of tasks that are fenced, unless a node was removed.",
        Check::Containers(slots::check_fencing);
    SLOTS_STAY_RESERVED = "slots stay reserved",
        "A slot whose task waits for its lost node, or has not certainly stopped there, gets no replacement.",
        Check::Step(slots::check_slots_reserved);
    WITHIN_CAPACITY = "within capacity",
        "The reservations of a node's live tasks do not exceed its capacity.", Check::State(placement::check_capacity);
    RESOURCES_CLAIMED_ONCE = "resources claimed once",
        "No generic resource is overcommitted, and no named resource is assigned twice.",
        Check::State(rules::check_generic_resources);
    PAYLOADS_EXIST = "payloads exist",
        "Every payload that a version, a service, a revision, a release or a live task references exists.",
        Check::State(file_objects::check_payloads_exist);
    PAYLOADS_ARE_DELIVERED = "payloads are delivered",
        "A node's assignment names the secrets, configs and credentials that its live tasks and its gateway need, and no others.",
        Check::State(file_objects::check_payloads_delivered);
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
        "An address of a network has one holder and lies in the network's subnet.",
        Check::State(network::check_addresses);
    PORTS_UNIQUE = "ports unique",
        "A port published on every node belongs to one service; one on a task's node to one task there.",
        Check::State(network::check_ports);
    NETWORKS_DISJOINT = "networks are disjoint",
        "No two networks share a subnet, a VNI or a name.", Check::State(network::check_networks);
    BACKENDS_ARE_VALID = "backends are valid",
        "Every backend is a desired, running, healthy and ready task on a node that is not marked down.",
        Check::State(network::check_routes);
    ROUTED_WHEN_HEALTHY = "routed only when healthy",
        "No traffic is routed to a container that has never passed a probe.",
        Check::Containers(network::check_routed_only_when_healthy);
    NOT_RUN_AGAIN = "jobs are not rerun",
        "A completed slot of a job is not run again, and a job stays within its concurrency limit.",
        Check::Step(jobs::check_jobs_not_rerun);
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
        Check::Step(dependencies::check_dependency_wait);
    FAILURES_STOP = "failures stop updates",
        "An update with more failures than it allows replaces no further slot.",
        Check::Step(updates::check_failures_stop_updates);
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
    QUORUM_IS_KEPT = "quorum is kept",
        "No accepted request leaves managers of which no majority works, if one did before.", Check::Harness;
    NOTHING_PANICS = "nothing panics", "No decision panics, whatever happened before it.", Check::Harness;
    CONVERGES_IN_TIME = "converges in time",
        "After faults have ended the cluster converges in bounded time.", Check::Harness;
    IDLE_WRITES_NOTHING = "no writes when idle", "A converged cluster proposes nothing.", Check::Harness;
    REPLACED_IN_TIME = "replaced in time",
        "Tasks of an unresponsive node are replaced within 3 s (4 s for the leader), plus their start time.",
        Check::Harness;
    STATE_MATCHES_CONTAINERS = "state matches containers",
        "Once converged, the tasks recorded as running match the running containers.",
        Check::Converged(converged::check_state_matches_containers);
    NO_ORPHANS = "no orphaned containers",
        "Once converged, no node has a container of an unknown task.", Check::Converged(converged::check_no_orphans);
    CONVERGED = "converged",
        "Once converged, each slot of each service runs, has exhausted its restart policy, or reports why it is pending.",
        Check::Converged(converged::check_converged);
    PENDING_FOR_A_REASON = "pending for a reason",
        "Once converged, a task waits for a node only if no node could take it.",
        Check::Converged(placement::check_pending_tasks);
    DRAINED_IS_EMPTY = "drained is empty",
        "Once converged, nothing runs on a drained node that is ready, unless its replacement cannot run.",
        Check::Converged(placement::check_drained_nodes);
    HISTORY_IS_BOUNDED = "history is bounded",
        "Once converged, no slot retains more terminated tasks than the settings, its restart policy and its next task require.",
        Check::Converged(converged::check_history_limit);
}

fn fail(text: String) -> CheckResult {
    Err(text)
}

fn is_lost(state: &State, task: &Task) -> bool {
    task.node.is_some_and(|node| state.node(node).is_none_or(|node| node.status.is_lost()))
}
