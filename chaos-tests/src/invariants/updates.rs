//! Checks that failures stop an update.

use super::placement::is_eligible;
use super::{CheckResult, Step, fail};
use rswarm_control::Change;
use rswarm_control::model::{Desired, FailureAction, Observed, Slot};
use std::collections::BTreeMap;

pub(super) fn check_failures_stop_updates(step: &Step<'_>) -> CheckResult {
    // A failure that is reported while a plan is in flight stops only the next plan.
    let before = step.planned_from;
    for change in &step.proposal.changes {
        let Change::CreateTask(new) = change else { continue };
        let Some(service) = before.service(new.service) else { continue };
        let Some(status) = service.update_status.as_ref().filter(|status| status.state.is_in_progress())
        else {
            continue;
        };
        let config = if status.state.is_rollback() { &service.spec.rollback } else { &service.spec.update };
        if config.failure_action == FailureAction::Continue || new.spec_version != service.spec_version {
            continue;
        }
        // What is replaced because of the update, and not because its node is lost, drained, changed or shutting down.
        let replaced = before.tasks_of(service.id).any(|task| {
            let node = task.node.and_then(|node| before.node(node));
            task.slot == new.slot
                && task.spec_version != service.spec_version
                && task.is_live()
                && task.is_wanted()
                && node.is_some_and(|node| is_eligible(node, service) && !node.description.shutting_down)
        });
        let mut touched: BTreeMap<Slot, bool> = BTreeMap::new();
        for task in before.tasks_of(service.id).filter(|task| task.desired != Desired::Remove) {
            let is_new = task.spec_version == service.spec_version && task.meta.created_at >= status.since;
            let has_exited =
                matches!(task.observed, Observed::Completed | Observed::Failed | Observed::Rejected);
            let run_time = task.status.running_at.map(|started_at| task.status.at.since(started_at));
            let failed = is_new && has_exited && run_time.is_none_or(|run_time| run_time < config.monitor);
            let outdated = task.is_live() && task.spec_version != service.spec_version;
            if is_new || outdated {
                *touched.entry(task.slot).or_default() |= failed;
            }
        }
        let failures = touched.values().filter(|failed| **failed).count();
        if replaced && failures * 1000 > touched.len() * usize::from(config.max_failure_permille) {
            let slot_count = touched.len();
            return fail(format!(
                "{} keeps updating with {failures} failures in {slot_count} slots",
                service.spec.name
            ));
        }
    }
    Ok(())
}
