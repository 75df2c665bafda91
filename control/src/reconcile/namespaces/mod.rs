//! The rules of namespaces: defaults, admission policies, quotas and hostnames.
//!
//! They are checked on the state that a request would produce, so they cover every kind of request. An existing
//! violation alone never causes a request to be rejected.

mod action;
mod demand;
mod hosts;
pub(crate) mod limits;
mod policy;
mod removal;

pub use crate::reconcile::quota::Amounts;
pub use action::NamespaceAction;
pub use demand::{check_new_volume, demand, record_volume_bytes};
pub(crate) use demand::{check_quotas, exhausted_quotas, volume_names};
pub use hosts::{check_certificates, is_reserved_port};
pub use limits::Limits;
pub use policy::check_image;
pub(crate) use policy::validate_policy;
pub use removal::{describe_removal_blockers, remaining_objects};

use crate::model::{
    AdmissionPolicy, DEFAULT_NAMESPACE, Namespace, Service, ServiceSpec, UpdateOrder, namespace_of,
};
use crate::reconcile::quota;
use crate::rejection::Rejection;
use crate::state::{Change, State, Transaction};
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The namespace with this name.
pub fn find_namespace(state: &State, name: &str) -> Result<Arc<Namespace>, Rejection> {
    if state.has_namespace(name) {
        return Ok(state.namespace_or_default(name));
    }
    let name = sanitize_for_display(name);
    Err(Rejection::NotFound(format!("no such namespace: {name}; see `rswarm namespace ls`")))
}

/// Applies the namespace's current defaults to a spec. An update that only changes settings outside the task spec keeps
/// the defaults of `before`, so that no task is replaced.
pub(crate) fn apply_defaults(state: &State, spec: &mut ServiceSpec, before: Option<&ServiceSpec>) {
    let keeps_tasks = |before: &&ServiceSpec| {
        let old = normalize(before);
        let new = normalize(spec);
        old != new && old.task == new.task
    };
    let before = before.filter(keeps_tasks);
    let defaults = match before {
        Some(before) => Some(&before.defaults),
        None => state.namespace(namespace_of(&spec.name)).map(|it| &it.defaults),
    };
    spec.apply_defaults(defaults.cloned().unwrap_or_default());
    let current = defaults.map(|it| (it.limits, it.reservations)).unwrap_or_default();
    spec.set_container_defaults(before.map_or(current, ServiceSpec::container_defaults));
}

/// Checks a request's changes against policies, then quotas and hostnames. Returns guard changes that make the proposal
/// fail as stale if a concurrent proposal invalidates these checks.
pub(crate) fn check(state: &State, changes: &[Change]) -> Result<Vec<Change>, Rejection> {
    let has_policy = state.cluster().is_some_and(|it| it.settings.policy != AdmissionPolicy::default());
    if !has_policy && state.namespaces().next().is_none() {
        return Ok(Vec::new());
    }
    // Rotating a secret updates its services, and must work even if they violate a policy.
    let is_rotation = changes.iter().any(|it| matches!(it, Change::UpdateFileObject { .. }))
        && !changes.iter().any(|it| matches!(it, Change::AddRelease(_)));
    for (spec, before) in changes.iter().filter(|_| !is_rotation).filter_map(|it| submitted_spec(state, it)) {
        if !before.is_some_and(|before| adds_or_changes_no_tasks(state, before, spec)) {
            policy::check_spec(state, spec)?;
        }
    }
    for service in changes.iter().filter_map(|it| scaled_up_service(state, it)) {
        let submitted = changes.iter().filter_map(|it| submitted_spec(state, it)).map(|(spec, _)| spec);
        let spec = submitted.rev().find(|it| it.name == service.spec.name);
        policy::check_spec(state, spec.unwrap_or(&service.spec))?;
    }
    let affected = affected_namespaces(state, changes);
    if affected.is_empty() || state.namespaces().next().is_none() {
        return Ok(Vec::new());
    }
    let after = state_after(state, changes)?;
    let mut touched = BTreeSet::new();
    let is_creation = |it: &Change| {
        it.creates_object()
            || matches!(
                it,
                Change::PutCronJob { .. }
                    | Change::SetSync { version: 0, .. }
                    | Change::SetBackupPolicy { .. }
            )
    };
    let is_certificate = |it: &Change| match it {
        Change::CreateFileObject(file_object) => file_object.is_certificate(),
        Change::UpdateFileObject { file_object, .. } => {
            after.file_object(*file_object).is_some_and(|it| it.is_certificate())
        }
        _ => false,
    };
    for name in affected {
        let namespace = find_namespace(&after, name)?;
        let grows =
            check_quotas(state, &after, &namespace).map_err(|it| add_defaults_hint(state, changes, it))?;
        if grows || name != DEFAULT_NAMESPACE && changes.iter().any(is_creation) {
            touched.insert(name);
        }
        // Hostnames are cluster-wide, so serialize all claims on `default`, the one namespace that always exists.
        if hosts::check_new_claims(state, &after, changes, &namespace, &|_| Vec::new())?
            || changes.iter().any(is_certificate)
        {
            touched.extend([name, DEFAULT_NAMESPACE]);
        }
    }
    Ok(touched.into_iter().map(|name| touch(state, name)).collect())
}

/// Returns a guard change that makes its proposal fail as stale if the namespace has changed or grown since `state`.
pub(crate) fn touch(state: &State, name: &str) -> Change {
    Change::TouchNamespace {
        name: name.to_owned(),
        sequence: state.namespace(name).map_or(0, |it| it.sequence),
    }
}

/// The rules of the cluster and of its namespace that a spec violates, each worded as `violates …`.
pub(crate) fn violations(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let policies = policy::violations(state, spec).into_iter().map(|it| it.message);
    policies.chain(hosts::violation(state, spec)).collect()
}

/// Warns if a service violates a rule, exceeds its namespace's maximum priority, or lacks the quota for start-first
/// updates.
pub(crate) fn warnings(state: &State, service: &Service) -> Vec<String> {
    let spec = service.desired_spec();
    let name = service.workload_name();
    let mut warnings: Vec<String> = violations(state, spec).iter().map(|it| format!("{name} {it}")).collect();
    let priority = spec.priority();
    let ceiling = state.namespace(namespace_of(name)).and_then(|it| it.priority_max);
    if let Some(ceiling) = ceiling.filter(|it| priority > *it) {
        warnings.push(format!(
            "{name} has priority {priority}, above its namespace's maximum of {ceiling}, so only a cluster admin can add replicas or reservations"
        ));
    }
    if spec.update.order == UpdateOrder::StartFirst
        && let Some(namespace) = state.namespace(namespace_of(name)).filter(|it| !it.quota.is_empty())
        && let Some((resource, _)) = quota::first_exceeded_limit(
            namespace,
            demand(state, &namespace.name),
            Amounts::of_task(&spec.task),
            true,
        )
    {
        warnings.push(format!(
            "{name} is updated stop-first, because one more task would exceed the {resource} quota of namespace {} by over 25%",
            namespace.name
        ));
    }
    warnings
}

/// Adds a hint to a quota error if the request changes a service's resources by applying new namespace defaults.
fn add_defaults_hint(state: &State, changes: &[Change], error: Rejection) -> Rejection {
    let cost = |spec: &ServiceSpec| Amounts::of_task(&spec.task);
    let changed = changes.iter().filter_map(|it| submitted_spec(state, it)).find(|(spec, before)| {
        before.is_some_and(|it| {
            cost(it) != cost(spec) && cost(&it.as_submitted()) == cost(&spec.as_submitted())
        })
    });
    let Some((ServiceSpec { name, .. }, _)) = changed else { return error };
    Rejection::FailedPrecondition(format!(
        "{error}\nhelp: this update changes the default limits or reservations of {name}; set its own, or see `rswarm namespace inspect {}`",
        namespace_of(name)
    ))
}

/// Whether updating from `before` to `spec` neither changes nor adds tasks, apart from a forced restart.
fn adds_or_changes_no_tasks(state: &State, before: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let mut task = normalize(spec).task;
    Arc::make_mut(&mut task).force = before.task.force;
    task == normalize(before).task
        && !spec.mode.may_exceed(&before.mode)
        // Compare the violations too, because a rollback can drop namespace defaults that satisfied a policy.
        && policy::violations(state, spec).len() <= policy::violations(state, before).len()
}

/// Normalizes a spec for comparison by removing namespace defaults and client-specific notation.
fn normalize(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = ServiceSpec { spelling: None, ..spec.as_submitted().into_owned() };
    // `docker service scale` adds the default tag, and sends a resolved digest as part of the name.
    for container in &mut Arc::make_mut(&mut spec.task).containers {
        let image = container.pinned_image().replace(":latest@", "@");
        container.image = image.trim_end_matches(":latest").to_owned();
        container.image_digest = None;
    }
    spec
}

/// The spec that a change stores, with the one that it replaces.
fn submitted_spec<'a>(
    state: &'a State,
    change: &'a Change,
) -> Option<(&'a ServiceSpec, Option<&'a ServiceSpec>)> {
    Some(match change {
        Change::CreateService(service) => (&service.spec, None),
        Change::UpdateService { service, spec, .. } => (&**spec, state.service(*service).map(|it| &it.spec)),
        Change::SetPending { service, pending: Some(pending), .. } => {
            (&pending.spec, state.service(*service).map(|it| it.desired_spec()))
        }
        Change::PutCronJob { job, .. } => (&**job, state.cron_job(&job.name).map(|it| &it.job)),
        _ => return None,
    })
}

/// The service whose maximum replica count an autoscaling change raises, if any.
fn scaled_up_service<'a>(state: &'a State, change: &Change) -> Option<&'a Arc<Service>> {
    let (service, replicas) = match change {
        Change::SetAutoscale { service, policy: Some(policy), .. } => (service, policy.max),
        Change::SetReplicas { service, replicas, .. } => (service, *replicas),
        _ => return None,
    };
    state.service(*service).filter(|it| it.peak_mode().replicas() < Some(replicas))
}

/// The namespaces to which the changes may add something.
fn affected_namespaces<'a>(state: &'a State, changes: &'a [Change]) -> BTreeSet<&'a str> {
    let names = changes.iter().filter_map(|change| match change {
        Change::SetAutoscale { service, .. } | Change::SetReplicas { service, .. } => {
            state.service(*service).map(|it| &it.spec.name)
        }
        Change::CreateNetwork(network) => Some(&network.name),
        Change::CreateFileObject(file_object) => Some(&file_object.name),
        Change::UpdateFileObject { file_object, .. } => state.file_object(*file_object).map(|it| &it.name),
        Change::SetVolume { name, volume: Some(_), version: 0, .. } => Some(name),
        Change::SetSync { name, sync: Some(_), .. } => Some(name),
        Change::SetBackupPolicy { volume, policy: Some(_), version: 0 } => Some(volume),
        _ => submitted_spec(state, change).map(|(spec, _)| &spec.name),
    });
    names.map(|name| namespace_of(name)).collect()
}

fn state_after(state: &State, changes: &[Change]) -> Result<State, Rejection> {
    let mut transaction = Transaction::new(state.clone(), state.applied_index() + 1, state.cluster_time());
    for change in changes {
        transaction.apply(change).map_err(|stale| Rejection::Conflict(stale.to_string()))?;
    }
    Ok(transaction.state)
}
