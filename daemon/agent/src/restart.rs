//! Restarts the agent after a panic. Like a new daemon, it rebuilds its state from the existing containers, and makes
//! the leader resend the full assignment. Containers are left untouched in the meantime.

use super::{AgentLoop, EventReceivers, observe_tasks};
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::worker::Worker;

impl AgentLoop {
    pub(super) fn restart_after_panic(&mut self, inbox: &mut EventReceivers) {
        // Abort the steps in progress and discard their results, which the rebuilt worker can see in the containers'
        // states.
        std::mem::take(&mut self.running_steps).into_values().for_each(|(_, step)| step.abort());
        while inbox.step_results.try_recv().is_ok() {}
        self.worker = Worker::new(self.node, observe_tasks(&self.runner.executor));
        self.adopt_groups();
        for report in self.worker.all_reports() {
            self.outbox.put(report.task, (&report).into());
        }
        self.update_all_health_checks();
        self.evict_tasks();
        match self.pending_clear {
            Some(_) => self.apply_assignment(Assignment::default()),
            // Reconnect, because the leader sends a full assignment only at the start of a session.
            None => {
                self.needs_full_assignment = true;
                self.reconnect_signal.notify_one();
            }
        }
    }
}
