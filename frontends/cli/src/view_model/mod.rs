//! The view model of the cluster for the web UI and the dashboard, built from the daemon's responses.
//!
//! A snapshot holds timestamps rather than ages, so that it changes only when the cluster does. Layout is left to each
//! UI.

mod events;
mod history;
mod node;
mod poll_interval;
mod schedules;
mod service;
mod task;
mod task_cache;

pub use events::{Event, EventFeed, EventPosition};
pub use history::{UsageSeries, fetch_usage_history};
pub use node::Node;
pub use schedules::{Backup, CronJob};
pub use service::{Service, ServiceUpdate};
pub use task::Task;
pub use task_cache::TaskCache;

use crate::service::hostnames::fetch_label_routes;
use crate::{Failure, pb};
use rswarm_client::{BackupPolicies, Client, SharedResponseAge, decode_all, decode_one};
use rswarm_control::model;
use rswarm_proto::convert::Tasks;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::Duration;
use task_cache::ChangedServices;

/// The age at which a manager's view of the cluster is shown as stale. A Raft follower normally hears from the leader
/// many times in this period.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// The responses from which a snapshot is built.
#[derive(Clone, Debug, Default)]
pub struct SnapshotResponses {
    /// The state of the daemon's node.
    pub status: pb::StatusResponse,
    /// All services.
    pub services: pb::ListServicesResponse,
    /// The routes from the services' Traefik labels.
    pub routes: Vec<pb::RouteStatus>,
    /// All tasks.
    pub tasks: pb::ListTasksResponse,
    /// All cron jobs.
    pub cron_jobs: Vec<model::CronJob>,
    /// The backup policies.
    pub backups: BackupPolicies,
    /// The time since the responding manager last confirmed that its state is current.
    pub staleness: Duration,
}

impl SnapshotResponses {
    /// Checks that the daemon can provide a snapshot of the cluster.
    ///
    /// # Errors
    /// If it does not respond, or its node is a worker, which knows only its own tasks.
    pub async fn require_manager(client: &mut Client) -> Result<(), Failure> {
        let status = client.brief_status().await?;
        if status.state() == pb::status_response::State::Active && status.role() == pb::Role::Worker {
            let failure = Failure::general("this node is a worker and can only see its own tasks");
            return Err(failure.with_help("run the command on a manager; `rswarm status` lists them"));
        }
        Ok(())
    }

    /// Fetches the data for a snapshot, storing the tasks in `cache` rather than in the result. `client` must have been
    /// created with `ages`, which enables stale reads and records their age.
    async fn fetch(
        client: &mut Client,
        ages: &SharedResponseAge,
        cache: &mut TaskCache,
        changed: ChangedServices,
    ) -> rswarm_client::Result<Self> {
        *ages.lock().unwrap_or_else(PoisonError::into_inner) = None;
        // Skip the spare capacity analysis: it is not shown, and takes seconds with a thousand nodes.
        let status = client.status_without_headroom().await?;
        if status.state() != pb::status_response::State::Active {
            *cache = TaskCache::default();
            return Ok(Self { status, ..Self::default() });
        }
        let brief_request = pb::ListServicesRequest { previous_max: Some(0), ..Default::default() };
        let services = client.control.list_services(brief_request).await?.into_inner();
        let routes = fetch_label_routes(client, &services.services).await;
        cache.refresh(client, changed).await?;
        // Ignore errors, because older daemons support neither cron jobs nor backups.
        let cron_jobs = client.cron_jobs().await.unwrap_or_default();
        let backups = client.backup_policies().await.unwrap_or_default();
        let age = *ages.lock().unwrap_or_else(PoisonError::into_inner);
        let unconfirmed = age.and_then(|age| age.staleness).unwrap_or_default();
        Ok(Self { status, services, routes, cron_jobs, backups, staleness: unconfirmed, ..Self::default() })
    }
}

/// The cluster at one point in time. Its maps are keyed by ID.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Snapshot {
    /// The cluster as a whole.
    pub cluster: Cluster,
    /// The cluster's problems, most severe first.
    pub problems: Vec<Problem>,
    /// The nodes.
    pub nodes: BTreeMap<String, Node>,
    /// The services.
    pub services: BTreeMap<String, Service>,
    /// The tasks that have not exited, and the last failed task of each slot.
    pub tasks: BTreeMap<String, Task>,
    /// The cron jobs, by name.
    pub cron_jobs: BTreeMap<String, CronJob>,
    /// The backups of the cluster and its volumes.
    pub backups: Vec<Backup>,
    /// The recent events, oldest first.
    pub events: BTreeMap<EventPosition, Event>,
}

/// An object's display status, which selects its color and symbol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DisplayStatus {
    /// The object has failed, or is not working correctly.
    Bad,
    /// The object is waiting for something else.
    Waiting,
    /// The object is being prepared, started, changed or stopped.
    Busy,
    /// The object is healthy.
    Good,
    /// The object has finished, or is intentionally out of service.
    #[default]
    Ended,
}

/// The cluster as a whole.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Cluster {
    /// The cluster's id.
    pub id: String,
    /// The hostname of the node that responded.
    pub node: String,
    /// The daemon version of the node that responded.
    pub version: String,
    /// The leader's hostname; empty if there is no leader.
    pub leader: String,
    /// When the leader was lost; 0 if there is one.
    pub leaderless_since_ms: u64,
    /// Whole seconds since the responding manager last confirmed that its state is current; 0 unless it is stale.
    pub behind_s: u64,
    /// The total number of problems. Only the worst are listed.
    pub problems: u32,
    /// Suggested commands for fixing problems with the managers, one step per entry.
    #[serde(rename = "cures")]
    pub remedies: Vec<String>,
    /// Why the cluster's state is unavailable; empty if it is available.
    #[serde(rename = "trouble")]
    pub problem: String,
}

/// A problem, as `rswarm status` lists it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Problem {
    /// `outage`, `degraded` or `warning`.
    pub severity: String,
    /// The kind, such as `crash-loop`.
    pub kind: String,
    /// The kind of the affected object: `cluster`, `node` or `service`.
    pub of: String,
    /// The name of the affected object; empty if `message` should be shown on its own.
    pub name: String,
    /// The ID of the affected object; may be empty.
    pub id: String,
    /// A human-readable description of the problem.
    #[serde(rename = "words")]
    pub message: String,
    /// When the problem began; 0 if unknown.
    pub since_ms: u64,
    /// A command that shows details.
    pub command: String,
}

impl Snapshot {
    /// Builds a snapshot.
    ///
    /// # Errors
    /// If the daemon has another version and its responses cannot be decoded.
    pub fn new(responses: SnapshotResponses) -> rswarm_client::Result<Self> {
        let SnapshotResponses { status, services, routes, tasks, cron_jobs, backups, staleness: unconfirmed } =
            responses;
        let (problems, count) = collect_problems(&status);
        let nodes: Vec<model::Node> = decode_all(status.nodes.clone())?;
        let service_models: Vec<model::Service> = decode_all(services.services)?;
        let lost: BTreeSet<String> = tasks.lost_nodes.into_iter().collect();
        let Tasks(task_models) = decode_one(tasks.tasks)?;

        let impairs = |problem: &&Problem| problem.of == "service" && problem.severity != "warning";
        let impaired: BTreeSet<String> =
            problems.iter().filter(impairs).map(|problem| problem.id.clone()).collect();
        // Default to zero task counts, because daemons of release 0.1.0 send none.
        let statuses =
            services.statuses.iter().copied().chain(std::iter::repeat(pb::ServiceStatus::default()));
        let mut unready = BTreeMap::<_, u32>::new();
        for task in task_models.iter().filter(|task| task::is_unready(task, &lost)) {
            *unready.entry(task.service).or_default() += 1;
        }
        let service_views = service_models.iter().zip(statuses).map(|(service, status)| {
            let id = service.id.to_string();
            let is_impaired = impaired.contains(&id);
            let unready = unready.get(&service.id).copied().unwrap_or(0);
            (id, Service::new(service, status, &routes, unready, is_impaired))
        });
        let reserved = node::reservations_by_node(&task_models);
        let node_views = nodes.iter().map(|node| {
            let reserved = reserved.get(&node.id).copied().unwrap_or_default();
            let id = node.id.to_string();
            let is_leader = id == status.leader_id;
            (id, Node::new(node, is_leader, reserved))
        });
        Ok(Self {
            cluster: cluster_summary(&status, count, unconfirmed),
            nodes: node_views.collect(),
            services: service_views.collect(),
            tasks: task::visible_tasks(&task_models, &service_models, &lost),
            problems,
            cron_jobs: cron_jobs.iter().map(|job| (job.name.clone(), CronJob::new(job))).collect(),
            backups: schedules::backups(backups),
            events: BTreeMap::new(),
        })
    }

    /// Refreshes the snapshot. On failure, it keeps the old data, which is better than none, and records the error.
    pub async fn refresh(
        &mut self,
        client: &mut Client,
        ages: &SharedResponseAge,
        events: &EventFeed,
        cache: &mut TaskCache,
    ) {
        let mut changed = events.take_changed();
        let unsettled = self
            .tasks
            .values()
            .filter(|task| !matches!(task.display_status, DisplayStatus::Good | DisplayStatus::Ended));
        unsettled.for_each(|task| changed.add(&task.service));
        let responses = SnapshotResponses::fetch(client, ages, cache, changed).await;
        let tasks = cache.list.clone();
        // Build the snapshot on a blocking thread: converting thousands of tasks here would stall requests and key
        // presses.
        let built = tokio::task::spawn_blocking(move || {
            let built =
                responses.and_then(|it| Self::new(SnapshotResponses { tasks: (*tasks).clone(), ..it }));
            built.map_err(|error| error.message)
        });
        match built.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(snapshot) => *self = snapshot,
            Err(message) => {
                *cache = TaskCache::default();
                self.cluster.problem = message;
            }
        }
        self.events = events.recent_events();
    }

    /// An empty snapshot with the reason why the cluster's state is unavailable.
    pub fn unavailable(problem: impl Into<String>) -> Self {
        let cluster = Cluster { problem: problem.into(), ..Cluster::default() };
        Self { cluster, ..Self::default() }
    }
}

fn cluster_summary(status: &pb::StatusResponse, problems: u32, unconfirmed: Duration) -> Cluster {
    use pb::status_response::State;
    let leader = status.managers.iter().find(|manager| manager.leader);
    let problem = match status.state() {
        State::Active => String::new(),
        State::Inactive => "this node is not part of a cluster; start one with `rswarm init`".into(),
        State::Pending => "this node belongs to a cluster but has not reached it yet".into(),
        State::Error | State::Unspecified if status.error.is_empty() => "this node has failed".into(),
        State::Error | State::Unspecified => status.error.clone(),
    };
    Cluster {
        id: status.cluster_id.clone(),
        node: status.hostname.clone(),
        version: status.version.clone(),
        leader: leader.map(|manager| manager.hostname.clone()).unwrap_or_default(),
        leaderless_since_ms: status.leaderless_since_ms,
        behind_s: if unconfirmed < STALE_AFTER { 0 } else { unconfirmed.as_secs() },
        problems,
        remedies: status.remedies.clone(),
        problem,
    }
}

/// The listed problems, and the total number of problems.
fn collect_problems(status: &pb::StatusResponse) -> (Vec<Problem>, u32) {
    if status.problem_details.is_empty() {
        // Fall back to the plain-text problems, which are all that daemons of release 0.1.0 send.
        let to_problem = |message: &String| Problem {
            severity: "degraded".into(),
            message: message.clone(),
            ..Problem::default()
        };
        let problems: Vec<Problem> = status.problems.iter().map(to_problem).collect();
        let count = u32::try_from(problems.len()).unwrap_or(u32::MAX);
        return (problems, count);
    }
    let detail_count = u32::try_from(status.problem_details.len()).unwrap_or(u32::MAX);
    let count = status.problem_counts.values().fold(0, |sum: u32, count| sum.saturating_add(*count));
    let problem = |error: &pb::Problem| Problem {
        severity: error.severity.clone(),
        kind: error.kind.clone(),
        of: error.of.clone(),
        // Omit the name for cluster membership problems, whose messages are complete sentences.
        name: if error.kind == "membership" { String::new() } else { error.name.clone() },
        id: error.id.clone(),
        message: error.message.clone(),
        since_ms: error.since_ms,
        command: error.command.clone(),
    };
    (status.problem_details.iter().map(problem).collect(), count.max(detail_count))
}

#[cfg(test)]
mod tests;
