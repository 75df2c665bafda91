//! Cluster metrics. By default only the leader exports them, so that sums over all nodes count nothing twice.

use super::text::{Kind, Labels, TextEncoder};
use super::{namespaces, schedules};
use rswarm_client::BackupPolicies;
use rswarm_control::model::legacy;
use rswarm_control::model::{CronJob, PendingReason};
use rswarm_control::report::problems::Kind as Problem;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::{Desired, Health, NodeStatus, Observed, UpdateState};
use std::collections::BTreeMap;

/// The objects of the cluster, as its leader knows them.
#[derive(Clone, Debug, Default)]
pub(super) struct Cluster {
    /// The cluster status, including current problems.
    pub(super) status: pb::StatusResponse,
    pub(super) services: pb::ListServicesResponse,
    pub(super) tasks: Vec<pb::Task>,
    pub(super) syncs: Vec<rswarm_control::model::GitSync>,
    pub(super) cron_jobs: Vec<CronJob>,
    pub(super) backups: BackupPolicies,
    pub(super) namespaces: Vec<pb::NamespaceStatus>,
}

/// A service's tasks whose desired state is running, counted by state.
#[derive(Clone, Copy, Debug, Default)]
struct TaskCounts {
    ready: u32,
    starting: u32,
    pending: u32,
    /// When the oldest pending task started waiting for a node, and why it is pending.
    oldest_pending: Option<(u64, Option<PendingReason>)>,
}

pub(super) fn is_leader(status: &pb::StatusResponse) -> bool {
    status.role() == pb::Role::Manager && status.quorum && status.leader_id == status.node_id
}

/// Adds the node's identity metrics and, on a manager, its Raft metrics.
pub(super) fn add_membership_metrics(text: &mut TextEncoder, status: &pb::StatusResponse, hostname: &str) {
    if status.node_id.is_empty() {
        return;
    }
    // Dashboards join this metric with others to show names instead of IDs.
    let labels = Labels::single("node_id", &status.node_id)
        .with("container_label_com_docker_swarm_node_id", &status.node_id)
        .with("node_name", hostname);
    text.add(Kind::Gauge, "node_meta", "The node's ID and name.", [(labels, 1.0)]);
    let labels = Labels::single("node_id", &status.node_id).with("swarm_id", &status.cluster_id);
    text.add(Kind::Gauge, "swarm_node_info", "The node ID and the cluster ID.", [(labels, 1.0)]);
    if status.role() != pb::Role::Manager {
        return;
    }
    let leader_gauge = f64::from(u8::from(is_leader(status)));
    for (name, help, value) in [
        ("swarm_manager_leader", "Whether this manager is the leader.", leader_gauge),
        ("rswarm_raft_leader", "Whether this manager is the leader.", leader_gauge),
        ("rswarm_raft_term", "Current Raft term.", status.term as f64),
        ("rswarm_raft_applied_index", "Index of the last applied Raft log entry.", status.applied as f64),
    ] {
        text.add_one(Kind::Gauge, name, help, value);
    }
}

pub(super) fn add_has_leader(text: &mut TextEncoder, has_leader: bool) {
    let value = f64::from(u8::from(has_leader));
    text.add_one(Kind::Gauge, "rswarm_cluster_has_leader", "Whether a leader is reachable.", value);
}

impl Cluster {
    /// Adds the metrics of services, nodes and problems.
    pub(super) fn add(&self, text: &mut TextEncoder, now_ms: u64) {
        add_has_leader(text, true);
        self.add_services(text, now_ms);
        self.add_nodes(text);
        super::autoscale::add(text, &self.services.services);
        super::syncs::add(text, &self.syncs);
        schedules::add_cron_jobs(text, &self.cron_jobs);
        schedules::add_backups(text, &self.backups);
        namespaces::add_quotas(text, &self.namespaces);
        let counts = &self.status.problem_counts;
        let problems = Problem::ALL.iter().map(|kind| {
            let count = counts.get(kind.word()).copied().unwrap_or_default();
            (Labels::single("kind", kind.word()), f64::from(count))
        });
        text.add(Kind::Gauge, "rswarm_problems", "Problems by kind, as rswarm status shows them.", problems);
    }

    /// Iterates over the services as (name, service, task counts).
    fn services(&self) -> impl Iterator<Item = (&str, &pb::Service, pb::ServiceStatus)> {
        let services = self.services.services.iter().zip(&self.services.statuses);
        services.filter_map(|(service, status)| {
            let name = service.spec.as_ref()?.name.as_str();
            Some((name, service, *status))
        })
    }

    /// Each service's name, with its number of tasks in each state.
    pub(super) fn service_tasks(&self) -> Vec<(&str, [(&'static str, u32); 5])> {
        let tasks = count_tasks_by_service(&self.tasks);
        let states = self.services().map(|(name, service, status)| {
            let counts = tasks.get(service.id.as_str()).copied().unwrap_or_default();
            let TaskCounts { ready, starting, pending, .. } = counts;
            let states = [
                ("desired", status.desired),
                ("running", status.running),
                ("ready", ready),
                ("starting", starting),
                ("pending", pending),
            ];
            (name, states)
        });
        states.collect()
    }

    fn add_services(&self, text: &mut TextEncoder, now_ms: u64) {
        let tasks = count_tasks_by_service(&self.tasks);
        let states = self.service_tasks().into_iter().flat_map(|(name, states)| {
            states.map(|(state, count)| {
                (Labels::single("service", name).with("state", state), f64::from(count))
            })
        });
        text.add(Kind::Gauge, "rswarm_service_tasks", "Tasks of each service by state.", states);
        let pending_ages = self.services().map(|(name, service, _)| {
            let waiting = tasks.get(service.id.as_str()).and_then(|tasks| tasks.oldest_pending);
            let waits_ms = waiting.map_or(0, |(since_ms, _)| now_ms.saturating_sub(since_ms));
            let mut labels = Labels::single("service", name);
            // The `reason` label is absent until the scheduler has tried to place the task.
            if let Some((_, Some(reason))) = waiting {
                labels = labels.with("reason", reason.word());
            }
            (labels, waits_ms as f64 / 1e3)
        });
        let help = "Age of the oldest unscheduled task.";
        text.add(Kind::Gauge, "rswarm_service_waiting_seconds", help, pending_ages);
        let updates = self.services().map(|(name, service, _)| {
            let state =
                service.update_status.as_ref().map_or(UpdateState::Unspecified, |update| update.state());
            (Labels::single("service", name).with("state", update_state_label(state)), 1.0)
        });
        text.add(Kind::Gauge, "rswarm_service_update", "The state of each service's last update.", updates);
        let canaries = self.services().filter_map(|(name, service, _)| {
            let canary = service.update_status.as_ref()?.canary.as_ref()?;
            let weight = f64::from(canary.config.as_ref()?.weight) / 100.0;
            let (phase, weight) = match canary.phase() {
                pb::CanaryPhase::Starting => ("starting", weight),
                pb::CanaryPhase::Analyzing => ("analyzing", weight),
                pb::CanaryPhase::Inconclusive => ("inconclusive", weight),
                pb::CanaryPhase::Standby => ("standby", 1.0),
                pb::CanaryPhase::Promoted | pb::CanaryPhase::Unspecified => return None,
            };
            Some((Labels::single("service", name).with("phase", phase), weight))
        });
        text.add(Kind::Gauge, "rswarm_service_canary_ratio", "Each canary's share of the traffic.", canaries);
        let count = self.services.services.len() as f64;
        text.add_one(Kind::Untyped, "swarm_manager_services_total", "Services.", count);
        let mut states: BTreeMap<&str, u32> = BTreeMap::new();
        for task in &self.tasks {
            *states.entry(state_name(task.observed())).or_default() += 1;
        }
        let states =
            states.into_iter().map(|(state, count)| (Labels::single("state", state), f64::from(count)));
        text.add(
            Kind::Untyped,
            "swarm_manager_tasks_total",
            "Tasks by state, including stopped ones.",
            states,
        );
    }

    fn add_nodes(&self, text: &mut TextEncoder) {
        let nodes = &self.status.nodes;
        let up = nodes.iter().map(|node| {
            let is_up = node.status() == NodeStatus::Ready;
            (Labels::single("node", &node.hostname).with("node_id", &node.id), f64::from(u8::from(is_up)))
        });
        text.add(Kind::Gauge, "rswarm_node_up", "Whether each node is ready.", up);
        // Docker's state names.
        let states: [(&str, &[NodeStatus]); 4] = [
            ("ready", &[NodeStatus::Ready]),
            ("down", &[NodeStatus::Down, NodeStatus::Left]),
            ("disconnected", &[NodeStatus::Suspect]),
            ("unknown", &[NodeStatus::Unknown, NodeStatus::Unspecified]),
        ];
        let counts = states.map(|(word, states)| {
            let count = nodes.iter().filter(|node| states.contains(&node.status())).count();
            (Labels::single("state", word), count as f64)
        });
        text.add(Kind::Gauge, "swarm_manager_nodes", "Nodes by state.", counts);
    }
}

/// Why a task is pending; `None` until the scheduler has tried to place it.
fn pending_reason(task: &pb::Task) -> Option<PendingReason> {
    let stored = task.status.as_ref().and_then(|status| PendingReason::of(&status.pending_reason));
    stored.or_else(|| (!task.note.is_empty()).then(|| legacy::parse_pending_reason(&task.note)))
}

/// Counts the tasks whose desired state is running, per service ID.
fn count_tasks_by_service(all: &[pb::Task]) -> BTreeMap<&str, TaskCounts> {
    let mut services: BTreeMap<&str, TaskCounts> = BTreeMap::new();
    for task in all.iter().filter(|task| task.desired() == Desired::Running) {
        let tasks = services.entry(task.service.as_str()).or_default();
        match task.observed() {
            Observed::New | Observed::Pending => {
                tasks.pending += 1;
                let created_ms = task.meta.as_ref().map_or(u64::MAX, |meta| meta.created_at_ms);
                let this = (created_ms, pending_reason(task));
                tasks.oldest_pending = Some(tasks.oldest_pending.map_or(this, |oldest| oldest.min(this)));
            }
            Observed::Assigned
            | Observed::Accepted
            | Observed::Preparing
            | Observed::Ready
            | Observed::Starting => tasks.starting += 1,
            Observed::Running => tasks.ready += u32::from(is_ready(task)),
            Observed::Unspecified
            | Observed::Completed
            | Observed::Shutdown
            | Observed::Failed
            | Observed::Rejected
            | Observed::Orphaned => {}
        }
    }
    services
}

/// Whether a running task is ready for connections.
fn is_ready(task: &pb::Task) -> bool {
    let unhealthy = |status: &pb::TaskStatus| matches!(status.health(), Health::Starting | Health::Unhealthy);
    !task.status.as_ref().is_some_and(|status| status.unready || unhealthy(status))
}

fn update_state_label(state: UpdateState) -> &'static str {
    match state {
        UpdateState::Unspecified => "none",
        UpdateState::Updating | UpdateState::RollbackStarted => "updating",
        UpdateState::Paused | UpdateState::RollbackPaused => "paused",
        UpdateState::Completed => "done",
        UpdateState::RollbackCompleted => "rolled_back",
    }
}

/// The name of a task's state.
pub(super) fn state_name(state: Observed) -> &'static str {
    match state {
        Observed::Unspecified | Observed::New => "new",
        Observed::Pending => "pending",
        Observed::Assigned => "assigned",
        Observed::Accepted => "accepted",
        Observed::Preparing => "preparing",
        Observed::Ready => "ready",
        Observed::Starting => "starting",
        Observed::Running => "running",
        Observed::Completed => "complete",
        Observed::Shutdown => "shutdown",
        Observed::Failed => "failed",
        Observed::Rejected => "rejected",
        Observed::Orphaned => "orphaned",
    }
}
