//! Decides what a commit removes, and when.

use super::{Commit, Context, StackSource, admit, manifests, sanitize, stack_needs_deploy};
use crate::admission::shares_data_or_host_ports;
use crate::admission::{Done, Rejection, Request, SyncAction};
use crate::model::{DeclaredSet, GitSync, Service, SyncState};
use crate::reconcile::orchestrator::one_shot;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The stacks that a commit removes from the cluster.
pub fn removed_stacks<'a>(state: &State, sync: &'a GitSync, commit: &Commit) -> Vec<&'a str> {
    missing_stacks(sync, commit).into_iter().filter(|name| is_removable(state, sync, name)).collect()
}

/// The synced stacks whose files no longer exist in `commit`.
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
    cx: Context<'_>,
) -> Option<Vec<Change>> {
    let is_running = |service: &&Arc<Service>| {
        service.run_of.is_none()
            && service.declaration.as_ref().is_some_and(|declaration| declaration.owner == name)
            && one_shot::is_running(state, service)
    };
    let running = state.services().find(is_running).map(|service| &service.spec.name);
    let removal = if !is_removable(state, stored, name) {
        Ok(Vec::new())
    } else if let Some(running) = running {
        Err(Rejection::Conflict(format!("{running} has not finished")))
    } else if crate::reconcile::history::has_served_release(state, name) {
        admit(state, stored, &Request::RemoveSet { owner: name.to_owned() }, cx)
    } else {
        let action = SyncAction::Restore { stack: name.to_owned(), release: 0 };
        admit(state, stored, &Request::ChangeSync { name: stored.name.clone(), action }, cx)
    };
    match removal {
        Ok(changes) => sync.stacks.remove(name).map(|_| changes),
        Err(error) => {
            let stack = sync.stacks.get_mut(name)?;
            let reason = sanitize(&format!("cannot remove the stack: {error}"));
            stack.replaced_by.clear();
            stack.set_state(&sync.commit, SyncState::Waiting, reason, cx.now);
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
    cx: Context<'_>,
) -> bool {
    let removal = admit(state, sync, &Request::RemoveSet { owner: name.to_owned() }, cx);
    let Some(after_removal) = removal.ok().and_then(|changes| state_after(state, &changes, cx.now)) else {
        return false;
    };
    let is_replacement = |it: &&StackSource| {
        let is_listed = sync.stacks.get(name).is_some_and(|old| old.replaced_by.contains(&it.path));
        is_listed && it.blocker.is_none() && stack_needs_deploy(sync, &it.name, &commit.id)
    };
    let mut replacements = commit.stacks.iter().filter(is_replacement);
    replacements.any(|source| needs_removal(state, &after_removal, sync, source, cx))
}

/// Whether a valid stack needs the ports, routes or volumes of the services that `pruned` no longer has.
pub(super) fn needs_removal(
    state: &State,
    pruned: &State,
    sync: &GitSync,
    source: &StackSource,
    cx: Context<'_>,
) -> bool {
    let Some(set) = &source.set else { return false };
    let is_admitted = |state| is_admitted(state, sync, source, sync.spec.prune, cx);
    let mut removed = state.services().filter(|service| pruned.service(service.id).is_none());
    is_admitted(pruned)
        && (!is_admitted(state)
            || removed
                .any(|old| set.services.iter().any(|new| shares_data_or_host_ports(&old.spec, &new.spec))))
}

fn is_admitted(state: &State, sync: &GitSync, source: &StackSource, prune: bool, cx: Context<'_>) -> bool {
    if let Some(manifests) = manifests::Stack::new(sync, source, &sync.commit, cx) {
        return manifests.admit(state).is_ok();
    }
    let request = source.set.clone().map(|set| Request::ApplySet(DeclaredSet { prune, ..set }));
    request.is_some_and(|request| admit(state, sync, &request, cx).is_ok())
}

/// Returns the removals that a stack's release has deferred.
pub(super) fn prune(
    state: &State,
    sync: &GitSync,
    stack: &str,
    release: u64,
    cx: Context<'_>,
) -> Result<Vec<Change>, Rejection> {
    if let Some(release) = state.release(stack, release).filter(|release| release.has_synced_manifests()) {
        return manifests::prune(state, sync, release, cx);
    }
    if !sync.spec.prune {
        return Ok(Vec::new());
    }
    let action = SyncAction::Prune { stack: stack.to_owned(), release };
    admit(state, sync, &Request::ChangeSync { name: sync.name.clone(), action }, cx)
}

/// Runs admission for one stack of a commit. [`evaluate`](super::evaluate) prunes once the release has succeeded,
/// unless another stack needs the ports, routes or volumes of the old services.
pub(super) fn admit_set(
    state: &State,
    sync: &GitSync,
    commit: &Commit,
    set: &DeclaredSet,
    cx: Context<'_>,
) -> Result<Vec<Change>, Rejection> {
    let now = cx.now;
    let request = Request::ApplySet(set.clone());
    let mut changes = admit(state, sync, &request, cx)?;
    let Some(at_once) = request.pruning_at_once() else { return Ok(changes) };

    let pruning = admit(state, sync, &at_once, cx)?;
    let pruned = state.after(&pruning, now)?;
    let unpruned = state.after(&changes, now)?;
    let kept: Vec<_> = state
        .services()
        .filter(|old| pruned.service(old.id).is_none() && unpruned.service(old.id).is_some())
        .collect();
    let takes_over = |source: &StackSource| {
        let Some(other) = source.set.as_ref().filter(|other| other.owner != set.owner) else { return false };
        other
            .services
            .iter()
            .any(|new| kept.iter().any(|old| shares_data_or_host_ports(&old.spec, &new.spec)))
            || (stack_needs_deploy(sync, &other.owner, &commit.id)
                && !is_admitted(&unpruned, sync, source, other.prune, cx)
                && is_admitted(&pruned, sync, source, other.prune, cx))
    };
    if !kept.is_empty() && commit.stacks.iter().any(takes_over) {
        changes = pruning;
    }

    let removed = changes.iter().find_map(|change| match change {
        Change::RemoveService { service, .. } => state
            .service(*service)
            .filter(|old| old.run_of.is_none() && !set.cron_jobs.contains_key(&old.spec.name)),
        _ => None,
    });
    if let Some(old) = removed.filter(|_| has_canary_after(state, set, &changes, now)) {
        return Err(Rejection::FailedPrecondition(format!(
            "the commit needs a port, route, volume or the quota of service {}\nhelp: nothing is pruned until the canary is \
             promoted, so remove the old objects in a commit of their own",
            old.spec.name
        )));
    }
    // A rollback could not restore a value that was set by hand.
    changes.retain(|change| !matches!(change, Change::RemoveFileObject { .. }));
    Ok(changes)
}

/// Whether any of the sync's stacks other than `except` is about to remove services.
pub(super) fn is_pruning(state: &State, sync: &GitSync, except: &str) -> bool {
    let deploying =
        sync.stacks.iter().filter(|(name, it)| *name != except && !it.paused && it.deadline.is_some());
    deploying.filter_map(|(name, stack)| state.release(name, stack.release)).any(|release| {
        let mut changes = release.changed_objects();
        changes
            .any(|(object, done)| object.kind == crate::model::ObjectKind::Service && done == Done::Removed)
            || !release.dropped_manifests.is_empty()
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
    state.after(changes, now).ok()
}
