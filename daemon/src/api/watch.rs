//! Streams the progress of a service's rollout: immediately, and after each change until the rollout finishes.

use rswarm_base::clock;
use rswarm_base::rpc::Sink;
use rswarm_control::ids::ServiceId;
use rswarm_control::leader::rollout::{self, AwaitedChange, Stage};
use rswarm_control::model::{Desired, Task, namespace_of};
use rswarm_control::rules::access::{Action, Caller, mask_probe_output};
use rswarm_control::state::State;
use rswarm_control::{Timestamp, reconcile::convergence, report::route_status, rules::health};
use rswarm_manager::cluster::Cluster;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::service_progress::State as Reported;
use std::sync::Arc;
use std::time::Duration;

/// How often progress is recomputed while the state is unchanged.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each progress message lists all tasks, so large services are throttled: every task beyond this number delays the
/// next message by [`DELAY_PER_TASK`].
const UNDELAYED_TASKS_MAX: usize = 100;
const DELAY_PER_TASK: Duration = Duration::from_micros(500);
const DELAY_MAX: Duration = Duration::from_secs(2);

/// Sends the progress until the rollout finishes or the client disconnects.
pub async fn stream_progress(
    cluster: Cluster,
    caller: Arc<Caller>,
    service: ServiceId,
    request: pb::WatchServiceRequest,
    sink: Sink<pb::ServiceProgress>,
) {
    let mut watch = cluster.view().watch();
    let pb::WatchServiceRequest { version, revision, ignores_pending, removal, .. } = request;
    let awaited = AwaitedChange {
        version,
        revision,
        ignores_pending,
        started_at: clock::cluster_time_after(cluster.state().cluster_time()),
    };
    let mut last = None;
    loop {
        watch.mark_unchanged();
        let state = cluster.state();
        let now = clock::cluster_time_after(state.cluster_time());
        let (mut progress, next) = match rollout_progress(&state, service, awaited, now) {
            Some((progress, _)) if removal => {
                (pb::ServiceProgress { state: Reported::Converging.into(), ..progress }, POLL_INTERVAL)
            }
            Some(found) => found,
            None => (removal_progress(&state, service, removal), POLL_INTERVAL),
        };
        mask_progress(&mut progress, &state, service, &caller);
        let is_finished = !matches!(progress.state(), Reported::Converging | Reported::Running);
        let delay = DELAY_PER_TASK * progress.tasks.len().saturating_sub(UNDELAYED_TASKS_MAX) as u32;
        // Release the state snapshot, so that it is not kept in memory during the waits below.
        drop(state);
        if last.as_ref() != Some(&progress) {
            if sink.send(Ok(progress.clone())).await.is_err() {
                return;
            }
            last = Some(progress);
        }
        if is_finished {
            return;
        }
        if !delay.is_zero() {
            tokio::time::sleep(delay.min(DELAY_MAX)).await;
        }
        tokio::select! {
            () = sink.closed() => return,
            changed = watch.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(next) => {}
        }
    }
}

/// Masks the output of health checks, unless the caller may read it. A view would have to be rebuilt on every change
/// of a rollout, in time proportional to the cluster's size.
fn mask_progress(progress: &mut pb::ServiceProgress, state: &State, service: ServiceId, caller: &Caller) {
    let name = state.service(service).map(|service| &service.spec.name);
    let name = name.or_else(|| state.tasks_of(service).next().map(|task| &task.service_name));
    if name.is_some_and(|name| caller.can(Action::ReadEnvironment, namespace_of(name))) {
        return;
    }
    let messages = progress.tasks.iter_mut().map(|task| &mut task.message);
    messages.chain([&mut progress.message]).for_each(mask_probe_output);
}

/// The progress of a removed service. If the client is waiting for the `removal`, the stream continues until the
/// service's tasks are gone.
fn removal_progress(state: &State, service: ServiceId, removal: bool) -> pb::ServiceProgress {
    let is_over = !removal || convergence::is_removed(state, service);
    let stage = if is_over { Reported::Removed } else { Reported::Converging };
    let tasks = state
        .tasks_of(service)
        .filter(|task| task.is_live())
        .map(|task| task_progress(state, task))
        .collect();
    pb::ServiceProgress { state: stage.into(), tasks, ..Default::default() }
}

/// The progress of a rollout, and how long it stays valid if the state does not change; `None` if the service is gone.
fn rollout_progress(
    state: &State,
    service: ServiceId,
    awaited: AwaitedChange,
    now: Timestamp,
) -> Option<(pb::ServiceProgress, Duration)> {
    let rollout::Status { stage, progress, reason, next } = rollout::status(state, service, awaited, now)?;
    let reported = match stage {
        Stage::Converging | Stage::RollingBack => Reported::Converging,
        Stage::Stabilizing => Reported::Running,
        Stage::Succeeded | Stage::CanaryReady => Reported::Settled,
        // Report all three as `Failed`, because older clients do not know the other two stages.
        Stage::Failed | Stage::Superseded | Stage::Inconclusive => Reported::Failed,
        Stage::Paused => Reported::Paused,
        Stage::TimedOut => Reported::TimedOut,
        Stage::RolledBack => Reported::RolledBack,
    };
    // Hide tasks that belong to a different spec than the one the client is waiting for.
    let hides_tasks = stage == Stage::Superseded
        || state.service(service)?.has_pending_update() && !awaited.ignores_pending;
    let mut tasks: Vec<&Arc<Task>> = state
        .tasks_of(service)
        .filter(|task| {
            !hides_tasks && task.desired != Desired::Remove && (task.is_live() || task.is_wanted())
        })
        .collect();
    tasks.sort_by_key(|task| (task.slot, task.meta.number));
    let canary = state.service(service)?.active_canary().filter(|_| !hides_tasks);
    let message = match stage {
        Stage::RolledBack => route_status::with_rollback_warnings(state, state.service(service)?, reason),
        _ => reason,
    };
    let progress = pb::ServiceProgress {
        has_canary: canary.is_some(),
        inconclusive: stage == Stage::Inconclusive,
        canary_duration_ms: canary.map_or(0, |canary| canary.config.duration.as_millis() as u64),
        paused_by_spec: stage == Stage::Paused && state.service(service)?.is_update_suspended(),
        state: reported.into(),
        superseded: stage == Stage::Superseded,
        running: if progress.is_job { progress.running } else { progress.up_to_date },
        job: progress.is_job,
        completed: progress.completed,
        desired: progress.replicas,
        tasks: tasks.into_iter().map(|task| task_progress(state, task)).collect(),
        message,
        failing_task_id: progress
            .stuck_task
            .as_ref()
            .map(|problem| problem.task.to_string())
            .unwrap_or_default(),
        failing_task: progress.stuck_task.map(|problem| problem.name).unwrap_or_default(),
    };
    Some((progress, next.map_or(POLL_INTERVAL, |next| next.since(now).min(POLL_INTERVAL))))
}

fn task_progress(state: &State, task: &Task) -> pb::TaskProgress {
    let node = task.node.and_then(|node| state.node(node));
    pb::TaskProgress {
        task_id: task.id.to_string(),
        name: task.name(),
        node_name: node.map(|node| node.hostname.clone()).unwrap_or_default(),
        observed: match health::health_text(task) {
            Some(badge) => format!("{} {badge}", task.observed),
            None => task.observed.to_string(),
        },
        message: task.status_text(),
        serves: task.is_serving(),
    }
}
