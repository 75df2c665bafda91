//! Explains priorities and preemptions.

use super::Explainer;
use crate::ids::ServiceId;
use crate::model::{Desired, Observed, Slot, Step};

impl Explainer<'_> {
    /// The priority of a service and its last preemption, optionally for one slot only.
    pub(super) fn priority_facts(
        &self,
        service: ServiceId,
        slot: Option<Slot>,
    ) -> Vec<(&'static str, String)> {
        let Some(spec) = self.state.service(service).map(|service| &service.spec) else { return Vec::new() };
        let tasks = || self.state.tasks_of(service).filter(|task| slot.is_none_or(|slot| slot == task.slot));
        let priority = spec.priority();
        let mut facts = Vec::new();
        let has_pending = tasks().any(|task| task.observed == Observed::Pending);
        if has_pending && self.full_state.services().any(|other| other.spec.priority() > priority) {
            facts.push((
                "Priority",
                format!("{priority}; it cannot preempt tasks with the same or a higher priority"),
            ));
        } else if spec.scheduling.is_some() {
            facts.push(("Priority", priority.to_string()));
        }
        let nominated = tasks()
            .filter(|task| task.observed == Observed::Pending)
            .filter_map(|task| task.status.nominated_node);
        let stopping =
            nominated.flat_map(|node| self.full_state.tasks_on(node)).filter(|task| task.is_live());
        let deadlines =
            stopping.filter_map(|task| Some(task.status.preempted_at?.after(task.spec.stop_grace()?)));
        if let Some(deadline) = deadlines.max() {
            let left = deadline.since(self.now).as_secs();
            facts.push(("Victims", format!("their grace period ends in about {left}s, unless their services get a lower --stop-grace-period")));
        }
        let victims = tasks().filter(|task| task.status.preempted_at.is_some());
        if let Some(victim) = victims.max_by_key(|task| task.status.preempted_at)
            && let Some(step) = victim.history.iter().find(|step| step.to == Step::Desired(Desired::Shutdown))
        {
            facts.push(("Preemption", format!("{} ({}) was {}", victim.name(), victim.id, step.why)));
        }
        facts
    }
}
