//! How far a sync has come with its newest commit, for clients that wait for it.

use crate::ids::ServiceId;
use crate::model::{Condition, GitSync, Service, SyncState, SyncedStack, UpdateStatus};
use std::collections::BTreeSet;

/// Whether a sync is still deploying, and needs no decision from a user.
pub fn is_busy(sync: &GitSync) -> bool {
    let is_deploying = |stack: &SyncedStack| {
        let needs_decision = stack.deadline.is_some_and(|deadline| deadline.needs_decision);
        !stack.paused && stack.state == SyncState::Deploying && !needs_decision
    };
    let is_pruning =
        sync.replaced_stack().is_some() || sync.stacks.values().any(|stack| sync.is_pruning_due(stack));
    !sync.paused && (sync.stacks.values().any(is_deploying) || is_pruning)
}

/// Whether the newest commit is deployed, except to stacks that a user has held or paused.
pub fn has_succeeded(sync: &GitSync) -> bool {
    let is_done =
        |stack: &SyncedStack| stack.paused || matches!(stack.state, SyncState::Synced | SyncState::Held);
    !sync.paused
        && sync.confirmation.is_empty()
        && sync.rejected.is_empty()
        && sync.stacks.values().all(is_done)
}

/// The stack of a service, if that is synced. Its commit may have succeeded long ago, so clients check that it still runs.
pub fn synced_stack_of<'a>(sync: &GitSync, service: &'a Service) -> Option<&'a str> {
    let declaration = service.declaration.as_ref().filter(|declaration| !declaration.abandoned)?;
    let stack = sync.stacks.get(&declaration.owner).filter(|_| service.run_of.is_none())?;
    (sync.status_of(stack) == SyncState::Synced.word()).then_some(&declaration.owner)
}

/// The services that are meant to keep running, unlike jobs and those whose completion another one awaits.
pub fn long_running(services: &[Service]) -> BTreeSet<ServiceId> {
    let dependencies = services.iter().flat_map(|service| &service.desired_spec().depends_on);
    let awaited: BTreeSet<_> = dependencies
        .filter(|(_, condition)| **condition == Condition::Completed)
        .map(|(name, _)| name)
        .collect();
    let is_one_shot = |service: &Service| {
        service.spec.mode.is_job() || service.skips_run || awaited.contains(&service.spec.name)
    };
    services.iter().filter(|service| !is_one_shot(service)).map(|service| service.id).collect()
}

/// Whether the sync has returned a stack to an earlier release, because its newest commit failed.
pub fn is_rolled_back(stack: &SyncedStack) -> bool {
    !stack.paused && stack.release != 0 && stack.shows_failed_release()
}

/// How far the services of a sync's rolled-back stacks have come.
#[derive(Debug)]
pub enum RollbackProgress<'a> {
    /// No service is still returning to its earlier release.
    Finished,
    /// Some service is.
    InProgress,
    /// The earlier release of this service has failed too.
    Failed(&'a Service, &'a UpdateStatus),
}

/// The progress of a sync's automatic rollbacks. Services that have since started another canary are ignored.
pub fn rollback_progress<'a>(
    sync: &GitSync,
    services: impl IntoIterator<Item = &'a Service>,
) -> RollbackProgress<'a> {
    let is_restored = |service: &&Service| {
        let stack = service.declaration.as_ref().and_then(|declaration| sync.stacks.get(&declaration.owner));
        !sync.paused && stack.is_some_and(is_rolled_back) && service.active_canary().is_none()
    };
    let mut progress = RollbackProgress::Finished;
    for service in services.into_iter().filter(is_restored) {
        match &service.update_status {
            Some(status) if status.state.is_paused() => return RollbackProgress::Failed(service, status),
            Some(status) if status.state.is_in_progress() => progress = RollbackProgress::InProgress,
            _ => {}
        }
    }
    progress
}
