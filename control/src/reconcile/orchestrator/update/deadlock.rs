//! Makes room for new tasks whose predecessors still run.

use super::{is_blocked_by_disruption_budget, needs_replacement};
use crate::ids::ServiceId;
use crate::model::{Availability, Observed, Task, UpdateOrder};
use crate::reconcile::orchestrator::data;
use crate::reconcile::plan::PlanBuilder;
use crate::reconcile::scheduler::{self, NodeSet};
use crate::rules::replacement::{is_surge, staying_predecessor};
use crate::rules::volume_use;
use crate::state::{Change, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many ever smaller sets of replacements are tried together, before each gets its own trial.
const JOINT_TRIALS_MAX: usize = 4;

/// Stops old tasks that hold what their successors need, such as a host port or the last free memory.
pub(crate) fn resolve_deadlocks(builder: &mut PlanBuilder) {
    let rejected = scheduler::rejected_tasks(builder);
    let changes_before = builder.len();
    unblock_stop_first_updates(builder, &rejected);
    if builder.len() == changes_before {
        unblock_start_first_updates(builder, &rejected);
    }
}

/// A task that cannot be placed beside its predecessor pulls its image afterward. If no node would accept it at all,
/// stopping that would gain nothing.
fn unblock_stop_first_updates(builder: &mut PlanBuilder, rejected: &[Arc<Task>]) {
    let state = builder.state();
    let mut has_eligible_node = BTreeMap::new();
    let blocked = state.new_or_canceled_tasks().filter(|task| task.is_wanted() && !task.note.is_empty());
    let obstacles = blocked.chain(rejected).filter_map(|new| {
        let old = staying_predecessor(state, new)?;
        let is_paused_with_data =
            state.node_of_task(old)?.availability == Availability::Pause && volume_use::is_pinned(state, old);
        // The final pass of a move waits for the old task to stop.
        let is_moving = data::moving_volume(state, state.service(new.service)?, new).is_some();
        let is_stranded = is_paused_with_data || (!is_moving && scheduler::is_stranded(state, new));
        let is_eligible = *has_eligible_node.entry(new.service).or_insert_with(|| {
            scheduler::eligibility_failures(state, &new.service_name, &new.spec).is_none()
        });
        (is_eligible && !is_stranded).then(|| old.clone())
    });
    for old in obstacles.collect::<Vec<_>>() {
        builder.stop_or_remove_task(&old);
    }
}

fn unblock_start_first_updates(builder: &mut PlanBuilder, rejected: &[Arc<Task>]) {
    let mut stuck = stuck_replacements(builder.state(), rejected);
    if stuck.is_empty() {
        return;
    }
    // A trial schedules all pending tasks, so run one only if it can succeed.
    let mut node_set = NodeSet::from_cache(builder);
    stuck.retain(|Replacement { old, new }| {
        scheduler::may_make_room(&mut node_set, builder.state(), old, new)
    });
    if stuck.len() > 1 {
        if stop_several(builder, &stuck) {
            return;
        }
        stuck = without_hopeless(builder, stuck);
    }

    let changes_before = builder.len();
    let mut stop_for_other_slot = None;
    for Replacement { old, new } in stuck {
        if is_blocked_by_disruption_budget(builder.state(), &old) {
            continue;
        }
        let mut trial = PlanBuilder::new(builder.state(), builder.now);
        end_task(&mut trial, &old);
        let trial = schedule_trial(builder, trial);
        if is_placed(&trial, new) {
            builder.stop_or_remove_task(&old);
        } else if stop_for_other_slot.is_none() {
            // The freed capacity could instead go to another slot of this service, which has been waiting longer
            // because its node is offline.
            let state = builder.state();
            let mut waiting = state
                .pending_tasks_of(old.service)
                .filter(|task| !task.note.is_empty() && !is_surge(state, task));
            stop_for_other_slot = waiting.any(|task| is_placed(&trial, task)).then_some(old);
        }
    }
    // Stop at most one task at a time to make room for another slot, since the freed capacity changes which tasks can be
    // scheduled.
    if let Some(old) = stop_for_other_slot.filter(|_| builder.len() == changes_before) {
        builder.stop_or_remove_task(&old);
    }
}

/// Stops the old tasks of as many replacements as fit together, and returns whether it has. One trial decides them all,
/// unless other tasks compete for the freed capacity.
fn stop_several(builder: &mut PlanBuilder, stuck: &[Replacement<'_>]) -> bool {
    let mut candidates = Vec::from_iter(stuck);
    for _ in 0..JOINT_TRIALS_MAX {
        let mut trial = PlanBuilder::new(builder.state(), builder.now);
        candidates.retain(|replacement| {
            let may_stop = !is_blocked_by_disruption_budget(trial.state(), &replacement.old);
            if may_stop {
                end_task(&mut trial, &replacement.old);
            }
            may_stop
        });
        if candidates.is_empty() {
            return false;
        }
        let trial = schedule_trial(builder, trial);

        let tried = candidates.len();
        candidates.retain(|replacement| is_placed(&trial, replacement.new));
        if candidates.len() == tried {
            candidates.iter().for_each(|replacement| builder.stop_or_remove_task(&replacement.old));
            return true;
        }
    }
    false
}

/// Drops the replacements of services that gain nothing from stopping an old task, because other services take the
/// capacity. Each trial ends one task on every node: ending several could make room for a larger competitor.
fn without_hopeless<'a>(builder: &mut PlanBuilder, stuck: Vec<Replacement<'a>>) -> Vec<Replacement<'a>> {
    let mut hopeful = Vec::new();
    for group in with_distinct_nodes(stuck) {
        let mut trial = PlanBuilder::new(builder.state(), builder.now);
        group.iter().for_each(|replacement| end_task(&mut trial, &replacement.old));
        let trial = schedule_trial(builder, trial);

        let placed = builder.state().pending_tasks().filter(|task| is_placed(&trial, task));
        let gaining: BTreeSet<ServiceId> = placed.map(|task| task.service).collect();
        hopeful.extend(group.into_iter().filter(|replacement| gaining.contains(&replacement.new.service)));
    }
    hopeful
}

/// Divides replacements into as few groups as possible, in each of which the old tasks are on different nodes.
fn with_distinct_nodes(stuck: Vec<Replacement<'_>>) -> Vec<Vec<Replacement<'_>>> {
    let mut groups: Vec<Vec<Replacement<'_>>> = Vec::new();
    let mut counts = BTreeMap::new();
    for replacement in stuck {
        let on_node = counts.entry(replacement.old.node).or_insert(0);
        if *on_node == groups.len() {
            groups.push(Vec::new());
        }
        groups[*on_node].push(replacement);
        *on_node += 1;
    }
    groups
}

fn is_placed(trial: &State, task: &Task) -> bool {
    trial.task(task.id).is_some_and(|task| task.node.is_some())
}

/// A start-first replacement whose new task has no node.
struct Replacement<'a> {
    old: Arc<Task>,
    new: &'a Arc<Task>,
}

fn stuck_replacements<'a>(state: &State, rejected: &'a [Arc<Task>]) -> Vec<Replacement<'a>> {
    let replacement = |new: &'a Arc<Task>| {
        let service = state.service(new.service).filter(|service| {
            service.traffic_split().is_none()
                && service.active_update_config().order == UpdateOrder::StartFirst
        })?;
        let old = state.tasks_in_slot(service.id, new.slot).find(|old| {
            old.id != new.id
                && old.is_live()
                && old.is_wanted()
                && !state.is_lost(old)
                && needs_replacement(state, service, old)
        })?;
        Some(Replacement { old: old.clone(), new })
    };
    rejected.iter().filter(|task| task.status.nominated_node.is_none()).filter_map(replacement).collect()
}

fn end_task(trial: &mut PlanBuilder, task: &Task) {
    trial.propose(Change::EndTask { task: task.id, observed: Observed::Shutdown, message: String::new() });
}

/// The state of a trial after the scheduler has run.
fn schedule_trial(builder: &mut PlanBuilder, mut trial: PlanBuilder) -> State {
    // The caches follow the differences between states, so they hold for the trial too.
    trial.caches = std::mem::take(&mut builder.caches);
    scheduler::schedule(&mut trial);
    builder.caches = std::mem::take(&mut trial.caches);
    trial.state().clone()
}
