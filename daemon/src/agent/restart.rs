//! Restarts the agent after a panic. Like a new daemon, it rebuilds its state from the existing containers, and makes
//! the leader resend the full assignment. Containers are left untouched in the meantime.

use super::{AgentLoop, Inbox, seen, task_runner};
use rswarm_control::assignment::Assignment;
use rswarm_control::worker::Worker;

impl AgentLoop {
    pub(super) fn restart_after_panic(&mut self, inbox: &mut Inbox) {
        // The container's state shows the result of an aborted step.
        std::mem::take(&mut self.steps).into_values().for_each(|(_, step)| step.abort());
        while inbox.done.try_recv().is_ok() {}
        let containers = self.runner.executor.list();
        let found = containers
            .iter()
            .filter_map(|it| Some((task_runner::task_of(&it.id)?, seen(&self.runner.executor, it))));
        self.worker = Worker::new(self.node, found.collect());
        for report in self.worker.reports() {
            self.outbox.put(report.task, (&report).into());
        }
        self.watch_all();
        self.evict_tasks();
        match self.clearing {
            Some(_) => self.assign(Assignment::default()),
            // Only a new session starts with a full assignment.
            None => {
                self.is_behind = true;
                self.reconnect.notify_one();
            }
        }
    }
}
