//! The decisions that need no repository: the outcome of deployments, pruning, rollbacks and drift correction.

use super::{Context, admit, manifests, proposal, pruning, sanitize};
use crate::admission::{Rejection, Request, SyncAction, drifted_objects, holds};
use crate::leader::rollout::judge::{Verdict, judge_release, outcome_change};
use crate::model::{GitSync, Release, SyncDeadline, SyncState, SyncedStack, short_commit};
use crate::reconcile::history::{self, Selector};
use crate::reconcile::orchestrator::format_seconds;
use crate::state::{Change, State};
use std::collections::BTreeSet;
use std::time::Duration;

/// The shortest time between attempts to revert drift.
const REVERT_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Returns the next changes to propose for a Git sync. Call this about once a second while the sync [is
/// active](GitSync::is_active).
pub fn evaluate(state: &State, name: &str, cx: Context<'_>) -> Vec<Change> {
    let Some(stored) = state.sync(name).filter(|sync| sync.is_active(state)) else { return Vec::new() };
    let mut sync = GitSync::clone(stored);
    if sync.resume_at.take_if(|at| *at <= cx.now).is_some() {
        sync.paused = false;
    }
    if let Some(name) = stored.replaced_stack() {
        let changes = pruning::remove_stack(state, stored, &mut sync, name, cx);
        return proposal(state, sync, changes.unwrap_or_default());
    }
    let mut stacks = sync.stacks.iter_mut().filter(|(_, stack)| !stored.paused && !stack.paused);
    let changes = stacks.find_map(|(name, stack)| {
        Evaluation { state, sync: stored, name, stack, cx }.run().filter(|changes| !changes.is_empty())
    });
    let mut changes = changes.unwrap_or_default();
    return_endpoints(state, stored, &mut sync, &mut changes, cx);
    proposal(state, sync, changes)
}

/// If `changes` roll back a stack to which its commit has moved ports or routes, also rolls back the stacks that have given
/// those up. Nothing would serve them otherwise.
fn return_endpoints(
    state: &State,
    stored: &GitSync,
    sync: &mut GitSync,
    changes: &mut Vec<Change>,
    cx: Context<'_>,
) {
    let failed = stored.stacks.iter().find_map(|(name, before)| {
        let has_failed_now = before.deadline.is_some() && super::is_rolled_back(sync.stacks.get(name)?);
        state.release(name, before.release).filter(|_| has_failed_now)
    });
    let Some(failed) = failed else { return };
    let taker = &failed.set.owner;

    for (name, stack) in sync.stacks.iter_mut().filter(|(name, stack)| *name != taker && !stack.paused) {
        let Some(target) = super::moves::release_before_handover(state, name, stack, failed) else {
            continue;
        };
        let Ok(after) = state.after(changes.iter(), cx.now) else { return };
        let reason = format!(
            "its port or route has moved to stack {taker}, which has failed; after fixing that, run `rswarm sync now --retry {}`",
            stored.name
        );
        if stack.state == SyncState::Synced {
            stack.state = SyncState::Deploying;
        }
        let mut evaluation = Evaluation { state: &after, sync: stored, name, stack, cx };
        changes.extend(evaluation.roll_back(Some(target), &reason).unwrap_or_default());
    }
}

impl GitSync {
    /// Whether this sync has pending work, such as a rollout or drift, and so needs periodic calls to [`evaluate`].
    pub fn is_active(&self, state: &State) -> bool {
        let has_pending_work = |name: &str, stack: &SyncedStack| {
            stack.deadline.is_some()
                || stack.drift_since.is_some()
                || may_recover(stack)
                || self.is_pruning_due(stack)
                || holds::withdrawn_service(state, name, stack).is_some()
        };
        self.resume_at.is_some()
            || self.replaced_stack().is_some()
            || !self.paused
                && self.stacks.iter().any(|(name, stack)| !stack.paused && has_pending_work(name, stack))
    }

    /// Finds a stack that can now be removed, because the stacks that replace it are running.
    pub fn replaced_stack(&self) -> Option<&str> {
        let is_replaced = |it: &SyncedStack| {
            !self.paused && !it.paused && !it.replaced_by.is_empty() && self.awaited_replacement(it).is_none()
        };
        self.stacks.iter().find(|(_, it)| is_replaced(it)).map(|(name, _)| name.as_str())
    }
}

/// Whether the stack has a failed release that was not rolled back and can still converge, for example once a node
/// joins.
fn may_recover(stack: &SyncedStack) -> bool {
    stack.release == 0 && stack.shows_failed_release()
}

/// The evaluation of one synced stack. Its methods update `stack` in place, and return any other changes to propose.
struct Evaluation<'a> {
    state: &'a State,
    sync: &'a GitSync,
    name: &'a str,
    stack: &'a mut SyncedStack,
    cx: Context<'a>,
}

impl Evaluation<'_> {
    fn run(&mut self) -> Option<Vec<Change>> {
        let state = self.state;
        if may_recover(self.stack) {
            let release = state.release(self.name, holds::commit_release(state, self.name, self.stack))?;
            let is_withdrawn = !release.withdrawn_services.is_empty();
            if !is_withdrawn && judge_release(state, release, self.cx.now).verdict == Verdict::Succeeded {
                let removals = self.prune(release).ok()?;
                self.stack.release = release.number;
                self.stack.state = SyncState::Deploying;
                self.succeed();
                // Changes by hand were not recorded while it had failed.
                let drift = self.drifted_objects(release);
                self.stack.set_drift(drift, self.cx.now);
                return Some(removals);
            }
            return None;
        }
        holds::hold_if_withdrawn(state, self.name, self.stack, self.cx.now);
        let release = state.release(self.name, self.stack.release)?;
        match self.stack.deadline {
            Some(deadline) => Some(self.follow_rollout(release, deadline)),
            None if self.sync.is_pruning_due(self.stack) => self.prune_moved_services(release),
            None => self.correct_drift(release),
        }
    }

    fn follow_rollout(&mut self, release: &Release, deadline: SyncDeadline) -> Vec<Change> {
        let remaining =
            deadline.remaining.saturating_sub(self.cx.now.since(deadline.since.unwrap_or(self.cx.now)));
        let judgment = judge_release(self.state, release, self.cx.now);
        let mut verdict = judgment.verdict;
        let mut reason = judgment.reason;
        let mut is_shown = matches!(verdict, Verdict::OneShot | Verdict::Canary | Verdict::AwaitingPromotion);
        let mut changes = Vec::new();
        if verdict == Verdict::Succeeded {
            match self.prune(release) {
                Ok(removals) => changes = removals,
                Err(error) => {
                    let awaits_job =
                        release.has_synced_manifests() && matches!(error, Rejection::Conflict(_));
                    verdict = if awaits_job { Verdict::OneShot } else { Verdict::Converging };
                    reason = sanitize(&format!("cannot prune: {error}"));
                    is_shown = true;
                }
            }
        }
        if self.stack.state == SyncState::Deploying {
            self.stack.message = if is_shown { reason.clone() } else { String::new() };
        }

        let target = history::release_target(self.state, self.name, Selector::Default).ok();
        let target = target.map(|target| history::original_release(self.state, target.entry));
        if verdict == Verdict::Crashing && target.is_some() {
            verdict = Verdict::Failed;
        } else if matches!(verdict, Verdict::Waiting | Verdict::Converging | Verdict::Crashing)
            && remaining.is_zero()
        {
            verdict = Verdict::Failed;
            reason =
                format!("the deadline of {} has passed: {reason}", format_seconds(self.sync.spec.deadline));
        }
        changes.extend(outcome_change(release, verdict, &reason));

        let needs_decision = verdict == Verdict::AwaitingPromotion;
        let awaits_run = verdict == Verdict::OneShot && self.state.stores_history();
        match verdict {
            Verdict::Succeeded => self.succeed(),
            Verdict::DependencyFailed | Verdict::Failed | Verdict::RolledBack | Verdict::Aborted => {
                changes.extend(self.roll_back(target, &reason).unwrap_or_default());
            }
            // Neither a rollback nor drift correction is safe after a user has stopped or replaced the new tasks.
            Verdict::Stopped | Verdict::Superseded => {
                self.fail(&format!("{reason}; the stack stays as it is"))
            }
            Verdict::OneShot | Verdict::Canary | Verdict::AwaitingPromotion => {
                self.stack.deadline =
                    Some(SyncDeadline { since: None, remaining, needs_decision, awaits_run });
            }
            Verdict::Monitoring | Verdict::Waiting | Verdict::Converging | Verdict::Crashing => {
                let since = deadline.since.or(Some(self.cx.now));
                self.stack.deadline = Some(SyncDeadline { since, needs_decision, awaits_run, ..deadline });
            }
        }
        changes
    }

    /// Returns the removals that were deferred until `release` succeeded, unless they also wait for another stack.
    fn prune(&mut self, release: &Release) -> Result<Vec<Change>, Rejection> {
        if self.sync.first_unsynced(&self.stack.prune_after).is_some() {
            return Ok(Vec::new());
        }
        let removals = pruning::prune(self.state, self.sync, self.name, release.number, self.cx)?;
        self.stack.prune_after.clear();
        Ok(removals)
    }

    /// Removes the services that were kept for other stacks. If that fails, so does the commit.
    fn prune_moved_services(&mut self, release: &Release) -> Option<Vec<Change>> {
        let removals = self.prune(release);
        if let Err(error) = &removals {
            let reason = sanitize(&format!("cannot prune: {error}"));
            self.stack.set_state(&self.sync.commit, SyncState::Failed, reason, self.cx.now);
        }
        removals.ok()
    }

    fn succeed(&mut self) {
        let commit = self.stack.applied_commit.clone();
        holds::record_commit(self.state, self.stack, &commit);
        self.stack.deadline = None;
        self.stack.failed_commits.retain(|failed| *failed != commit);
        self.stack.report_success();
        self.finish(SyncState::Synced, String::new());
    }

    fn roll_back(&mut self, target: Option<&Release>, reason: &str) -> Option<Vec<Change>> {
        let Some(target) = target else {
            self.fail(&format!("{reason}; there is no good release to return to"));
            return None;
        };
        let number = target.number;
        let action = SyncAction::Restore { stack: self.name.to_owned(), release: number };
        let request = Request::ChangeSync { name: self.sync.name.clone(), action };
        let changes = admit(self.state, self.sync, &request, self.cx)
            .inspect_err(|error| {
                self.fail(&format!("{reason}; cannot roll back to release {number}: {error}"))
            })
            .ok()?;
        let commit = self.stack.newest_commit_of(&self.sync.spec, target);
        self.fail(&format!(
            "{reason}; rolled back to release {number} ({}), which does not undo database migrations",
            short_commit(&commit)
        ));
        // Drift correction must not restore the withdrawn services that the rollback has left out.
        let recorded = changes.iter().find_map(|change| match change {
            Change::AddRelease(release) if !target.withdrawn_services.is_empty() => Some(release.number),
            _ => None,
        });
        self.stack.release = recorded.unwrap_or(number);
        self.stack.applied_commit = commit;
        self.stack.report_success();
        Some(changes)
    }

    fn fail(&mut self, message: &str) {
        self.stack.report_failure(sanitize(message));
        self.stack.set_release(0);
        self.finish(SyncState::Failed, sanitize(message));
    }

    /// Records the deployment's result, unless the stack's status already describes a newer commit that could not be
    /// deployed.
    fn finish(&mut self, state: SyncState, message: String) {
        if self.stack.state == SyncState::Deploying {
            self.stack.state = state;
            self.stack.message = message;
            self.stack.since = self.cx.now;
        }
    }

    fn correct_drift(&mut self, release: &Release) -> Option<Vec<Change>> {
        let is_due = self.sync.revert_at(self.stack)? <= self.cx.now;
        // Check for drift early after an automatic rollback, which may have undone the manual change.
        let mut services =
            release.set.services.iter().filter_map(|it| self.state.service_by_name(&it.spec.name));
        let has_rollback =
            services.any(|it| it.update_status.as_ref().is_some_and(|status| status.automatic));
        if (is_due || has_rollback) && self.drifted_objects(release).is_empty() {
            self.stack.clear_drift();
        } else if is_due {
            match self.revert_drift(release) {
                Ok(changes) => {
                    self.stack.clear_drift();
                    return Some(changes);
                }
                Err(error) => {
                    self.stack.drift_error = sanitize(&error.to_string());
                    self.stack.drift_since = Some(self.cx.now.after(REVERT_RETRY_DELAY));
                }
            }
        }
        None
    }

    fn drifted_objects(&self, release: &Release) -> BTreeSet<String> {
        if release.set.source_kind().is_kubernetes() {
            return self.cx.planner.drift(self.state, release);
        }
        drifted_objects(self.state, release, self.cx.now)
    }

    fn revert_drift(&self, release: &Release) -> Result<Vec<Change>, Rejection> {
        if release.set.source_kind().is_kubernetes() {
            return manifests::revert_drift(self.state, self.sync, release, self.cx);
        }
        let action = SyncAction::RevertDrift { stack: self.name.to_owned() };
        admit(self.state, self.sync, &Request::ChangeSync { name: self.sync.name.clone(), action }, self.cx)
    }
}
