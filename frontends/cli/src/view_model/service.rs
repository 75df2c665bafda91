//! The view model of services, for the web UI and the dashboard.

use super::DisplayStatus;
use crate::service::hostnames::format_hostnames;
use crate::service::ls::{format_ports, without_digest};
use rswarm_control::model::{self, PortMode, UpdateState};
use rswarm_formats::named::Named as _;
use rswarm_proto::v1 as pb;
use serde::Serialize;

/// A service.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Service {
    /// The name.
    pub name: String,
    /// The stack that the service belongs to; may be empty.
    pub stack: String,
    /// Whether the service was created for a cron job run. Service lists hide such services.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_run: bool,
    /// The image's name, without its digest.
    pub image: String,
    /// `replicated`, `global`, `replicated-job` or `global-job`.
    pub mode: &'static str,
    /// Selects the service's color and symbol.
    #[serde(rename = "mood")]
    pub display_status: DisplayStatus,
    /// Number of running tasks.
    pub running: u32,
    /// Number of running tasks that do not serve, as before their first successful health check.
    pub unready: u32,
    /// Number of desired tasks.
    pub desired: u32,
    /// For a job, the number of slots that have completed.
    pub completed: u32,
    /// For a job, the number of slots that must complete.
    pub total: u32,
    /// The service's ingress ports, such as `*:8080->80/tcp`.
    pub ports: String,
    /// The hostnames of the service's HTTP routes, such as `a.test,b.test`.
    pub hostnames: String,
    /// The revision number of the service's spec, as used by rollbacks.
    pub revision: u64,
    /// The last update, if there was one.
    pub update: Option<ServiceUpdate>,
}

/// An update of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ServiceUpdate {
    /// `updating`, `paused`, `completed`, `rollback_started`, `rollback_paused` or `rollback_completed`.
    pub state: &'static str,
    /// Whether the update waits until a user resumes it.
    pub is_paused: bool,
    /// Whether the update or rollback is unfinished, either in progress or paused.
    pub is_open: bool,
    /// When the update started or completed.
    pub since_ms: u64,
    /// A human-readable message.
    #[serde(rename = "words")]
    pub message: String,
    /// The id of the task whose failure paused the update; may be empty.
    pub failed_task: String,
}

impl Service {
    /// Builds the view of a service. `is_impaired` says whether the service has a listed problem.
    pub(super) fn new(
        service: &model::Service,
        status: pb::ServiceStatus,
        label_routes: &[pb::RouteStatus],
        unready: u32,
        is_impaired: bool,
    ) -> Self {
        let pb::ServiceStatus { running, desired, completed, total } = status;
        // The daemon reports slot counts for every service, but they are meaningful only for jobs.
        let (completed, total) = if service.spec.mode.is_job() { (completed, total) } else { (0, 0) };
        let container = service.spec.task.containers.first();
        let update = service.update_status.as_ref().map(ServiceUpdate::new);
        let is_done = total > 0 && completed >= total;
        let is_changing = update.as_ref().is_some_and(|update| update.is_open);
        let display_status = if is_impaired {
            DisplayStatus::Bad
        } else if service.is_stopped() {
            DisplayStatus::Ended
        } else if service.held {
            DisplayStatus::Waiting
        } else if is_done {
            DisplayStatus::Ended
        } else if running.saturating_sub(unready) < desired || is_changing {
            DisplayStatus::Busy
        } else if desired == 0 {
            DisplayStatus::Ended
        } else {
            DisplayStatus::Good
        };
        Self {
            name: service.spec.name.clone(),
            stack: service.declaration.as_ref().map(|set| set.owner.clone()).unwrap_or_default(),
            is_run: service.run_of.is_some(),
            image: container
                .map(|container_spec| without_digest(&container_spec.image).to_owned())
                .unwrap_or_default(),
            mode: service.spec.mode.name(),
            display_status,
            running,
            unready,
            desired,
            completed,
            total,
            ports: format_ports(service, PortMode::Ingress),
            hostnames: format_hostnames(service, label_routes),
            revision: service.revision,
            update,
        }
    }
}

impl ServiceUpdate {
    fn new(status: &model::UpdateStatus) -> Self {
        let is_paused = matches!(status.state, UpdateState::Paused | UpdateState::RollbackPaused);
        let is_over = matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted);
        Self {
            state: status.state.name(),
            is_paused,
            is_open: !is_over,
            since_ms: status.completed_at.unwrap_or(status.started_at).0,
            message: status.message.clone(),
            failed_task: status.failed_task.map(|task| task.to_string()).unwrap_or_default(),
        }
    }
}
