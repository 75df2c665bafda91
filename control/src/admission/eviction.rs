//! Stops one task on request, so that its service replaces it.

use crate::disruption::remaining_budget;
use crate::ids::TaskId;
use crate::lookup::find_service;
use crate::model::{Desired, Observed};
use crate::rejection::Rejection;
use crate::state::{Change, State};

pub(super) fn evict(
    state: &State,
    service: &str,
    task: TaskId,
    respects_budget: bool,
) -> Result<Vec<Change>, Rejection> {
    let service = find_service(state, service)?;
    let Some(task) =
        state.task(task).filter(|task| task.service == service.id && task.desired != Desired::Remove)
    else {
        return Ok(Vec::new());
    };
    // A job's failed task can be removed once a retry or the job's expiry also records the failure.
    let is_recorded = service.expired_at.is_some()
        || state.tasks_of(service.id).any(|it| it.slot == task.slot && it.meta.number > task.meta.number);
    if service.spec.mode.is_job()
        && matches!(task.observed, Observed::Failed | Observed::Rejected)
        && is_recorded
    {
        return Ok(vec![Change::SetDesired { task: task.id, desired: Desired::Remove }]);
    }
    if !task.is_wanted() {
        return Ok(Vec::new());
    }
    if service.spec.mode.is_job() && !task.is_live() && task.observed != Observed::Completed {
        return Err(Rejection::Invalid(format!(
            "cannot evict task {}: it records the failure of its job; remove the job instead",
            task.name()
        )));
    }
    if respects_budget && task.is_serving() && remaining_budget(state, &service) == Some(0) {
        return Err(Rejection::FailedPrecondition(format!(
            "cannot evict {}: it would violate the disruption budget of its service; retry when more tasks are ready",
            task.name()
        )));
    }
    Ok(vec![Change::SetDesired { task: task.id, desired: Desired::Shutdown }])
}
