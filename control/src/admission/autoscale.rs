//! Requests that set an autoscaling policy, and the effect of other requests on autoscaled services.

use super::{AdmissionResult, Rejection, RequestResult, find_service, pending, service, validate};
use crate::model::{AutoscalePolicy, DeclaredSet, Service, ServiceSpec};
use crate::reconcile::autoscale::{check_policy, replica_conflict, route_conflict};
use crate::rules::support;
use crate::state::{Change, State, Transaction};
use crate::time::Timestamp;
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;

/// Sets a service's autoscaling policy, or removes it and copies the current replica count into the spec.
pub(super) fn set_policy(
    state: &State,
    text: &str,
    version: Option<u64>,
    policy: Option<&AutoscalePolicy>,
) -> AdmissionResult {
    let service = find_service(state, text)?;
    if version.is_some_and(|version| version != service.meta.version) {
        return Err(super::out_of_sequence("service", &service.spec.name));
    }
    let mut changes = Vec::new();
    if policy.is_none() && service.autoscale.is_some() {
        let mut spec = service.spec.clone();
        copy_replica_count(&service, &mut spec);
        (changes, _) = pending::update_pending_specs(state, service::update_spec(state, &service, spec)?);
    }
    let is_declared = service.autoscale.as_ref().is_some_and(|it| it.is_declared);
    changes.extend(policy_change(state, &service, changes.is_empty(), policy, is_declared)?);
    Ok((changes, RequestResult::Service(service.id)))
}

/// Returns the change that manually scales an autoscaled service. `earlier_changes` are the changes before it in the
/// same proposal.
pub(super) fn manual_scale_change(service: &Service, earlier_changes: &[Change], replicas: u32) -> Change {
    let version = earlier_changes.is_empty().then_some(service.meta.version);
    let reason = "scaled manually".into();
    let author = Some(String::new());
    Change::SetReplicas { service: service.id, version, replicas, reason, author }
}

/// Updates a service. An autoscaled service is scaled only if the requested replica count differs from both the current
/// count and the count in its stored spec.
pub(super) fn update(
    state: &State,
    text: &str,
    version: Option<u64>,
    spec: &ServiceSpec,
    networks: &[String],
) -> AdmissionResult {
    let service = find_service(state, text)?;
    let Some(replicas) = spec.mode.replicas().filter(|_| service.autoscale.is_some()) else {
        return service::update(state, text, version, spec, networks);
    };
    let mut spec = spec.clone();
    let is_ignored = service.ignores_replicas(replicas);
    if is_ignored {
        spec.mode.resize(service.spec.mode.replicas().unwrap_or(replicas));
    }
    let (mut changes, response) = service::update(state, text, version, &spec, networks)?;
    if !is_ignored {
        changes.push(manual_scale_change(&service, &changes, replicas));
    }
    Ok((changes, response))
}

/// Preserves a service's current replica count if its stack adds or removes the autoscaling policy without declaring
/// `replicas`.
pub(super) fn keep_replica_count(
    set: &DeclaredSet,
    fields: &BTreeSet<String>,
    service: &Service,
    spec: &mut ServiceSpec,
) {
    let was_declared = service.autoscale.as_ref().is_some_and(|it| it.is_declared);
    let is_declared = set.autoscale.contains_key(&spec.name);
    let changes_control = if is_declared { service.autoscale.is_none() } else { was_declared };
    if changes_control && !fields.contains("replicas") {
        copy_replica_count(service, spec);
    }
}

/// Appends the changes for an apply set's autoscaling policies to `changes`, which so far turn `before` into `after`.
/// Returns the resulting state.
pub(super) fn apply_declared_policies(
    before: &State,
    after: State,
    set: &DeclaredSet,
    changes: &mut Vec<Change>,
    now: Timestamp,
) -> Result<State, Rejection> {
    let names = || set.services.iter().map(|it| &it.spec.name).filter(|it| !set.cron_jobs.contains_key(*it));
    if let Some(name) = set.autoscale.keys().find(|name| !names().any(|it| it == *name)) {
        return validate::invalid(format!(
            "cannot autoscale {}: the stack declares no such service",
            sanitize_for_display(name)
        ));
    }
    let mut transaction = Transaction::new(after, before.applied_index() + 1, now);
    for name in names() {
        let Some(service) = transaction.state.service_by_name(name) else { continue };
        let policy = set.autoscale.get(name);
        let is_first = service.meta.version <= before.applied_index();
        if (policy.is_some() || service.autoscale.as_ref().is_some_and(|it| it.is_declared))
            && let Some(change) = policy_change(before, service, is_first, policy, true)?
        {
            transaction.apply(&change).map_err(|stale| Rejection::Conflict(stale.to_string()))?;
            changes.push(change);
        }
    }
    Ok(transaction.state)
}

/// Rejects changes that would make a service conflict with its autoscaling policy.
pub(super) fn check_policy_conflicts(
    state: &State,
    changes: &[Change],
    now: Timestamp,
) -> Result<(), Rejection> {
    let affected = changes.iter().filter_map(|change| match change {
        Change::SetAutoscale { service, policy: Some(_), .. } => Some((*service, true)),
        Change::UpdateService { service, .. } | Change::SetPending { service, .. } => {
            state.service(*service)?.autoscale.as_ref().map(|_| (*service, false))
        }
        _ => None,
    });
    let affected: Vec<_> = affected.collect();
    if affected.is_empty() {
        return Ok(());
    }
    let mut transaction = Transaction::new(state.clone(), state.applied_index() + 1, now);
    changes
        .iter()
        .try_for_each(|it| transaction.apply(it))
        .map_err(|stale| Rejection::Conflict(stale.to_string()))?;
    for (id, is_new_policy) in affected {
        let conflict = |state: &State| {
            let service = state.service(id)?;
            let policy = &service.autoscale.as_ref()?.policy;
            let spec = service.desired_spec();
            let why = [spec, &service.spec].into_iter().find_map(|spec| replica_conflict(policy, spec));
            let why = why.or_else(|| route_conflict(state, policy, spec))?;
            Some(format!("service {} conflicts with its autoscaling policy: {why}", spec.name))
        };
        // An existing conflict, such as one from an automatic rollback, must not block unrelated updates.
        if let Some(message) = conflict(&transaction.state)
            && (is_new_policy || conflict(state).as_ref() != Some(&message))
        {
            return validate::invalid(message);
        }
    }
    Ok(())
}

/// Returns the change that sets a service's autoscaling policy, or `None` if the policy is unchanged. `is_first` means
/// that no earlier change in the proposal modifies the service.
fn policy_change(
    state: &State,
    service: &Service,
    is_first: bool,
    policy: Option<&AutoscalePolicy>,
    is_declared: bool,
) -> Result<Option<Change>, Rejection> {
    if service.autoscale.as_ref().map(|it| (&it.policy, it.is_declared)) == policy.map(|it| (it, is_declared))
    {
        return Ok(None);
    }
    if let Some(policy) = policy {
        support::check_autoscaling(state)?;
        check_policy(policy)
            .or_else(|reason| validate::invalid(format!("service {}: {reason}", service.spec.name)))?;
        let mut largest = service.spec.clone();
        largest.mode.resize(policy.max);
        validate::check_service(&largest)?;
    }
    let version = is_first.then_some(service.meta.version);
    let policy = policy.cloned().map(Box::new);
    Ok(Some(Change::SetAutoscale { service: service.id, version, policy, is_declared }))
}

/// Copies the autoscaler's current replica count into `spec`. A service that is scaled to zero gets one replica,
/// because requests no longer wake it once autoscaling is off.
fn copy_replica_count(service: &Service, spec: &mut ServiceSpec) {
    spec.mode.resize(service.effective_mode().replicas().unwrap_or(0).max(service.is_idle().into()));
}
