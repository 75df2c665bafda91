//! Creates, starts, stops and replaces the tasks of a service's slots.

pub(crate) mod canary;
mod data;
mod dependencies;
mod fallback;
mod global;
mod job;
mod loss;
pub(crate) mod one_shot;
mod ordered;
mod pass_budget;
mod paused;
mod replicated;
mod restart;
mod slot_cache;
mod slots;
mod stall;
mod update;

pub(crate) use data::moving_volume;
pub(crate) use dependencies::{
    are_dependencies_met, blocking_services, describe_unmet_dependencies, runs_awaited_by, start,
    unmet_dependencies, waits_only_for_jobs, was_rolled_back,
};
pub(crate) use global::{can_slot_get_task, desired_task_count, eligible_node_count};
pub use job::failed_attempt_count;
pub(crate) use job::{completed_slot_count, has_exhausted_attempts, is_done};
pub(crate) use pass_budget::{PassBudget, SLOTS_PER_PASS_MAX, replica_gap};
pub(crate) use restart::awaits_restart;
pub(crate) use slot_cache::SlotCache;
pub(crate) use slots::{has_exited_early, has_finished, open_slots, was_interrupted, will_not_restart};
pub(crate) use update::{
    AUTO_ROLLBACK_AUTHOR, exited_replacement, format_seconds, is_blocked_by_disruption_budget, is_current,
    is_current_or_unreplaceable, resolve_deadlocks, runs_spec_of,
};

use crate::ids::ServiceId;
use crate::model::{Mode, Service};
use crate::reconcile::plan::PlanBuilder;
use crate::rejection::Rejection;
use crate::state::{Change, Rollback, State};
use crate::time::Timestamp;

/// Admits the rollback of a failed update, which is a request like a user's.
pub(crate) type AdmitRollback = fn(&State, &Service, Rollback, Timestamp) -> Result<Vec<Change>, Rejection>;

pub(crate) fn reconcile(builder: &mut PlanBuilder, id: ServiceId, admit_rollback: AdmitRollback) {
    // Loop, because a failed update changes the service (pause or rollback), and the rollback can fail in turn.
    for _ in 0..3 {
        let Some(service) = builder.state().service(id).cloned() else { return };
        if service.is_stopped() {
            // A plan from before the stop may have added tasks.
            return slots::stop_all_tasks(builder, id);
        }
        if service.held {
            return;
        }
        if service.skips_run {
            job::complete_without_running(builder, &service);
            return update::skip_run(builder, &service);
        }
        let should_continue = match service.effective_mode() {
            Mode::Replicated { replicas } => {
                // Scaling down removes failed tasks first, and with them the evidence against an update.
                let scales_down = builder.slots(id).len() > replicas as usize;
                if scales_down && update::stop_if_tasks_failed(builder, &service, admit_rollback) {
                    continue;
                }
                match service.ordering() {
                    Some(ordering) => ordered::scale(builder, &service, ordering, replicas),
                    None => replicated::scale(builder, &service, replicas),
                }
                true
            }
            Mode::Global => {
                global::scale(builder, &service);
                true
            }
            Mode::ReplicatedJob { .. } | Mode::GlobalJob { .. } => job::run(builder, &service),
        };
        if !should_continue {
            break;
        }
        if service.traffic_split().is_some() {
            if canary::reconcile(builder, &service) {
                continue;
            }
            return loss::record_retention_reasons(builder, id);
        }
        if let Some(fallback) = fallback::Fallback::new(builder, &service) {
            fallback.restore_tasks(builder);
        }
        slots::stop_duplicate_tasks(builder, &service);
        slots::reconcile_slots(builder, &service);
        if service.spec.mode.is_job() || !update::advance_update(builder, id, admit_rollback) {
            break;
        }
    }
    slots::start_prepared_tasks(builder, id);
    loss::record_retention_reasons(builder, id);
}
