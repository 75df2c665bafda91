//! Keeps the services that a commit drops from one stack until the stacks that they may have moved to have succeeded.
//! A service can be renamed as it moves, so any stack that gains a service, or that cannot be read, is such a successor.

use super::pruning::{needs_removal, prune, removed_stacks, state_after};
use super::{Commit, Context, StackSource, stack_needs_deploy};
use crate::admission::objects_by_owner;
use crate::level;
use crate::model::{DeclaredService, DeclaredSet, GitSync, Release, SyncedStack};
use crate::reconcile::history::{self, Selector};
use crate::state::{Change, State};

impl GitSync {
    /// Whether a stack has kept services for successors that have now succeeded.
    pub(super) fn is_pruning_due(&self, stack: &SyncedStack) -> bool {
        !stack.paused
            && !stack.prune_after.is_empty()
            && stack.release != 0
            && self.is_current(stack)
            && self.first_unsynced(&stack.prune_after).is_none()
    }
}

/// Records the successors of each stack that loses services. A stack that is deployed no longer shows what it has
/// gained, so the records only grow while the old services exist.
pub(super) fn record_successors(state: &State, stored: &GitSync, sync: &mut GitSync, commit: &Commit) {
    if state.feature_level() < level::MOVED_SERVICES {
        return;
    }
    let is_successor = |source: &&StackSource| {
        stack_needs_deploy(stored, source.stack_name(stored), &commit.id)
            && match &source.set {
                Some(set) => adds_services(state, set),
                None => source.blocker.is_some() && !stored.rejected.contains_key(&source.path),
            }
    };
    let successors: Vec<_> =
        commit.stacks.iter().filter(is_successor).map(|source| source.path.clone()).collect();

    for name in removed_stacks(state, stored, commit) {
        if let Some(stack) = sync.stacks.get_mut(name) {
            stack.replaced_by.extend(successors.iter().cloned());
        }
    }

    let owned = objects_by_owner(state);
    for source in &commit.stacks {
        let (Some(set), Some(stack)) = (&source.set, sync.stacks.get_mut(&source.name)) else { continue };
        let is_dropped = |name: &String| set.services.iter().all(|service| service.spec.name != *name);
        let loses_services = owned.get(&source.name).is_some_and(|objects| {
            let services = objects.services.iter().filter(|service| service.declaration.is_some());
            let jobs = objects.cron_jobs.iter().map(|job| &job.name);
            services.map(|service| &service.spec.name).chain(jobs).any(is_dropped)
        });
        if !stored.spec.prune || !loses_services {
            stack.prune_after.clear();
        } else if stack_needs_deploy(stored, &source.name, &commit.id) {
            stack.prune_after.extend(successors.iter().filter(|path| **path != source.path).cloned());
        }
    }
}

/// Stops waiting for a successor that needs the ports, routes or volumes of the services that are kept for it. Returns
/// the removals of one stack. A stack that is still rolling out prunes once it has succeeded.
pub(super) fn hand_over(
    state: &State,
    stored: &GitSync,
    sync: &mut GitSync,
    commit: &Commit,
    cx: Context<'_>,
) -> Option<Vec<Change>> {
    for source in &commit.stacks {
        if source.blocker.is_some() || !stack_needs_deploy(stored, &source.name, &commit.id) {
            continue;
        }
        let waiting = stored
            .stacks
            .iter()
            .filter(|(_, stack)| !stack.paused && stack.prune_after.contains(&source.path));
        let removals: Vec<_> = waiting
            .filter_map(|(name, stack)| Some((name, prune(state, stored, name, stack.release, cx).ok()?)))
            .filter(|(name, changes)| {
                sync.stacks.get(*name).is_some_and(|stack| !stack.prune_after.is_empty())
                    && !changes.is_empty()
            })
            .collect();
        if removals.is_empty() {
            continue;
        }

        let pruned = removals
            .iter()
            .try_fold(state.clone(), |state, (_, changes)| state_after(&state, changes, cx.now));
        if !pruned.is_some_and(|pruned| needs_removal(state, &pruned, stored, source, cx)) {
            continue;
        }
        for (name, changes) in removals {
            let stack = sync.stacks.get_mut(name)?;
            stack.prune_after.clear();
            if stack.deadline.is_none() {
                return Some(changes);
            }
        }
    }
    None
}

/// The release that a stack had before the commit of `taker` moved a port or route from it to that other stack.
pub(super) fn release_before_handover<'a>(
    state: &'a State,
    name: &str,
    stack: &SyncedStack,
    taker: &Release,
) -> Option<&'a Release> {
    state
        .release(name, stack.release)
        .filter(|current| current.set.files_origin() == taker.set.files_origin())?;
    let target = history::release_target(state, name, Selector::Default).ok()?;
    let earlier = history::original_release(state, target.entry);
    let is_taken = |old: &DeclaredService| {
        taker.set.services.iter().any(|new| old.spec.endpoint.overlaps(&new.spec.endpoint))
    };
    earlier.set.services.iter().any(is_taken).then_some(earlier)
}

fn adds_services(state: &State, set: &DeclaredSet) -> bool {
    let mut names = set.services.iter().map(|service| &service.spec.name);
    names.any(|name| state.service_by_name(name).is_none() && state.cron_job(name).is_none())
}
