//! Runs tasks that have several containers or restart them in place, as [`Group`] decides. The worker sees only the
//! status and the result of the whole task.

use super::group_store::{ProgressFile, task_layout};
use super::{AgentLoop, observe_container, start_failure, task_runner};
use rswarm_containers::executor::State;
use rswarm_control::ids::{ContainerId, TaskId};
use rswarm_control::time::Timestamp;
use rswarm_control::worker::Observation;
use rswarm_control::worker::group::{Command, Group, Progress};
use rswarm_shim::protocol::boot_time_ms;
use std::time::Duration;
use tokio::task::JoinSet;

/// A task's container group, which the agent tracks from its start until its removal.
pub(super) struct RunningGroup {
    group: Group,
    /// The progress as last saved. `None` for a group from before a reboot, which is recognized by its missing progress
    /// file and so must not save one.
    saved: Option<Progress>,
    starts: JoinSet<()>,
    deadline: Option<Timestamp>,
    /// Whether the group was still active at some point since this daemon started.
    was_live: bool,
    is_released: bool,
}

impl RunningGroup {
    fn new(group: Group, saved: Option<Progress>) -> Self {
        Self { group, saved, starts: JoinSet::new(), deadline: None, was_live: false, is_released: false }
    }
}

impl AgentLoop {
    /// Resumes the container groups that were started before the daemon restarted.
    pub(super) fn adopt_groups(&mut self) {
        self.groups.clear();
        for task in self.worker.local_task_states().map(|(task, _)| task).collect::<Vec<_>>() {
            let Some(layout) = task_layout(&self.runner.executor, task) else { continue };
            let saved = ProgressFile::new(&self.run_dir, task).load();
            let observations = self.observe_group(task, layout.containers.len());
            let group = match &saved {
                Some(progress) => Group::new(layout, progress.clone()),
                None if observations.iter().all(|it| *it == Observation::Prepared) => continue,
                None => Group::orphaned(layout),
            };
            self.groups.insert(task, RunningGroup::new(group, saved));
            self.advance_group(task);
        }
    }

    /// If the task is a prepared container group, tracks it, schedules it for the next iteration of the event loop, and
    /// returns `true`.
    pub(super) fn track_group(&mut self, task: TaskId) -> bool {
        if !self.groups.contains_key(&task)
            && let Some(layout) = task_layout(&self.runner.executor, task)
        {
            let group = Group::new(layout, Progress::default());
            self.groups.insert(task, RunningGroup::new(group, Some(Progress::default())));
        }
        let Some(running) = self.groups.get_mut(&task) else { return false };
        // Defer the group to the next loop iteration, so that its reports come after those that the worker has already
        // queued.
        running.deadline = Some(Timestamp::default());
        true
    }

    /// Stops a tracked group after `delay`.
    pub(super) fn stop_group(&mut self, task: TaskId, grace: Duration, delay: Duration) {
        let Some(running) = self.groups.get_mut(&task) else { return };
        running.starts.abort_all();
        running.group.stop(Timestamp(boot_time_ms()).after(delay), grace);
    }

    pub(super) fn forget_group(&mut self, task: TaskId) {
        if self.groups.remove(&task).is_some() {
            ProgressFile::new(&self.run_dir, task).discard();
        }
    }

    /// When [`Self::advance_due_groups`] must be called.
    pub(super) fn group_deadline(&self) -> Option<Timestamp> {
        self.groups.values().filter_map(|running| running.deadline).min()
    }

    pub(super) fn advance_due_groups(&mut self) {
        let now = Timestamp(boot_time_ms());
        let due = self.groups.iter().filter(|(_, running)| running.deadline.is_some_and(|at| at <= now));
        for task in due.map(|(task, _)| *task).collect::<Vec<_>>() {
            self.advance_group(task);
        }
    }

    /// Handles the result of a check or a start, or a message about a container.
    pub(super) fn handle_container_observation(&mut self, id: ContainerId, observation: Observation) {
        let Some(running) =
            self.groups.get_mut(&id.task).filter(|_| !matches!(observation, Observation::Warning(_)))
        else {
            return self.handle_observation(id.task, observation);
        };
        match observation {
            Observation::Running { .. } => {
                running.group.finish_start(id.index.into(), None);
                self.refresh_container(id);
            }
            Observation::Ended { .. } => running.group.finish_start(id.index.into(), Some(observation)),
            _ => running.group.record_check(id.index.into(), observation, Timestamp(boot_time_ms())),
        }
        self.advance_group(id.task);
    }

    /// Reconciles a container group with the observed state of its containers, executes the resulting commands, and
    /// passes its status to the worker.
    pub(super) fn advance_group(&mut self, task: TaskId) {
        let Some(mut running) = self.groups.remove(&task) else { return };
        let now = Timestamp(boot_time_ms());
        let before = running.group.progress().clone();
        let has_lease = self.worker.lease_expiry().is_some_and(|until| until > now);
        let commands =
            running.group.advance(&self.observe_group(task, before.containers.len()), now, has_lease);
        let progress = running.group.progress();
        if let Some(saved) = running.saved.as_mut().filter(|saved| **saved != *progress) {
            match ProgressFile::new(&self.run_dir, task).save(progress) {
                Ok(()) => saved.clone_from(progress),
                Err(error) => {
                    tracing::warn!(%task, %error, "cannot save the state of the task's container group")
                }
            }
        }
        for (index, (old, new)) in before.containers.iter().zip(&progress.containers).enumerate() {
            let id = task.container(index);
            if new.pid.is_some() && progress.result_of.is_none() {
                self.update_health_checks(id)
            } else {
                self.health_checkers.stop_checks(id)
            }
            if new.restarts > old.restarts {
                tracing::warn!(container = %id, exit_code = new.exit_code, "restarting the container in place");
                self.runner.api_sockets.close(&id.to_string());
            }
            if new.is_done && !old.is_done {
                self.runner.api_sockets.close(&id.to_string());
                let executor = self.runner.executor.clone();
                rswarm_base::background::spawn(async move { executor.finish(&id.to_string()).await });
            }
        }
        if progress.result_of.is_some() {
            running.starts.abort_all();
        }
        while running.starts.try_join_next().is_some() {}
        commands.into_iter().for_each(|command| self.execute_command(task, command, &mut running.starts));
        running.deadline = running.group.next_deadline(now);
        let status = running.group.status();
        let result = running.group.result();
        running.was_live |= result.is_none();
        if result.is_some() && !std::mem::replace(&mut running.is_released, true) {
            self.release_group(task, running.was_live);
        }
        self.groups.insert(task, running);
        for observation in std::iter::once(Observation::Group(Box::new(status))).chain(result) {
            self.handle_observation(task, observation);
        }
    }

    /// Whether the task is a container group that has stopped and released its network.
    pub(super) fn is_group_released(&self, task: TaskId) -> bool {
        self.groups.get(&task).is_some_and(|running| running.is_released)
    }

    fn observe_group(&self, task: TaskId, count: usize) -> Vec<Observation> {
        let executor = &self.runner.executor;
        let containers = (0..count).map(|index| executor.inspect(&task.container(index).to_string()));
        containers
            .map(|found| found.map_or(Observation::Gone, |it| observe_container(executor, &it)))
            .collect()
    }

    fn execute_command(&self, task: TaskId, command: Command, starts: &mut JoinSet<()>) {
        let runner = self.runner.clone();
        match command {
            Command::Start(index) => {
                let id = task.container(index);
                let assigned = self.worker.assigned_task(task).cloned();
                let progress = self.progress_reporter(id);
                let results = self.observation_tx.clone();
                starts.spawn(async move {
                    let started = async {
                        runner.executor.reset(&id.to_string()).await?;
                        let view = assigned.as_ref().map(|task| task.for_container(index));
                        runner.start(id, view.as_deref(), &progress).await
                    };
                    // The PID 0 is a placeholder: the container group reads the real PID from the executor.
                    let observation = started
                        .await
                        .map_or_else(|error| start_failure(id, &error), |()| Observation::Running { pid: 0 });
                    let _ = results.send((id, observation)).await;
                });
            }
            Command::Stop(index, grace) => {
                rswarm_base::background::spawn(async move {
                    runner.stop_container(task.container(index), grace).await
                });
            }
        }
    }

    /// Gives a started container the updates that its task received while the container was not running.
    fn refresh_container(&self, id: ContainerId) {
        let (runner, Some(task)) = (self.runner.clone(), self.worker.assigned_task(id.task).cloned()) else {
            return;
        };
        rswarm_base::background::spawn(async move {
            if let Err(error) = runner.update_container(&task, id.index.into()).await
                && runner
                    .executor
                    .inspect(&id.to_string())
                    .is_ok_and(|it| matches!(it.state, State::Running(_)))
            {
                tracing::warn!(container = %id, error = format!("{error:#}"), "cannot update the container");
            }
        });
    }

    /// Removes the network and files that the containers of a stopped group shared. Other nodes are notified only if
    /// `has_just_stopped`, because otherwise its addresses may already belong to other tasks.
    fn release_group(&self, task: TaskId, has_just_stopped: bool) {
        let runner = self.runner.clone();
        let sandbox = task.to_string();
        let labels = runner.executor.inspect(&sandbox).map(|first| first.labels).unwrap_or_default();
        let addresses = task_runner::parse_network_addresses(&labels);
        rswarm_base::background::spawn(async move {
            if has_just_stopped && let Err(error) = runner.overlay.report_exit(addresses.clone()).await {
                tracing::debug!(%error, "cannot notify other nodes that a task has exited");
            }
            if let Err(error) = runner.executor.close_sandbox(&sandbox).await {
                tracing::warn!(%task, %error, "cannot remove the task's shared files");
            }
            if let Err(error) = runner.overlay.retire_sandbox(&sandbox, addresses).await {
                tracing::debug!(%task, %error, "cannot remove the task's network");
            }
        });
    }
}
