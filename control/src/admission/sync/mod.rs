//! Admits the commands that manage GitOps syncs. Commits are deployed by [`crate::leader::sync`].

pub(crate) mod holds;
mod manual;
mod rollback;
mod settings;

pub(super) use manual::record_manual_changes;
pub use rollback::sync_rollback_targets;

use super::{AdmissionResult, Rejection, RequestOptions, RequestResult, set};
use crate::admission::host_access::{HostAccess, check_kind};
use crate::model::{GitSync, QualifiedName, SyncSecrets, SyncSpec, SyncState, namespace_of};
use crate::rules::access::{Action, Caller};
use crate::rules::lookup::name_hint;
use crate::state::{Change, State, Transaction};
use crate::time::Timestamp;
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// An operation on a GitOps sync.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum SyncAction {
    /// Create the sync. `confirmed_commit` is deployed without further confirmation, because the user has already
    /// reviewed its plan.
    Add { spec: Box<SyncSpec>, secrets: SyncSecrets, confirmed_commit: String },
    /// Replace the sync's settings and any secrets that are provided. An empty access token removes the stored token.
    Update { spec: Box<SyncSpec>, secrets: SyncSecrets },
    /// Suspend the sync, for some time or until it is resumed.
    Pause(Option<Duration>),
    /// Resume the sync and all its stacks.
    Resume,
    /// Redeploy the newest commit to the stacks where it failed or was rolled back.
    Retry,
    /// Approve the commit that waits for confirmation.
    Confirm,
    /// Roll the sync's stacks back to the commit `to`. If `to` is empty, undo the last change.
    Rollback { to: String },
    /// Note which Kubernetes objects of a stack a write leaves different from git.
    RecordDrift { stack: String, objects: BTreeSet<String> },
    /// Revert the manual changes to a stack.
    RevertDrift { stack: String },
    /// Roll a stack back to `release` after a failed deployment. Release 0 means that the stack is removed.
    Restore { stack: String, release: u64 },
    /// Remove the objects whose pruning was deferred until this release succeeded.
    Prune { stack: String, release: u64 },
    /// Remove the sync.
    Remove { with_stacks: bool },
}

impl SyncAction {
    /// The action and its details for the audit log.
    pub(crate) fn describe(&self) -> (&'static str, String) {
        match self {
            Self::Add { spec, .. } => ("sync.add", format!("url={}", spec.url)),
            Self::Update { spec, secrets } => {
                ("sync.update", format!("url={} new-token={}", spec.url, secrets.token.is_some()))
            }
            Self::Pause(_) => ("sync.pause", String::new()),
            Self::Resume => ("sync.resume", String::new()),
            Self::Retry => ("sync.retry", String::new()),
            Self::Confirm => ("sync.confirm", String::new()),
            Self::Rollback { to } => ("sync.rollback", to.clone()),
            Self::RecordDrift { stack, .. } => ("sync.record-drift", format!("stack={stack}")),
            Self::RevertDrift { stack } => ("sync.revert-drift", format!("stack={stack}")),
            Self::Restore { stack, release } => ("sync.rollback", format!("stack={stack} release={release}")),
            Self::Prune { stack, .. } => ("sync.prune", format!("stack={stack}")),
            Self::Remove { with_stacks } => ("sync.remove", format!("with-stacks={with_stacks}")),
        }
    }

    /// Checks the caller's role, and returns the action to authorize each resulting change against.
    pub(super) fn authorize(&self, state: &State, caller: &Caller, name: &str) -> Result<Action, Rejection> {
        let action = match self {
            // Managing syncs needs its own permission, because a sync keeps deploying after its creator's account is
            // removed.
            Self::Add { .. } | Self::Update { .. } | Self::Remove { .. } => Action::ManageSyncs,
            // Anyone who can scale a service may also pause the sync, so that it does not revert their change.
            Self::Pause(_) => Action::PauseUpdate,
            Self::Resume
            | Self::Retry
            | Self::Confirm
            | Self::Rollback { .. }
            | Self::RecordDrift { .. }
            | Self::RevertDrift { .. }
            | Self::Restore { .. }
            | Self::Prune { .. } => Action::WriteStack,
        };
        caller.require(action, namespace_of(name))?;
        if let Self::Add { spec, .. } | Self::Update { spec, .. } = self
            && spec.allows_host_addresses
            && !spec.may_reach_host(state, caller, name)
        {
            return Err(Rejection::Denied(
                "only a cluster admin can sync from a node's own addresses".into(),
            ));
        }
        Ok(action)
    }
}

impl SyncSpec {
    /// Whether the caller may set `allows_host_addresses`, or the sync already has it for this URL.
    pub fn may_reach_host(&self, state: &State, caller: &Caller, name: &str) -> bool {
        state.sync(name).is_some_and(|it| it.spec.allows_host_addresses && it.spec.url == self.url)
            || caller.is_cluster_admin()
            || check_kind(state, caller, namespace_of(name), HostAccess::HostAddress).is_ok()
    }
}

/// The sync with this name.
pub fn find_sync(state: &State, name: &str) -> Result<Arc<GitSync>, Rejection> {
    let name = QualifiedName::normalize(name);
    state.sync(name).cloned().ok_or_else(|| {
        let hint = name_hint(name, state.syncs().map(|sync| sync.name.as_str()));
        Rejection::NotFound(format!("no such sync: {}{hint}", sanitize_for_display(name)))
    })
}

pub(super) fn apply_action(
    state: &State,
    name: &str,
    action: &SyncAction,
    options: RequestOptions,
    now: Timestamp,
) -> AdmissionResult {
    let mut sync = match action {
        SyncAction::Add { .. } => settings::new_sync(state, name)?,
        _ => Arc::unwrap_or_clone(find_sync(state, name)?),
    };
    let mut changes = Vec::new();
    match action {
        SyncAction::Add { spec, secrets, confirmed_commit } => {
            settings::configure(state, &mut sync, spec, secrets)?;
            sync.confirmed_commit = confirmed_commit.chars().take(64).collect();
        }
        SyncAction::Update { spec, secrets } => settings::configure(state, &mut sync, spec, secrets)?,
        SyncAction::Pause(duration) => {
            sync.paused = true;
            sync.resume_at = duration.map(|it| now.after(it));
            sync.stacks.values_mut().for_each(|stack| stack.clear_progress());
        }
        SyncAction::Resume => {
            sync.paused = false;
            sync.resume_at = None;
            for stack in sync.stacks.values_mut().filter(|stack| stack.paused) {
                stack.paused = false;
                stack.set_state("", SyncState::Waiting, "syncing was resumed".into(), now);
            }
        }
        SyncAction::Retry => {
            for stack in
                sync.stacks.values_mut().filter(|it| matches!(it.state, SyncState::Failed | SyncState::Held))
            {
                stack.failed_commits.retain(|commit| *commit != stack.commit);
                stack.forget_commit_release();
                stack.set_state("", SyncState::Waiting, "a retry was requested".into(), now);
            }
        }
        SyncAction::Confirm if sync.confirmation.is_empty() => {
            return Err(Rejection::FailedPrecondition(format!("sync {} has nothing to confirm", sync.name)));
        }
        SyncAction::Confirm => {
            sync.confirmation.clear();
            sync.confirmed_commit = std::mem::take(&mut sync.commit);
        }
        SyncAction::Rollback { to } => changes = rollback::roll_back(state, &mut sync, to, options, now)?,
        SyncAction::RecordDrift { stack, objects } => {
            if let Some(record) = sync.stacks.get_mut(stack).filter(|record| record.release != 0) {
                record.set_drift(objects.clone(), now);
            }
        }
        SyncAction::RevertDrift { stack } => {
            if let Some(record) = sync.stacks.get_mut(stack)
                && let Some(release) = state.release(stack, record.release)
            {
                changes = set::synced::restore(state, release, now)?.0;
                record.clear_drift();
            }
        }
        SyncAction::Restore { stack, release: 0 } if sync.stacks.contains_key(stack) => {
            changes = set::synced::undo_first_deployment(state, stack, now)?;
        }
        SyncAction::Restore { stack, release } if sync.stacks.contains_key(stack) => {
            let options = RequestOptions { has_default_target: true, keeps_scaling: true, ..options };
            changes = set::rollback(state, stack, Some(*release), options, now)?.0;
        }
        SyncAction::Restore { stack, .. } => {
            return Err(Rejection::NotFound(format!("sync {} has no stack {stack}", sync.name)));
        }
        SyncAction::Prune { stack, release } => {
            if let Some(release) = state.release(stack, *release).filter(|_| sync.stacks.contains_key(stack))
            {
                changes = set::pruning::prune(state, release, now)?;
            }
        }
        SyncAction::Remove { with_stacks } => {
            let deployed = sync.stacks.iter().filter(|(name, stack)| {
                *with_stacks && !stack.applied_commit.is_empty() && !state.releases_of(name).is_empty()
            });
            changes = admit_each(state, deployed, now, |state, (name, _)| set::remove(state, name, now))?;
            changes.push(Change::SetSync { name: sync.name, version: sync.version, sync: None });
            return Ok((changes, RequestResult::Done));
        }
    }
    // Update the sync first, so that adding a new release cannot evict a release that the sync retains from the
    // history.
    Ok((sync.into_change(state).into_iter().chain(changes).collect(), RequestResult::Done))
}

/// Combines requests for several stacks into one proposal. One may need a port or route that another frees, so a
/// rejected one is tried again after the others.
fn admit_each<T: Copy>(
    state: &State,
    items: impl IntoIterator<Item = T>,
    now: Timestamp,
    admit: impl Fn(&State, T) -> AdmissionResult,
) -> Result<Vec<Change>, Rejection> {
    let mut transaction = Transaction::new(state.clone(), state.applied_index() + 1, now);
    let mut all_changes = Vec::new();
    let mut waiting = Vec::from_iter(items);
    while !waiting.is_empty() {
        let mut rejected = Vec::new();
        for item in &waiting {
            match admit(&transaction.state, *item) {
                Ok((changes, _)) => {
                    for change in changes {
                        transaction.apply(&change).map_err(|stale| Rejection::Conflict(stale.to_string()))?;
                        all_changes.push(change);
                    }
                }
                Err(error) => rejected.push((*item, error)),
            }
        }
        if rejected.len() == waiting.len() {
            return Err(rejected.swap_remove(0).1);
        }
        waiting = rejected.into_iter().map(|(item, _)| item).collect();
    }
    Ok(all_changes)
}
