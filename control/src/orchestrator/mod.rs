//! Creates, starts, stops and replaces the tasks of a service's slots.

mod data;
mod dependencies;
mod global;
mod job;
mod loss;
mod pass_budget;
mod replicated;
mod restart;
mod slot_cache;
mod slots;
mod stall;
mod update;

pub(crate) use data::moving;
pub(crate) use dependencies::{are_met, awaited, blockers, is_undone, start, unmet, waits_only_for_jobs};
pub(crate) use global::{holders, is_open, wanted};
pub(crate) use job::{completed, is_done};
pub(crate) use pass_budget::{PassBudget, SLOTS_PER_PASS_MAX, lacks};
pub(crate) use slot_cache::SlotCache;
pub(crate) use slots::{has_finished, has_quit_early, is_given_up, slots};
pub(crate) use stall::waiting;
pub(crate) use update::{AUTHOR, is_settled_on, runs_spec_of, seconds, unblock};

use crate::ids::ServiceId;
use crate::model::Mode;
use crate::plan::PlanBuilder;

pub(crate) fn reconcile(builder: &mut PlanBuilder, id: ServiceId) {
    // A failed update changes the service: it is paused or rolled back, and the rollback can fail once more.
    for _ in 0..3 {
        let Some(service) = builder.state().service(id).cloned() else { return };
        if service.held {
            return;
        }
        let continues = match service.spec.mode {
            Mode::Replicated { replicas } => {
                replicated::scale(builder, &service, replicas);
                true
            }
            Mode::Global => {
                global::scale(builder, &service);
                true
            }
            Mode::ReplicatedJob { .. } | Mode::GlobalJob { .. } => job::run(builder, &service),
        };
        if !continues {
            break;
        }
        slots::keep_one(builder, &service);
        slots::refill(builder, &service);
        if service.spec.mode.is_job() || !update::roll(builder, id) {
            break;
        }
    }
    slots::release(builder, id);
    loss::explain(builder, id);
}
