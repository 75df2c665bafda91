//! The status of a Job.

use super::meta::{condition, time};
use super::workload::{Workload, is_on_lost_node};
use crate::json::Json as _;
use rswarm_control::Timestamp;
use rswarm_control::model::{Desired, Manifest, Observed, Service, Slot, Task};
use rswarm_control::reconcile::convergence::{self, ConvergenceStatus};
use rswarm_control::state::State;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) fn status(workload: &Workload<'_>) -> Value {
    let state = workload.state;
    let progress = workload.service.and_then(|it| convergence::service_progress(state, it.id));
    let Some((service, progress)) = workload.service.zip(progress) else { return json!({}) };
    let tasks = Vec::from_iter(
        state.tasks_of(service.id).filter(|it| it.spec_version == service.spec_version).map(|it| &**it),
    );
    let terminating = workload
        .tasks
        .iter()
        .filter(|it| it.is_live() && !it.is_wanted() && !is_on_lost_node(state, it))
        .count();
    let ended_at = tasks.iter().map(|task| task.status.at).fold(service.version_since, Ord::max);
    let is_suspended = workload.object.0["spec"]["suspend"] == true;
    let is_complete =
        progress.completed >= progress.replicas && !is_suspended && !service.is_waiting_for_dependencies();
    let mut failed = failed_pod_count(workload, service, &tasks);
    let conditions = if is_suspended {
        vec![condition("Suspended", true, "JobSuspended", "", service.spec_since)]
    } else if is_complete {
        ["SuccessCriteriaMet", "Complete"]
            .map(|it| condition(it, true, "CompletionsReached", "", ended_at))
            .into()
    } else if progress.status == ConvergenceStatus::GivenUp {
        let is_past_deadline = is_past_deadline(service);
        let reason = if is_past_deadline { "DeadlineExceeded" } else { "BackoffLimitExceeded" };
        let message = progress.stuck_task.map_or_else(
            || {
                if is_past_deadline {
                    "the job passed its deadline"
                } else {
                    "the job reached its backoff limit"
                }
                .into()
            },
            |it| it.message,
        );
        let since = service.expired_at.unwrap_or(ended_at);
        // Report at least as many failures as the backoff limit implies, because a pod that never started or was
        // deleted leaves no task to count.
        let policy = &service.spec.task.restart;
        let retries =
            policy.max_attempts.filter(|_| policy.shares_attempts && !policy.in_place && !is_past_deadline);
        failed = failed.max(retries.unwrap_or(0) as usize + 1);
        let target = condition("FailureTarget", true, reason, &message, since);
        let last =
            (terminating == 0).then(|| condition("Failed", true, reason, &message, since.max(ended_at)));
        [target].into_iter().chain(last).collect()
    } else {
        Vec::new()
    };
    let positive = |count: usize| Some(count).filter(|count| *count > 0);
    json!({
        "startTime": time(service.version_since),
        "completionTime": is_complete.then(|| time(ended_at)),
        "active": positive(workload.count(|task| task.is_live())),
        "ready": workload.count(|task| workload.is_ready(task)),
        "terminating": terminating,
        "succeeded": positive(progress.completed as usize),
        "failed": positive(failed),
        "completedIndexes": completed_indexes(&tasks).filter(|_| workload.object.0["spec"]["completionMode"] == "Indexed"),
        "conditions": Some(conditions).filter(|it| !it.is_empty()),
    })
}

/// When a stored Job has completed or failed for good, to the second.
pub(crate) fn finished_at(state: &State, job: &Manifest) -> Option<Timestamp> {
    let status = status(&Workload::stored(state, job));
    let last = status["conditions"]
        .items()
        .iter()
        .find(|entry| matches!(entry["type"].text(), "Complete" | "Failed"))?;
    let at: jiff::Timestamp = last["lastTransitionTime"].text().parse().ok()?;
    Some(Timestamp(at.as_millisecond().unsigned_abs()))
}

pub(super) fn is_past_deadline(service: &Service) -> bool {
    service.job_deadline_at().is_some_and(|due| Some(due) <= service.expired_at)
}

/// The indexes of the completed slots, such as `0,2-4`.
fn completed_indexes(tasks: &[&Task]) -> Option<String> {
    let completed = tasks.iter().filter(|task| task.observed == Observed::Completed);
    let indexes = Vec::from_iter(BTreeSet::from_iter(completed.filter_map(|task| completion_index(task))));
    let runs = indexes.chunk_by(|index, next| index + 1 == *next).map(|run| match run {
        [first, _, .., last] => format!("{first}-{last}"),
        short => short.iter().map(u32::to_string).collect::<Vec<_>>().join(","),
    });
    runs.reduce(|list, run| format!("{list},{run}"))
}

pub(super) fn completion_index(task: &Task) -> Option<u32> {
    let Slot::Replica(number) = task.slot else { return None };
    number.checked_sub(1)
}

/// Whether a task is a failed attempt whose pod has not been deleted.
pub(super) fn is_failed_pod(task: &Task) -> bool {
    matches!(task.observed, Observed::Failed | Observed::Rejected) && task.desired != Desired::Remove
}

/// Counts a Job's failed pods. As in Kubernetes, container restarts do not count, but pods stopped because the Job
/// failed do.
fn failed_pod_count(workload: &Workload<'_>, service: &Service, tasks: &[&Task]) -> usize {
    let failed = if service.spec.task.restart.in_place {
        tasks.iter().filter(|it| is_failed_pod(it)).count()
    } else {
        convergence::failed_attempt_count(workload.state, service) as usize
    };
    let was_stopped = |task: &Task| {
        task.desired == Desired::Shutdown
            && service.expired_at.is_some_and(|at| {
                task.is_live() || task.observed == Observed::Shutdown && task.status.at >= at
            })
    };
    failed + tasks.iter().filter(|it| was_stopped(it)).count()
}
