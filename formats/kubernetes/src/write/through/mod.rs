//! Writes native changes through to manifests, so that kubectl and rswarm's own commands see the same objects.
//!
//! A request is previewed, and the manifests are patched to match its result. The rest of the namespace then follows as
//! it does after any write, in the same log entry.

mod express;
mod native_settings;
mod objects;
mod workload_settings;
mod workloads;

pub(super) use native_settings::Scope;
pub(super) use workload_settings::{ENDPOINT, Names};

use super::blocked::translated_spec;
use super::deploy::is_translated;
use super::{isolation, settings, stored};
use crate::names::{PLACEHOLDER_LABEL, template_hash_of};
use crate::object::{Object, ObjectKey};
use crate::translate::Context;
use rswarm_control::Timestamp;
use rswarm_control::admission::{
    Authority, BatchStep, CronAction, Rejection, Request, find_file_object, find_network, find_service,
    preview_batch,
};
use rswarm_control::model::{Manifest, QualifiedName, ServiceSpec, TaskSpec, namespace_of};
use rswarm_control::rules::access::Caller;
use rswarm_control::rules::accounts::AccountOperation;
use rswarm_control::state::State;
use std::collections::BTreeMap;
use workload_settings::set_template_hash;

/// What is written through to the manifests of a namespace.
#[derive(Clone)]
pub enum NativeChange {
    /// A request, which becomes the write's first step.
    Request(Box<Request>),
    /// What has happened without one: automatic rollbacks, a sync's pruning, and changes below feature level 8.
    Past,
}

/// The first steps of a write for a [`NativeChange`].
pub(super) struct Reflection {
    pub steps: Vec<BatchStep>,
    /// The services that the manifests now follow, with the settings that have changed natively.
    pub services: BTreeMap<String, Names>,
}

/// The namespace in which a request changes something that a manifest declares.
pub(super) fn affected_namespace(state: &State, request: &Request) -> Option<String> {
    let declaration = match request.inner() {
        _ if !state.writes_through() || state.manifests().next().is_none() => return None,
        Request::UpdateService { service, .. }
        | Request::ScaleService { service, .. }
        | Request::SetAutoscale { service, .. }
        | Request::RollbackService { service, .. }
        | Request::RemoveService { service }
        | Request::RemoveServiceWithin { service, .. } => find_service(state, service)
            .ok()
            .filter(|service| service.run_of.is_none())?
            .declaration
            .clone()?,
        Request::ChangeCronJob { name, action, .. } if *action != CronAction::Run => {
            state.cron_job(QualifiedName::normalize(name))?.declaration.clone()?
        }
        Request::UpdateFileObject { kind, file_object, .. }
        | Request::RemoveFileObject { kind, file_object } => {
            find_file_object(state, *kind, file_object).ok()?.declaration.clone()?
        }
        Request::UpdateNetwork { network, .. } => {
            let network = find_network(state, network).ok().filter(|network| network.is_default())?;
            let namespace = namespace_of(&network.name);
            let has_default_deny =
                state.manifests_in(namespace).any(|manifest| isolation::isolates(manifest));
            return has_default_deny.then(|| namespace.to_owned());
        }
        Request::ChangeAccounts(action) => {
            let AccountOperation::Revoke { grant, .. } = &*action.operation else { return None };
            let has_bindings = state.manifests_in(&grant.namespace).any(|manifest| manifest.grants_roles);
            return has_bindings.then(|| grant.namespace.clone());
        }
        _ => return None,
    };
    let namespace = namespace_of(&declaration.owner);
    is_translated(Some(&declaration), namespace).then(|| namespace.to_owned())
}

/// Whether a manifest has missed a [past](NativeChange::Past) change.
pub(super) fn is_behind(state: &State, manifest: &Manifest) -> bool {
    if !state.writes_through() {
        return false;
    }
    let Some(latest) = manifest.revisions.last() else {
        return !manifest.is_reconciled && settings::KINDS.contains(&manifest.kind.as_str());
    };
    if !manifest.blocked.is_empty() || manifest.fingerprint.is_empty() {
        // Such a workload can be ahead of its service.
        return has_failed_template(state, manifest);
    }
    let Some(spec) = translated_spec(state, &stored::service_of(manifest)) else { return true };
    let has_other_template = template_hash_of(&spec.task).is_some_and(|hash| hash != latest.hash);
    workloads::follows_its_service(manifest, spec) && (has_other_template || !manifest.is_reconciled)
}

/// Whether an automatic rollback has undone a workload's latest template, which no write may then deploy in passing.
pub(super) fn has_failed_template(state: &State, workload: &Manifest) -> bool {
    let Some((latest, service)) =
        workload.revisions.last().zip(state.service_by_name(&stored::service_of(workload)))
    else {
        return false;
    };
    let Some(status) = service.update_status.as_ref().filter(|status| status.automatic) else { return false };
    let is_latest = |spec: &ServiceSpec| template_hash_of(&spec.task) == Some(&latest.hash);
    let undone = service.previous.iter().rfind(|revision| revision.spec.task != service.spec.task);
    state.writes_through()
        && latest.created_at <= status.started_at
        && !is_latest(service.desired_spec())
        && undone.is_some_and(|undone| is_latest(&undone.spec))
}

pub(super) fn reflect(
    state: &State,
    caller: &Caller,
    namespace: &str,
    change: &NativeChange,
    now: Timestamp,
) -> Result<Reflection, Rejection> {
    let mut request = match change {
        NativeChange::Request(request) => Some(Request::clone(request)),
        NativeChange::Past => None,
    };
    let mut updated = None;
    if let Some(spec) = request.as_mut().and_then(submitted_spec) {
        let name = QualifiedName::normalize(&spec.name).to_owned();
        // Selectors and policies rely on the hash, so a client cannot choose it.
        let restarted =
            state.service_by_name(&name).map(|service| &service.spec).filter(|old| has_tasks_of(spec, old));
        if let Some(hash) =
            restarted.or(translated_spec(state, &name)).and_then(|old| template_hash_of(&old.task))
        {
            set_template_hash(spec, hash);
        }
        // As in Kubernetes, a workload tolerates any number of failures, so a failure action alone would never apply.
        if translated_spec(state, &name).is_some_and(|old| {
            old.update.failure_action != spec.update.failure_action && old.update.max_failure_permille == 1000
        }) && spec.update.max_failure_permille == 1000
        {
            spec.update.max_failure_permille = 0;
        }
        updated = Some(name);
    }
    let mut steps = Vec::from_iter(request.clone().map(BatchStep::from));
    let after = preview_batch(state, caller, &steps, now)?;
    check_placeholders(state, &after, namespace)?;

    let manifests = state.manifests_in(namespace).chain(state.manifests_in(""));
    let objects: Vec<Object> = manifests.map(|manifest| stored::parse(manifest)).collect();
    let mut reflector = Reflector {
        before: state,
        context: Context::new(namespace, &after, &objects).following_services(),
        request: request.as_ref().map(Request::inner),
        updated,
        caller,
        now,
        manifests: BTreeMap::new(),
        services: BTreeMap::new(),
        new_hash: None,
    };
    for (manifest, object) in state.manifests_in(namespace).zip(&objects) {
        if request.is_some() || is_behind(state, manifest) {
            reflector.reflect(manifest, object.clone())?;
        }
    }

    let spec = steps.first_mut().and_then(|step| submitted_spec(&mut step.request));
    if let Some((spec, hash)) = spec.zip(reflector.new_hash.as_ref()) {
        set_template_hash(spec, hash);
    }
    steps.push(reflector.manifest_step());
    Ok(Reflection { steps, services: reflector.services })
}

/// The step that gives the manifests of a rolled-back stack the rotated values that it has kept. `after` is the state
/// after the request.
pub(super) fn reflect_kept_values(
    after: &State,
    caller: &Caller,
    request: &Request,
    now: Timestamp,
) -> Result<Option<BatchStep>, Rejection> {
    let stacks = rolled_back_stacks(after, request.inner());
    let Some(owner) = stacks.first() else { return Ok(None) };
    let mut reflector = Reflector {
        before: after,
        context: Context::new(namespace_of(owner), after, &[]),
        request: Some(request.inner()),
        updated: None,
        caller,
        now,
        manifests: BTreeMap::new(),
        services: BTreeMap::new(),
        new_hash: None,
    };
    let manifests = stacks.iter().flat_map(|stack| after.manifests_of(stack));
    for manifest in manifests.filter(|manifest| after.writes_through() && !manifest.values.is_empty()) {
        reflector.reflect_values(manifest, stored::parse(manifest))?;
    }
    Ok((!reflector.manifests.is_empty()).then(|| reflector.manifest_step()))
}

/// The stacks of one namespace that a request has rolled back. `after` is the state after it.
fn rolled_back_stacks<'a>(after: &'a State, request: &'a Request) -> Vec<&'a str> {
    match request {
        Request::RollbackSet { owner, .. } => vec![QualifiedName::normalize(owner)],
        Request::ChangeSync { name, .. } => {
            let stacks =
                after.sync(QualifiedName::normalize(name)).into_iter().flat_map(|sync| sync.stacks.keys());
            let latest = stacks.filter_map(|stack| after.releases_of(stack).pop());
            let added = latest.filter(|release| release.index > after.applied_index());
            added.map(|release| release.set.owner.as_str()).collect()
        }
        _ => Vec::new(),
    }
}

struct Reflector<'a> {
    before: &'a State,
    /// The stored objects, with the state after the request.
    context: Context<'a>,
    request: Option<&'a Request>,
    /// The service or cron job for which the request has a spec.
    updated: Option<String>,
    caller: &'a Caller,
    now: Timestamp,
    /// The new manifests; `None` deletes one.
    manifests: BTreeMap<ObjectKey, Option<Manifest>>,
    services: BTreeMap<String, Names>,
    /// The hash of the template that the request's spec has become.
    new_hash: Option<String>,
}

impl Reflector<'_> {
    fn reflect(&mut self, manifest: &Manifest, object: Object) -> Result<(), Rejection> {
        match self.request {
            _ if !manifest.revisions.is_empty() => self.reflect_workload(manifest, object),
            Some(Request::UpdateFileObject { .. } | Request::RemoveFileObject { .. }) => {
                self.reflect_values(manifest, object)?
            }
            Some(Request::ChangeAccounts(action)) => {
                self.reflect_revocation(manifest, object, &action.operation)
            }
            Some(_) => {}
            None => self.put(Manifest { is_reconciled: true, ..manifest.clone() }, &object),
        }
        Ok(())
    }

    fn put(&mut self, mut manifest: Manifest, object: &Object) {
        manifest.generation += u64::from(stored::parse(&manifest).0["spec"] != object.0["spec"]);
        stored::store(&mut manifest, object);
        self.manifests.insert(object.key(), Some(manifest));
    }

    fn manifest_step(&self) -> BatchStep {
        let namespace = self.context.namespace;
        let mut put = Vec::new();
        let mut remove = Vec::new();
        for old in self.before.manifests_in(namespace) {
            match self.manifests.get(&stored::key_of(old)) {
                Some(Some(new)) if *new != **old => put.push(new.clone()),
                Some(None) => remove.push(Manifest::clone(old)),
                _ => {}
            }
        }
        let request = Request::WriteManifests { namespace: namespace.into(), put, remove };
        BatchStep { authority: Authority::Cluster, ..request.into() }
    }
}

/// Whether an update at most restarts the tasks of `old`, which leaves a waiting update and its template alone.
fn has_tasks_of(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    let unforced = TaskSpec { force: old.task.force, ..TaskSpec::clone(&new.task) };
    unforced == *old.task || unforced == *old.as_submitted().task
}

fn submitted_spec(request: &mut Request) -> Option<&mut ServiceSpec> {
    match request.inner_mut() {
        Request::UpdateService { spec, .. } => Some(spec),
        Request::ChangeCronJob { action: CronAction::Update { job, .. }, .. } => Some(job),
        _ => None,
    }
}

/// Rejects changes to placeholders, which the next write would undo.
fn check_placeholders(before: &State, after: &State, namespace: &str) -> Result<(), Rejection> {
    let services = before.services().filter(|service| is_translated(service.declaration.as_ref(), namespace));
    for old in services.filter(|service| crate::translate::network::is_placeholder(&service.spec)) {
        if after.service(old.id).is_none_or(|new| new.spec != old.spec) {
            return Err(Rejection::FailedPrecondition(format!(
                "service {} only holds the address and routes of the Kubernetes object {}; change or delete that with kubectl",
                old.spec.name, old.spec.labels[PLACEHOLDER_LABEL]
            )));
        }
    }
    Ok(())
}
