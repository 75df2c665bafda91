//! Decides whether a user must confirm a commit.

use super::pruning::{missing_stacks, removed_stacks};
use super::{Commit, Manifests, StackSource, conflicting_claim, manifests, sanitize, stack_needs_deploy};
use crate::admission::{OwnedObjects, Request, admit, objects_by_owner};
use crate::model::{
    DeclaredSet, GitSync, Manifest, Mount, Namespace, Service, ServiceSpec, local_name, namespace_of,
    short_commit,
};
use crate::reconcile::namespaces;
use crate::reconcile::volumes::describe_renamed_volume;
use crate::rules::volume_use::has_anonymous_volumes;
use crate::state::{Change, State};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// A commit that removes at most this many objects never counts as a mass removal, which needs confirmation.
const UNCONFIRMED_REMOVALS_MAX: usize = 2;

/// A set of objects, as (kind, name) pairs.
type Objects<'a> = BTreeSet<(&'a str, &'a str)>;

/// Why a commit needs confirmation, if it does.
pub fn confirmation(state: &State, sync: &GitSync, commit: &Commit) -> Option<String> {
    if sync.confirmed_commit == commit.id {
        return None;
    }
    let owned = objects_by_owner(state);
    let downgrade = commit
        .is_downgrade
        .then(|| format!("goes back to tag {}, because {} was deleted", commit.tag, sync.tag));
    let removal = describe_stack_rename(state, &owned, sync, commit)
        .or_else(|| describe_lost_value(state, &owned, sync, commit))
        .or_else(|| describe_service_move(&owned, sync, commit))
        .or_else(|| describe_workload_move(state, sync, commit))
        .or_else(|| describe_removals(state, &owned, sync, commit))
        .or_else(|| describe_quota_takeover(state, sync, commit));
    let effects = Vec::from_iter(
        downgrade.into_iter().chain(removal).chain(describe_volume_rename(state, sync, commit)),
    )
    .join(", and ");
    (!effects.is_empty()).then(|| sanitize(&format!("commit {} {effects}", short_commit(&commit.id))))
}

/// Describes an apparent stack rename that would start with empty volumes: a stack with data disappears, and a new
/// stack resembles it or cannot be read.
fn describe_stack_rename(
    state: &State,
    owned: &BTreeMap<String, OwnedObjects>,
    sync: &GitSync,
    commit: &Commit,
) -> Option<String> {
    let is_new = |source: &&StackSource| !owned.contains_key(source.stack_name(sync));
    let is_known = |path: &String| {
        sync.rejected.contains_key(path)
            || sync.stacks.values().any(|it| it.path == *path && it.applied_commit.is_empty())
    };
    missing_stacks(sync, commit).into_iter().find_map(|old| {
        let objects = owned.get(old)?;
        let specs = || objects.services.iter().map(|it| &it.spec).chain(objects.cron_jobs.iter().map(|it| &it.job));
        let names: BTreeSet<&str> = specs().map(|it| it.name.strip_prefix(old).unwrap_or(&it.name)).collect();
        let volumes: BTreeSet<&str> = specs().flat_map(|it| it.task.mounts()).filter_map(volume_name).collect();
        let is_anonymous = |service: &Service| state.tasks_of(service.id).any(|task| has_anonymous_volumes(state, task));
        let has_unnamed = objects.services.iter().any(|it| is_anonymous(it));
        let new = commit.stacks.iter().filter(is_new).find(|source| match &source.set {
            Some(set) => {
                let specs = || set.services.iter().map(|it| &it.spec);
                let mounted: BTreeSet<&str> = specs().flat_map(|it| it.task.mounts()).filter_map(volume_name).collect();
                let replaces_volume = !volumes.is_subset(&mounted) && !mounted.is_subset(&volumes);
                (replaces_volume || has_unnamed) && specs().any(|it| names.contains(it.name.strip_prefix(&set.owner).unwrap_or(&it.name)))
            }
            None => source.blocker.is_some() && !is_known(&source.path) && (has_unnamed || !volumes.is_empty()),
        })?;
        Some(format!(
            "replaces stack {old} with the one in {}, which starts with empty volumes; to keep them, set `name: {}` in its Compose file",
            new.path,
            local_name(old)
        ))
    })
}

/// Describes a manually set secret or config value that would be lost, because the commit replaces its stack with a new
/// one that starts with the values from git.
fn describe_lost_value(
    state: &State,
    owned: &BTreeMap<String, OwnedObjects>,
    sync: &GitSync,
    commit: &Commit,
) -> Option<String> {
    let new = commit.stacks.iter().find(|it| it.set.is_some() && !sync.stacks.contains_key(&it.name))?;
    removed_stacks(state, sync, commit).into_iter().find_map(|old| {
        let declared = &state.release(old, sync.stacks.get(old)?.release)?.set.file_objects;
        let updated = owned.get(old)?.file_objects.iter().find(|file_object| {
            let mut matching = declared.iter().filter(|it| (it.kind, &it.name) == (file_object.kind, &file_object.name));
            matching.any(|it| !state.has_same_data(it.payload, file_object.current_version().1.payload))
        })?;
        Some(format!(
            "replaces stack {old} with the one in {}, which loses the value that was set by hand for {} {}; to keep it, set `name: {}` in its Compose file",
            new.path, updated.kind, updated.name, local_name(old)
        ))
    })
}

/// Describes a service that would start with empty volumes, because the commit moves it to another stack in which its
/// volumes have different names.
fn describe_service_move(
    owned: &BTreeMap<String, OwnedObjects>,
    sync: &GitSync,
    commit: &Commit,
) -> Option<String> {
    let sets = || commit.stacks.iter().filter_map(|it| it.set.as_ref());
    let volumes = |spec: &ServiceSpec| {
        BTreeSet::from_iter(spec.task.mounts().filter_map(volume_name).map(str::to_owned))
    };
    let exists = |set: &DeclaredSet, name: &str| {
        owned.get(&set.owner).is_some_and(|it| it.services.iter().any(|it| it.spec.name == name))
    };
    let added = sets().filter(|it| stack_needs_deploy(sync, &it.owner, &commit.id));
    let mut added = added
        .flat_map(|set| set.services.iter().map(move |it| (set, &it.spec)))
        .filter(|(set, it)| !exists(set, &it.name));
    added.find_map(|(set, new)| {
        let suffix = new.name.strip_prefix(&set.owner)?;
        let other_stacks = sync.stacks.keys().filter(|stack| **stack != set.owner);
        let mut other_services = other_stacks.flat_map(|stack| {
            let services = owned.get(stack).into_iter().flat_map(|objects| &objects.services);
            services.filter(|service| service.declaration.is_some()).map(move |service| (stack, service))
        });
        other_services.find_map(|(stack, old)| {
            let name = &old.spec.name;
            let is_dropped = match commit.stacks.iter().find(|source| source.stack_name(sync) == stack) {
                Some(source) => source.set.as_ref()?.services.iter().all(|kept| kept.spec.name != *name),
                None => true,
            };
            let is_same = name.strip_prefix(stack) == Some(suffix) || shares_volume_path(&old.spec, new);
            if !is_dropped || !is_same {
                return None;
            }
            let old_volumes = volumes(&old.spec);
            let new_volumes = volumes(new);
            let lost = old_volumes.difference(&new_volumes).next().filter(|_| !new_volumes.is_subset(&old_volumes))?;
            Some(format!(
                "replaces service {name} with {}, which starts with empty volumes; to keep the data, give its volume `name: {}`",
                new.name,
                local_name(lost)
            ))
        })
    })
}

/// Describes a Kubernetes workload that moves to another stack. It keeps its name, so it has to stop before it starts
/// there.
fn describe_workload_move(state: &State, sync: &GitSync, commit: &Commit) -> Option<String> {
    let is_dropped = |workload: &Manifest| {
        let source = commit.stacks.iter().find(|source| source.stack_name(sync) == workload.owner);
        source.is_none_or(|source| source.manifests.as_ref().is_some_and(|files| files.drops(workload)))
    };
    let mut sources = commit.stacks.iter().filter(|source| sync.spec.prune && source.set.is_some());
    sources.find_map(|source| {
        let workload = manifests::taken_objects(state, sync, source)
            .find(|manifest| !manifest.revisions.is_empty() && is_dropped(manifest))?;
        Some(format!(
            "moves {} from stack {} to the one in {}, which stops it until it has started there",
            workload.reference(),
            workload.owner,
            source.path
        ))
    })
}

/// Describes a service that would be removed before the commit has succeeded, because the quota has no room for the old
/// and the new services together.
fn describe_quota_takeover(state: &State, sync: &GitSync, commit: &Commit) -> Option<String> {
    let namespace =
        state.namespace(namespace_of(&sync.name)).filter(|namespace| !namespace.quota.is_empty())?;
    let sources = commit.stacks.iter().filter(|source| {
        sync.spec.prune && source.manifests.is_none() && stack_needs_deploy(sync, &source.name, &commit.id)
    });
    let sets: Vec<_> = sources.filter_map(|source| source.set.as_ref()).collect();
    let removed = removed_stacks(state, sync, commit);
    let is_dropped = |service: &&Arc<Service>| {
        let Some(owner) = service.declaration.as_ref().map(|declaration| &declaration.owner) else {
            return false;
        };
        let lacks_it = |set: &&DeclaredSet| {
            set.owner == *owner && set.services.iter().all(|kept| kept.spec.name != service.spec.name)
        };
        service.run_of.is_none() && (removed.contains(&owner.as_str()) || sets.iter().any(lacks_it))
    };
    state.services().find(is_dropped)?;

    let now = state.cluster_time();
    let unlimited = Namespace { quota: BTreeMap::new(), ..Namespace::clone(namespace) };
    let lift = Change::SetNamespace {
        name: namespace.name.clone(),
        version: namespace.version,
        namespace: Some(Box::new(unlimited)),
    };
    let mut peak = state.after([&lift], now).ok()?;
    for set in &sets {
        let set =
            DeclaredSet { origin: sync.spec.origin(&commit.id), prune: true, ..DeclaredSet::clone(set) };
        if let Ok((changes, _)) = admit(&peak, &Request::ApplySet(set), now) {
            peak = peak.after(&changes, now).ok()?;
        }
    }
    namespaces::check_quotas(state, &peak, namespace).err()?;
    let old = &peak.services().find(is_dropped)?.spec.name;
    Some(format!(
        "removes service {old} before the new ones run, because the quota of namespace {} has no room for both",
        namespace.name
    ))
}

/// Describes a renamed volume that would start empty. This needs confirmation, because nobody reads the warnings of an
/// unattended deployment.
fn describe_volume_rename(state: &State, sync: &GitSync, commit: &Commit) -> Option<String> {
    let sources = commit.stacks.iter().filter(|it| {
        stack_needs_deploy(sync, &it.name, &commit.id)
            && conflicting_claim(state, sync, &it.name, &it.path).is_none()
    });
    sources.filter_map(|it| it.set.as_ref()).find_map(|set| describe_renamed_volume(state, set))
}

/// Whether two services mount named volumes at the same path, which suggests that one is the other under a new name.
fn shares_volume_path(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let is_named = |mount: &&Mount| volume_name(mount).is_some();
    let mut targets = old.task.mounts().filter(is_named).map(|mount| Path::new(mount.target()));
    targets.any(|target| new.task.mounts().filter(is_named).any(|mount| Path::new(mount.target()) == target))
}

fn volume_name(mount: &Mount) -> Option<&str> {
    let Mount::Volume { source, .. } = mount else { return None };
    Some(source.as_str()).filter(|name| !name.is_empty())
}

fn describe_removals(
    state: &State,
    owned: &BTreeMap<String, OwnedObjects>,
    sync: &GitSync,
    commit: &Commit,
) -> Option<String> {
    let objects_of = |stack: &str| {
        let Some((stack, objects)) = owned.get_key_value(stack) else { return Objects::new() };
        if state.sync_of_manifests(stack).is_none() {
            return prunable_objects(objects);
        }
        state.manifests_of(stack).map(|manifest| (manifest.kind.as_str(), manifest.name.as_str())).collect()
    };
    let mut all_objects: Objects = sync.stacks.keys().flat_map(|stack| objects_of(stack)).collect();
    let mut removed: Objects = removed_stacks(state, sync, commit).into_iter().flat_map(objects_of).collect();
    for source in
        commit.stacks.iter().filter(|it| conflicting_claim(state, sync, &it.name, &it.path).is_none())
    {
        let objects = objects_of(&source.name);
        if let Some(set) = source
            .set
            .as_ref()
            .filter(|_| sync.spec.prune && stack_needs_deploy(sync, &source.name, &commit.id))
        {
            let declared = source.manifests.as_ref().map_or_else(|| declared_objects(set), kept_manifests);
            removed.extend(&objects - &declared);
        }
        all_objects.extend(objects);
    }
    (removed.len() > UNCONFIRMED_REMOVALS_MAX && removed.len() * 2 > all_objects.len()).then(|| {
        let names: Vec<_> = removed.iter().map(|(kind, name)| format!("{kind} {name}")).collect();
        format!("removes {} of {} objects: {}", removed.len(), all_objects.len(), names.join(", "))
    })
}

/// The objects that can be pruned. Cron jobs count as services, as in Compose files.
fn prunable_objects(owned: &OwnedObjects) -> Objects<'_> {
    let objects = (owned.services.iter().map(|it| ("service", &it.spec.name, &it.declaration)))
        .chain(owned.cron_jobs.iter().map(|it| ("service", &it.name, &it.declaration)))
        .chain(owned.networks.iter().map(|it| ("network", &it.name, &it.declaration)))
        .chain(owned.file_objects.iter().map(|it| (it.kind.word(), &it.name, &it.declaration)))
        .chain(owned.backups.iter().map(|it| ("backup policy", &it.volume, &it.declaration)));
    objects
        .filter(|(.., declaration)| declaration.is_some())
        .map(|(kind, name, _)| (kind, name.as_str()))
        .collect()
}

fn kept_manifests(manifests: &Manifests) -> Objects<'_> {
    let references = manifests.objects.keys().chain(&manifests.protected);
    references.filter_map(|reference| reference.split_once('/')).collect()
}

fn declared_objects(set: &DeclaredSet) -> Objects<'_> {
    let objects =
        (set.services.iter().map(|it| &it.spec.name).chain(&set.keep).map(|name| ("service", name)))
            .chain(set.networks.iter().map(|it| ("network", &it.name)))
            .chain(set.file_objects.iter().map(|it| (it.kind.word(), &it.name)))
            .chain(set.backups.keys().map(|volume| ("backup policy", volume)));
    objects.map(|(kind, name)| (kind, name.as_str())).collect()
}
