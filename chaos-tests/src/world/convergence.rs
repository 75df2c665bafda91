//! Whether the cluster comes to rest after the faults have stopped.

use super::machine::{Image, Power};
use super::{MachineIndex, World};
use crate::invariants::{self, Check, ClusterView, Invariant};
use rswarm_control::model::{
    Availability, CanaryPhase, Desired, Node, NodeStatus, Observed, Service, Task, TaskSpec,
};
use rswarm_control::{Change, ServiceId, State, reconcile::root_ca};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The timeout for convergence after faults stop. A crash loop may have raised a slot's restart delay to five
/// minutes.
const CONVERGENCE_TIMEOUT_MS: u64 = 420_000;
/// A converged cluster must write nothing for this long.
const IDLE_PERIOD_MS: u64 = 60_000;

impl World {
    /// Services whose tasks fail whatever the cluster does.
    pub(super) fn failing_services(&self) -> BTreeSet<ServiceId> {
        let image = |spec: &TaskSpec| Image::of(&spec.containers[0].image);
        let services = self.log.committed_state.services();
        let bad = services.filter(|service| {
            let tasks = self.log.committed_state.tasks_of(service.id);
            let job = service.spec.mode.is_job();
            let is_working = |image: Image| image.runs_forever() || job && image == Image::Done;
            !is_working(image(&service.spec.task))
                || tasks.filter(|t| t.is_live()).any(|t| !is_working(image(&t.spec)))
        });
        bad.map(|service| service.id).collect()
    }

    /// An update without a deadline may wait forever for capacity, and so may the updates after it.
    pub(super) fn is_update_stuck(&self, service: &Service) -> bool {
        is_updating(service) && !has_deadline(service) && has_waiting_task(&self.log.committed_state, service)
    }

    /// Why the cluster has not converged yet, if it has not.
    fn divergence(&self) -> Option<(&'static Invariant, String)> {
        let actual_containers = self.actual_containers();
        let failing_services = self.failing_services();
        let view = ClusterView {
            state: &self.log.committed_state,
            containers: &actual_containers,
            exempt_tasks: &self.exempt_tasks,
            failing_services: &failing_services,
        };
        let not_ready = self.machines.iter().enumerate().find(|(_, machine)| {
            let node = machine.node.and_then(|node| self.log.committed_state.node(node));
            machine.power == Power::On
                && !machine.leaving
                && node.is_some_and(|node| !matches!(node.status, NodeStatus::Ready | NodeStatus::Left))
        });
        if let Some((m, _)) = not_ready {
            let agent = &self.machines[m].agent;
            return Some((
                invariants::CONVERGES_IN_TIME,
                format!("m{m} is running but its node is not ready: {agent}"),
            ));
        }
        if let Some(message) = self.pending_operation().or_else(|| self.pending_delivery()) {
            return Some((invariants::CONVERGES_IN_TIME, message));
        }
        if let Some(message) = self.payload_mismatch(&failing_services) {
            return Some((invariants::FILES_MATCH_TASKS, message));
        }
        if let Some(message) = self.certificate_problem() {
            return Some((invariants::HOSTS_ARE_CERTIFIED, message));
        }
        if let Some(progress) = root_ca::rotation_progress(&self.log.committed_state) {
            return Some((invariants::CONVERGES_IN_TIME, format!("the root is being rotated: {progress:?}")));
        }
        if let Some(task) = task_awaiting_fence(&self.log.committed_state) {
            return Some((
                invariants::CONVERGES_IN_TIME,
                format!("{} is on a node that has left", task.name()),
            ));
        }
        // A task that waits for a node may have a restart delay as well.
        let delayed = self.log.committed_state.tasks().find(|task| {
            task.is_live()
                && task.desired == Desired::Ready
                && !failing_services.contains(&task.service)
                && !waits_beside_predecessor(&self.log.committed_state, task)
        });
        if let Some(task) = delayed {
            return Some((
                invariants::CONVERGES_IN_TIME,
                format!("{} is delayed until {:?}", task.name(), task.start_at),
            ));
        }
        // A task that came back with its node after an update is replaced when the update completes, and some
        // images are slow to pull.
        let starting = self.log.committed_state.tasks().find(|task| {
            let node = task.node.and_then(|node| self.log.committed_state.node(node));
            task.is_live()
                && task.desired == Desired::Running
                && task.observed < Observed::Running
                && node.is_some_and(|node| node.status == NodeStatus::Ready)
                && !failing_services.contains(&task.service)
        });
        if let Some(task) = starting {
            return Some((invariants::CONVERGES_IN_TIME, format!("{} is {}", task.name(), task.observed)));
        }
        let balances = |service: &&Arc<Service>| {
            service.rebalance.is_some()
                && !self.is_update_stuck(service)
                && !failing_services.contains(&service.id)
        };
        if let Some(service) = self.log.committed_state.services().find(balances) {
            let description = format!("{} is being rebalanced: {:?}", service.spec.name, service.rebalance);
            return Some((invariants::CONVERGES_IN_TIME, description));
        }
        let since = self.log.committed_state.cluster().and_then(|cluster| cluster.settings.rebalance_since);
        let has_returned = |node: &&Arc<Node>| {
            node.status == NodeStatus::Ready
                && node.availability == Availability::Active
                && since.is_some_and(|since| node.status_since > since)
        };
        if let Some(node) = self.log.committed_state.nodes().find(has_returned) {
            let message = format!("{} has come back, and nothing moved to it yet", node.hostname);
            return Some((invariants::CONVERGES_IN_TIME, message));
        }
        let moves = |service: &&Arc<Service>| {
            is_updating(service) && !self.is_update_stuck(service) && !failing_services.contains(&service.id)
        };
        if let Some(service) = self.log.committed_state.services().find(moves) {
            let tasks = self.log.committed_state.tasks_of(service.id).filter(|task| task.is_live());
            let tasks: Vec<_> =
                tasks.map(|task| format!("{} {} {}", task.name(), task.observed, task.note)).collect();
            let description = format!("{} is being updated: {}", service.spec.name, tasks.join("; "));
            return Some((invariants::CONVERGES_IN_TIME, description));
        }
        invariants::ALL.iter().find_map(|invariant| match invariant.check {
            Check::Converged(check) => check(&view).err().map(|detail| (*invariant, detail)),
            _ => None,
        })
    }

    /// Checks that the cluster converges after faults stop, and then writes nothing.
    pub(super) fn converge(&mut self) {
        let mut deadline = self.convergence_deadline();
        let mut powered_off_ms = self.powered_off_ms;
        let mut stable_seconds = 0;
        let mut extension = 0;
        let mut entries = self.log.entries.len();
        while self.violation.is_none() && stable_seconds < self.quiet_seconds() {
            let cluster_time = self.log.committed_state.cluster_time();
            self.run_for(1_000);
            if self.options.operations {
                self.tidy_up();
            }
            // A full power outage restarts the timeout. So does a correction of the cluster's time, after which the
            // backoff of a certificate order may apply again.
            let was_off = std::mem::replace(&mut powered_off_ms, self.powered_off_ms) != self.powered_off_ms;
            if was_off || cluster_time.is_ahead_of(self.log.committed_state.cluster_time()) {
                deadline = self.convergence_deadline();
            }
            let divergence = self.divergence().or_else(|| self.lags_behind(entries));
            let moved = std::mem::replace(&mut entries, self.log.entries.len()) != entries;
            stable_seconds = match &divergence {
                None if !moved || !self.failing_services().is_empty() => stable_seconds + 1,
                _ => 0,
            };
            if self.now >= deadline {
                extension = extension.max(self.progress_deadline_ms()).max(self.late_order_delay_ms());
            }
            if self.now >= deadline + extension && stable_seconds == 0 {
                let (invariant, detail) = divergence
                    .unwrap_or((invariants::CONVERGES_IN_TIME, "entries are still being proposed".into()));
                self.fail(invariant, detail);
            }
        }
        if self.violation.is_none() && self.failing_services().is_empty() {
            let before = self.log.entries.len();
            self.run_for(IDLE_PERIOD_MS);
            // A release whose tasks stay pending fails once, when it times out.
            let is_outcome = |change: &_| matches!(change, Change::SetOutcome { .. });
            let written = self.log.entries[before..]
                .iter()
                .find(|entry| !entry.proposal.changes.iter().all(is_outcome));
            if let Some(entry) = written.filter(|_| self.violation.is_none()) {
                self.fail(invariants::IDLE_WRITES_NOTHING, format!("{:?}", entry.proposal.changes));
            }
        }
        self.check_replicas();
    }

    fn convergence_deadline(&self) -> u64 {
        self.now + self.with_slow_clocks(CONVERGENCE_TIMEOUT_MS + self.order_backoff_ms())
    }

    /// How long nothing may be written before the cluster counts as converged.
    fn quiet_seconds(&self) -> u64 {
        // Before it scales down, a new leader waits 15 s for missing load reports, and then for the policy's delay.
        let is_autoscaled = self.log.committed_state.services().any(|service| service.autoscale.is_some());
        if is_autoscaled { 30 } else { 12 }
    }

    /// The longest progress deadline of the updates that wait for a node. It has to pass before they can end.
    fn progress_deadline_ms(&self) -> u64 {
        let state = &self.log.committed_state;
        let waiting =
            state.services().filter(|service| is_updating(service) && has_waiting_task(state, service));
        let longest = waiting.map(|service| service.active_update_config().progress_deadline).max();
        u64::try_from(longest.unwrap_or_default().as_millis()).unwrap_or(u64::MAX / 4)
    }

    /// Reports a manager that has not caught up to an earlier log length, `entries`.
    fn lags_behind(&self, entries: usize) -> Option<(&'static Invariant, String)> {
        let applied =
            |m: MachineIndex| self.machines[m].replica.as_ref().map_or(0, |replica| replica.applied);
        let m = self.log.voters.values().copied().find(|m| applied(*m) < entries)?;
        Some((invariants::CONVERGES_IN_TIME, format!("m{m} has {} of {entries} entries", applied(m))))
    }

    fn check_replicas(&mut self) {
        let violation = self.machines.iter().find_map(|machine| {
            let replica = machine.replica.as_ref()?;
            let lags = replica.applied != self.log.entries.len();
            (!lags && replica.state != self.log.committed_state).then(|| machine.name.clone())
        });
        if let Some(name) = violation {
            self.fail(invariants::REPLICAS_AGREE, format!("manager {name} has a different state"));
        }
    }
}

fn is_updating(service: &Service) -> bool {
    service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress())
}

/// Whether an update ends by itself if it makes no progress. An inconclusive canary waits for evidence or for the user.
fn has_deadline(service: &Service) -> bool {
    let is_inconclusive =
        service.active_canary().is_some_and(|canary| canary.phase == CanaryPhase::Inconclusive);
    !is_inconclusive && !service.active_update_config().progress_deadline.is_zero()
}

/// A task on a node that has left, which the leader has not yet declared stopped.
fn task_awaiting_fence(state: &State) -> Option<&Arc<Task>> {
    let left = state.nodes().filter(|node| node.status == NodeStatus::Left);
    left.flat_map(|node| state.tasks_on(node.id)).find(|task| task.is_live())
}

/// Whether a task has no node and says why, while the task that it is to replace keeps running.
fn waits_beside_predecessor(state: &State, task: &Task) -> bool {
    let runs = |other: &Arc<Task>| other.is_wanted() && other.observed == Observed::Running;
    task.node.is_none() && !task.note.is_empty() && state.tasks_in_slot(task.service, task.slot).any(runs)
}

fn has_waiting_task(state: &State, service: &Service) -> bool {
    state.tasks_of(service.id).any(|task| task.is_live() && !task.note.is_empty())
}
