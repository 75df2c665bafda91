//! The status of a pod's containers.

use super::meta::{non_empty, time};
use super::native::container_name;
use rswarm_control::model::{
    ContainerRole, ContainerState, ContainerStatus, Health, Observed, Step, Task, TaskReason,
};
use serde_json::{Value, json};

/// Whether a task's main containers have been started.
pub(super) fn is_initialized(task: &Task) -> bool {
    reported_status(task, 0).state != ContainerState::Waiting
}

/// The `ContainerStatus` of the container with this name. `is_final` says that the pod ends with its task, and
/// `previous` is the attempt that the task retries.
pub(super) fn status(task: &Task, previous: Option<&Task>, name: &str, is_final: bool) -> Option<Value> {
    let index = (0..task.spec.containers.len()).find(|index| container_name(&task.spec, *index) == name)?;
    let spec = &task.spec.containers[index];
    let status = reported_status(task, index);
    let start = task
        .history
        .iter()
        .find(|it| matches!(it.to, Step::Observed(observed) if observed >= Observed::Starting));
    let started_at = start.map_or(task.meta.created_at, |it| it.at);
    let restarted_at = task.status.last_restart_at.filter(|_| status.restarts > 0);
    let reason = match status.exit_code {
        Some(0) => "Completed",
        _ if status.exit_reason() == Some(TaskReason::OutOfMemory) => "OOMKilled",
        _ => "Error",
    };
    let terminated = json!({"terminated": {
        // Kubernetes also reports an unknown exit as SIGKILL.
        "exitCode": status.exit_code.unwrap_or(137),
        "reason": reason,
        "message": non_empty(&status.last_exit).filter(|_| status.exit_code != Some(0)),
        "startedAt": time(started_at),
        "finishedAt": time(restarted_at.filter(|_| task.is_live()).unwrap_or(task.status.at)),
    }});
    let waiting =
        |reason: &str, message: &str| json!({"waiting": {"reason": reason, "message": non_empty(message)}});
    let has_completed = spec.role == ContainerRole::Init
        && status.state == ContainerState::Exited
        && status.exit_code == Some(0);
    let is_pull_failure = |task: &&Task| task.reason() == Some(TaskReason::PullFailed);
    let pull_failure = Some(task).filter(is_pull_failure);
    let earlier_pull_failure = previous.filter(is_pull_failure).filter(|_| task.observed < Observed::Ready);
    let state = match status.state {
        ContainerState::Waiting if pull_failure.is_some() && task.failures == 0 => {
            waiting("ErrImagePull", &task.status.error)
        }
        ContainerState::Waiting if pull_failure.or(earlier_pull_failure).is_some() => {
            waiting("ImagePullBackOff", &pull_failure.or(earlier_pull_failure)?.status.error)
        }
        ContainerState::Waiting if task.observed == Observed::Rejected => {
            waiting("CreateContainerError", &task.status.error)
        }
        ContainerState::Waiting if task.failures > 0 && previous.filter(is_pull_failure).is_none() => {
            waiting("CrashLoopBackOff", "the previous pod has failed")
        }
        ContainerState::Waiting if task.spec.containers.iter().any(|it| it.role != ContainerRole::Main) => {
            waiting("PodInitializing", "")
        }
        ContainerState::Waiting => waiting("ContainerCreating", ""),
        ContainerState::Running => {
            json!({"running": {"startedAt": time(restarted_at.unwrap_or(started_at))}})
        }
        ContainerState::Exited if is_final || has_completed || task.is_live() => terminated.clone(),
        ContainerState::Restarting | ContainerState::Exited => waiting("CrashLoopBackOff", &status.last_exit),
    };
    let awaits_startup_probe = spec.options.startup_probe.is_some() && status.health == Health::Starting;
    let has_exited_before =
        state != terminated && (status.restarts > 0 || status.state == ContainerState::Exited);
    Some(json!({
        "name": name,
        "image": spec.image,
        "imageID": task.image_digest(index).unwrap_or_default(),
        "containerID": (status.state != ContainerState::Waiting).then(|| format!("rswarm://{}", task.id.container(index))),
        "ready": status.ready || has_completed,
        "started": status.state == ContainerState::Running && !awaits_startup_probe,
        "restartCount": status.restarts,
        "state": state,
        "lastState": has_exited_before.then_some(terminated),
    }))
}

/// The status of the container at `index`. If the task reports no per-container statuses, it is derived from the task's
/// status.
fn reported_status(task: &Task, index: usize) -> ContainerStatus {
    let mut status = task.status.containers.get(index).cloned().unwrap_or_else(|| ContainerStatus {
        state: if task.observed >= Observed::Starting && task.observed != Observed::Rejected {
            ContainerState::Running
        } else {
            ContainerState::Waiting
        },
        health: task.status.health,
        ready: task.is_serving(),
        exit_code: task.status.exit_code,
        last_exit: task.status.error.clone(),
        ..ContainerStatus::default()
    });
    if !task.is_live() && status.state != ContainerState::Waiting {
        status.state = ContainerState::Exited;
        status.ready = false;
    }
    status
}
