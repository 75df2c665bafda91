//! Stops one task on request, so that its service replaces it.

use super::{VolumeAction, manifests, volume};
use crate::ids::TaskId;
use crate::model::{Desired, Manifest, Observed, Task, local_name, namespace_of};
use crate::rejection::Rejection;
use crate::rules::disruption::remaining_budget;
use crate::rules::lookup::find_service;
use crate::rules::template;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;

pub(super) fn evict(
    state: &State,
    service: &str,
    task: TaskId,
    respects_budget: bool,
    now: Timestamp,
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
    let mut changes = vec![Change::SetDesired { task: task.id, desired: Desired::Shutdown }];
    if !respects_budget && service.ordering().is_some() {
        changes.extend(finish_claim_deletions(state, task, now)?);
    }
    Ok(changes)
}

/// Deleting a StatefulSet's claim and then its pod is how Kubernetes users rebuild a replica: the next pod starts empty.
fn finish_claim_deletions(state: &State, task: &Task, now: Timestamp) -> Result<Vec<Change>, Rejection> {
    let mut changes = Vec::new();
    for name in BTreeSet::from_iter(task.spec.volumes().filter(|name| template::is_per_task(name))) {
        let name = template::Placeholders::for_task(task, "", "").expand(name);
        let claim = state.manifest(namespace_of(&name), Manifest::CLAIM, local_name(&name));
        let is_retained = state.retains_data_of_claim(namespace_of(&name), local_name(&name));
        let Some(claim) = claim.filter(|claim| claim.deleted_at.is_some() && !is_retained) else {
            continue;
        };
        changes.push(manifests::removal(claim));
        if state.volume(&name).is_some() {
            changes.extend(volume::apply_action(state, &name, &VolumeAction::Reset, now)?.0);
        }
    }
    Ok(changes)
}
