//! Service dependencies. A new service is [held](Service::held): it has no tasks until its dependencies are met. When
//! a deployment changes an existing service, the new spec stays [pending](Service::pending) until then. The end of
//! either wait is recorded in the log, so restarts, node failures and leader changes never make a service wait again.

use super::slots::{has_finished, open_slots};
use super::update::is_current_or_unreplaceable;
use super::{global, one_shot};
use crate::ids::ServiceId;
use crate::model::{Condition, FailureAction, NodeStatus, Observed, Service, ServiceSpec, Task};
use crate::reconcile::plan::PlanBuilder;
use crate::state::{Change, ServiceFeature, State};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Starts the held services whose dependencies are now met.
pub(crate) fn start(builder: &mut PlanBuilder) {
    let state = builder.state();
    let held = state.services_with(ServiceFeature::Held);
    let started: Vec<ServiceId> =
        held.filter(|service| may_start(state, service)).map(|service| service.id).collect();
    for service in started {
        builder.propose(Change::StartService { service });
    }
}

fn may_start(state: &State, service: &Service) -> bool {
    if !service.held || service.is_stopped() {
        return false;
    }
    // An update that was already waiting when the service was stopped does not keep it down.
    let is_unchanged =
        service.stop.is_some_and(|stop| !stop.was_new && service.rollout.version_index() < stop.index);
    unmet_dependencies(state, service).next().is_none()
        || (is_unchanged && unmet_after_stop(state, service).is_empty())
}

/// What a stopped service waits for before it runs its spec again. That spec has passed its dependencies once, so any of
/// their versions will do, and a run only has to end.
fn unmet_after_stop<'a>(state: &State, service: &'a Service) -> Vec<(&'a str, Condition)> {
    let dependencies = service.spec.depends_on.iter().map(|(name, condition)| (name.as_str(), *condition));
    let unmet = dependencies.filter(|(name, condition)| {
        let Some(other) = state.service_by_name(name) else { return false };
        if *condition == Condition::Completed {
            return !meets_condition(state, other, *condition, CountedTasks::Latest)
                && !has_failed(state, other, service);
        }
        let is_excused =
            service.spec.optional_dependencies.contains(*name) && has_failed(state, other, service);
        !is_excused && !meets_condition(state, other, *condition, CountedTasks::Serving)
    });
    unmet.collect()
}

/// Describes each dependency that a service is still waiting for, such as `db to be healthy`.
pub(crate) fn describe_unmet_dependencies(state: &State, service: &Service) -> Vec<String> {
    let is_rolled_back =
        |name: &str| state.service_by_name(name).is_some_and(|other| was_rolled_back(state, other, service));
    let describe = |(name, condition): (&str, Condition)| match condition {
        _ if state.service_by_name(name).is_none() => format!("{name}, which was removed"),
        _ if is_rolled_back(name) => format!("{name}, which was rolled back"),
        Condition::Started => format!("{name} to start"),
        Condition::Healthy => format!("{name} to be healthy"),
        Condition::Completed => format!("{name} to complete"),
    };
    let own_run = one_shot::blocks_pending_spec(state, service)
        .then(|| format!("the current run of {} to finish", service.spec.name));
    unmet_dependencies(state, service).map(describe).chain(own_run).collect()
}

/// The services that `service` is waiting for, directly or transitively, each with the awaited condition.
pub(crate) fn blocking_services<'a>(state: &'a State, service: &'a Service) -> Vec<(&'a Service, Condition)> {
    let mut next = vec![service];
    let mut seen = BTreeSet::from([service.id]);
    let mut blockers = Vec::new();
    while let Some(waiting) = next.pop() {
        for (name, condition) in unmet_dependencies(state, waiting) {
            let Some(other) = state.service_by_name(name) else { continue };
            blockers.push((&**other, condition));
            if seen.insert(other.id) {
                next.push(other);
            }
        }
    }
    blockers
}

/// Whether a rollback has taken from a dependency the version that was deployed with `waiting`.
pub(crate) fn was_rolled_back(state: &State, dependency: &Service, waiting: &Service) -> bool {
    are_deployed_together(dependency, waiting)
        && dependency.rollout.index > waiting.rollout.index
        && dependency.update_status.as_ref().is_some_and(|status| status.state.is_rollback())
        && !has_version_deployed_with(state, dependency, waiting)
}

fn has_version_deployed_with(state: &State, dependency: &Service, waiting: &Service) -> bool {
    let Some((declaration, record)) = waiting.declaration.as_ref().zip(dependency.record) else {
        return false;
    };
    let releases = state.releases_of(&declaration.owner);
    let release = releases.iter().rfind(|release| release.index == waiting.rollout.index);
    // A release that has only rotated a secret has kept the version, and so has its rollback.
    release.is_some_and(|release| {
        release.version_of(dependency) == Some(record.version)
            && dependency
                .previous
                .last()
                .and_then(|undone| undone.record)
                .is_some_and(|undone| undone.version != record.version)
    })
}

/// Whether the same deployments start both services. A cron run is started by its schedule instead.
fn are_deployed_together(dependency: &Service, waiting: &Service) -> bool {
    waiting.run_of.is_none() && are_in_one_stack(dependency, waiting)
}

fn are_in_one_stack(one: &Service, other: &Service) -> bool {
    let declarations = one.declaration.as_ref().zip(other.declaration.as_ref());
    declarations.is_some_and(|(one, other)| one.owner == other.owner)
}

/// Which tasks of a dependency count toward a condition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CountedTasks {
    /// Those of its latest spec, once that can no longer be rolled back automatically.
    Latest,
    /// Those of any spec, once a canary has been promoted or rolled back.
    All,
    /// Those of any spec, at any time.
    Serving,
}

impl CountedTasks {
    /// A stack declares which specs belong together. Any other service only needs its dependency to be up, so an update
    /// that is stuck does not block it. An earlier completion never stands in for the latest.
    fn of(dependency: &Service, waiting: &Service, condition: Condition) -> Self {
        // A canary can wait for days. A schedule cannot, and nothing has to if the stable tasks have the same version.
        let has_stable_version = || {
            let stable = dependency.stable_revision().and_then(|stable| stable.record);
            stable.zip(dependency.record).is_some_and(|(stable, canary)| stable.version == canary.version)
        };
        if dependency.active_canary().is_some()
            && dependency.pending.is_none()
            && (waiting.run_of.is_some() || has_stable_version())
        {
            return Self::Serving;
        }
        let needs_latest = condition == Condition::Completed || are_in_one_stack(dependency, waiting);
        if needs_latest { Self::Latest } else { Self::All }
    }
}

/// Whether all of a service's unmet dependencies have started and only need to complete successfully.
pub(crate) fn waits_only_for_jobs(state: &State, service: &Service) -> bool {
    let has_begun = |name| {
        let job = state.service_by_name(name);
        job.is_some_and(|job| meets_condition(state, job, Condition::Started, CountedTasks::Latest))
    };
    unmet_dependencies(state, service)
        .all(|(name, condition)| condition == Condition::Completed && has_begun(name))
}

/// The dependencies that still block a new service's start or a pending spec.
pub(crate) fn unmet_dependencies<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (&'a str, Condition)> {
    (service.is_waiting_for_dependencies() || service.awaits_takeover())
        .then(|| {
            if service.awaits_takeover() {
                return runs_before_takeover(state, service);
            }
            if service.pending.is_none() && !service.awaits_first_start() {
                return unmet_after_stop(state, service);
            }
            let own = unmet_for_spec(state, service, service.desired_spec());
            if own.is_empty() { runs_before_takeover(state, service) } else { own }
        })
        .into_iter()
        .flatten()
}

/// The one-shot services that `holder` awaits. Its clients keep their ports and routes until those have completed, unless
/// one of them needs the `taker` first.
pub(crate) fn runs_awaited_by<'a>(
    state: &'a State,
    holder: &'a Service,
    taker: &Service,
) -> Vec<(&'a str, Condition)> {
    let needs_taker = |name: &str| {
        let awaited = state.service_by_name(name).map(|run| all_unmet(state, run)).unwrap_or_default();
        name == taker.spec.name || awaited.iter().any(|(other, _)| *other == taker.spec.name)
    };
    let mut awaited = all_unmet(state, holder);
    awaited.retain(|(name, condition)| *condition == Condition::Completed && !needs_taker(name));
    awaited
}

/// What a pending spec waits for because it takes a port or route from another waiting service.
fn runs_before_takeover<'a>(state: &'a State, taker: &Service) -> Vec<(&'a str, Condition)> {
    let wanted = &taker.desired_spec().endpoint;
    if *wanted == taker.spec.endpoint {
        return Vec::new();
    }
    let holders = state.services().filter(|other| {
        other.pending.is_some()
            && other.id != taker.id
            && are_in_one_stack(other, taker)
            && other.spec.endpoint.overlaps(wanted)
    });
    holders.flat_map(|holder| runs_awaited_by(state, holder, taker)).collect()
}

/// The unmet dependencies that a service declares, and theirs in turn.
fn all_unmet<'a>(state: &'a State, service: &'a Service) -> Vec<(&'a str, Condition)> {
    let mut unmet = Vec::new();
    let mut next = vec![service];
    while let Some(waiting) = next.pop() {
        for dependency in unmet_for_spec(state, waiting, waiting.desired_spec()) {
            if !unmet.contains(&dependency) {
                unmet.push(dependency);
                next.extend(state.service_by_name(dependency.0).map(AsRef::as_ref));
            }
        }
    }
    unmet
}

/// Whether the dependencies of a service's current spec are met.
pub(crate) fn are_dependencies_met(state: &State, service: &Service) -> bool {
    unmet_for_spec(state, service, &service.spec).is_empty()
}

/// The unmet dependencies of a service's spec. If all direct dependencies are met, returns the unmet transitive
/// dependencies that the same deployment changed, because the unchanged services in between do not wait for them.
fn unmet_for_spec<'a>(
    state: &'a State,
    service: &'a Service,
    spec: &'a ServiceSpec,
) -> Vec<(&'a str, Condition)> {
    let is_met = |other: &Service, condition| {
        let counted = CountedTasks::of(other, service, condition);
        !was_rolled_back(state, other, service) && meets_condition(state, other, condition, counted)
    };
    let is_satisfied = |dependent: &ServiceSpec, name: &str, condition| match state.service_by_name(name) {
        Some(other) if is_met(other, condition) => true,
        other => {
            dependent.optional_dependencies.contains(name)
                && other.is_none_or(|it| has_failed(state, it, service))
        }
    };
    let edges = |dependent: &'a ServiceSpec| {
        dependent.depends_on.iter().map(move |(name, it)| (dependent, name.as_str(), *it))
    };
    let unmet = |(dependent, name, condition)| {
        (!is_satisfied(dependent, name, condition)).then_some((name, condition))
    };
    let mut unmet_dependencies: Vec<_> = edges(spec).filter_map(unmet).collect();
    let mut next: Vec<_> = edges(spec).filter(|_| unmet_dependencies.is_empty()).collect();
    let mut seen = BTreeSet::new();
    while let Some(edge @ (_, name, _)) = next.pop() {
        let Some(other) = state.service_by_name(name).filter(|other| other.id != service.id) else {
            continue;
        };
        if are_in_one_stack(other, service) && other.rollout.index >= service.rollout.index {
            unmet_dependencies.extend(unmet(edge));
        } else if seen.insert(other.id) {
            next.extend(edges(&other.spec));
        }
    }
    unmet_dependencies.sort_by_key(|(name, _)| *name);
    unmet_dependencies.dedup();
    unmet_dependencies
}

/// Whether an optional dependency has failed or was rolled back, so that `waiting` should stop waiting for it.
fn has_failed(state: &State, dependency: &Service, waiting: &Service) -> bool {
    let is_failure = |task: &Task| {
        matches!(task.observed, Observed::Failed | Observed::Rejected) || task.is_kept_unhealthy()
    };
    was_rolled_back(state, dependency, waiting)
        || dependency.is_stopped()
        || dependency.pending.is_none()
            && state
                .tasks_of(dependency.id)
                .any(|task| task.spec_version == dependency.spec_version && is_failure(task))
}

/// Whether a service satisfies a dependency condition.
fn meets_condition(state: &State, service: &Service, condition: Condition, counted: CountedTasks) -> bool {
    let may_be_undone = service.spec.update.failure_action == FailureAction::Rollback
        && service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress());
    let may_change = service.pending.is_some() || may_be_undone;
    if (service.active_canary().is_some() && counted != CountedTasks::Serving)
        || (may_change && counted == CountedTasks::Latest)
    {
        return false;
    }
    // A completed migration does not run again, but what it depends on still starts before its dependents.
    if service.is_resuming() {
        return false;
    }
    if service.skips_run {
        return true;
    }
    let slots = open_slots(state, service.id);
    let (satisfied, unsatisfied): (Vec<_>, Vec<_>) =
        slots.iter().partition(|(_, tasks)| slot_satisfies(state, service, tasks, condition, counted));
    match service.effective_mode().replicas() {
        Some(0) => true,
        // A job counts as started once its first task has started.
        _ if service.spec.mode.is_job() && condition != Condition::Completed => !satisfied.is_empty(),
        Some(wanted) => satisfied.len() >= wanted as usize,
        // Ignore nodes that cannot run a task right now.
        None => {
            !satisfied.is_empty()
                && !unsatisfied.iter().any(|(slot, _)| global::can_slot_get_task(state, service, **slot))
        }
    }
}

/// Whether a slot satisfies `condition`. A slot that has completed and stays empty also counts as started.
fn slot_satisfies(
    state: &State,
    service: &Service,
    tasks: &[Arc<Task>],
    condition: Condition,
    counted: CountedTasks,
) -> bool {
    let is_job = service.spec.mode.is_job();
    let is_done = || {
        tasks
            .iter()
            .any(|task| task.observed == Observed::Completed && task.spec_version == service.spec_version)
    };
    let is_over = || if is_job { is_done() } else { has_finished(state, service, tasks) };
    let is_present = |task: &&Arc<Task>| {
        task.is_wanted()
            && (counted != CountedTasks::Latest || is_current_or_unreplaceable(state, service, task))
            && state.node_of_task(task).is_some_and(|node| node.status == NodeStatus::Ready)
    };
    let mut present = tasks.iter().filter(is_present);
    match condition {
        Condition::Started => present.any(|task| has_process(task)) || is_over(),
        Condition::Healthy => present.any(|task| task.is_serving()) || is_over(),
        Condition::Completed => is_done(),
    }
}

/// Whether a task's container runs. It need not be healthy.
fn has_process(task: &Task) -> bool {
    let awaits_health_check = task.observed == Observed::Starting && task.status.pid.is_some();
    task.observed == Observed::Running || awaits_health_check
}

#[cfg(test)]
mod tests;
