//! Runs the `before` and `after` hooks of a backup in a container of their service.

use super::super::task_runner::parse_task_id;
use super::super::volume_reports::container_volumes;
use super::BackupHost;
use super::record::{OwedHook, RunRecord};
use anyhow::{Context as _, Result, anyhow};
use rswarm_containers::executor::State;
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::Desired;
use rswarm_control::reconcile::volumes::matches_volume_pattern;
use rswarm_proto::v1 as pb;
use std::time::Duration;

/// How long a backup hook waits for a running container, when its task is still starting or is being replaced.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl BackupHost {
    /// The ID of the service that runs the hooks, or else of one that mounts the volume; empty if there is none.
    pub(super) fn affected_service(&self, job: &pb::VolumeBackupJob) -> String {
        if !job.hook_service.is_empty() {
            return job.hook_service.clone();
        }
        let users = self.executor.list().into_iter().filter(|it| container_volumes(it).contains(&job.volume));
        let assignment = self.assignment.borrow();
        let tasks = users.filter_map(|it| assignment.tasks.get(&parse_task_id(&it.id)?));
        tasks.map(|task| task.service.to_string()).min().unwrap_or_default()
    }

    /// The container that runs the hooks of `service`. Waits only for a task that is already assigned to this node.
    pub(super) async fn hook_container(&self, service: &str, volume: &str) -> Result<String> {
        let found = poll(|| match self.ready_container(service, volume) {
            None if self.wanted_tasks(service, volume).is_empty() => Some(None),
            found => found.map(Some),
        });
        found.await.flatten().context(
            "the hooks need a running container of their service on the volume's node, and there is none: start the \
             service, choose another with --service, or remove the hooks",
        )
    }

    pub(super) async fn execute_hook(
        &self,
        name: &str,
        container: &str,
        command: &[String],
        limit: Duration,
    ) -> Result<()> {
        self.executor
            .run_hook(container, command, limit)
            .await
            .map_err(|reason| anyhow!("the {name} hook {}", reason.replace(char::is_control, " ")))
    }

    /// Runs the backup's `after` hook if it is still pending, and records the outcome.
    pub(super) async fn run_pending_after_hook(&self, record: &mut RunRecord) {
        let Some(hook) = record.owed_hook.take() else { return };
        if let Err(error) = self.run_after_hook(&hook, &record.volume).await {
            record.add_error(&error);
        }
        record.save_or_warn(&self.records_dir).await;
    }

    async fn run_after_hook(&self, hook: &OwedHook, volume: &str) -> Result<()> {
        let found = poll(|| {
            if self.keeps_running(&hook.container) {
                Some(hook.container.clone())
            } else {
                self.ready_container(&hook.service, volume)
            }
        });
        let container = found.await.with_context(|| {
            format!("the after hook did not run: its service had no running container for {START_TIMEOUT:?}")
        })?;
        self.execute_hook("after", &container, &hook.command, Duration::from_millis(hook.timeout_ms)).await
    }

    /// Whether the container is running and not due to be stopped. Works without an assignment, which a restarted
    /// daemon lacks until it reaches the leader.
    fn keeps_running(&self, container: &str) -> bool {
        let desired = parse_task_id(container)
            .and_then(|id| Some(self.assignment.borrow().tasks.get(&id)?.desired_state));
        desired.is_none_or(|desired| desired == Desired::Running)
            && self.executor.inspect(container).is_ok_and(|it| matches!(it.state, State::Running(_)))
    }

    /// Finds a running container of `service` that has passed its first health check, preferably one that mounts
    /// `volume`.
    fn ready_container(&self, service: &str, volume: &str) -> Option<String> {
        let mut tasks = self.wanted_tasks(service, volume);
        tasks.retain(|task| {
            self.outbox.latest_report(*task).is_some_and(|it| it.observed() == pb::Observed::Running)
        });
        let containers = self.executor.list().into_iter();
        let containers =
            containers.filter(|it| parse_task_id(&it.id).is_some_and(|task| tasks.contains(&task)));
        let running = containers.filter(|it| matches!(it.state, State::Running(_)));
        running.min_by_key(|it| !container_volumes(it).contains(volume)).map(|it| it.id)
    }

    /// The tasks of `service` that may run the hooks of `volume`.
    fn wanted_tasks(&self, service: &str, volume: &str) -> Vec<rswarm_control::ids::TaskId> {
        let assignment = self.assignment.borrow();
        let tasks = assignment
            .tasks
            .values()
            .filter(|it| !it.is_terminal && matches!(it.desired_state, Desired::Ready | Desired::Running));
        let tasks =
            tasks.filter(|task| task.service.to_string() == service && !is_other_replica(task, volume));
        tasks.map(|task| task.id).collect()
    }
}

/// Whether each replica has a volume of its own, and `volume` is not this task's.
fn is_other_replica(task: &AssignedTask, volume: &str) -> bool {
    let is_template = |source: &str| source != volume && matches_volume_pattern(source, volume);
    task.spec.volumes().any(is_template) && !task.storage.needs_current_copy.iter().any(|name| name == volume)
}

async fn poll<T>(find: impl Fn() -> Option<T>) -> Option<T> {
    let found = async {
        loop {
            if let Some(found) = find() {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(START_TIMEOUT, found).await.ok()
}
