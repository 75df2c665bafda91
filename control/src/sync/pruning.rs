//! Decides which stacks a commit removes, and whether a user must confirm that.

use super::{Commit, StackSource, conflicting_claim, needs_stack, sanitize};
use crate::admission::{OwnedObjects, objects_by_owner};
use crate::model::{DeclaredSet, GitSync, local_name, short_commit};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};

/// A commit may always remove this many objects.
const UNCONFIRMED_MAX: usize = 2;

/// The kinds and names of objects.
type Objects<'a> = BTreeSet<(&'static str, &'a str)>;

/// The stacks that a commit removes from the cluster.
pub fn removed_stacks<'a>(state: &State, sync: &'a GitSync, commit: &Commit) -> Vec<&'a str> {
    missing_stacks(sync, commit).into_iter().filter(|name| is_removable(state, sync, name)).collect()
}

/// The stacks whose files are gone.
pub(super) fn missing_stacks<'a>(sync: &'a GitSync, commit: &Commit) -> Vec<&'a str> {
    let present: BTreeSet<&str> = commit.stacks.iter().map(|source| source.name_in(sync)).collect();
    let names = sync.stacks.keys().map(String::as_str);
    names.filter(|name| !present.contains(name) && needs_stack(sync, name, &commit.id)).collect()
}

/// A sync only removes stacks that it has deployed.
pub(super) fn is_removable(state: &State, sync: &GitSync, stack: &str) -> bool {
    let is_deployed = sync.stacks.get(stack).is_some_and(|it| !it.applied_commit.is_empty());
    sync.spec.prune && is_deployed && !state.releases_of(stack).is_empty()
}

/// Why a commit needs confirmation, if it does.
pub fn confirmation(state: &State, sync: &GitSync, commit: &Commit) -> Option<String> {
    if sync.confirmed_commit == commit.id {
        return None;
    }
    let owned = objects_by_owner(state);
    let effect =
        describe_rename(&owned, sync, commit).or_else(|| describe_removals(state, &owned, sync, commit))?;
    Some(sanitize(&format!("commit {} {effect}", short_commit(&commit.id))))
}

/// A stack counts as renamed if it disappears while a new one has one of its service names, or cannot be read.
fn describe_rename(
    owned: &BTreeMap<String, OwnedObjects>,
    sync: &GitSync,
    commit: &Commit,
) -> Option<String> {
    let is_new = |source: &&StackSource| !owned.contains_key(source.name_in(sync));
    missing_stacks(sync, commit).into_iter().find_map(|old| {
        let objects = existing(owned.get(old)?);
        let services = objects.iter().filter(|(kind, _)| *kind == "service");
        let names: BTreeSet<&str> = services.map(|(_, name)| name.strip_prefix(old).unwrap_or(name)).collect();
        let new = commit.stacks.iter().filter(is_new).find(|source| match &source.set {
            Some(set) => set.services.iter().map(|it| it.spec.name.as_str()).any(|name| names.contains(name.strip_prefix(&set.owner).unwrap_or(name))),
            None => source.blocker.is_some(),
        })?;
        Some(format!(
            "replaces stack {old} with the one in {}, which starts with empty volumes; to keep them, set `name: {}` in its Compose file",
            new.path,
            local_name(old)
        ))
    })
}

fn describe_removals(
    state: &State,
    owned: &BTreeMap<String, OwnedObjects>,
    sync: &GitSync,
    commit: &Commit,
) -> Option<String> {
    let objects_of = |stack: &str| owned.get(stack).map(existing).unwrap_or_default();
    let mut all: Objects = sync.stacks.keys().flat_map(|stack| objects_of(stack)).collect();
    let mut removed: Objects = removed_stacks(state, sync, commit).into_iter().flat_map(objects_of).collect();
    for source in
        commit.stacks.iter().filter(|it| conflicting_claim(state, sync, &it.name, &it.path).is_none())
    {
        let objects = objects_of(&source.name);
        if let Some(set) =
            source.set.as_ref().filter(|_| sync.spec.prune && needs_stack(sync, &source.name, &commit.id))
        {
            removed.extend(&objects - &declared(set));
        }
        all.extend(objects);
    }
    (removed.len() > UNCONFIRMED_MAX && removed.len() * 2 > all.len()).then(|| {
        let names: Vec<_> = removed.iter().map(|(kind, name)| format!("{kind} {name}")).collect();
        format!("removes {} of {} objects: {}", removed.len(), all.len(), names.join(", "))
    })
}

/// The objects that can be pruned. Cron jobs count as services, as in Compose files.
fn existing(owned: &OwnedObjects) -> Objects<'_> {
    let all = (owned.services.iter().map(|it| ("service", &it.spec.name, &it.declaration)))
        .chain(owned.cron_jobs.iter().map(|it| ("service", &it.name, &it.declaration)))
        .chain(owned.networks.iter().map(|it| ("network", &it.name, &it.declaration)))
        .chain(owned.contents.iter().map(|it| (it.kind.word(), &it.name, &it.declaration)))
        .chain(owned.backups.iter().map(|it| ("backup policy", &it.volume, &it.declaration)));
    all.filter(|(.., declaration)| declaration.is_some())
        .map(|(kind, name, _)| (kind, name.as_str()))
        .collect()
}

fn declared(set: &DeclaredSet) -> Objects<'_> {
    let all = (set.services.iter().map(|it| &it.spec.name).chain(&set.keep).map(|name| ("service", name)))
        .chain(set.networks.iter().map(|it| ("network", &it.name)))
        .chain(set.contents.iter().map(|it| (it.kind.word(), &it.name)))
        .chain(set.backups.keys().map(|volume| ("backup policy", volume)));
    all.map(|(kind, name)| (kind, name.as_str())).collect()
}
