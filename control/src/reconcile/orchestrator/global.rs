//! Global services: one slot on each suitable node.

use super::job;
use super::pass_budget::SLOTS_PER_PASS_MAX;
use super::slots::open_slots;
use crate::model::matching;
use crate::model::{Availability, Desired, Effect, Mode, Node, NodeStatus, Service, Slot, TaskSpec};
use crate::reconcile::plan::{PlanBuilder, StartSchedule};
use crate::state::State;

/// Creates a slot on each eligible node that lacks one, and removes the slots of nodes that left the cluster. If a node
/// is drained or the placement rules now exclude it, its task is stopped, because the slot cannot move to another node.
pub(super) fn scale(builder: &mut PlanBuilder, service: &Service) {
    let slots = open_slots(builder.state(), service.id);
    for (slot, tasks) in &slots {
        let node =
            slot.node().and_then(|node| builder.state().node(node)).filter(|n| n.status != NodeStatus::Left);
        let can_stay = node.map(|node| {
            node.availability != Availability::Drain
                && matching::may_stay_on_node(&service.spec.task.placement, node)
        });
        match can_stay {
            None => tasks.iter().for_each(|task| builder.set_desired_state(task.id, Desired::Remove)),
            Some(false) => {
                for task in tasks.iter().filter(|task| task.is_live() && task.is_wanted()) {
                    builder.set_desired_state(task.id, Desired::Shutdown);
                }
            }
            Some(true) => {}
        }
    }
    let open = builder.state().nodes().filter(|node| is_eligible_node(node, &service.spec.task));
    let new = open.map(|node| Slot::Node(node.id)).filter(|slot| !slots.contains_key(slot));
    let new: Vec<Slot> = new.take(SLOTS_PER_PASS_MAX).collect();
    let occupied = builder.state().occupied_slots(service.id);
    for slot in new {
        builder.create_task(
            service,
            slot,
            StartSchedule { not_before: builder.now, ..StartSchedule::default() },
            &occupied,
        );
    }
}

/// Whether a slot may get a task, which is true unless it is bound to an ineligible node.
pub(crate) fn can_slot_get_task(state: &State, service: &Service, slot: Slot) -> bool {
    let Some(node) = slot.node() else { return true };
    state.node(node).is_some_and(|node| is_eligible_node(node, &service.spec.task))
}

/// Whether a node may get new tasks of this spec. The scheduler checks its free capacity.
pub(super) fn is_eligible_node(node: &Node, spec: &TaskSpec) -> bool {
    let placement = &spec.placement;
    let tainted =
        matching::untolerated_taints(placement, node).any(|taint| taint.effect != Effect::PreferNoSchedule);
    node.accepts_tasks()
        && !tainted
        && placement.constraints.iter().all(|constraint| matching::meets_constraint(constraint, node))
        && matching::supports_node_platform(placement, node)
}

/// The number of nodes that have a task of a global service, or are eligible for one. For a job, this includes nodes
/// on which it has completed. Tasks on lost nodes count only if they have completed.
pub(crate) fn eligible_node_count(state: &State, service: &Service) -> u32 {
    let slots = open_slots(state, service.id);
    let is_overdue = job::is_past_deadline(service, state.cluster_time());
    let occupies_slot = |node: &Node| {
        slots.get(&Slot::Node(node.id)).is_some_and(|tasks| {
            let has_live_task =
                !node.status.is_lost() && tasks.iter().any(|task| task.is_live() && task.is_wanted());
            has_live_task
                || service.spec.mode.is_job() && (job::is_done(tasks) || service.expired_at.is_some())
        })
    };
    let can_run = |node: &Node| !is_overdue && is_eligible_node(node, &service.spec.task);
    u32::try_from(state.nodes().filter(|node| can_run(node) || occupies_slot(node)).count())
        .unwrap_or(u32::MAX)
}

pub(crate) fn desired_task_count(state: &State, service: &Service) -> u32 {
    let remaining = |total: u32| match service.expired_at {
        None => total.saturating_sub(job::completed_slot_count(state, service)),
        Some(_) => 0,
    };
    match service.effective_mode() {
        _ if service.is_stopped() => 0,
        Mode::Replicated { replicas } => replicas,
        Mode::Global => eligible_node_count(state, service),
        Mode::ReplicatedJob { completions, .. } => {
            remaining(completions).min(service.spec.mode.max_concurrency())
        }
        Mode::GlobalJob { .. } => remaining(eligible_node_count(state, service)),
    }
}
