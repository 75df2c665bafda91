//! Replicated services: one slot for each replica.

use super::fallback::Fallback;
use super::pass_budget::PassBudget;
use super::slots::Slots;
use crate::ids::NodeId;
use crate::model::{Desired, Observed, Service, Slot, Task};
use crate::reconcile::plan::{PlanBuilder, StartSchedule};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Adds slots, lowest free number first, or removes the least useful ones.
pub(super) fn scale(builder: &mut PlanBuilder, service: &Service, replicas: u32) {
    let slots = builder.slots(service.id);
    let share = builder.cache_and_state::<PassBudget>().0.slots_for(service.id);
    let open = u32::try_from(slots.len()).unwrap_or(u32::MAX);
    let missing = (replicas.saturating_sub(open) as usize).min(share);
    // If the slot numbers are contiguous, skip straight to the first number after them.
    let first = if slots.keys().next_back() == Some(&Slot::Replica(open)) { open + 1 } else { 1 };
    let free: Vec<Slot> =
        (first..).map(Slot::Replica).filter(|slot| !slots.contains_key(slot)).take(missing).collect();
    if !free.is_empty() {
        // A free slot number may still have a task that is being removed; treat that slot as occupied while the task
        // may be running.
        let mut outgoing = builder.tasks_to_remove(service.id);
        outgoing.retain(|task| builder.state().may_be_running(task));
        let occupied = outgoing.iter().map(|task| task.slot).collect();
        let stable = service.active_canary().and_then(|_| service.at_stable_revision());
        let fallback = Fallback::new(builder, service).filter(|it| it.applies_to_new_slots(builder.state()));
        let stable = stable.or(fallback.map(|it| it.stable));
        for slot in free {
            builder.create_task(
                stable.as_ref().unwrap_or(service),
                slot,
                StartSchedule { not_before: builder.now, ..StartSchedule::default() },
                &occupied,
            );
        }
    }
    for slot in surplus_slots(builder, &slots, (open.saturating_sub(replicas) as usize).min(share)) {
        for task in &slots[&slot] {
            builder.set_desired_state(task.id, Desired::Remove);
        }
    }
}

/// A slot's priority during scale-down; the slot with the lowest value is removed first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ScaleDownRank {
    is_running: bool,
    others_on_node: Reverse<usize>,
    slot: Reverse<Slot>,
}

fn surplus_slots(builder: &PlanBuilder, slots: &Slots, count: usize) -> Vec<Slot> {
    if count == 0 {
        return Vec::new();
    }
    // Among equivalent slots, the highest number is removed first, so only that slot needs to be compared.
    let mut kinds: BTreeMap<(bool, Option<NodeId>), Vec<Slot>> = BTreeMap::new();
    let mut on_node: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    for (slot, tasks) in slots {
        let task = current_task(builder, tasks);
        let runs = task.is_some_and(|task| task.observed == Observed::Running);
        let node = task.and_then(|task| task.node);
        kinds.entry((runs, node)).or_default().push(*slot);
        *on_node.entry(node).or_default() += 1;
    }
    let mut chosen = Vec::new();
    for _ in 0..count {
        let removal_candidate = |((runs, node), slots): (&(bool, Option<NodeId>), &Vec<Slot>)| {
            let others_on_node = Reverse(node.map_or(0, |_| on_node[node]));
            slots.last().map(|slot| {
                (ScaleDownRank { is_running: *runs, others_on_node, slot: Reverse(*slot) }, *node)
            })
        };
        let Some((lowest_rank, node)) = kinds.iter().filter_map(removal_candidate).min() else { break };
        kinds.entry((lowest_rank.is_running, node)).or_default().pop();
        *on_node.entry(node).or_default() -= 1;
        chosen.push(lowest_rank.slot.0);
    }
    chosen
}

/// The task that fills a slot, or will fill it.
fn current_task<'a>(builder: &PlanBuilder, tasks: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    tasks
        .iter()
        .filter(|task| task.is_live() && task.is_wanted() && !builder.state().is_lost(task))
        .max_by_key(|task| task.observed)
}

#[cfg(test)]
mod tests {
    use crate::model::{Observed, Slot};
    use crate::testing::{Testbed, spec};

    #[test]
    fn scaling_up_fills_the_lowest_free_slot() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        let web = testbed.service(spec("web", 3));
        testbed.tick();
        for task in &testbed.tasks(web)[1..] {
            testbed.report(task.id, Observed::Running);
        }
        for (replicas, has_first_slot) in [(2, false), (3, true)] {
            testbed.scale("web", replicas);
            testbed.tick();
            let mut tasks = testbed.state.tasks_in_slot(web, Slot::Replica(1));
            assert_eq!(tasks.any(|task| task.is_wanted()), has_first_slot);
        }
    }
}
