//! Releases: each apply set that changes something is recorded, so that the cluster can roll back to it.

use super::{DeclaredSet, Done, OwnedObjects, object_outcomes};
use crate::ids::{FileObjectId, PayloadId};
use crate::model::{
    DeclaredService, FileObjectKind, ObjectKind, ObjectRef, Release, ReleaseOutcome, Service, ServiceSpec,
    Source, qualify, same_namespace,
};
use crate::reconcile::history;
use crate::reconcile::orchestrator::one_shot;
use crate::state::State;
use crate::time::Timestamp;
use crate::{level, rules::hidden};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The release record for an apply set that changes the state from `before` to `after`. A rollback has a `target`.
pub(super) fn record(
    before: &State,
    after: &State,
    set: &DeclaredSet,
    target: Option<&Release>,
    now: Timestamp,
) -> Release {
    let changed = object_outcomes(before, after, set).into_iter().filter(|it| it.change != Done::Unchanged);
    let changes =
        changed.map(|it| (format!("{} {}", it.kind, it.name), it.change.word().to_owned())).collect();
    let declared_count = set.services.len();
    let adoption = super::adoption::record_adopted(before, set);
    // Clear the one-time deploy options, so that a rollback to this release keeps anonymous volumes and restarts only
    // what differs.
    let mut set = DeclaredSet {
        keep: BTreeSet::new(),
        ignores_dependencies: false,
        recreates: BTreeSet::new(),
        ..set.clone()
    };
    set.compose.iter_mut().for_each(|compose| compose.anonymous_generation = 0);
    let last = before.releases_of(&set.owner).pop();
    if let Some(last) = last {
        add_omitted_objects(&mut set, &last.set, after);
    }
    let mut versions = inherit_specs(&mut set.services[declared_count..], before, &set.owner);
    if let Some(target) = target {
        history::file_objects::record_reverted(before, target, &mut set.file_objects);
    }
    let overwritten = history::file_objects::overwritten(before, after, &set);
    let unnamed = set.services[declared_count..].iter().map(|service| service.spec.name.clone()).collect();
    // An orphaned migration is still one after a rollback to this release.
    let omitted = set.services[declared_count..]
        .iter()
        .filter_map(|declared| before.service_by_name(&declared.spec.name));
    let one_shots = omitted.filter(|service| one_shot::is_one_shot(before, service));
    set.awaited
        .extend(one_shots.filter(|service| service.may_complete()).map(|service| service.spec.name.clone()));
    let file_objects: BTreeSet<(FileObjectKind, String)> =
        set.file_objects.iter().map(|file_object| (file_object.kind, file_object.name.clone())).collect();
    for service in &mut set.services {
        pin_versions(after, &file_objects, &mut service.spec);
        if let Some(applied) = OwnedObjects::declared_spec(after, &service.spec.name) {
            // Store the values now in effect, for rollbacks to this release. This cannot fail: the set was admitted.
            let _ = hidden::restore_redacted(&mut service.spec, Some(applied));
        }
    }
    if let Some(last) = last {
        versions.extend(unchanged_versions(&set.services[..declared_count], before, after, last));
    }
    // A rollback deploys manifests as they are now, even for the services that this release omits.
    let has_manifest =
        |name: &str| before.service_by_name(name).is_some_and(|service| service.has_manifest());
    versions.retain(|name, _| before.stores_history() && !has_manifest(name));
    let number = last.map_or(0, |last| last.number) + 1;
    let (outcome, changes, unnamed, (adopted, adopted_file_objects), overwritten_file_objects) =
        if before.feature_level() >= level::ROLLOUTS {
            (Some(ReleaseOutcome::InProgress), changes, unnamed, adoption, overwritten)
        } else {
            Default::default()
        };
    let author = String::new();
    let reason = String::new();
    Release {
        number,
        at: now,
        author,
        rollback_to: target.map(|target| target.number),
        other_sources: super::other_sources::record(after, &set),
        set,
        index: 0,
        outcome,
        reason,
        changes,
        unnamed,
        manifests: Vec::new(),
        adopted,
        adopted_file_objects,
        overwritten_file_objects,
        versions,
        withdrawn_services: BTreeSet::new(),
        files_digest: String::new(),
        dropped_manifests: BTreeSet::new(),
    }
}

/// Whether a deployment that changes nothing may succeed although the last release does not. It then needs a release of
/// its own, or rollbacks would skip what serves.
pub(super) fn may_outlive_last(state: &State, set: &DeclaredSet) -> bool {
    let Some(last) = state.releases_of(&set.owner).pop() else { return false };
    let is_unproven = last.outcome.is_some_and(|outcome| outcome != ReleaseOutcome::Succeeded);
    state.stores_history()
        && set.source_kind() == Source::Files
        && is_unproven
        && (is_superseded_by_hand(state, set, last) || depends_on_omitted_services(state, set, last))
}

fn is_superseded_by_hand(state: &State, set: &DeclaredSet, last: &Release) -> bool {
    let mut services = set.services.iter().filter_map(|declared| state.service_by_name(&declared.spec.name));
    matches!(last.outcome, Some(ReleaseOutcome::Failed | ReleaseOutcome::Superseded))
        && services.any(|service| service.desired_version() > last.index)
}

/// Whether `set` has a version that no release has proven, while the outcome of `last` also depends on other services.
fn depends_on_omitted_services(state: &State, set: &DeclaredSet, last: &Release) -> bool {
    let declared: BTreeSet<&String> = set.services.iter().map(|service| &service.spec.name).collect();
    let mut last_names = last.set.services.iter().map(|service| &service.spec.name);
    let names_others = last_names.any(|name| !declared.contains(name) && !last.unnamed.contains(name));

    let mut succeeded = state.releases_of(&set.owner);
    succeeded.retain(|release| release.outcome.is_none_or(|outcome| outcome == ReleaseOutcome::Succeeded));
    let is_proven = |service: &Arc<Service>| {
        succeeded.iter().any(|release| release.version_of(service) == last.version_of(service))
    };
    names_others && !declared.iter().filter_map(|name| state.service_by_name(name)).all(is_proven)
}

/// Whether a stack of manifests needs no new release when only its endpoints change, as they do when other objects begin
/// to match its selectors. A rollback would undo such a release instead of the last deployment.
pub(super) fn still_describes(state: &State, set: &DeclaredSet) -> bool {
    let last = state.releases_of(&set.owner).pop();
    set.source_kind().is_kubernetes()
        && state.sync_of(&set.owner).is_none()
        && last.is_some_and(|last| {
            last.outcome == Some(ReleaseOutcome::Succeeded) && last.withdrawn_services.is_empty()
        })
}

/// Adds objects from the last release that `set` omits but did not prune. Otherwise a rollback to this release would
/// remove them.
fn add_omitted_objects(set: &mut DeclaredSet, last: &DeclaredSet, after: &State) {
    let mut owned = OwnedObjects::for_owner(after, &set.owner);
    let declared: BTreeSet<&String> = set.services.iter().map(|service| &service.spec.name).collect();
    owned.services.retain(|existing| !declared.contains(&existing.spec.name));
    owned.cron_jobs.retain(|existing| !declared.contains(&existing.name));
    owned.networks.retain(|existing| !set.networks.iter().any(|declared| declared.name == existing.name));
    owned.file_objects.retain(|existing| {
        !set.file_objects
            .iter()
            .any(|declared| (declared.kind, &declared.name) == (existing.kind, &existing.name))
    });
    let services = last.services.iter();
    let is_cron_job = |name: &String| owned.cron_jobs.iter().any(|existing| existing.name == *name);
    let services = services.filter(|previous| {
        if last.cron_jobs.contains_key(&previous.spec.name) {
            is_cron_job(&previous.spec.name)
        } else {
            owned.services.iter().any(|existing| existing.spec.name == previous.spec.name)
        }
    });
    let policies = services.clone().filter_map(|it| last.autoscale.get_key_value(&it.spec.name));
    set.autoscale.extend(policies.map(|(name, policy)| (name.clone(), policy.clone())));
    set.services.extend(services.cloned());
    set.cron_jobs.extend(last.cron_jobs.clone().into_iter().filter(|(name, _)| is_cron_job(name)));
    for (volume, spec) in owned.backups.iter().filter_map(|it| last.backups.get_key_value(&it.volume)) {
        set.backups.entry(volume.clone()).or_insert_with(|| spec.clone());
    }
    let networks = last.networks.iter();
    let networks =
        networks.filter(|previous| owned.networks.iter().any(|existing| existing.name == previous.name));
    set.networks.extend(networks.cloned());
    let file_objects = last.file_objects.iter().filter(|previous| {
        owned
            .file_objects
            .iter()
            .any(|existing| (existing.kind, &existing.name) == (previous.kind, &previous.name))
    });
    set.file_objects.extend(file_objects.map(|file_object| {
        history::file_objects::last_declared(after, &set.owner, file_object).unwrap_or(file_object).clone()
    }));
}

/// Gives the services that a release omits their last declaration that has not failed and is not withdrawn or pending,
/// so that a rollback to this release deploys none of those. Returns their versions.
fn inherit_specs(unnamed: &mut [DeclaredService], state: &State, owner: &str) -> BTreeMap<String, u64> {
    let releases = state.releases_of(owner);
    let mut versions = BTreeMap::new();
    for declared in unnamed {
        let Some(service) = state.service_by_name(&declared.spec.name) else { continue };
        let name = &service.spec.name;
        // A workload's declaration has to match the manifest that the release stores.
        let sound = releases
            .iter()
            .rev()
            .filter(|release| !service.has_manifest() && has_sound_version(release, service));
        let mut sources = sound.chain(releases.last());
        if let Some((release, source)) =
            sources.find_map(|release| Some((release, declaration_in(release, name)?)))
        {
            declared.clone_from(source);
            if release.withdrawn_services.contains(name) && !service.has_manifest() {
                // It has returned to a version that no retained release has.
                declared.spec = service.spec.as_submitted().into_owned();
                declared.networks.clear();
            } else {
                versions.extend(release.version_of(service).map(|version| (name.clone(), version)));
            }
        }
    }
    versions
}

pub(super) fn has_sound_version(release: &Release, service: &Service) -> bool {
    let name = &service.spec.name;
    if release.withdrawn_services.contains(name) || release.set.cron_jobs.contains_key(name) {
        return false;
    }
    let version = release.version_of(service);
    version.and_then(|version| service.has_served(version)).unwrap_or_else(|| match release.outcome {
        None | Some(ReleaseOutcome::Succeeded) => true,
        Some(ReleaseOutcome::Failed | ReleaseOutcome::RolledBack) => false,
        Some(ReleaseOutcome::InProgress | ReleaseOutcome::Superseded) => {
            version == Some(service.current_record().version)
        }
    })
}

/// The versions of the services that a release leaves as the `last` one declared them. Changes by hand to their other
/// fields are not part of the release, so undoing those does not withdraw it, unless the version has never served
/// without them.
fn unchanged_versions(
    named: &[DeclaredService],
    before: &State,
    after: &State,
    last: &Release,
) -> Vec<(String, u64)> {
    let declared_before: BTreeMap<_, _> =
        last.set.services.iter().map(|declared| (&declared.spec.name, declared)).collect();
    let unchanged = named.iter().filter_map(|declared| {
        let name = &declared.spec.name;
        let is_unchanged = declared_before.get(name) == Some(&declared)
            && OwnedObjects::declared_spec(before, name) == OwnedObjects::declared_spec(after, name)
            && !last.withdrawn_services.contains(name);
        let version = *last.versions.get(name).filter(|_| is_unchanged)?;
        let was_repaired =
            before.service_by_name(name).is_some_and(|service| service.has_served(version) == Some(false));
        (!was_repaired).then(|| (name.clone(), version))
    });
    unchanged.collect()
}

pub(super) fn declaration_in<'a>(release: &'a Release, name: &str) -> Option<&'a DeclaredService> {
    release.set.services.iter().find(|declared| declared.spec.name == name)
}

fn has_changed(release: &Release, service: &str) -> bool {
    [ObjectKind::Service, ObjectKind::CronJob]
        .into_iter()
        .any(|kind| release.change_of(ObjectRef::new(kind, service)).is_some())
}

/// Builds the apply set for a rollback to `target_release`. Services that it omitted, and that no later release has
/// changed, are left as they are.
pub(super) fn build_rollback_set(state: &State, target_release: &Release) -> DeclaredSet {
    let releases = state.releases_of(&target_release.set.owner);
    let later_releases = || releases.iter().filter(|release| release.number > target_release.number);
    let is_untouched = |name: &&String| {
        OwnedObjects::declared_spec(state, name).is_some()
            && !later_releases().any(|release| has_changed(release, name))
    };
    let mut keep: BTreeSet<String> =
        target_release.unnamed.iter().filter(is_untouched).chain(&target_release.set.keep).cloned().collect();
    // A workload that was waiting for a sync to prune it is only among the release's manifests.
    let workloads = target_release.manifests.iter().filter(|manifest| !manifest.revisions.is_empty());
    let names = workloads.map(|workload| qualify(&workload.namespace, &workload.name));
    keep.extend(names.filter(|name| declaration_in(target_release, name).is_none()));
    let mut set = DeclaredSet { prune: true, ..target_release.set.clone() };
    set.services.retain(|service| !keep.contains(&service.spec.name));
    set.autoscale.retain(|name, _| !keep.contains(name));
    set.cron_jobs.retain(|name, _| !keep.contains(name));
    DeclaredSet { keep, ..set }
}

/// Pins the service's secrets and configs to their current versions. Those in `declared` are not pinned, because a
/// rollback restores their data before it restores the service.
fn pin_versions(state: &State, declared: &BTreeSet<(FileObjectKind, String)>, spec: &mut ServiceSpec) {
    if spec.task.payload_ids().next().is_none() {
        return;
    }
    let containers = &mut Arc::make_mut(&mut spec.task).containers;
    for (kind, file) in containers.iter_mut().flat_map(|container| container.options.file_references_mut()) {
        let file_object =
            state.file_object(file.file_object).or_else(|| state.file_object_by_name(kind, &file.name));
        let Some(file_object) =
            file_object.filter(|file_object| same_namespace(&file_object.name, &spec.name))
        else {
            continue;
        };
        if declared.contains(&(kind, file_object.name.clone())) {
            file.file_object = FileObjectId::default();
            file.version = 0;
            file.payload = PayloadId::default();
            file.name.clone_from(&file_object.name);
        } else if file.version == 0 {
            let (version, current) = file_object.current_version();
            file.file_object = file_object.id;
            file.version = version;
            file.payload = current.payload;
            file.name = file_object.name.clone();
            file.template = file_object.template;
        }
    }
}

#[cfg(test)]
mod tests;
