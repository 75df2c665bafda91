//! The agent's event loop: applies assignments, observes containers and reports to the managers.

use super::task_runner::NetworkAddresses;
use super::{
    AgentLoop, AssignedRole, EventReceivers, MESSAGE_QUEUE_CAPACITY, RETRY_INTERVAL, SessionMessage,
    exit_observation, is_in_group, observe_container, route_ports, shutdown, start_failure,
    start_observation, task_runner,
};
use rswarm_base::supervisor::Supervised;
use rswarm_containers::executor::{self};
use rswarm_control::dispatch::assignment::{AssignedTask, Assignment, AssignmentDelta};
use rswarm_control::ids::{ContainerId, TaskId};
use rswarm_control::reconcile::liveness::LEASE_GRACE;
use rswarm_control::time::Timestamp;
use rswarm_control::worker::{Action, Observation, SequencedAction};
use rswarm_netoverlay::table::NetworkId;
use rswarm_shim::protocol::boot_time_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

impl AgentLoop {
    pub(super) async fn run(mut self, mut inbox: EventReceivers, stop: CancellationToken) {
        let mut part = Supervised::new("agent", &stop);
        while part.run_catching_panic(self.process_events(&mut inbox, &stop)).await {
            self.restart_after_panic(&mut inbox);
        }
    }

    pub(super) async fn process_events(&mut self, inbox: &mut EventReceivers, stop: &CancellationToken) {
        loop {
            let lease_expiry =
                self.worker.lease_expiry().filter(|_| self.worker.leased_tasks().next().is_some());
            let group_deadline = self.group_deadline();
            let confirmable = self.tables.wait_until_ack_due();
            tokio::select! {
                () = stop.cancelled() => return self.tables.finish().await,
                () = sleep_until_boot_time(lease_expiry) => {
                    let effects = self.worker.enforce_lease(Timestamp(boot_time_ms()));
                    if !effects.is_empty() {
                        tracing::warn!(tasks = effects.len(), "the managers cannot be reached: stopping fenced tasks");
                    }
                    self.execute_effects(effects);
                }
                Some(incoming) = inbox.session_messages.recv() => self.handle_queued(incoming, &mut inbox.session_messages).await,
                Some(event) = inbox.events.next() => self.handle_event(event),
                Some((task, generation, seen)) = inbox.step_results.recv() => {
                    if self.running_steps.get(&task).is_some_and(|(current, _)| *current == generation) {
                        self.running_steps.remove(&task);
                        self.handle_observation(task, seen);
                    }
                }
                Some((id, seen)) = inbox.observations.recv() => self.handle_container_observation(id, seen),
                () = sleep_until_boot_time(group_deadline) => self.advance_due_groups(),
                () = self.tables.wait_for_cache_write() => self.tables.write(),
                () = confirmable => self.tables.acknowledge(),
                Some(request) = inbox.shutdown_requests.recv() => {
                    self.shutdown = Some(request);
                    self.evict_tasks();
                }
                Some(sender) = inbox.clear_requests.recv() => {
                    self.pending_clear = Some(sender);
                    self.apply_assignment(Assignment::default());
                }
            }
            self.report_shutdown();
            if self.worker.local_task_states().next().is_none()
                && let Some(cleared) = self.pending_clear.take()
            {
                let _ = cleared.send(());
                return;
            }
        }
    }

    pub(super) fn handle_event(&mut self, event: executor::Event) {
        if let executor::Event::Started { id, .. } | executor::Event::Exited { id, .. } = &event
            && let Ok(ContainerId { task, index }) = id.parse()
            && (index > 0 || self.groups.contains_key(&task))
        {
            return self.advance_group(task);
        }
        let (container, observation) = match event {
            executor::Event::Exited { id, .. } if rswarm_builder::is_builder_owned(&id) => return,
            executor::Event::Started { id, pid } => {
                let Ok(container) = self.runner.executor.inspect(&id) else { return };
                (id, start_observation(&container, pid))
            }
            executor::Event::Exited { id, exit } => {
                self.broadcast_exit(&id);
                let is_evicted = self.runner.executor.is_evicted(&id);
                (id, exit_observation(&exit, is_evicted))
            }
            executor::Event::Missed => {
                for container in self.runner.executor.list() {
                    if let Some(task) = task_runner::parse_task_id(&container.id) {
                        if is_in_group(&container) {
                            self.advance_group(task);
                            continue;
                        }
                        self.handle_observation(task, observe_container(&self.runner.executor, &container));
                        self.update_health_checks(task.container(0));
                    }
                    self.release_container_resources(&container);
                }
                return;
            }
        };
        if let Some(task) = task_runner::parse_task_id(&container) {
            self.handle_observation(task, observation);
            self.update_health_checks(task.container(0));
        }
    }

    /// Runs a container's health and readiness checks while the container is running.
    pub(super) fn update_health_checks(&mut self, id: ContainerId) {
        match self.runner.executor.inspect(&id.to_string()) {
            Ok(executor::Container { labels, state: executor::State::Running(running), .. }) => {
                self.health_checkers.begin(id, &labels, &running);
            }
            Ok(_) | Err(_) => self.health_checkers.stop_checks(id),
        }
    }

    pub(super) fn update_all_health_checks(&mut self) {
        for task in self.worker.local_task_states().map(|(task, _)| task).collect::<Vec<_>>() {
            if !self.groups.contains_key(&task) {
                self.update_health_checks(task.container(0));
            }
        }
    }

    /// Immediately tells all nodes that a container has exited, so that they stop routing connections to it. The leader
    /// also tells them later, after it receives the status report.
    pub(super) fn broadcast_exit(&self, container: &str) {
        let Ok(exited) = self.runner.executor.inspect(container) else { return };
        self.release_container_resources(&exited);
        let overlay = self.runner.overlay.clone();
        let attachments = task_runner::parse_network_addresses(&exited.labels);
        rswarm_base::background::spawn(async move {
            if let Err(error) = overlay.report_exit(attachments).await {
                tracing::debug!(%error, "cannot notify other nodes that a task has exited");
            }
        });
    }

    /// Removes the network and the Docker API socket of an exited container. The container itself stays for inspection.
    pub(super) fn release_container_resources(&self, container: &executor::Container) {
        if !matches!(container.state, executor::State::Exited(_)) || is_in_group(container) {
            return;
        }
        self.runner.api_sockets.close(&container.id);
        let overlay = self.runner.overlay.clone();
        let attachments = task_runner::parse_network_addresses(&container.labels);
        let id = container.id.clone();
        rswarm_base::background::spawn(async move {
            if let Err(error) = overlay.retire_sandbox(&id, attachments).await {
                tracing::debug!(container = id, %error, "cannot remove the container's network");
            }
        });
    }

    /// Handles a message from the leader and all messages queued behind it. Of consecutive endpoint tables, only the
    /// last is applied.
    pub(super) async fn handle_queued(
        &mut self,
        first: SessionMessage,
        waiting: &mut mpsc::Receiver<SessionMessage>,
    ) {
        let queued = std::iter::from_fn(|| waiting.try_recv().ok()).take(MESSAGE_QUEUE_CAPACITY);
        for incoming in std::iter::once(first).chain(queued) {
            // Apply any pending endpoint table first, because the assignment may need its networks.
            if matches!(incoming, SessionMessage::Assignment(_) | SessionMessage::Difference(_)) {
                self.tables.apply_pending(&self.runner.overlay).await;
            }
            self.handle(incoming);
        }
        self.tables.apply_pending(&self.runner.overlay).await;
    }

    pub(super) fn handle(&mut self, incoming: SessionMessage) {
        if self.pending_clear.is_some() {
            return;
        }
        match incoming {
            SessionMessage::Assignment(message) => match Assignment::try_from(message) {
                Ok(assignment) => {
                    self.needs_full_assignment = false;
                    self.apply_assignment(assignment);
                }
                Err(error) => tracing::error!(%error, "cannot decode the assignment from the leader"),
            },
            SessionMessage::Difference(_) if self.needs_full_assignment => {}
            SessionMessage::Difference(message) => match AssignmentDelta::try_from(message) {
                Ok(difference) => {
                    let mut assignment = std::mem::take(&mut self.assignment);
                    assignment.apply_delta(difference);
                    self.apply_assignment(assignment);
                }
                Err(error) => tracing::error!(%error, "cannot decode the assignment from the leader"),
            },
            SessionMessage::Payload(chunk) => {
                if let Err(error) = self.runner.payloads.put(&chunk) {
                    let error = format!("{error:#}");
                    tracing::error!(payload = chunk.payload, error, "cannot store a secret or config");
                }
            }
            SessionMessage::HeartbeatAcked(sent_at) => self.extend_leases(sent_at),
            SessionMessage::Table(message) => self.tables.receive_table(message),
            SessionMessage::Update(message) => self.tables.update(&message),
            SessionMessage::Managers(list) => {
                self.assigned_role.send_replace(AssignedRole::Assigned(list));
            }
            SessionMessage::Outdated(by) => {
                // Tasks on this node keep running until an operator intervenes.
                self.assigned_role.send_replace(AssignedRole::Outdated(by));
            }
            SessionMessage::Rejected { removed, message: reason } => {
                if removed {
                    // Stop all tasks: the node was removed from the cluster, so they have been replaced elsewhere.
                    self.apply_assignment(Assignment::default());
                }
                self.assigned_role.send_replace(AssignedRole::Gone(reason));
            }
        }
    }

    /// Extends the leases of fenced tasks (which stop if the node loses contact with the managers), both in this daemon
    /// and in their shims.
    pub(super) fn extend_leases(&mut self, sent_at: Timestamp) {
        let effects = self.worker.renew(sent_at, Timestamp(boot_time_ms()));
        self.execute_effects(effects);
        let Some(until) = self.worker.lease_expiry() else { return };
        let until = until.after(LEASE_GRACE).0;
        let mut leased = Vec::new();
        for task in self.worker.leased_tasks().collect::<Vec<_>>() {
            // Advance the task's container group, because an in-place restart may be waiting for the lease.
            self.advance_group(task);
            let count = self.worker.assigned_task(task).map_or(1, |task| task.spec.containers.len());
            leased.extend((0..count).map(|index| task.container(index)));
        }
        for id in leased {
            let executor = self.runner.executor.clone();
            rswarm_base::background::spawn(async move {
                // Errors are expected for a task that has not started yet or has exited, which needs no lease.
                if let Err(error) = executor.extend_lease(&id.to_string(), until).await {
                    tracing::trace!(task = %id, %error, "lease not renewed");
                }
            });
        }
    }

    pub(super) fn apply_assignment(&mut self, assignment: Assignment) {
        let effects = self.worker.set_assignment(&assignment);
        self.outbox.retain_reports(|task| assignment.tasks.contains_key(task));
        self.runner.payloads.retain(&assignment.payload_ids);
        self.update_stop_plan(&assignment);
        self.assignment_sender.send_replace(Arc::new(assignment.clone()));
        self.assignment = assignment;
        self.execute_effects(effects);
    }

    pub(super) fn handle_observation(&mut self, task: TaskId, observation: Observation) {
        if observation == Observation::Gone {
            self.forget_group(task);
        }
        let effects = self.worker.handle_observation(task, observation);
        self.execute_effects(effects);
    }

    pub(super) fn send_report(&self, report: rswarm_control::Report) {
        let report = self.runner.add_image_digests(report);
        self.outbox.put(report.task, (&route_ports::add_exposed_port(&self.runner, report)).into());
    }

    pub(super) fn execute_effects(&mut self, effects: Vec<SequencedAction>) {
        for effect in effects {
            tracing::debug!(%effect, "effect");
            let runner = self.runner.clone();
            let generation = effect.generation;
            match effect.action {
                Action::Report(report) => self.send_report(report),
                Action::Prepare(task) => {
                    let attachments = self.network_addresses(&task);
                    let progress = self.progress_reporter(task.id.container(0));
                    self.spawn_step(task.id, generation, async move {
                    Some(match runner.prepare(&task, attachments, &progress).await {
                        Ok(()) => Observation::Prepared,
                        Err(error) => {
                            tracing::warn!(task = %task.id, error = format!("{error:#}"), "cannot prepare the task");
                            if error.is::<super::task_runner::PullError>() {
Observation::PullFailed(format!("{error:#}"))
} else {
Observation::Unpreparable(format!("{error:#}"))
}
                        }
                    })
                })
                }
                Action::Start(task) if self.track_group(task) => {}
                Action::Stop { task, grace, delay } if self.track_group(task) => self.stop_group(task, grace, delay),
                Action::Evict { task, grace, delay } if self.track_group(task) => {
                    rswarm_base::background::spawn(async move { shutdown::mark_evicted(&runner.executor, task).await });
                    self.stop_group(task, grace, delay);
                }
                Action::Start(task) => {
                    let id = task.container(0);
                    let assigned = self.worker.assigned_task(task).cloned();
                    let progress = self.progress_reporter(id);
                    self.spawn_step(task, generation, async move {
                        // Report only failures here. After a successful start, an executor event reports the
                        // container's state.
                        let error = runner.start(id, assigned.as_ref(), &progress).await.err()?;
                        Some(start_failure(id, &error))
                    })
                }
                Action::UpdateInPlace { task, delay } => self.spawn_step(task.id, generation, async move {
                    tokio::time::sleep(delay).await;
                    Some(match runner.update_in_place(&task).await {
                        Ok(()) => {
                            tracing::info!(task = %task.id, "the task's limits and files are up to date");
                            Observation::UpdatedInPlace
                        }
                        Err(error) => {
                            let error = format!("{error:#}");
                            tracing::warn!(task = %task.id, error, "cannot change the task's limits or files");
                            Observation::UpdateRejected(error)
                        }
                    })
                }),
                Action::Stop { task, grace, delay } => {
                    self.health_checkers.stop_checks(task.container(0));
                    self.spawn_step(task, generation, async move {
                        tokio::time::sleep(delay).await;
                        runner.stop(task, grace).await
                    })
                }
                Action::Evict { task, grace, delay } => {
                    self.health_checkers.stop_checks(task.container(0));
                    self.spawn_step(task, generation, async move {
                        shutdown::mark_evicted(&runner.executor, task).await;
                        tokio::time::sleep(delay).await;
                        runner.stop(task, grace).await
                    })
                }
                Action::Remove(task) => self.spawn_step(task, generation, async move {
                    while let Err(error) = runner.remove(task).await {
                        tracing::warn!(%task, error = format!("{error:#}"), "cannot remove the task; retrying");
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    Some(Observation::Gone)
                }),
            }
        }
    }

    /// Runs one step of a task's lifecycle (such as prepare, start or stop) in the background, and aborts the task's
    /// previous step.
    pub(super) fn spawn_step(
        &mut self,
        task: TaskId,
        generation: u64,
        work: impl Future<Output = Option<Observation>> + Send + 'static,
    ) {
        if let Some((_, previous)) = self.running_steps.remove(&task) {
            previous.abort();
        }
        let result_tx = self.step_result_tx.clone();
        let step = rswarm_base::background::spawn(async move {
            if let Some(observation) = work.await {
                let _ = result_tx.send((task, generation, observation)).await;
            }
        });
        self.running_steps.insert(task, (generation, step.abort_handle()));
    }
}

impl AgentLoop {
    /// Returns a callback that records in the task's status what its preparation or start is waiting for.
    pub(super) fn progress_reporter(&self, id: ContainerId) -> impl Fn(String) + Send + Sync + use<> {
        let observation_tx = self.observation_tx.clone();
        move |message| {
            let observation_tx = observation_tx.clone();
            rswarm_base::background::spawn(async move {
                observation_tx.send((id, Observation::Preparing(message))).await.is_ok()
            });
        }
    }

    /// A task's addresses, with the VNIs of their networks.
    pub(super) fn network_addresses(&self, task: &AssignedTask) -> NetworkAddresses {
        let attachment = |(network, address): &(_, _)| {
            Some((NetworkId::new(self.assignment.networks.get(network)?.vni)?, *address))
        };
        task.addresses.iter().filter_map(attachment).collect()
    }

    /// After a daemon restart, restores the DNS servers and Docker API sockets of existing containers, and repairs
    /// their networks.
    pub(super) async fn restore_networks(&self) {
        for container in self.runner.executor.list() {
            self.release_container_resources(&container);
            let owns_network = match container.id.parse::<ContainerId>() {
                Ok(id) if is_in_group(&container) => id.index == 0 && !self.is_group_released(id.task),
                _ => !matches!(container.state, executor::State::Exited(_)),
            };
            if owns_network && let Err(error) = self.runner.resume(&container).await {
                tracing::warn!(
                    container = container.id,
                    error = format!("{error:#}"),
                    "cannot restore the container's network"
                );
            }
            // Reopen the Docker API socket only for running containers. Others get theirs when they start.
            if matches!(container.state, executor::State::Running(_))
                && let Err(error) = self.runner.api_sockets.open(&self.runner.executor, &container).await
            {
                let error = format!("{error:#}");
                tracing::warn!(container = container.id, error, "the container cannot reach Docker's API");
            }
        }
    }
}

/// Waits until a [`boot_time_ms`] timestamp, or forever if there is none.
pub(super) async fn sleep_until_boot_time(moment: Option<Timestamp>) {
    match moment {
        None => std::future::pending().await,
        Some(at) => tokio::time::sleep(Duration::from_millis(at.0.saturating_sub(boot_time_ms()))).await,
    }
}
