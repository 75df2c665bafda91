//! Disruption budgets, which limit how many of a service's tasks preemption and drains may stop.

use crate::model::{Desired, Observed, Service, Slot, Task};
use crate::state::State;
use std::collections::BTreeMap;

/// How many more serving tasks may be stopped; `None` if the service sets no budget. Every slot that should have a
/// serving task and has none counts against the budget, whatever the cause.
pub(crate) fn remaining_budget(state: &State, service: &Service) -> Option<usize> {
    let max = service.spec.scheduling.map(|it| it.max_disrupted).filter(|max| *max != 0)?;
    let mut serving: BTreeMap<Slot, bool> = BTreeMap::new();
    // Include stopping tasks, because their slots may not have a replacement task yet.
    let is_leaving =
        |task: &Task| task.is_live() && task.desired == Desired::Shutdown && !state.is_lost(task);
    for task in state.tasks_of(service.id).filter(|task| task.is_wanted() || is_leaving(task)) {
        let is_over = task.observed == Observed::Completed || service.spec.mode.is_job() && !task.is_live();
        if !is_over {
            *serving.entry(task.slot).or_default() |=
                task.is_wanted() && task.is_serving() && !state.is_lost(task);
        }
    }
    Some((max as usize).saturating_sub(serving.values().filter(|serving| !**serving).count()))
}

/// Whether a preempted task of the service is still stopping.
pub(crate) fn is_being_preempted(state: &State, service: &Service) -> bool {
    state
        .possibly_running_tasks(service.id)
        .any(|task| task.status.preempted_at.is_some() && !state.is_lost(task))
}
