//! Authorizes a new spec of a service or cron job by comparing it with the one that it replaces.

use crate::admission::api_socket::assign_api_sockets;
use crate::admission::attachment::attach_declared;
use crate::admission::host_access::Guard;
use crate::model::{
    CLUSTER_NETWORK, DeclaredSet, FailureAction, PRIORITY_CRITICAL, PRIORITY_DEFAULT, PortMode, Service,
    ServiceSpec, namespace_of, qualify,
};
use crate::reconcile::history;
use crate::reconcile::orchestrator::one_shot;
use crate::rejection::Rejection;
use crate::rules::access::Action;
use std::sync::Arc;

/// Restricts a submitted service spec to the caller's permissions, then authorizes it.
pub(super) fn authorize_deploy(
    guard: &Guard<'_>,
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    guard.caller.require(Action::WriteService, namespace_of(&spec.name))?;
    guard.confine(spec, before);
    authorize_spec(guard, spec, before)
}

/// Like [`authorize_deploy`], but an operator may restart and scale. `before` is the service's current or pending spec.
pub(super) fn authorize_update(
    guard: &Guard<'_>,
    service: &Service,
    before: &ServiceSpec,
    spec: &mut ServiceSpec,
) -> Result<(), Rejection> {
    let control =
        check_control(guard, &service.spec).and_then(|()| check_control(guard, service.desired_spec()));
    // The restart of a one-shot service also applies the rotations since its last run.
    let is_rerun = || {
        one_shot::is_one_shot(guard.state, service)
            && spec.task.force != before.task.force
            && only_restarts_or_scales(&history::with_current_data(guard.state, before, before.clone()), spec)
    };
    if only_restarts_or_scales(before, spec) || is_rerun() {
        check_priority(guard, spec, Some(before))?;
        return control.map_or(Ok(()), |()| check_automatic_rollback(guard, service, spec));
    }
    authorize_deploy(guard, spec, Some(before))?;
    control.and_then(|()| check_automatic_rollback(guard, service, spec))
}

/// Authorizes a new autoscaling maximum or manual replica count against the priority limits. `None` means the replica
/// count in the spec.
pub(super) fn authorize_scale(
    guard: &Guard<'_>,
    service: &Service,
    replicas: Option<u32>,
) -> Result<(), Rejection> {
    [&service.spec, service.desired_spec()].into_iter().try_for_each(|spec| {
        let before = ServiceSpec { mode: service.peak_mode(), ..spec.clone() };
        let mut spec = spec.clone();
        if let Some(replicas) = replicas {
            spec.mode.resize(replicas);
        }
        check_priority(guard, &spec, Some(&before))
    })
}

pub(super) fn authorize_rollback(
    guard: &Guard<'_>,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<(), Rejection> {
    if only_restarts_or_scales(&service.spec, spec) {
        check_priority(guard, spec, Some(&service.spec))
    } else {
        authorize_spec(guard, spec, Some(&service.spec))
    }
}

pub(super) fn check_control(guard: &Guard<'_>, spec: &ServiceSpec) -> Result<(), Rejection> {
    guard.check_no_escalation(&spec.name, &spec.task, Some(&spec.labels))
}

/// Authorizes the service specs of an apply set as they were submitted. Fields that have no effect now are still stored
/// in the release, which a cluster admin may roll back to.
pub(super) fn check_declared(guard: &Guard<'_>, set: &DeclaredSet) -> Result<(), Rejection> {
    for declared in &set.services {
        let name = qualify(namespace_of(&set.owner), &declared.spec.name);
        let before = guard.state.service_by_name(&name).map(|it| it.desired_spec());
        let before = before.or(guard.state.cron_job(&name).map(|it| &it.job));
        let mut spec = ServiceSpec { name, ..declared.spec.clone() };
        assign_api_sockets(guard.state, &mut spec, before)?;
        guard.confine(&mut spec, before);
        guard.check_settings(&spec, before)?;
        for network in declared.networks.chunks(1) {
            // Ignore errors, because the networks that the apply set declares may not exist yet.
            let _ = attach_declared(guard.state, network, &mut spec);
        }
        check_cluster_network(guard, &spec, before)?;
    }
    Ok(())
}

pub(super) fn authorize_spec(
    guard: &Guard<'_>,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    before.map_or(Ok(()), |before| check_control(guard, before))?;
    guard.check_spec(spec, before)?;
    check_cluster_network(guard, spec, before)?;
    check_priority(guard, spec, before)
}

/// Rejects a spec that newly joins the cluster network, because only a cluster admin may attach services to it.
fn check_cluster_network(
    guard: &Guard<'_>,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let network = guard.state.network_by_name(CLUSTER_NETWORK);
    let joins = |spec: &ServiceSpec| network.is_some_and(|it| spec.task.networks.contains(&it.id));
    if !joins(spec) || before.is_some_and(joins) {
        return Ok(());
    }
    Err(Rejection::Denied(format!(
        "service {}: {} may not join network {CLUSTER_NETWORK}: that needs a cluster admin\nhelp: to reach another \
         namespace, ask its admin for `rswarm network share`",
        spec.name, guard.caller.identity
    )))
}

/// Checks that the caller may use the spec's priority. A service may keep a priority above the caller's limit, as long
/// as the update does not let it preempt more tasks.
fn check_priority(
    guard: &Guard<'_>,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let priority = spec.priority();
    let namespace = namespace_of(&spec.name);
    let previous = before.filter(|before| priority <= before.priority());
    if previous.is_some_and(|before| !could_preempt_more(before, spec)) {
        return Ok(());
    }
    if priority > PRIORITY_CRITICAL {
        guard.caller.require(Action::UseCriticalPriority, namespace)?;
    }
    let ceiling = guard.state.namespace(namespace).and_then(|it| it.priority_max).unwrap_or(PRIORITY_DEFAULT);
    if priority > ceiling {
        let effect = if previous.is_some() {
            ", so only a cluster admin can give it more tasks or resources"
        } else {
            ""
        };
        return Err(Rejection::Denied(format!(
            "service {}: priority {priority} exceeds the maximum of {ceiling} in namespace {namespace}{effect}\nhelp: use \
             --priority {ceiling}, or ask a cluster admin for `rswarm namespace update {namespace} --max-priority {priority}`",
            spec.name
        )));
    }
    Ok(())
}

/// Whether a service could preempt more tasks with the new `spec` than with its previous spec, `before`.
fn could_preempt_more(before: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let old = &before.task.resources;
    let new = &spec.task.resources;
    let current = before.task.total_reservations();
    let requested = spec.task.total_reservations();
    let submitted = |spec: &ServiceSpec| {
        let task = &spec.as_submitted().task;
        (task.resources.clone(), Vec::from_iter(task.containers.iter().map(|it| (it.role, it.resources))))
    };
    let reserves_more = requested.nano_cpus > current.nano_cpus
        || requested.memory_bytes > current.memory_bytes
        || new.generic.iter().any(|(kind, count)| Some(count) > old.generic.get(kind));
    let drops_constraint = before
        .as_submitted()
        .task
        .placement
        .constraints
        .iter()
        .any(|it| !spec.task.placement.constraints.contains(it));
    let preempts = |spec: &ServiceSpec| spec.scheduling.unwrap_or_default().preempts;
    spec.mode.may_exceed(&before.mode)
        // Ignore increases that come only from default reservations, because a cluster admin chose those.
        || reserves_more && submitted(spec) != submitted(before)
        || spec.mode.is_global() && drops_constraint
        || spec.endpoint.ports.iter().any(|it| it.mode == PortMode::Host && !before.endpoint.ports.contains(it))
        || preempts(spec) && !preempts(before)
}

fn only_restarts_or_scales(before: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let before = before.as_submitted();
    let mut normalized =
        ServiceSpec { spelling: before.spelling.clone(), ..spec.as_submitted().into_owned() };
    if let Some(replicas) = before.mode.replicas() {
        normalized.mode.resize(replicas);
    }
    Arc::make_mut(&mut normalized.task).force = before.task.force;
    normalized == *before
}

/// Prevents a caller from using a deliberately failing update to restore a revision that they may not roll back to.
fn check_automatic_rollback(
    guard: &Guard<'_>,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<(), Rejection> {
    let feature_level = guard.state.feature_level();
    if service.next_canary(spec, false, feature_level).is_some() || spec.ordering().is_some() {
        check_control(guard, service.next_stable_spec(feature_level))?;
    }
    if spec.update.failure_action != FailureAction::Rollback {
        return Ok(());
    }
    let Some(revision) = history::fallback_after_update(service, spec) else { return Ok(()) };
    check_control(guard, &revision.spec).map_err(|denial| {
        denial.with_object_prefix(&format!(
            "a failure of this update could roll back to revision {}",
            revision.number
        ))
    })
}
