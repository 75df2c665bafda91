//! Records manual changes to stacks that a GitOps sync manages, in the same proposal as the changes themselves.

use super::holds;
use crate::admission::ProjectAction;
use crate::admission::{Request, drifted_objects};
use crate::model::{Declaration, GitSync, QualifiedName};
use crate::state::{Change, State, Transaction};
use crate::time::Timestamp;
use std::collections::BTreeSet;

/// Updates GitOps sync state after a manual request. Deploying, rolling back, stopping or removing a stack pauses its
/// syncing; any other request recomputes its drift.
pub(in crate::admission) fn record_manual_changes(
    state: &State,
    request: &Request,
    changes: &[Change],
    now: Timestamp,
) -> Vec<Change> {
    match request {
        _ if state.sync_map().is_empty() => Vec::new(),
        Request::WithOptions { options, .. } if options.is_edit => record_drift(state, changes, now),
        Request::By { request, .. } | Request::WithOptions { request, .. } => {
            record_manual_changes(state, request, changes, now)
        }
        Request::ChangeSync { .. } => Vec::new(),
        Request::ApplySet(set) => Vec::from_iter(pause(state, &set.owner, false)),
        Request::RollbackSet { owner, .. } => Vec::from_iter(pause(state, owner, false)),
        Request::RemoveSet { owner } => Vec::from_iter(pause(state, owner, true)),
        Request::ChangeProject(change) if change.action != ProjectAction::Start && !changes.is_empty() => {
            let is_removed = changes.iter().any(|change| matches!(change, Change::DropReleases { .. }));
            Vec::from_iter(pause(state, &change.owner, is_removed))
        }
        _ => record_drift(state, changes, now),
    }
}

fn pause(state: &State, owner: &str, is_removed: bool) -> Option<Change> {
    let owner = QualifiedName::normalize(owner);
    let mut sync = state.sync_of(owner)?.0.clone();
    let stack = sync.stacks.get_mut(owner)?;
    stack.paused = true;
    // Resuming deploys the repository's files again, unless they have failed.
    if is_removed || stack.failure.is_empty() {
        stack.forget_commit_release();
    }
    stack.clear_progress();
    stack.set_release(0);
    if is_removed {
        // Forget the recorded releases and commits, because release numbers restart after a stack is removed.
        stack.good_release = 0;
        stack.good_commit.clear();
        stack.applied_commit.clear();
    }
    sync.into_change(state)
}

fn record_drift(state: &State, changes: &[Change], now: Timestamp) -> Vec<Change> {
    let owners = changes.iter().filter_map(|change| Some(&declaration(state, change)?.owner));
    let owners: BTreeSet<&String> = owners.filter(|owner| state.sync_of(owner).is_some()).collect();
    if owners.is_empty() {
        return Vec::new();
    }
    let mut after = Transaction::new(state.clone(), state.applied_index() + 1, now);
    if changes.iter().any(|change| after.apply(change).is_err()) {
        return Vec::new();
    }
    let affected = state.syncs().filter(|sync| owners.iter().any(|owner| sync.stacks.contains_key(*owner)));
    let recorded = affected.filter_map(|sync| {
        let mut sync = GitSync::clone(sync);
        for (name, stack) in sync.stacks.iter_mut().filter(|(name, _)| owners.contains(name)) {
            // The write that updates a stack's manifests records their drift.
            if state.sync_of_manifests(name).is_none() {
                let release = state.release(name, stack.release);
                let drift = release.map(|release| drifted_objects(&after.state, release, now));
                stack.set_drift(drift.unwrap_or_default(), now);
            }
            if holds::has_new_withdrawal(state, &after.state, name) {
                holds::hold_undeployed_commit(stack);
            }
            holds::hold_if_withdrawn(&after.state, name, stack, now);
        }
        sync.into_change(state)
    });
    recorded.collect()
}

/// Returns the stack ownership record of the object whose settings `change` modifies.
fn declaration<'a>(state: &'a State, change: &Change) -> Option<&'a Declaration> {
    match change {
        Change::UpdateService { service, .. }
        | Change::SetPending { service, .. }
        | Change::SetAutoscale { service, .. }
        | Change::SetReplicas { service, .. }
        | Change::RemoveService { service, .. } => state.service(*service)?.declaration.as_ref(),
        Change::PutCronJob { job, .. } => state.cron_job(&job.name)?.declaration.as_ref(),
        Change::RemoveCronJob { name } => state.cron_job(name)?.declaration.as_ref(),
        Change::UpdateNetwork { network, .. } | Change::RemoveNetwork { network } => {
            state.network(*network)?.declaration.as_ref()
        }
        Change::UpdateFileObject { file_object, .. } | Change::RemoveFileObject { file_object, .. } => {
            state.file_object(*file_object)?.declaration.as_ref()
        }
        Change::SetBackupPolicy { volume, policy, .. } => {
            let old = state.backup_policy(volume)?;
            old.declaration.as_ref().filter(|_| policy.as_ref().is_none_or(|new| new.spec != old.spec))
        }
        _ => None,
    }
}
