//! Stack operations for GitOps syncs: comparing releases with new apply sets, detecting drift and pruning.

use super::super::{AdmissionResult, Rejection, RequestOptions, autoscale, manifests, references};
use super::{Done, Draft, OwnedObjects, Pruning, object_outcomes, plan_release, release};
use crate::model::{DeclaredSet, FileObjectSpec, Release, Service, ServiceSpec};
use crate::reconcile::history::{self, Selector};
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns a copy of an apply set with all object names qualified by namespace, as they are stored.
pub fn qualified_set(state: &State, set: &DeclaredSet) -> Result<DeclaredSet, Rejection> {
    references::qualify_set(state, set)
}

/// Whether an apply set, whose names must be namespace-qualified, declares the same objects and settings as a release.
pub(crate) fn matches_release(state: &State, set: &DeclaredSet, release: &Release) -> bool {
    let [new, old] = [set, &release.set].map(|set| with_running_versions(state, set));
    let bytes = |payload| state.payload(payload).map(|payload| &payload.bytes);
    let has_file_object = |new: &FileObjectSpec| {
        let is_alike =
            |old: &&FileObjectSpec| **old == FileObjectSpec { payload: old.payload, ..new.clone() };
        old.file_objects.iter().find(is_alike).is_some_and(|old| bytes(old.payload) == bytes(new.payload))
    };
    let counts = |set: &DeclaredSet| [set.services.len(), set.networks.len(), set.file_objects.len()];
    (!new.prune || counts(&new) == counts(&old))
        && new.services.iter().all(|it| old.services.contains(it))
        && new.networks.iter().all(|it| old.networks.contains(it))
        && new.file_objects.iter().all(has_file_object)
        && (&new.cron_jobs, &new.backups, &new.autoscale) == (&old.cron_jobs, &old.backups, &old.autoscale)
}

/// Builds a release record for an apply set that changes no objects.
pub(crate) fn unchanged_release(state: &State, set: &DeclaredSet, now: Timestamp) -> Release {
    release::record(state, state, set, None, now)
}

/// The objects whose declared fields differ from a release, such as `service shop_web`.
pub(crate) fn drifted_objects(state: &State, release: &Release, now: Timestamp) -> BTreeSet<String> {
    let set = set_to_restore(state, release);
    let planned = Draft::new(state, &set, &OwnedObjects::default(), &[], RequestOptions::default(), now);
    let Ok(restored) = planned
        .and_then(|draft| autoscale::apply_declared_policies(state, draft.end, &set, &mut Vec::new(), now))
    else {
        return BTreeSet::from([format!("stack {}", set.owner)]);
    };
    // Restarts, namespace defaults and updates that wait for their dependencies are not drift.
    let comparable = |spec: &ServiceSpec| {
        let mut spec = spec.as_submitted().into_owned();
        Arc::make_mut(&mut spec.task).force = 0;
        spec
    };
    let policy = |service: &Service| service.autoscale.as_ref().map(|it| it.policy.clone());
    let has_drifted = |name: &str| {
        let current = state.service_by_name(name).map(|it| (comparable(it.desired_spec()), policy(it)));
        current != restored.service_by_name(name).map(|it| (comparable(&it.spec), policy(it)))
    };
    let outcomes = object_outcomes(state, &restored, &set).into_iter();
    let drifted =
        outcomes.filter(|it| it.change != Done::Unchanged && (it.kind != "service" || has_drifted(&it.name)));
    let suspended = suspended_services(state, &set).map(|it| format!("service {}", it.spec.name));
    drifted.map(|it| format!("{} {}", it.kind, it.name)).chain(suspended).collect()
}

/// Clamps manually set replica counts back into the range declared in git, which resumes autoscaling.
pub(super) fn resume_autoscaling(state: &State, set: &DeclaredSet) -> Vec<Change> {
    let changes = suspended_services(state, set).filter_map(|service| {
        let autoscale = service.autoscale.as_ref()?;
        let replicas = autoscale.replicas.max(autoscale.policy.min).max(1).min(autoscale.policy.max);
        let reason = "returned to the range that git declares".into();
        Some(Change::SetReplicas { service: service.id, version: None, replicas, reason, author: None })
    });
    changes.collect()
}

/// The services whose autoscaling policy comes from git but was suspended by manual scaling.
fn suspended_services<'a>(state: &'a State, set: &'a DeclaredSet) -> impl Iterator<Item = &'a Arc<Service>> {
    let is_synced = state.is_from_sync(set);
    let services = set.autoscale.keys().filter_map(move |name| state.service_by_name(name));
    services.filter(move |it| is_synced && it.autoscale.as_ref().is_some_and(|it| it.is_suspended))
}

/// Removes a stack that has never run. Existing objects that it adopted are restored and detached instead of removed.
pub(in crate::admission) fn undo_first_deployment(
    state: &State,
    owner: &str,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let empty = DeclaredSet { owner: owner.to_owned(), ..DeclaredSet::default() };
    let mut owned = OwnedObjects::for_owner(state, owner).only_declared();
    let adopted = super::adoption::extract_adopted(state, &empty, 0, &mut owned, RequestOptions::default());
    let mut draft = Draft::new(state, &empty, &owned, &adopted, RequestOptions::default(), now)?;
    draft.intents.values_mut().for_each(|intent| intent.skips_strategy = true);
    let (mut changes, _) = draft.emit(Pruning::AtOnce)?;
    changes.extend(manifests::restore(state, owner, &[])?);
    changes.push(Change::DropReleases { owner: owner.to_owned() });
    Ok(changes)
}

/// Applies a release again. Unlike a rollback, this removes nothing and keeps rotated secrets.
pub(in crate::admission) fn restore(state: &State, release: &Release, now: Timestamp) -> AdmissionResult {
    let set = set_to_restore(state, release);
    let target = history::release_target(state, &set.owner, Selector::Named(release.number))?;
    plan_release(state, &set, Some(&target), RequestOptions::default(), now)
}

fn set_to_restore(state: &State, release: &Release) -> DeclaredSet {
    let mut set = DeclaredSet { prune: false, ..with_running_versions(state, &release.set) };
    set.services.retain(|service| !release.unnamed.contains(&service.spec.name));
    set.autoscale.retain(|name, _| !release.unnamed.contains(name));
    set.cron_jobs.retain(|name, _| !release.unnamed.contains(name));
    // If a secret or config still has the release's data, point services at its current version, because a rolled-back
    // service may be using older data.
    let current = Vec::from_iter(set.file_objects.iter().filter_map(|spec| {
        let file_object = state.file_object_by_name(spec.kind, &spec.name)?;
        state.has_same_data(file_object.current_version().1.payload, spec.payload).then_some(file_object.id)
    }));
    for service in set.services.iter_mut().filter(|it| !it.spec.mode.is_job()) {
        let containers = &mut Arc::make_mut(&mut service.spec.task).containers;
        let files = containers.iter_mut().flat_map(|it| it.options.file_references_mut());
        for (_, file) in files.filter(|(_, it)| current.contains(&it.file_object)) {
            (file.version, file.payload) = Default::default();
        }
    }
    set
}

/// Returns a copy of the apply set in which each service refers to the secret and config versions that it currently
/// uses, or otherwise to the latest versions.
fn with_running_versions(state: &State, set: &DeclaredSet) -> DeclaredSet {
    let mut set = set.clone();
    for service in &mut set.services {
        let current = OwnedObjects::declared_spec(state, &service.spec.name);
        let containers = &mut Arc::make_mut(&mut service.spec.task).containers;
        for (kind, file) in containers.iter_mut().flat_map(|it| it.options.file_references_mut()) {
            let running = current.iter().flat_map(|spec| &spec.task.containers);
            let mut running = running.flat_map(|it| it.options.file_references());
            let matching = running.find(|(its_kind, it)| *its_kind == kind && it.name == file.name);
            (file.file_object, file.version, file.payload, file.template) = matching
                .map(|(_, it)| (it.file_object, it.version, it.payload, it.template))
                .unwrap_or_default();
        }
    }
    set
}
