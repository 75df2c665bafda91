//! Makes room for the new tasks of start-first updates.

use super::{is_blocked_by_disruption_budget, needs_replacement};
use crate::model::{Observed, Task, UpdateOrder};
use crate::reconcile::plan::PlanBuilder;
use crate::reconcile::scheduler;
use crate::state::Change;
use std::sync::Arc;

/// Resolves deadlocks in start-first updates. If a new task is unschedulable because the old task holds what it needs
/// (a host port, or the last free memory), the old task is stopped first.
pub(crate) fn resolve_deadlocks(builder: &mut PlanBuilder) {
    let changes_before = builder.len();
    let mut stuck = Vec::new();
    let is_unschedulable =
        |task: &&Arc<Task>| task.observed == Observed::Pending && task.is_wanted() && !task.note.is_empty();
    for new in builder
        .state()
        .unscheduled_tasks()
        .filter(is_unschedulable)
        .filter(|task| task.status.nominated_node.is_none())
    {
        let service = builder.state().service(new.service).filter(|it| it.traffic_split().is_none());
        let Some(service) = service.filter(|s| s.active_update_config().order == UpdateOrder::StartFirst)
        else {
            continue;
        };
        let old = builder.state().tasks_in_slot(service.id, new.slot).find(|old| {
            old.id != new.id
                && old.is_live()
                && old.is_wanted()
                && !builder.state().is_lost(old)
                && needs_replacement(builder.state(), service, old)
        });
        stuck.extend(old.map(|old| (old.clone(), new.id)));
    }
    let mut stop_for_other_slot = None;
    for (old, new) in stuck {
        if is_blocked_by_disruption_budget(builder.state(), &old) {
            continue;
        }
        let mut trial = PlanBuilder::new(builder.state(), builder.now);
        let observed = Observed::Shutdown;
        let message = String::new();
        trial.propose(Change::EndTask { task: old.id, observed, message });
        scheduler::schedule(&mut trial);
        if trial.state().task(new).is_some_and(|new| new.node.is_some()) {
            builder.stop_or_remove_task(&old);
        } else if stop_for_other_slot.is_none() {
            // The freed capacity could instead go to another slot of this service, which has been waiting longer
            // because its node is offline.
            let would_get_capacity =
                |task: &Arc<Task>| task.service == old.service && is_unschedulable(&task);
            let mut waiting = builder.state().unscheduled_tasks().filter(|task| would_get_capacity(task));
            let is_placed = |task: &Arc<Task>| trial.state().task(task.id).is_some_and(|t| t.node.is_some());
            stop_for_other_slot = waiting.any(is_placed).then_some(old);
        }
    }
    // Stop at most one task at a time to make room for another slot, since the freed capacity changes which tasks can be
    // scheduled.
    if let Some(old) = stop_for_other_slot.filter(|_| builder.len() == changes_before) {
        builder.stop_or_remove_task(&old);
    }
}
