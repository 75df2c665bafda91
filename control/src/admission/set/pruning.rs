//! Nothing is pruned before its release has succeeded: the old tasks may still need it, and a rollback cannot restore
//! everything. Until then, the release only lists the removals.

use super::super::{Rejection, RequestOptions};
use super::draft::{Draft, Entry};
use super::{Done, OwnedObjects, Pruning, object_outcomes};
use crate::model::{DeclaredSet, ObjectKind, ObjectRef, Release, ReleaseOutcome, Service};
use crate::reconcile::orchestrator::one_shot;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::sync::Arc;

/// Whether a deployment has anything to prune, and a reason to wait with that.
pub(super) fn can_wait(draft: &Draft<'_>, set: &DeclaredSet) -> bool {
    let state = draft.before;
    let prunes = draft.entries.iter().any(|entry| matches!(entry, Entry::Pruning(_)));
    // The manifests go with the request, and their workloads cannot outlast them.
    let has_manifests = state.manifests_of(&set.owner).next().is_some();
    let is_urgent = draft.options.prunes_at_once || draft.options.interrupts || has_manifests;
    prunes && !is_urgent && (state.is_from_sync(set) || (state.stores_history() && draft.has_rollout(set)))
}

/// Whether a rollback undoes a rename: it brings a server back, and drops one that works. Any other prunes at once,
/// because what it drops may be the reason for it.
pub(super) fn replaces_working_service(draft: &Draft<'_>) -> bool {
    let state = draft.before;
    let recreates = |entry: &Entry| match entry {
        Entry::Change(Change::CreateService(service)) => !service.spec.mode.is_job() && !service.skips_run,
        _ => false,
    };
    let works = |service: &Arc<Service>| {
        service.has_ever_served()
            && !one_shot::is_one_shot(state, service)
            && state.tasks_of(service.id).any(|task| task.is_wanted() && task.is_serving())
    };
    let drops_working = |entry: &Entry| match entry {
        Entry::Pruning(Change::RemoveService { service, .. }) => state.service(*service).is_some_and(works),
        _ => false,
    };
    state.stores_history() && draft.entries.iter().any(recreates) && draft.entries.iter().any(drops_working)
}

/// Whether the stack's unfinished release is going to remove all that a set would.
pub(super) fn is_already_planned(before: &State, pruned: &State, set: &DeclaredSet) -> bool {
    let Some(last) = before.releases_of(&set.owner).pop() else { return false };
    let mut removed = object_outcomes(before, pruned, set)
        .into_iter()
        .filter(|outcome| matches!(outcome.change, Done::Removed | Done::Leaving));
    matches!(last.outcome, Some(ReleaseOutcome::InProgress | ReleaseOutcome::Failed))
        && !before.is_from_sync(set)
        && !before.is_from_sync(&last.set)
        && removed.all(|outcome| {
            ObjectKind::of(outcome.kind).is_some_and(|kind| drops(last, ObjectRef::new(kind, &outcome.name)))
        })
}

/// Whether a set declares a dropped object again. Only a new release keeps that from being pruned.
pub(super) fn takes_back(state: &State, set: &DeclaredSet) -> bool {
    let releases = state.releases_of(&set.owner);
    let Some(last) = releases.last() else { return false };
    let mut changed = releases.iter().flat_map(|release| release.changed_objects());
    changed.any(|(object, done)| {
        matches!(done, Done::Removed | Done::Leaving) && set.declares(object) && !last.set.declares(object)
    })
}

/// The removals for a release that has just succeeded. A sync prunes after its commits by itself, since it also waits
/// for other stacks.
pub(crate) fn prune_after_success(state: &State, release: &Release, now: Timestamp) -> Vec<Change> {
    if state.is_from_sync(&release.set) && release.rollback_to.is_none() {
        Vec::new()
    } else {
        deferred_removals(state, release, now)
    }
}

/// The removals that wait for a release. Secrets and configs stay if another service has begun to use one.
pub(crate) fn deferred_removals(state: &State, release: &Release, now: Timestamp) -> Vec<Change> {
    let creates_service =
        |(object, done): (ObjectRef<'_>, Done)| object.kind == ObjectKind::Service && done == Done::Created;
    let has_pruned = release.rollback_to.is_some() && !release.changed_objects().any(creates_service);
    if !release.set.prune || has_pruned {
        return Vec::new();
    }
    let without_file_objects = |_| {
        remove(
            state,
            release,
            &OwnedObjects { file_objects: Vec::new(), ..dropped_objects(state, release) },
            now,
        )
    };
    prune(state, release, now).or_else(without_file_objects).unwrap_or_default()
}

/// Removes the objects that a release has dropped.
pub(in crate::admission) fn prune(
    state: &State,
    release: &Release,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    remove(state, release, &dropped_objects(state, release), now)
}

/// Whether a service waits to be pruned by one of these releases.
pub(in crate::admission) fn is_service_dropped(releases: &[&Arc<Release>], service: &Service) -> bool {
    let object = ObjectRef::new(ObjectKind::Service, &service.spec.name);
    let mut since_declared = releases.iter().rev().take_while(|release| !release.set.declares(object));
    since_declared.any(|release| drops(release, object))
}

/// Keeps a sync's rollback from removing what was still waiting for another stack when release `to` served.
pub(super) fn spare_unpruned_objects(state: &State, owner: &str, to: u64, removable: &mut OwnedObjects) {
    let Some(target) = state.release(owner, to).filter(|target| state.is_from_sync(&target.set)) else {
        return;
    };
    let releases = state.releases_of(owner);
    let is_recreated = |object: ObjectRef<'_>| {
        releases.iter().any(|later| later.number > to && later.change_of(object) == Some(Done::Created))
    };
    removable.retain(|object| !drops(target, object) || is_recreated(object));
}

fn dropped_objects(state: &State, release: &Release) -> OwnedObjects {
    let mut later = state.releases_of(&release.set.owner);
    later.retain(|later| later.number > release.number);
    let mut owned = OwnedObjects::for_owner(state, &release.set.owner).only_declared();
    owned.retain(|object| drops(release, object) && !later.iter().any(|later| later.set.declares(object)));
    owned
}

fn remove(
    state: &State,
    release: &Release,
    objects: &OwnedObjects,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let empty = DeclaredSet { owner: release.set.owner.clone(), ..DeclaredSet::default() };
    let draft = Draft::new(state, &empty, objects, &[], RequestOptions::default(), now)?;
    Ok(draft.emit(Pruning::AtOnce)?.0)
}

fn drops(release: &Release, object: ObjectRef<'_>) -> bool {
    matches!(release.change_of(object), Some(Done::Removed | Done::Leaving))
}
