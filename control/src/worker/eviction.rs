//! The node side of a [graceful shutdown](crate::dispatch::shutdown).

use super::{Action, ActionQueue, LocalTask, PendingRequest, SequencedAction, Worker};
use crate::dispatch::shutdown::StopPlan;
use crate::ids::{NodeId, TaskId};
use crate::model::Observed;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A shutdown in progress.
#[derive(Clone, Debug)]
pub(super) struct Shutdown {
    plan: StopPlan,
    drain_timeout: Duration,
}

impl Worker {
    /// Evicts all tasks, dependents first, and starts none from now on. An evicted task waits up to `drain_timeout`
    /// for the leader to take it out of load balancing.
    pub fn shut_down(&mut self, plan: StopPlan, drain_timeout: Duration) -> Vec<SequencedAction> {
        let mut effects = ActionQueue { generation: &mut self.generation, list: Vec::new() };
        let shutdown = self.shutdown.get_or_insert(Shutdown { plan, drain_timeout });
        shutdown.evict_stoppable(self.node, &mut self.local_tasks, &mut effects);
        effects.list
    }

    /// Whether a shutdown has stopped all tasks.
    pub fn has_shut_down(&self) -> bool {
        self.shutdown.is_some() && self.local_tasks.values().all(|task| task.observed_state.is_terminal())
    }
}

impl Shutdown {
    /// Evicts the tasks that no other running task depends on.
    pub(super) fn evict_stoppable(
        &self,
        node: NodeId,
        local_tasks: &mut BTreeMap<TaskId, LocalTask>,
        effects: &mut ActionQueue<'_>,
    ) {
        let runs = |task: &LocalTask| matches!(task.observed_state, Observed::Starting | Observed::Running);
        let running: BTreeSet<TaskId> =
            local_tasks.iter().filter(|(_, task)| runs(task)).map(|(id, _)| *id).collect();
        let stoppable = self.plan.stoppable_tasks(&running);
        for (id, task) in local_tasks {
            let is_stopping =
                matches!(task.pending_request, PendingRequest::Stop | PendingRequest::StopAfterDrain);
            let must_wait = running.contains(id) && !stoppable.contains(id);
            if task.observed_state.is_terminal() || is_stopping || must_wait {
                continue;
            }
            let (pending, delay) = if runs(task) {
                (PendingRequest::StopAfterDrain, self.drain_timeout)
            } else {
                (PendingRequest::Stop, Duration::ZERO)
            };
            task.pending_request = pending;
            task.is_evicted = true;
            task.grace_period = self.plan.grace_period(*id);
            task.is_ready = Some(false);
            task.message = super::StatusMessage::without_reason("its node is shutting down");
            effects.push(Action::Evict { task: *id, grace: task.grace_period, delay });
            effects.push(Action::Report(task.build_report(*id, node)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NODE, assigned, check, code, started, task};
    use super::*;
    use crate::dispatch::assignment::{AssignedTask, Assignment};
    use crate::model::Desired;
    use crate::worker::Observation;
    use expect_test::expect;

    /// Task 1 of `web` depends on task 2 of `db`.
    fn web_and_db(web: Desired) -> Assignment {
        let web = AssignedTask { depends_on: vec!["db".into()], ..started(task(1, web)) };
        assigned([web, AssignedTask { service_name: "db".into(), ..started(task(2, Desired::Running)) }])
    }

    fn shutting_down() -> Worker {
        let found = [1, 2].map(|id| (TaskId(id), Observation::Running { pid: 7 }));
        let mut worker = Worker::new(NODE, found.into());
        let assignment = web_and_db(Desired::Running);
        worker.set_assignment(&assignment);
        let effects = worker.shut_down(StopPlan::from_assignment(&assignment), Duration::from_secs(8));
        check(effects, expect!["evict 1 after 8s within 3s, report 1 running"]);
        worker
    }

    #[test]
    fn a_task_stops_when_the_leader_has_drained_it_and_its_dependency_follows() {
        let mut worker = shutting_down();
        check(worker.set_assignment(&web_and_db(Desired::Shutdown)), expect!["stop 1 within 3s"]);
        check(
            worker.handle_observation(TaskId(1), code(0)),
            expect!["report 1 shutdown, evict 2 after 8s within 3s, report 2 running"],
        );
        assert!(!worker.has_shut_down());
    }

    #[test]
    fn without_the_leader_a_clean_exit_is_no_completion() {
        let mut worker = shutting_down();
        worker.handle_observation(TaskId(1), code(0));
        worker.handle_observation(TaskId(2), code(1));
        assert!(worker.has_shut_down());
        assert!(worker.local_task_states().all(|(_, observed)| observed == Observed::Orphaned));
    }

    #[test]
    fn nothing_starts_or_returns_to_load_balancing_during_a_shutdown() {
        let mut worker = shutting_down();
        let mut assignment = web_and_db(Desired::Running);
        assignment.tasks.insert(TaskId(3), task(3, Desired::Running).into());
        assert_eq!(worker.set_assignment(&assignment), []);
        assert_eq!(worker.handle_observation(TaskId(1), Observation::Ready), []);
    }
}
