//! Decides what a commit removes, and when.

use super::{Commit, StackSource, admit, sanitize, stack_needs_deploy};
use crate::admission::{Done, Rejection, Request, SyncAction};
use crate::model::{DeclaredService, DeclaredSet, GitSync, Mount, PortMode, ServiceSpec, SyncState};
use crate::state::{Change, State, Transaction};
use crate::time::Timestamp;
use crate::writers::may_share_volume;
use std::collections::BTreeSet;

/// The stacks that a commit removes from the cluster.
pub fn removed_stacks<'a>(state: &State, sync: &'a GitSync, commit: &Commit) -> Vec<&'a str> {
    missing_stacks(sync, commit).into_iter().filter(|name| is_removable(state, sync, name)).collect()
}

/// The synced stacks whose Compose files no longer exist in `commit`.
pub(super) fn missing_stacks<'a>(sync: &'a GitSync, commit: &Commit) -> Vec<&'a str> {
    let present: BTreeSet<&str> = commit.stacks.iter().map(|source| source.stack_name(sync)).collect();
    let names = sync.stacks.keys().map(String::as_str);
    names.filter(|name| !present.contains(name) && stack_needs_deploy(sync, name, &commit.id)).collect()
}

/// Whether the sync may remove `stack`: pruning must be enabled, and the sync must have deployed the stack.
fn is_removable(state: &State, sync: &GitSync, stack: &str) -> bool {
    let is_deployed = sync.stacks.get(stack).is_some_and(|it| !it.applied_commit.is_empty());
    sync.spec.prune && is_deployed && !state.releases_of(stack).is_empty()
}

/// Removes a stack that was deleted in git from both the cluster and `sync`, or records why that failed.
pub(super) fn remove_stack(
    state: &State,
    stored: &GitSync,
    sync: &mut GitSync,
    name: &str,
    now: Timestamp,
) -> Option<Vec<Change>> {
    let removal = match is_removable(state, stored, name) {
        true if !crate::history::has_served_release(state, name) => {
            let action = SyncAction::Restore { stack: name.to_owned(), release: 0 };
            admit(state, stored, &Request::ChangeSync { name: stored.name.clone(), action }, now)
        }
        true => admit(state, stored, &Request::RemoveSet { owner: name.to_owned() }, now),
        false => Ok(Vec::new()),
    };
    match removal {
        Ok(changes) => sync.stacks.remove(name).map(|_| changes),
        Err(error) => {
            let (stack, reason) =
                (sync.stacks.get_mut(name)?, sanitize(&format!("cannot remove the stack: {error}")));
            stack.replaced_by.clear();
            stack.set_state(&sync.commit, SyncState::Waiting, reason, now);
            None
        }
    }
}

/// Records the commit's new stacks as replacements of its removed stacks. A removed stack may have been renamed or
/// split, so it is kept until the new stacks run.
pub(super) fn record_replacements(state: &State, stored: &GitSync, sync: &mut GitSync, commit: &Commit) {
    let is_new = |it: &&StackSource| {
        !stored.stacks.contains_key(it.stack_name(stored)) && !stored.rejected.contains_key(&it.path)
    };
    let new = Vec::from_iter(commit.stacks.iter().filter(is_new).map(|it| it.path.clone()));
    for name in removed_stacks(state, stored, commit) {
        if let Some(stack) = sync.stacks.get_mut(name) {
            stack.replaced_by.extend(new.iter().cloned());
            stack.replaced_by.retain(|path| commit.stacks.iter().any(|it| it.path == *path));
        }
    }
}

/// Whether the old stack `name` must be removed before a stack that replaces it can be deployed.
pub(super) fn blocks_replacement(
    state: &State,
    sync: &GitSync,
    name: &str,
    commit: &Commit,
    now: Timestamp,
) -> bool {
    let removal = admit(state, sync, &Request::RemoveSet { owner: name.to_owned() }, now);
    let Some(after_removal) = removal.ok().and_then(|it| state_after(state, &it, now)) else { return false };
    let is_replacement = |it: &&StackSource| {
        let is_listed = sync.stacks.get(name).is_some_and(|old| old.replaced_by.contains(&it.path));
        is_listed && it.blocker.is_none() && stack_needs_deploy(sync, &it.name, &commit.id)
    };
    let mut sets = commit.stacks.iter().filter(is_replacement).filter_map(|source| source.set.as_ref());
    sets.any(|set| needs_removal(state, &after_removal, sync, set, now))
}

/// Whether a valid stack needs the ports, routes or volumes of the services that `pruned` no longer has.
pub(super) fn needs_removal(
    state: &State,
    pruned: &State,
    sync: &GitSync,
    set: &DeclaredSet,
    now: Timestamp,
) -> bool {
    let request = Request::ApplySet(DeclaredSet { prune: sync.spec.prune, ..set.clone() });
    let is_admitted = |state| admit(state, sync, &request, now).is_ok();
    let mut removed = state.services().filter(|service| pruned.service(service.id).is_none());
    is_admitted(pruned)
        && (!is_admitted(state) || removed.any(|old| shares_data_or_host_ports(&old.spec, &set.services)))
}

/// Returns the removals that a stack's release has deferred.
pub(super) fn prune(
    state: &State,
    sync: &GitSync,
    stack: &str,
    release: u64,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    if !sync.spec.prune {
        return Ok(Vec::new());
    }
    let action = SyncAction::Prune { stack: stack.to_owned(), release };
    admit(state, sync, &Request::ChangeSync { name: sync.name.clone(), action }, now)
}

/// Runs admission for one stack of a commit, and defers pruning: running tasks may still need the omitted objects, and
/// a rollback cannot restore a manually set value. The release only lists the removals, and
/// [`evaluate`](super::evaluate) performs them once it has succeeded. Services are removed immediately only if other
/// services need their ports, routes or volumes.
pub(super) fn admit_set(
    state: &State,
    sync: &GitSync,
    commit: &Commit,
    set: &DeclaredSet,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let mut pruning = admit(state, sync, &Request::ApplySet(set.clone()), now)?;
    if !set.prune {
        return Ok(pruning);
    }
    let removed = Vec::from_iter(pruning.iter().filter_map(|change| match change {
        Change::RemoveService { service, .. } => Some(&state.service(*service)?.spec),
        _ => None,
    }));
    let other_sets =
        || commit.stacks.iter().filter_map(|it| it.set.as_ref()).filter(|it| it.owner != set.owner);
    let is_new = |it: &&DeclaredService| state.service_by_name(&it.spec.name).is_none();
    let new = || set.services.iter().filter(is_new).chain(other_sets().flat_map(|it| &it.services));
    let needed = |message: String| Err(Rejection::FailedPrecondition(message));
    let deferred = match removed
        .iter()
        .find(|it| !set.cron_jobs.contains_key(&it.name) && shares_data_or_host_ports(it, new()))
    {
        Some(old) => {
            needed(format!("a new service needs a volume, path or host port of service {}", old.name))
        }
        None => admit(state, sync, &Request::ApplySet(DeclaredSet { prune: false, ..set.clone() }), now),
    };
    let deferred = deferred.and_then(|changes| {
        let states = (!removed.is_empty())
            .then(|| state_after(state, &pruning, now).zip(state_after(state, &changes, now)));
        let Some((pruned, unpruned)) = states.flatten() else { return Ok(changes) };
        let mut waiting = other_sets().filter(|it| stack_needs_deploy(sync, &it.owner, &commit.id));
        let is_admitted =
            |state, set: &DeclaredSet| admit(state, sync, &Request::ApplySet(set.clone()), now).is_ok();
        match waiting.find(|it| !is_admitted(&unpruned, it) && is_admitted(&pruned, it)) {
            Some(other) => {
                needed(format!("stack {} needs a port or route of a removed service", other.owner))
            }
            None => Ok(changes),
        }
    });
    match deferred {
        Ok(mut changes) => {
            let is_release = |change: &Change| matches!(change, Change::AddRelease(_));
            changes.retain(|change| !is_release(change));
            changes.extend(pruning.into_iter().filter(is_release));
            Ok(changes)
        }
        Err(error) if has_canary_after(state, set, &pruning, now) => {
            Err(Rejection::FailedPrecondition(format!(
                "{error}\nhelp: nothing is pruned until the canary is promoted, so remove the old objects in a commit of \
             their own"
            )))
        }
        Err(_) => {
            pruning.retain(|change| !matches!(change, Change::RemoveContent { .. }));
            Ok(pruning)
        }
    }
}

/// Whether any of the sync's stacks other than `except` is about to remove services.
pub(super) fn is_pruning(state: &State, sync: &GitSync, except: &str) -> bool {
    let deploying =
        sync.stacks.iter().filter(|(name, it)| *name != except && !it.paused && it.deadline.is_some());
    let mut changes =
        deploying.filter_map(|(name, it)| state.release(name, it.release)).flat_map(|it| &it.changes);
    changes.any(|(object, done)| object.starts_with("service ") && done == Done::Removed.word())
}

/// Whether a new service would write to the data of an old one, or listen on its host ports.
fn shares_data_or_host_ports<'a>(
    old: &ServiceSpec,
    new: impl IntoIterator<Item = &'a DeclaredService>,
) -> bool {
    let uses_host_ports = |spec: &ServiceSpec| {
        spec.task.uses_host_network() || spec.endpoint.ports.iter().any(|it| it.mode == PortMode::Host)
    };
    new.into_iter().map(|it| &it.spec).any(|new| {
        let is_shared = |path| new.task.mounts().any(|it| it.writable_data_path() == Some(path));
        may_share_volume(&old.task, &new.task)
            || old.task.mounts().filter_map(Mount::writable_data_path).any(is_shared)
            || uses_host_ports(old) && uses_host_ports(new)
    })
}

/// Whether a canary runs or waits for its dependencies after these changes.
fn has_canary_after(state: &State, set: &DeclaredSet, changes: &[Change], now: Timestamp) -> bool {
    state_after(state, changes, now).is_some_and(|after| {
        let mut services = set.services.iter().filter_map(|it| after.service_by_name(&it.spec.name));
        services.any(|service| {
            service.next_canary(service.desired_spec(), false, after.feature_level()).is_some()
        })
    })
}

pub(super) fn state_after(state: &State, changes: &[Change], now: Timestamp) -> Option<State> {
    let mut after = Transaction::new(state.clone(), state.applied_index() + 1, now);
    changes.iter().all(|change| after.apply(change).is_ok()).then_some(after.state)
}
