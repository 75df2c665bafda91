//! Rolls a service back, on request or because its update has failed.

use super::{
    AdmissionResult, Rejection, RequestOptions, RequestResult, author, checks, find_service, out_of_sequence,
    pending, service,
};
use crate::model::{Reversal, Revision, Service, ServiceSpec};
use crate::reconcile::history::{self, Selector, Standing, Target};
use crate::reconcile::orchestrator::{AUTO_ROLLBACK_AUTHOR, one_shot};
use crate::reconcile::volumes;
use crate::state::{Change, Rollback, State};
use crate::time::Timestamp;
use std::sync::Arc;

/// Rolls a service back. If its latest change is still pending, a rollback without a target only cancels that.
pub(super) fn roll_back(
    state: &State,
    text: &str,
    version: Option<u64>,
    to: Option<u64>,
    options: RequestOptions,
    now: Timestamp,
) -> AdmissionResult {
    let service = find_service(state, text)?;
    if version.is_some_and(|version| version != service.meta.version) {
        return Err(out_of_sequence("service", &service.spec.name));
    }

    let mut changes = Vec::new();
    if let Some(target) = requested_target(&service, to)? {
        let message = format!("rollback to revision {} in progress", target.entry.number);
        let rollback = Rollback { message, failed_task: None, automatic: false };
        changes = return_to(state, &service, &target, rollback, options)?;
        if one_shot::is_one_shot(state, &service)
            && service.current_outcome() != crate::model::RevisionOutcome::Served
        {
            changes.extend(super::set::restore_dependent_cron_jobs(state, &service, target.version));
        }
    }
    if service.pending.is_some() {
        changes.push(pending::set_pending_change(&service, &changes, None));
    }
    let mut changes = pending::await_run(state, &service, changes, options, now)?;

    // The work that its dependents' updates wait for will not be done.
    if !changes.is_empty() && one_shot::is_one_shot(state, &service) {
        changes.extend(pending::cancel_dependents(state, [service.spec.name.as_str()].into(), |_| true));
    }
    Ok((changes, RequestResult::Service(service.id)))
}

/// Undoes a failed update. It passes the checks of any other rollback, except for roles, quotas and policies.
pub(crate) fn roll_back_failed_update(
    state: &State,
    service: &Service,
    rollback: Rollback,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let reject = |reason: &str| Rejection::FailedPrecondition(reason.to_owned());
    if one_shot::is_running(state, service) {
        return Err(reject("that would interrupt its run"));
    }
    let fallback = history::fallback_revision(service)
        .ok_or_else(|| reject("no earlier version has rolled out successfully"))?;
    let target = history::revision_target(service, Selector::Named(fallback.number))?;

    let options = RequestOptions::default();
    let mut changes = return_to(state, service, &target, rollback, options)?;
    if changes.is_empty() {
        return Err(reject("the last good version has the same spec"));
    }
    author::set_author(&mut changes, AUTO_ROLLBACK_AUTHOR);
    checks::finish(state, changes, checks::Actor::Cluster(options.data), now)
}

/// The warnings about a rollback that has turned the state `before` into one with the service `after`.
pub fn service_rollback_warnings(before: &State, after: &Service, to: Option<u64>) -> Vec<String> {
    let mut warnings = volumes::switch_warnings(before, None, after.desired_spec());
    if let Some(old) =
        before.service(after.id).filter(|old| old.desired_spec().task != after.desired_spec().task)
        && let Ok(Some(target)) = requested_target(old, to)
    {
        warnings.extend(
            target.standing.warning(&format!("revision {} of {}", target.entry.number, old.spec.name)),
        );
    }
    warnings
}

/// The revision that a request returns to; `None` if it only cancels a pending spec.
pub(super) fn requested_target(
    service: &Service,
    to: Option<u64>,
) -> Result<Option<Target<'_, Revision>>, Rejection> {
    if service.has_pending_update() && to.is_none() {
        return Ok(None);
    }
    history::revision_target(service, Selector::for_service(to)).map(Some)
}

fn return_to(
    state: &State,
    service: &Service,
    target: &Target<'_, Revision>,
    reason: Rollback,
    options: RequestOptions,
) -> Result<Vec<Change>, Rejection> {
    check_networks(state, target.entry)?;
    check_has_template(service, target.entry)?;
    let is_one_shot = one_shot::is_one_shot(state, service);
    let mut spec = restored_spec(state, service, target, options);
    if reason.automatic {
        history::keep_later_scaling(service, target.entry, &mut spec);
    }
    if options.reruns && is_one_shot && spec.task == service.spec.task {
        Arc::make_mut(&mut spec.task).force += 1;
    }

    let (mut changes, _) = service::update_spec(state, service, spec)?;
    if let Some(Change::UpdateService { rollback, reversal, .. }) = changes.first_mut() {
        *rollback = Some(reason);
        *reversal = state.stores_history().then_some(Reversal {
            version: target.version,
            uses_strategy: target.standing != Standing::Good && !options.skips_canary,
            skips_run: is_one_shot && target.standing != Standing::NeverServed && !options.reruns,
        });
    }
    Ok(changes)
}

fn restored_spec(
    state: &State,
    service: &Service,
    target: &Target<'_, Revision>,
    options: RequestOptions,
) -> ServiceSpec {
    let mut spec = service.restored_spec(target.entry);
    let stable = service.traffic_split().and(service.stable_revision());
    let keeps_stable_tasks = stable.is_some_and(|stable| stable.spec.task == spec.task);
    if options.restores_secrets || keeps_stable_tasks {
        return spec;
    }
    // Within one version, a rotation is itself the change that is undone.
    if target.version == service.current_record().version {
        history::keep_data_of_return(state, service, target.entry, &mut spec);
    } else {
        history::keep_rotated_data(state, service, target.entry, &mut spec);
    }
    spec
}

/// A stack's rollback can make a workload of a service that has had no manifest. kubectl could not show those revisions.
fn check_has_template(service: &Service, target: &Revision) -> Result<(), Rejection> {
    if service.spec.task.template_hash() == 0 || target.spec.task.template_hash() != 0 {
        return Ok(());
    }
    Err(Rejection::FailedPrecondition(format!(
        "revision {} of service {} is from before it had a manifest\nhelp: deploy that version again",
        target.number, target.spec.name
    )))
}

fn check_networks(state: &State, target: &Revision) -> Result<(), Rejection> {
    let Some(network) = state.unusable_network(&target.spec) else { return Ok(()) };
    let reason = if state.network(network).is_some() { "is no longer shared" } else { "no longer exists" };
    Err(Rejection::FailedPrecondition(format!(
        "network {network}, which revision {} of service {} uses, {reason}",
        target.number, target.spec.name
    )))
}
