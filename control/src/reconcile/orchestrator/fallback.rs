//! Replaces the old tasks of an unfinished update from the stable revision, as Kubernetes does from the old ReplicaSet.
//! An eviction or a lost node then cannot spread a broken spec. This applies to services with restarts in place; others
//! fall back only while their update is [paused](super::paused).

use super::canary::must_be_replaced;
use super::restart::{self, RestartDecision};
use super::slots::preferred_task;
use super::{data, global, update};
use crate::model::{Observed, Service, Task, UpdateOrder};
use crate::reconcile::plan::{OccupiedSlots, PlanBuilder, StartSchedule};
use crate::state::State;
use crate::time::Timestamp;
use crate::{rules::volume_use, rules::writers};
use std::sync::Arc;
use std::time::Duration;

/// How long a fallback task may take to start before a spec that has failed in its slot is tried again.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// The stable revision of a service, while its slots can fall back to it.
pub(super) struct Fallback<'a> {
    service: &'a Service,
    /// The service with the task spec of its stable revision.
    pub(super) stable: Service,
    /// When the stable revision was replaced.
    since: Timestamp,
    now: Timestamp,
}

impl<'a> Fallback<'a> {
    pub(super) fn new(builder: &PlanBuilder, service: &'a Service) -> Option<Self> {
        if !service.falls_back_to_stable_revision() || service.is_settled() {
            return None;
        }
        let state = builder.state();
        let revision = service.stable_revision()?;
        let task = &revision.spec.task;
        let has_run =
            |it: &Arc<Task>| it.spec_version != service.spec_version && it.status.running_at.is_some();
        let is_usable = *task != service.spec.task
            && state.unusable_network(&revision.spec).is_none()
            && task.payload_ids().all(|payload| state.payload(payload).is_some())
            && (service.is_update_suspended()
                || task.restart.in_place && state.tasks_of(service.id).any(has_run));
        let stable = is_usable.then(|| service.at_stable_revision())??;
        Some(Self { service, stable, since: revision.replaced_at, now: builder.now })
    }

    /// Whether slots added by a scale-up start with the stable revision, because no task with the new spec is serving
    /// or the update is not replacing tasks.
    pub(super) fn applies_to_new_slots(&self, state: &State) -> bool {
        !update::replaces_outdated(self.service)
            || !state.tasks_of(self.service.id).any(|task| self.is_new(task) && task.is_serving())
    }

    /// Whether the next task of an empty or vacated slot has the stable revision.
    pub(super) fn applies_to_slot(&self, state: &State, tasks: &[Arc<Task>]) -> bool {
        if self.service.is_update_suspended() && !tasks.iter().any(|task| self.is_new(task)) {
            return true;
        }
        self.is_slot_on_stable_revision(state, tasks) && !self.runs_both_revisions(state, tasks)
    }

    /// Whether a slot keeps a stable-revision task alongside its new task until the new task is healthy.
    pub(super) fn runs_both_revisions(&self, state: &State, tasks: &[Arc<Task>]) -> bool {
        self.starts_first() && self.can_overlap(state, tasks) && self.is_slot_on_stable_revision(state, tasks)
    }

    /// Whether a task was created from the stable revision during the update and has not started running. Unlike other
    /// outdated tasks that are not running, it is not replaced ahead of the update order.
    pub(super) fn is_starting(&self, task: &Task) -> bool {
        task.spec_version == self.stable.spec_version
            && task.meta.created_at >= self.since
            && task.status.running_at.is_none()
            && task.failures == 0
    }

    /// The time until which a fallback task that is still starting must not be stopped to retry the new spec.
    pub(super) fn protected_until(&self, tasks: &[Arc<Task>]) -> Option<Timestamp> {
        let starting = tasks.iter().filter(|task| self.is_starting(task));
        starting.map(|task| task.meta.created_at.after(START_TIMEOUT)).max().filter(|due| *due > self.now)
    }

    /// The tasks to keep in a slot that [runs both revisions](Self::runs_both_revisions): one of each, and a serving old task
    /// that must leave its node until its replacement serves.
    pub(super) fn kept_tasks(&self, state: &State, present: &[Arc<Task>]) -> Vec<Arc<Task>> {
        let (leaving, retained): (Vec<_>, Vec<_>) =
            present.iter().cloned().partition(|task| must_be_replaced(state, self.service, task));
        let (new, old): (Vec<_>, Vec<_>) = retained.into_iter().partition(|task| self.is_new(task));
        let (proven, unproven): (Vec<_>, Vec<_>) = old.into_iter().partition(|task| self.is_proven(task));
        let old = preferred_task(&proven).or_else(|| preferred_task(&unproven));
        let outgoing = leaving.iter().find(|task| task.is_serving());
        let outgoing = outgoing.filter(|_| old.is_none_or(|task| !task.is_serving()));
        [old, outgoing, preferred_task(&new)].into_iter().flatten().cloned().collect()
    }

    /// Creates the missing stable tasks of the slots that [run both revisions](Self::runs_both_revisions).
    pub(super) fn restore_tasks(&self, builder: &mut PlanBuilder) {
        for (slot, tasks) in builder.slots(self.service.id).iter() {
            let state = builder.state();
            let wanted_tasks = || tasks.iter().filter(|task| task.is_live() && task.is_wanted());
            let is_retained =
                |task: &Arc<Task>| self.is_proven(task) && !must_be_replaced(state, self.service, task);
            if wanted_tasks().any(|task| is_retained(task) || state.keeps_slot(task))
                || !global::can_slot_get_task(state, self.service, *slot)
                || !self.runs_both_revisions(state, tasks)
                || wanted_tasks().any(|task| !state.is_lost(task))
                    && !crate::reconcile::quota::allows_overlap(state, &self.stable)
            {
                continue;
            }
            let old = Vec::from_iter(tasks.iter().filter(|task| !self.is_new(task)).cloned());
            // The node has already restarted the containers with backoff, so no further delay is needed.
            if let RestartDecision::At(start) = restart::decide_restart(&self.stable, &old, self.now) {
                let start = StartSchedule { not_before: self.now, ..start };
                builder.create_task(&self.stable, *slot, start, &OccupiedSlots::new());
            }
        }
    }

    /// Whether a slot still belongs to the stable revision.
    fn is_slot_on_stable_revision(&self, state: &State, tasks: &[Arc<Task>]) -> bool {
        let Some(old) = tasks.iter().rfind(|task| !self.is_new(task)) else { return false };
        let cannot_start = matches!(old.observed, Observed::Failed | Observed::Rejected)
            && old.status.running_at.is_none()
            && old.spec == self.stable.spec.task;
        let mut new = tasks.iter().filter(|task| self.is_new(task));
        let is_reached = if !self.starts_first() && self.service.has_manifest() {
            new.next().is_some()
        } else if self.starts_first() && self.can_overlap(state, tasks) {
            new.any(|task| self.has_become_healthy(task))
        } else {
            // Once a task with the new spec has started, it may have changed the data, so the slot must not fall back.
            new.any(|task| task.observed >= Observed::Starting && task.observed != Observed::Rejected)
        };
        !cannot_start && !is_reached
    }

    /// Whether a new task serves, or has run for long enough to replace the old one.
    fn has_become_healthy(&self, task: &Task) -> bool {
        let healthy_time = self.service.active_update_config().healthy_time;
        let until =
            task.status.first_restart_at.unwrap_or(if task.is_live() { self.now } else { task.status.at });
        task.is_serving() || task.status.running_at.is_some_and(|at| until.since(at) >= healthy_time)
    }

    /// Whether a slot may have a task of each revision. Creating either task must not change the answer, or that
    /// task would be removed and created again without end.
    fn can_overlap(&self, state: &State, tasks: &[Arc<Task>]) -> bool {
        let is_exclusive = |revision: &Service| {
            revision.spec.task.is_fenced()
                || writers::may_share_volume(&revision.spec.task, &self.stable.spec.task)
                || tasks
                    .first()
                    .is_some_and(|task| volume_use::is_next_task_pinned(state, revision, task.slot))
        };
        // An ended task from before the stable revision shares nothing with either task.
        let is_relevant = |task: &&Arc<Task>| task.is_live() || task.spec_version >= self.stable.spec_version;
        !is_exclusive(self.service)
            && !is_exclusive(&self.stable)
            && !state.runs_at_most_once(self.service)
            && !tasks.iter().filter(is_relevant).any(|task| {
                task.spec.is_fenced()
                    || volume_use::is_pinned(state, task)
                    || data::has_write_conflict(state, task, &self.stable.spec.task)
            })
    }

    fn starts_first(&self) -> bool {
        self.service.active_update_config().order == UpdateOrder::StartFirst
    }

    /// Whether an old task serves or has the stable revision, unlike one of an earlier update that never became ready.
    fn is_proven(&self, task: &Task) -> bool {
        let is_stable = task.spec_version == self.stable.spec_version || task.spec == self.stable.spec.task;
        !self.is_new(task) && (is_stable || task.is_serving())
    }

    fn is_new(&self, task: &Task) -> bool {
        task.spec_version == self.service.spec_version
    }
}
