//! Explains a service's state: the progress of its update, and what its slots wait for.

use super::{Explainer, Explanation, HistoryEntry, Wait, describe_wait_reason, truncate_waits};
use crate::leader::rollout;
use crate::model::{NodeStatus, Observed, Service, Task, UpdateStatus};
use crate::reconcile::convergence;
use crate::reconcile::orchestrator::{describe_unmet_dependencies, open_slots};
use crate::reconcile::plan::{WaitReason, WaitSubject};
use crate::report::unschedulable;
use std::sync::Arc;

impl Explainer<'_> {
    pub(super) fn explain_service(&self, service: &Arc<Service>) -> Explanation {
        let name = service.spec.name.clone();
        let id = service.id.to_string();
        let mut explanation = Explanation { id, name, ..Explanation::default() };
        if let Some(progress) = convergence::service_progress(self.full_state, service.id) {
            let running = progress.running;
            let replicas = progress.replicas;
            let current = progress.up_to_date;
            let paused_nodes = convergence::paused_nodes_warning(self.full_state, service.id);
            explanation.summary =
                match convergence::blocked_reason(self.full_state, self.unmasked_service(service)) {
                    _ if service.is_stopped() => {
                        "is stopped, until `rswarm compose start` or `rswarm up`".into()
                    }
                    Some(held) if service.held => held,
                    Some(held) => format!("is running {running}/{replicas} tasks, and its update {held}"),
                    None if service.skips_run => {
                        "has completed before, so its rollback did not run it again".into()
                    }
                    None if progress.is_settled() && running == 0 && progress.completed > 0 => {
                        "has completed".into()
                    }
                    None if progress.is_settled() && paused_nodes.is_none() => {
                        format!("is running {running}/{replicas} tasks and is up to date")
                    }
                    None if current < running => {
                        format!("is running {running}/{replicas} tasks, {current} of them up to date")
                    }
                    None => format!("is running {running}/{replicas} tasks"),
                };
            explanation.facts.extend(paused_nodes.map(|warning| ("Trouble", warning)));
            if let Some(problem) = progress.stuck_task {
                explanation.facts.push(("Trouble", format!("{}: {}", problem.name, problem.message)));
            }
        }
        let blocked = rollout::dependency_failure(self.full_state, self.unmasked_service(service), self.now);
        for reason in
            blocked.into_iter().chain(unschedulable::global_service_reasons(self.full_state, service.id))
        {
            explanation.facts.push(("Trouble", reason));
        }
        let mut tasks = self.state.tasks_of(service.id);
        if let Some(warning) = tasks.find_map(|task| Some(format!("{} {}", task.name(), task.warning()?))) {
            explanation.facts.push(("Trouble", warning));
        }
        let author = if service.author.is_empty() { "unknown" } else { &service.author };
        explanation.facts.push(("Revision", format!("{} by {author}", service.revision)));
        if let Some(status) = &service.update_status {
            explanation.facts.push(("Update", format_update_status(status)));
        }
        if service.is_update_suspended() {
            explanation.facts.push(("Paused", "changes wait for `kubectl rollout resume`".into()));
        }
        if let Some((ordering, stable)) =
            service.ordering().zip(service.stable()).filter(|_| service.spec.is_partitioned())
        {
            let slot = ordering.update_from_slot;
            let revision = stable.revision;
            explanation.facts.push((
                "Order",
                format!("slots below {slot} stay on revision {revision} (--update-from-slot)"),
            ));
        }
        explanation.facts.extend(self.priority_facts(service.id, None));
        let decision = self.state.tasks_of(service.id).find_map(|task| self.lost_node_advice(task));
        explanation.facts.extend(decision.map(|advice| ("What to do", advice)));
        // A task whose static address its successor needs is orphaned at once.
        let is_left_behind = |task: &Task| {
            task.observed == Observed::Orphaned
                && self.state.node_of_task(task).is_some_and(|node| {
                    node.status == NodeStatus::Down && task.status.at >= node.status_since
                })
        };
        let replaced =
            self.state.tasks_of(service.id).filter(|task| self.is_replaced(task) || is_left_behind(task));
        explanation.facts.extend(self.describe_replaced_tasks(replaced));
        explanation.waits = truncate_waits(self.service_waits(service));
        explanation.history = self.service_history(service);
        let namespace = crate::model::namespace_of(&service.spec.name);
        let mut manifests = self.state.manifests_in(namespace).filter(|it| !it.revisions.is_empty());
        if let Some(manifest) =
            manifests.find(|it| it.name == crate::model::local_name(service.workload_name()))
        {
            let notes = [&manifest.blocked].into_iter().chain(&manifest.warnings);
            explanation.facts.extend(notes.filter(|it| !it.is_empty()).map(|it| ("Manifest", it.clone())));
        }
        super::autoscale::add_autoscaling_details(service, &mut explanation);
        explanation
    }

    fn service_waits(&self, service: &Arc<Service>) -> Vec<Wait> {
        let mut waits = Vec::new();
        let until = rollout::deadline(service).filter(|until| *until > self.now);
        for waiting_for in describe_unmet_dependencies(self.full_state, self.unmasked_service(service)) {
            let (subject, since) = if service.held {
                (service.spec.name.clone(), Some(service.meta.created_at))
            } else {
                ("the update".into(), Some(service.rollout.at))
            };
            waits.push(Wait { subject, condition: waiting_for, since, next: until });
        }
        let status = service.update_status.as_ref();
        if let Some(status) = status.filter(|status| status.state.is_paused()) {
            let waiting_for =
                "`rswarm service resume`, `rswarm service rollback` or another update".to_owned();
            let since = self.service_history(service).last().map_or(status.started_at, |entry| entry.at);
            waits.push(Wait {
                subject: "the update".into(),
                condition: waiting_for,
                since: Some(since),
                next: None,
            });
        }
        for recorded in self.waits_for_subject(WaitSubject::Service(service.id)) {
            let subject = match recorded.reason {
                WaitReason::Deadline => "the update (deadline)",
                WaitReason::SlotOrder => "the next slot",
                _ => "the update",
            };
            let since = status.map(|status| status.since);
            waits.push(Wait {
                subject: subject.into(),
                condition: describe_wait_reason(recorded.reason).into(),
                since,
                next: recorded.until,
            });
        }
        let mut slots: Vec<_> = open_slots(self.state, service.id).into_iter().collect();
        // List slots held by a task on a lost node first, because they need the user's decision.
        slots.sort_by_key(|(_, tasks)| {
            !tasks.iter().any(|task| task.is_live() && self.full_state.keeps_slot(self.unmasked_task(task)))
        });
        for (slot, tasks) in slots {
            let task_waits =
                match tasks.iter().rfind(|task| task.is_live() && task.is_wanted()).or(tasks.last()) {
                    Some(task) => self.task_waits(task),
                    None => Vec::new(),
                };
            if task_waits.is_empty() {
                let subject = format!("{}.{slot}", service.spec.name);
                let slot_waits = self.waits_for_subject(WaitSubject::Slot(service.id, slot));
                let since = status.map(|status| status.since);
                waits.extend(slot_waits.map(|recorded| Wait {
                    subject: subject.clone(),
                    condition: describe_wait_reason(recorded.reason).into(),
                    since,
                    next: recorded.until,
                }));
            }
            waits.extend(task_waits);
            // Tasks that are being replaced, and why they have not stopped yet.
            for task in
                tasks.iter().filter(|task| task.is_live() && !self.is_replaced(task) && !task.is_wanted())
            {
                waits.extend(self.task_waits(task));
            }
        }
        waits
    }

    fn service_history(&self, service: &Arc<Service>) -> Vec<HistoryEntry> {
        let revision = |number: u64, at, author: &str| HistoryEntry {
            at,
            index: 0,
            subject: service.spec.name.clone(),
            event: format!("revision {number}"),
            author: if author.is_empty() { "unknown".into() } else { author.into() },
            reason: String::new(),
        };
        let previous = service
            .previous
            .iter()
            .map(|previous| revision(previous.number, previous.since, &previous.author));
        let mut history: Vec<HistoryEntry> = previous.collect();
        history.push(revision(service.revision, service.spec_since, &service.author));
        if let Some(status) = &service.update_status {
            let latest = HistoryEntry {
                at: status.completed_at.unwrap_or(service.meta.updated_at),
                index: service.meta.version,
                subject: service.spec.name.clone(),
                event: status.state.word().into(),
                author: "managers".into(),
                reason: status.message.clone(),
            };
            history.push(latest);
        }
        history
    }
}

fn format_update_status(status: &UpdateStatus) -> String {
    format!("{}: {}", status.state, status.message)
}

#[cfg(test)]
mod tests {
    use crate::model::NodeStatus;
    use crate::report::explain::{ObjectRef, explain};
    use crate::state::Change;
    use crate::testing::{Testbed, spec, with_task};
    use std::time::Duration;

    #[test]
    fn the_loss_of_a_node_is_explained_for_a_service_with_a_static_address() {
        let mut testbed = Testbed::new();
        let lost = testbed.node("n1", 64);
        testbed.upgrade();
        let network = testbed.state.networks().next().unwrap().clone();
        let service = testbed.service(with_task(spec("db", 1), |task| {
            task.networks = vec![network.id];
            task.addresses.insert(network.id, network.subnet.nth_address(50).unwrap());
        }));
        testbed.settle();

        testbed.pass(Duration::from_secs(10));
        testbed.node("n2", 64);
        let down = Change::SetNodeStatus {
            node: lost,
            was: NodeStatus::Ready,
            status: NodeStatus::Down,
            message: String::new(),
        };
        testbed.commit(vec![down]).unwrap();
        testbed.settle();

        assert!(testbed.state.tasks_on(lost).all(|task| !task.is_live()));
        let facts = explain(&testbed.state, &testbed.heartbeats, testbed.now, ObjectRef::Service(service))
            .unwrap()
            .facts;
        assert!(facts.iter().any(|(name, text)| *name == "Replaced" && text.contains("n1")), "{facts:?}");
    }
}
