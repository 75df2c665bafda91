//! Removes the objects that an apply set no longer declares. Those that a running task still needs are marked as
//! abandoned, and the [reaper](crate::reconcile::reaper) removes them later.

use super::super::{Rejection, RequestOptions, file_object, service};
use crate::ids::{FileObjectId, NetworkId, ServiceId};
use crate::model::{Declaration, DeclaredSet, Service, Source};
use crate::reconcile::orchestrator::one_shot;
use crate::rules::lookup::find_cron_job;
use crate::state::{Change, Object, State};
use std::sync::Arc;

/// `before` is the state before the set, in which the service still has its dependents.
pub(super) fn remove_service(
    before: &State,
    state: &State,
    set: &DeclaredSet,
    id: ServiceId,
    options: RequestOptions,
) -> Result<Vec<Change>, Rejection> {
    // Deleting a Kubernetes object is a removal, and no pruning.
    let interrupts = options.interrupts || set.source_kind() == Source::KubernetesApi;
    match before.service(id).filter(|service| !interrupts && one_shot::is_running(before, service)) {
        Some(running) if set.cron_jobs.contains_key(&running.spec.name) => Err(Rejection::Conflict(format!(
            "service {} cannot become a cron job while it runs\nhelp: wait for it to finish, or deploy with --interrupt",
            running.spec.name
        ))),
        Some(running) => {
            let cancel = running.pending.as_ref().map(|_| Change::SetPending {
                service: id,
                version: None,
                pending: None,
            });
            Ok(cancel
                .into_iter()
                .chain([abandon(Object::Service(id), running.declaration.as_ref())])
                .collect())
        }
        None => service::remove(state, &id.to_string()).map(|(changes, _)| changes),
    }
}

pub(super) fn remove_cron_job(
    state: &State,
    set: &DeclaredSet,
    name: &str,
    options: RequestOptions,
) -> Result<Vec<Change>, Rejection> {
    let job = find_cron_job(state, name)?;
    let name = job.name.clone();
    // As in Kubernetes, a CronJob takes its Jobs with it.
    let declaration =
        job.declaration.clone().filter(|declaration| !declaration.source_kind().is_kubernetes());
    let has_to_wait = !options.interrupts
        && state.stores_history()
        && one_shot::has_run_since(state, &job, state.cluster_time());
    let Some(declaration) = declaration.filter(|_| has_to_wait) else {
        return Ok(vec![Change::RemoveCronJob { name }]);
    };
    if set.services.iter().any(|declared| declared.spec.name == name) {
        return Err(Rejection::Conflict(format!(
            "cron job {name} cannot become a service while it runs\nhelp: wait for it to finish, or deploy with --interrupt"
        )));
    }
    let abandonment = Change::PutCronJob {
        version: job.version,
        spec: Box::new(job.spec.clone()),
        job: Box::new(job.job.clone()),
        declaration: Some(Declaration { abandoned: true, ..declaration }),
    };
    Ok(vec![abandonment, Change::StopCronJob { name }])
}

pub(super) fn remove_file_object(
    state: &State,
    set: &DeclaredSet,
    id: FileObjectId,
) -> Result<Vec<Change>, Rejection> {
    let Some(file_object) = state.file_object(id) else { return Ok(Vec::new()) };
    if is_about_to_be_unused(state, set, id) {
        return Ok(vec![abandon(Object::FileObject(id), file_object.declaration.as_ref())]);
    }
    let mut leaving =
        state.services().filter(|service| Declaration::is_abandoned(service.declaration.as_ref()));
    let mut leaving_jobs =
        state.cron_jobs().filter(|job| Declaration::is_abandoned(job.declaration.as_ref()));
    if leaving.any(|service| service.spec.uses_file_object(id))
        || leaving_jobs.any(|job| job.job.uses_file_object(id))
    {
        return Ok(vec![abandon(Object::FileObject(id), file_object.declaration.as_ref())]);
    }
    file_object::remove(state, file_object.kind, &id.to_string()).map(|(changes, _)| changes)
}

/// Whether a secret or config is used only by specs that a waiting update replaces, and by waiting updates that the set
/// replaces, as after a failed migration.
fn is_about_to_be_unused(state: &State, set: &DeclaredSet, id: FileObjectId) -> bool {
    let is_replaced = |service: &Service| {
        let is_declared = set.services.iter().any(|declared| declared.spec.name == service.spec.name);
        !service.desired_spec().uses_file_object(id) || (is_declared && !service.spec.uses_file_object(id))
    };
    let uses = |service: &&Arc<Service>| {
        service.spec.uses_file_object(id) || service.desired_spec().uses_file_object(id)
    };
    let users: Vec<_> = state.services().filter(uses).collect();
    !users.is_empty()
        && users.into_iter().all(|service| is_replaced(service))
        && state.cron_jobs().all(|job| !job.job.uses_file_object(id))
}

pub(super) fn remove_network(state: &State, id: NetworkId) -> Change {
    match state.describe_network_user(id) {
        None => Change::RemoveNetwork { network: id },
        Some(_) => {
            abandon(Object::Network(id), state.network(id).and_then(|network| network.declaration.as_ref()))
        }
    }
}

pub(super) fn abandon(object: Object, declaration: Option<&Declaration>) -> Change {
    Change::Declare {
        object,
        declaration: Declaration { abandoned: true, ..declaration.cloned().unwrap_or_default() },
    }
}
