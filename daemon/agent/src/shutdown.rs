//! Carries out a [graceful shutdown](rswarm_control::dispatch::shutdown) on this node: with the agent, or from the stop plan in
//! the run directory if there is no agent.

use super::{Agent, AgentLoop, task_runner};
use anyhow::{Result, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rswarm_containers::executor::{self, Executor};
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::dispatch::shutdown::{DRAIN_TIMEOUT, StopPlan, StopSettings};
use rswarm_control::ids::TaskId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The file in the run directory that stores the tasks' stop order and grace periods.
const PLAN_FILE: &str = "stop-plan.json";
/// How long the node waits for the leader to accept the shutdown announcement, and later to record the task exits.
/// Long enough for a leader election on slow machines.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a daemon restart waits for the leader to accept the restart announcement.
const RESTART_ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a task may take to exit beyond its grace period.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The service, dependencies and grace period of each task.
type StoredPlan = BTreeMap<String, (String, Vec<String>, Duration)>;

/// The flags that a new session announces to the leader.
#[derive(Default)]
pub(super) struct ShutdownFlags {
    /// The machine is shutting down.
    pub(super) shutdown: AtomicBool,
    /// The daemon is stopping, and its containers keep running.
    pub(super) is_restarting: AtomicBool,
}

/// A request to the agent's loop to evict all tasks.
pub(super) struct EvictionRequest {
    drain_timeout: Duration,
    /// Notified when all tasks have stopped.
    done_tx: Option<oneshot::Sender<()>>,
}

impl Agent {
    /// Announces the shutdown to the leader and stops all tasks. Every wait is bounded, so containers may be left for
    /// [`stop_containers`].
    pub async fn shut_down(&self) {
        let has_leader = self.announce(&self.shutdown_flags.shutdown, LEADER_TIMEOUT).await;
        if !has_leader {
            tracing::warn!("no response from a leader: stopping tasks without draining their connections");
        }
        let drain_timeout = if has_leader { DRAIN_TIMEOUT } else { Duration::ZERO };
        let plan = load_plan(&self.run_dir).await;
        let limit = plan.max_duration(running_tasks(&self.executor), drain_timeout + KILL_TIMEOUT);
        let (sender, done_rx) = oneshot::channel();
        let evicted = async {
            self.shutdown_tx.send(EvictionRequest { drain_timeout, done_tx: Some(sender) }).await.ok()?;
            done_rx.await.ok()
        };
        if !matches!(timeout(limit.saturating_add(KILL_TIMEOUT), evicted).await, Ok(Some(()))) {
            tracing::warn!("not all tasks have stopped in time");
        }
        if has_leader {
            // Wait for the leader to record the task exits, because it starts replacement tasks only after that.
            let is_recorded = |assignment: &Assignment| {
                assignment.tasks.values().all(|task| task.is_terminal || !task.was_started)
            };
            let _ = timeout(LEADER_TIMEOUT, self.assignment.clone().wait_for(|it| is_recorded(it))).await;
        }
    }

    /// Tells the leader that the daemon is restarting, so that the leader waits longer before rescheduling its tasks.
    pub async fn announce_restart(&self) {
        self.announce(&self.shutdown_flags.is_restarting, RESTART_ANNOUNCEMENT_TIMEOUT).await;
    }

    /// Sets a shutdown or restart flag, and reconnects to send it to the leader. Returns whether a leader accepted the
    /// new session within `limit`.
    async fn announce(&self, announcement: &AtomicBool, limit: Duration) -> bool {
        announcement.store(true, Ordering::Relaxed);
        if self.time_since_contact().is_some_and(|elapsed| elapsed > limit) {
            return false;
        }
        // Every session begins with an assignment, so receiving one shows that the leader has accepted the session.
        let mut assignment = self.assignment.clone();
        assignment.mark_unchanged();
        self.reconnect_signal.notify_one();
        matches!(timeout(limit, assignment.changed()).await, Ok(Ok(())))
    }
}

impl AgentLoop {
    /// Begins to evict the tasks, if a shutdown was requested.
    pub(super) fn evict_tasks(&mut self) {
        let Some(request) = &self.shutdown else { return };
        let effects = self.worker.shut_down(self.stop_plan.clone(), request.drain_timeout);
        self.execute_effects(effects);
    }

    pub(super) fn report_shutdown(&mut self) {
        if self.worker.has_shut_down()
            && let Some(done_tx) = self.shutdown.as_mut().and_then(|request| request.done_tx.take())
        {
            // Ignore the error, because the requester may have timed out.
            let _ = done_tx.send(());
        }
    }

    /// Stops the tasks that were evicted before the daemon restarted, because the leader no longer routes to them.
    pub(super) fn finish_evictions(&mut self) {
        for task in running_tasks(&self.runner.executor) {
            if self.runner.executor.is_evicted(&task_runner::container_id(task)) {
                let runner = self.runner.clone();
                let grace = self.stop_plan.grace_period(task);
                if self.track_group(task) {
                    self.stop_group(task, grace, Duration::ZERO);
                } else {
                    rswarm_base::background::spawn(async move { runner.stop(task, grace).await });
                }
            }
        }
    }

    pub(super) fn update_stop_plan(&mut self, assignment: &Assignment) {
        let plan = StopPlan::from_assignment(assignment);
        if plan == self.stop_plan {
            return;
        }
        if let Err(error) = save_plan(&self.run_dir, &plan) {
            tracing::warn!(%error, "cannot save {PLAN_FILE} in {}", self.run_dir.display());
        }
        self.stop_plan = plan;
    }
}

/// Stops all running containers, dependents first, without a leader.
///
/// # Errors
/// If a container survives SIGKILL. The others are stopped nevertheless.
pub async fn stop_containers(executor: &Executor, run_dir: &Path) -> Result<()> {
    let plan = load_plan(run_dir).await;
    let mut remaining = running_tasks(executor);
    let mut signaled = BTreeSet::new();
    let mut stops = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        for task in plan.stoppable_tasks(&remaining).into_iter().filter(|task| signaled.insert(*task)) {
            let grace = plan.grace_period(task);
            stops.push(async move {
                mark_evicted(executor, task).await;
                (task, stop_in_stages(executor, task, grace).await)
            });
        }
        let Some((task, result)) = stops.next().await else { break };
        remaining.remove(&task);
        errors.extend(result.err().map(|error| error.to_string()));
    }
    ensure!(errors.is_empty(), "cannot stop all containers: {}", errors.join("; "));
    Ok(())
}

/// Stops the containers of a task in the reverse order of their start, within `grace` altogether.
async fn stop_in_stages(executor: &Executor, task: TaskId, grace: Duration) -> Result<(), executor::Error> {
    let stages =
        super::group_store::task_layout(executor, task).map_or_else(|| vec![vec![0]], |it| it.start_stages());
    let started_at = std::time::Instant::now();
    let mut results = Vec::new();
    for stage in stages.into_iter().rev() {
        let remaining = grace.saturating_sub(started_at.elapsed());
        let stop = |index| async move {
            executor.stop(&task.container(index).to_string(), remaining).await.map(drop)
        };
        results.extend(futures_util::future::join_all(stage.into_iter().map(stop)).await);
    }
    results.into_iter().collect()
}

/// The tasks whose containers are running.
pub fn running_tasks(executor: &Executor) -> BTreeSet<TaskId> {
    let containers = executor.list().into_iter();
    let running = containers.filter(|container| matches!(container.state, executor::State::Running(_)));
    running.filter_map(|container| task_runner::parse_task_id(&container.id)).collect()
}

/// Marks a task as evicted. A failure is only logged, because a full disk must not keep the task from stopping.
pub(super) async fn mark_evicted(executor: &Executor, task: TaskId) {
    let count = super::group_store::task_layout(executor, task).map_or(1, |it| it.containers.len());
    for index in 0..count {
        let id = task.container(index).to_string();
        // Skip secondary containers that are not running, so that a completed one keeps its result.
        if index > 0 && !executor.inspect(&id).is_ok_and(|it| matches!(it.state, executor::State::Running(_)))
        {
            continue;
        }
        match executor.mark_evicted(&id).await {
            Ok(()) | Err(executor::Error::Unknown(_)) => {}
            Err(error) => {
                tracing::warn!(%task, %error, "cannot mark the task as evicted; the restart policy may count this stop")
            }
        }
    }
}

/// Loads the saved stop plan. Without one, all tasks stop together with the default grace period.
pub(super) async fn load_plan(run_dir: &Path) -> StopPlan {
    let bytes = tokio::fs::read(run_dir.join(PLAN_FILE)).await.unwrap_or_default();
    let stored: StoredPlan = serde_json::from_slice(&bytes).unwrap_or_default();
    let tasks = stored.into_iter().filter_map(|(task, (service, depends_on, grace))| {
        Some((task.parse().ok()?, StopSettings { service, depends_on, grace_period: grace }))
    });
    StopPlan(tasks.collect())
}

fn save_plan(run_dir: &Path, plan: &StopPlan) -> std::io::Result<()> {
    let path = run_dir.join(PLAN_FILE);
    if plan.0.is_empty() {
        return std::fs::remove_file(path);
    }
    let tasks = plan.0.iter().map(|(task, settings)| {
        let StopSettings { service, depends_on, grace_period: grace } = settings.clone();
        (task.to_string(), (service, depends_on, grace))
    });
    let temporary = path.with_extension("tmp");
    std::fs::write(&temporary, serde_json::to_vec(&tasks.collect::<StoredPlan>())?)?;
    std::fs::rename(temporary, path)
}
