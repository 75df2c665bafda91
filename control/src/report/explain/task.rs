//! Explains a task's state.

use super::{Explainer, Explanation, HistoryEntry, Wait, describe_wait_reason};
use crate::model::{
    Actor, Desired, NodeStatus, Observed, OnNodeLoss, Service, Step, Task, TaskReason, UpdateOrder,
};
use crate::reconcile::orchestrator::will_not_restart;
use crate::reconcile::plan::{WaitReason, WaitSubject};
use crate::time::Timestamp;
use crate::{reconcile::scheduler, rules::volume_use};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Explainer<'_> {
    pub(super) fn explain_task(&self, task: &Arc<Task>) -> Explanation {
        let mut explanation = Explanation {
            id: task.id.to_string(),
            name: task.name(),
            summary: self.summarize_task(task),
            waits: self.task_waits(task),
            history: self.task_history(task),
            ..Explanation::default()
        };
        explanation.facts.push(("Service", task.service_name.clone()));
        if let Some(node) = task.node {
            explanation.facts.push(("Node", self.hostname(node)));
        }
        explanation.facts.push(("Wanted", task.desired.to_string()));
        for (spec, status) in task.container_statuses() {
            let mut text = format!("{} ({}): {}", spec.name, spec.role, status.state);
            if status.restarts > 0 {
                text += &format!(", restarts: {}", status.restarts);
            }
            if !status.last_exit.is_empty() {
                text += &format!(", last exit: {}", status.last_exit);
            }
            explanation.facts.push(("Container", text));
        }
        explanation.facts.extend(self.priority_facts(task.service, Some(task.slot)));
        if let Some(next) = self
            .slot_siblings(task)
            .filter(|other| other.meta.number > task.meta.number)
            .min_by_key(|t| t.meta.number)
        {
            explanation.facts.push(("Followed by", format!("{} ({})", next.id, next.observed)));
        }
        explanation.facts.extend(self.lost_node_advice(task).map(|advice| ("What to do", advice)));
        if is_unscheduled(task) {
            let rejections = scheduler::filter_failures(self.full_state, self.now, self.unmasked_task(task));
            if let Some(rejections) = rejections {
                explanation.node_rejections = rejections.reason_counts();
                explanation.closest_node = rejections.describe_closest_node().to_owned();
            }
        }
        if let Some(node) = task.node.filter(|_| task.is_live()) {
            explanation.placement =
                Some(scheduler::placement_rank(self.full_state, self.now, self.unmasked_task(task), node));
        }
        explanation
    }

    /// The other tasks of a task's slot.
    fn slot_siblings<'a>(&'a self, task: &'a Task) -> impl Iterator<Item = &'a Arc<Task>> {
        self.state.tasks_in_slot(task.service, task.slot).filter(|other| other.id != task.id)
    }

    /// Whether a task on a lost node has already been replaced, so that it no longer blocks anything.
    pub(super) fn is_replaced(&self, task: &Task) -> bool {
        task.is_live()
            && self.state.is_lost(task)
            && (!task.is_wanted()
                || self.slot_siblings(task).any(|other| other.meta.number > task.meta.number))
    }

    /// One line for all tasks that were replaced on lost nodes.
    pub(super) fn describe_replaced_tasks<'t>(
        &self,
        tasks: impl Iterator<Item = &'t Arc<Task>>,
    ) -> Option<(&'static str, String)> {
        let nodes: Vec<String> = tasks.filter_map(|task| Some(self.hostname(task.node?))).collect();
        let names = nodes
            .iter()
            .map(String::as_str)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect::<Vec<_>>()
            .join(", ");
        let tasks = if nodes.len() == 1 { "1 task".to_owned() } else { format!("{} tasks", nodes.len()) };
        (!nodes.is_empty())
            .then(|| ("Replaced", format!("{tasks} on {names}, to be cleaned up when the node returns")))
    }

    /// The user's options for a task that keeps its slot on a lost node.
    pub(super) fn lost_node_advice(&self, task: &Arc<Task>) -> Option<String> {
        let waits_for_node = task.is_live()
            && task.is_wanted()
            && self.full_state.node_loss_policy(self.unmasked_task(task)) == OnNodeLoss::Wait;
        let node = &self
            .state
            .node_of_task(task)
            .filter(|_| waits_for_node && self.full_state.keeps_slot(self.unmasked_task(task)))?
            .hostname;
        let result = if self.volumes(task).is_empty() { "" } else { " without its data" };
        let volumes = volume_use::required_volumes(self.full_state, self.unmasked_task(task)).into_iter();
        let restore: String = volumes.map(|volume| self.state.restore_hint(&volume.name)).collect();
        Some(format!(
            "bring {node} back, or run `rswarm node rm --force {node}` to start {} elsewhere{result}{restore}",
            task.name()
        ))
    }

    fn volumes(&self, task: &Arc<Task>) -> String {
        let written = volume_use::task_volume_uses(self.full_state, self.unmasked_task(task))
            .into_iter()
            .filter(|used| used.in_placement_group);
        let names: Vec<_> =
            written.map(|used| if used.source.is_empty() { used.name } else { used.source }).collect();
        if names.is_empty() { task.spec.volumes().collect::<Vec<_>>().join(", ") } else { names.join(", ") }
    }

    fn summarize_task(&self, task: &Task) -> String {
        let node = task.node.map(|node| self.hostname(node)).unwrap_or_default();
        if !task.is_live() {
            let status_text = task.status_text();
            let state = task.observed.to_string();
            return if status_text == state {
                format!("is no longer running ({state})")
            } else {
                format!("is no longer running ({state}): {status_text}")
            };
        }
        let lost = self.state.is_lost(task);
        match task.observed {
            _ if self.is_replaced(task) => format!("was lost with node {node} and has been replaced"),
            _ if lost => format!("was last reported {} on {node}, which is down", task.observed),
            Observed::New if crate::reconcile::quota::is_blocked_by_quota(task) => {
                "is waiting for quota".into()
            }
            Observed::New => "is waiting for IP addresses".into(),
            Observed::Pending => "is waiting for a node".into(),
            Observed::Running if task.is_wanted() => format!("is running on {node}"),
            observed if !task.is_wanted() => format!("is being stopped on {node}; it is still {observed}"),
            Observed::Ready if task.desired == Desired::Ready => {
                format!("is ready on {node} and waiting to start")
            }
            observed => format!("is {observed} on {node}"),
        }
    }

    /// What a task is currently waiting for.
    pub(super) fn task_waits(&self, task: &Arc<Task>) -> Vec<Wait> {
        let wait = |waiting_for: String, since: Timestamp, next: Option<Timestamp>| Wait {
            subject: task.name(),
            condition: waiting_for,
            since: Some(since),
            next,
        };
        let mut waits = Vec::new();
        let since = task.status.at;
        let node = self.state.node_of_task(task);
        if !task.is_live() {
            return self.waits_after_exit(task);
        }
        if self.is_replaced(task) {
            return waits;
        }
        if let Some(node) = node.filter(|node| node.status != NodeStatus::Ready) {
            let wait_until =
                self.waits_for_subject(WaitSubject::Node(node.id)).find_map(|recorded| recorded.until);
            let pause_note = self
                .rescheduling_pause_reason()
                .map_or(String::new(), |rescheduling_pause| format!("; {rescheduling_pause}"));
            let waiting_for = match node.status {
                NodeStatus::Suspect => format!("a heartbeat from {}{pause_note}", node.hostname),
                _ if self.lost_node_advice(task).is_none() => format!("{} to come back", node.hostname),
                _ => match self.volumes(task).as_str() {
                    "" => format!("{} to come back; the task is not rescheduled", node.hostname),
                    volumes => {
                        format!("{} to come back, because its volume {volumes} is there", node.hostname)
                    }
                },
            };
            waits.push(wait(waiting_for, node.status_since, wait_until));
        }
        if !task.is_wanted() {
            let grace = task.spec.stop_grace().unwrap_or_default().as_secs();
            let requested_at = desired_state_changed_at(task).unwrap_or(since);
            waits.push(wait(format!("its container to exit (killed after {grace} s)"), requested_at, None));
            return waits;
        }
        match task.observed {
            Observed::New | Observed::Pending => {
                let waiting_for = match task.note.as_str() {
                    "" => "a node".to_owned(),
                    note if crate::reconcile::quota::is_blocked_by_quota(task) => format!("quota: {note}"),
                    note if task.observed == Observed::New => format!("IP addresses: {note}"),
                    note => note
                        .strip_prefix("no ")
                        .map_or(note.trim_start_matches("waiting for ").to_owned(), |rest| {
                            format!("a {rest}")
                        }),
                };
                waits.push(wait(waiting_for, since, None));
            }
            Observed::Assigned => waits.push(wait("its node to accept it".into(), since, None)),
            Observed::Accepted | Observed::Preparing => {
                let waiting_for = match task.status.message.as_str() {
                    "" => "its image and file systems".to_owned(),
                    message => task.reason_detail(TaskReason::Blocked).unwrap_or(message).to_owned(),
                };
                waits.push(wait(waiting_for, since, None));
            }
            _ if task.reason() == Some(TaskReason::Restarting) => {
                let waiting_for = format!(
                    "the restart of container {}",
                    task.reason_detail(TaskReason::Restarting).unwrap_or_default()
                );
                waits.push(wait(waiting_for, task.status.last_restart_at.unwrap_or(since), None));
            }
            _ if task.reason() == Some(TaskReason::Initializing) => {
                let name = task.reason_detail(TaskReason::Initializing).unwrap_or_default();
                waits.push(wait(format!("init container {name} to complete"), since, None));
            }
            Observed::Starting => {
                let waiting_for = match task.status.message.as_str() {
                    "" => "its container to start and pass its health check, if it has one".to_owned(),
                    message => task.reason_detail(TaskReason::Blocked).unwrap_or(message).to_owned(),
                };
                waits.push(wait(waiting_for, since, None));
            }
            Observed::Running if task.reason() == Some(TaskReason::UpdateRejected) => {
                waits.push(wait(format!("updated limits or files: it {}", task.status.error), since, None));
            }
            _ => {}
        }
        if task.desired == Desired::Ready {
            waits.extend(self.start_delay(task));
        }
        for recorded in self.waits_for_subject(WaitSubject::Slot(task.service, task.slot)) {
            // Skip the task's own restart delay, which was added above.
            if task.desired != Desired::Ready || recorded.until != Some(task.start_at) {
                let update =
                    self.state.service(task.service).and_then(|service| service.update_status.as_ref());
                let requested_at = update
                    .filter(|_| recorded.reason == WaitReason::ParallelismLimit)
                    .map_or(since, |status| status.since);
                waits.push(wait(describe_wait_reason(recorded.reason).into(), requested_at, recorded.until));
            }
        }
        waits
    }

    /// The reason why a prepared task does not start yet.
    fn start_delay(&self, task: &Arc<Task>) -> Option<Wait> {
        let wait = |waiting_for, next| Wait {
            subject: task.name(),
            condition: waiting_for,
            since: Some(task.meta.created_at),
            next,
        };
        if task.start_at > self.now {
            let failures = match task.failures {
                0 => String::new(),
                1 => " after a failure".into(),
                failures => format!(" after {failures} failures in a row"),
            };
            return Some(wait(format!("the restart delay{failures}"), Some(task.start_at)));
        }
        let start_first =
            |service: &Arc<Service>| service.active_update_config().order == UpdateOrder::StartFirst;
        let overlaps = self.state.service(task.service).is_some_and(start_first);
        let holder = self.slot_siblings(task).find(|other| {
            other.is_live()
                && other.desired != Desired::Ready
                && other.node.is_some()
                && !self.state.is_lost(other)
        })?;
        let node = holder.node.map(|node| self.hostname(node)).unwrap_or_default();
        let waiting_for = if overlaps && holder.is_wanted() { "be replaced" } else { "stop" };
        Some(wait(format!("task {} on {node} to {waiting_for}", holder.id), None))
    }

    /// What a slot is waiting for after its last task has exited.
    fn waits_after_exit(&self, task: &Arc<Task>) -> Vec<Wait> {
        let mut slot: Vec<_> = self.slot_siblings(task).cloned().collect();
        if slot.iter().any(|other| other.meta.number > task.meta.number) {
            return Vec::new();
        }
        let wait = |waiting_for: String, next| Wait {
            subject: task.name(),
            condition: waiting_for,
            since: Some(task.status.at),
            next,
        };
        slot.push(task.clone());
        slot.sort_by_key(|task| task.meta.number);
        let service = self.state.service(task.service);
        if service.is_some_and(|service| will_not_restart(service, &slot)) {
            let waiting_for = "a service update: its restart policy allows no more attempts";
            return vec![wait(waiting_for.into(), None)];
        }
        let slot_waits = self.waits_for_subject(WaitSubject::Slot(task.service, task.slot));
        slot_waits
            .map(|recorded| wait(describe_wait_reason(recorded.reason).into(), recorded.until))
            .collect()
    }

    fn task_history(&self, task: &Task) -> Vec<HistoryEntry> {
        let mut history = Vec::new();
        let before = self.slot_siblings(task).filter(|other| other.meta.number < task.meta.number);
        if let Some(before) = before.max_by_key(|other| other.meta.number) {
            let last = before.history.iter().rev().find(|step| matches!(step.to, Step::Observed(_)));
            history.extend(last.map(|last| self.transition_entry(before, last)));
        }
        history.extend(task.history.iter().map(|step| self.transition_entry(task, step)));
        history
    }

    fn transition_entry(&self, task: &Task, step: &crate::model::Transition) -> HistoryEntry {
        let description = match step.to {
            Step::Observed(Observed::New) => "created".into(),
            Step::Observed(Observed::Assigned) => {
                let node = task.node.map(|node| self.hostname(node)).unwrap_or_default();
                format!("assigned to {node}")
            }
            Step::Observed(observed) => observed.to_string(),
            Step::Desired(Desired::Running) => "start requested".into(),
            Step::Desired(desired) => format!("desired state set to {desired}"),
        };
        let actor = match (step.by, task.node) {
            (Actor::Node, Some(node)) => self.hostname(node),
            (Actor::Node, None) | (Actor::Managers, _) => "managers".into(),
        };
        let at = step.at;
        let index = step.index;
        let subject = task.id.to_string();
        let reason = step.why.to_string();
        HistoryEntry { at, index, subject, event: description, author: actor, reason }
    }
}

fn is_unscheduled(task: &Task) -> bool {
    task.observed == Observed::Pending && task.node.is_none() && task.is_wanted()
}

/// When the desired state of a task was last changed.
fn desired_state_changed_at(task: &Task) -> Option<Timestamp> {
    task.history.iter().rev().find(|step| matches!(step.to, Step::Desired(_))).map(|step| step.at)
}
