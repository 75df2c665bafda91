//! Changes to tasks.

use super::{Transaction, reason};
use crate::ids::{NetworkId, NodeId, ServiceId, TaskId};
use crate::level;
use crate::model::matching;
use crate::model::{Actor, Desired, GenericResource, Observed, ResourceClaims, Step, Task};
use crate::model::{PendingReason, TaskSpec, TaskStatus, Transition};
use crate::state::{EventKind, NewTask, Object, Owner, Report, StaleProposal, State, stale_error};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

impl Transaction {
    pub(super) fn create_task(&mut self, new: &NewTask) -> Result<(), StaleProposal> {
        let meta = self.allocate_object_number(new.number)?;
        if new.id != TaskId::mint(self.state.id_seed(), meta.number) {
            return stale_error("the task's id does not match its object number");
        }
        let Some(service) = self.state.service(new.service) else {
            return stale_error(format!("service {} is gone", new.service));
        };
        let Some(spec) = service.spec_for_version(new.spec_version) else {
            return stale_error(format!("service {} has changed", service.spec.name));
        };
        // A task with a readiness probe is not ready before the probe has succeeded.
        let unready = spec.task.containers.iter().any(|container| container.readiness.is_some());
        let task = Task {
            id: new.id,
            meta,
            service: new.service,
            service_name: service.spec.name.clone(),
            slot: new.slot,
            spec: spec.task.clone(),
            spec_version: new.spec_version,
            node: None,
            desired: new.desired,
            observed: Observed::New,
            status: TaskStatus { at: self.proposed_at, unready, ..TaskStatus::default() },
            addresses: Vec::new(),
            claims: ResourceClaims::new(),
            note: String::new(),
            start_at: new.start_at,
            restarts: new.restarts,
            failures: new.failures,
            history: vec![Transition {
                to: Step::Observed(Observed::New),
                at: self.proposed_at,
                index: self.index,
                by: Actor::Managers,
                why: reason::creation_reason(service, new),
            }],
        };
        if task.desired == Desired::Running {
            self.require_incomplete_slot(&task)?;
        }
        self.state.index_task(&task);
        self.record_event(Object::Task(task.id), EventKind::Created);
        self.state.put_task(Arc::new(task));
        Ok(())
    }

    /// Fails if starting the task would repeat a job's work. A completion can be committed between the planning of a
    /// replacement and its proposal.
    fn require_incomplete_slot(&self, task: &Task) -> Result<(), StaleProposal> {
        let is_job = self.state.service(task.service).is_some_and(|service| service.spec.mode.is_job());
        if !is_job || self.state.feature_level() < level::FINAL_COMPLETIONS {
            return Ok(());
        }
        let is_completed = self.state.tasks_in_slot(task.service, task.slot).any(|other| {
            other.observed == Observed::Completed
                && other.spec_version == task.spec_version
                && other.desired != Desired::Remove
        });
        if is_completed { stale_error(format!("{} has completed", task.name())) } else { Ok(()) }
    }

    pub(super) fn allocate(
        &mut self,
        id: TaskId,
        addresses: &[(NetworkId, Ipv4Addr)],
    ) -> Result<(), StaleProposal> {
        if self.require_task(id)?.observed != Observed::New {
            return stale_error(format!("task {id} already has addresses"));
        }
        for (network, address) in addresses {
            if self.state.network(*network).is_none() {
                return stale_error(format!("network {network} is gone"));
            }
            if self.state.is_taken(*network, *address) {
                return stale_error(format!("the address {address} was taken"));
            }
            self.state.take_address(*network, *address, Owner::Task(id));
        }
        let at = self.proposed_at;
        self.change_task(id, |task| {
            task.addresses = addresses.to_vec();
            task.observed = Observed::Pending;
            task.status.at = at;
            task.note.clear();
            task.status.pending_reason = None;
        })
    }

    pub(super) fn assign_task(
        &mut self,
        id: TaskId,
        node: NodeId,
        claims: &ResourceClaims,
    ) -> Result<(), StaleProposal> {
        let task = self.require_task(id)?;
        if task.observed != Observed::Pending || task.node.is_some() || !task.is_wanted() {
            return stale_error(format!("task {id} is not waiting for a node"));
        }
        let Some(target) = self.state.node(node).filter(|node| node.accepts_tasks()) else {
            return stale_error(format!("node {node} does not accept tasks"));
        };
        if !matching::may_stay_on_node(&task.spec.placement, target) {
            return stale_error(format!("the labels or taints of node {node} have changed"));
        }
        if !claims.is_empty() {
            self.check_claims(node, claims)?;
        }
        let at = self.proposed_at;
        let has_preempted = task.status.nominated_node == Some(node);
        let reason = if has_preempted { "it preempted tasks with a lower priority" } else { "" };
        self.transition_task(id, Actor::Managers, reason.into(), |task| {
            task.status.nominated_node = None;
            task.claims.clone_from(claims);
            task.node = Some(node);
            task.observed = Observed::Assigned;
            task.status.at = at;
            task.note.clear();
            task.status.pending_reason = None;
        })?;
        self.state.tasks_by_node.entry(node).or_default().insert(id);
        Ok(())
    }

    pub(super) fn preempt(
        &mut self,
        id: TaskId,
        node: Option<NodeId>,
        victims: &[TaskId],
    ) -> Result<(), StaleProposal> {
        let task = self.require_task(id)?;
        let is_pending = task.observed == Observed::Pending && task.is_wanted();
        let Some(service) = self.state.service(task.service).filter(|_| is_pending).cloned() else {
            return stale_error(format!("task {id} is not waiting for a node"));
        };
        if node.is_some_and(|node| self.state.node(node).is_none_or(|node| !node.accepts_tasks())) {
            return stale_error(format!("the node for task {id} does not accept tasks"));
        }
        let at = self.proposed_at;
        let scheduling = service.spec.scheduling.unwrap_or_default();
        for victim in victims {
            let victim = self.require_task(*victim)?;
            let is_lower =
                self.state.service(victim.service).is_some_and(|it| it.spec.priority() < scheduling.priority);
            if !(scheduling.preempts
                && is_lower
                && victim.is_live()
                && victim.is_wanted()
                && victim.node == node)
            {
                return stale_error(format!("task {} can no longer be preempted", victim.id));
            }
            self.transition_task(
                victim.id,
                Actor::Managers,
                reason::preemption_reason(&service, &victim),
                |victim| {
                    victim.desired = Desired::Shutdown;
                    victim.status.preempted_at = Some(at);
                },
            )?;
        }
        self.change_task(id, |task| task.status.nominated_node = node)
    }

    pub(super) fn update_in_place(&mut self, id: TaskId, spec_version: u64) -> Result<(), StaleProposal> {
        let task = self.require_task(id)?;
        let Some(service) = self.state.service(task.service) else {
            return stale_error(format!("service {} is gone", task.service));
        };
        if service.spec_version != spec_version {
            return stale_error(format!("service {} has changed", service.spec.name));
        }
        if !task.is_live() || !task.spec.can_update_in_place_to(&service.spec.task) {
            return stale_error(format!("task {id} has to be replaced"));
        }
        let spec = service.spec.task.clone();
        self.change_task(id, |task| {
            task.spec = spec;
            task.spec_version = spec_version;
        })
    }

    pub(super) fn shorten_stop_grace(
        &mut self,
        service: ServiceId,
        grace: Duration,
    ) -> Result<(), StaleProposal> {
        let slower: Vec<_> = self.state.tasks_exceeding_grace(service, grace).cloned().collect();
        // Most tasks of a service share one spec; preserve that sharing.
        let mut last: Option<(Arc<TaskSpec>, Arc<TaskSpec>)> = None;
        for task in slower {
            let existing = last.take().filter(|(before, _)| Arc::ptr_eq(before, &task.spec));
            let (before, after) = existing
                .unwrap_or_else(|| (task.spec.clone(), Arc::new(task.spec.with_max_stop_grace(grace))));
            self.change_task(task.id, |task| task.spec = after.clone())?;
            last = Some((before, after));
        }
        Ok(())
    }

    /// Checks that a node has the claimed generic resources (such as GPU IDs), and that no other task holds them.
    fn check_claims(&self, node: NodeId, claims: &ResourceClaims) -> Result<(), StaleProposal> {
        let inventory = self.state.node(node).map(|node| &node.description.generic);
        for (kind, names) in claims {
            let there = match inventory.and_then(|inventory| inventory.get(kind)) {
                Some(GenericResource::Named(there)) => names.is_subset(there),
                Some(GenericResource::Count(_)) | None => false,
            };
            let is_taken = self
                .state
                .tasks_on(node)
                .filter(|task| task.is_live())
                .any(|task| task.claims.get(kind).is_some_and(|claimed| !claimed.is_disjoint(names)));
            if !there || is_taken {
                return stale_error(format!(
                    "the requested {kind} resources are not available on node {node}"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn set_pending_reason(
        &mut self,
        id: TaskId,
        note: &str,
        reason: Option<PendingReason>,
    ) -> Result<(), StaleProposal> {
        self.require_task(id)?;
        self.change_task(id, |task| (task.note, task.status.pending_reason) = (note.into(), reason))
    }

    pub(super) fn set_desired(&mut self, id: TaskId, desired: Desired) -> Result<(), StaleProposal> {
        let task = self.require_task(id)?;
        if desired < task.desired {
            return stale_error(format!("the desired state of task {id} is already {}", task.desired));
        }
        if desired == task.desired {
            return Ok(());
        }
        if desired == Desired::Running {
            self.require_incomplete_slot(&task)?;
        }
        let reason = reason::desired_state_reason(&self.state, &task, desired);
        self.transition_task(id, Actor::Managers, reason, |task| task.desired = desired)
    }

    pub(super) fn apply_report(&mut self, report: &Report) -> Result<(), StaleProposal> {
        let Some(task) = self.state.task(report.task).cloned() else { return Ok(()) };
        if !report.is_change(&task) {
            return Ok(());
        }
        let at = self.proposed_at;
        let moved = report.observed != task.observed;
        self.transition_task(report.task, Actor::Node, reason::report_reason(report), |task| {
            if moved {
                task.status.at = at;
            }
            task.observed = report.observed;
            task.status.health = report.health;
            task.status.unready = report.ready.map_or(task.status.unready, |ready| !ready);
            if task.is_serving() && task.status.running_at.is_none() {
                task.status.running_at = Some(at);
            }
            task.status.message.clone_from(&report.message);
            task.status.error.clone_from(&report.error);
            task.status.reason = report.reason;
            task.status.exit_code = report.exit_code;
            task.status.pid = report.pid;
            task.status.exposed_port = report.exposed_port;
            task.status.closed_ports.clone_from(&report.closed_ports);
            task.status.image_digests.clone_from(&report.image_digests);
            let restarts = task.container_restarts();
            task.status.containers.clone_from(&report.containers);
            if task.container_restarts() > restarts {
                task.status.first_restart_at.get_or_insert(at);
                task.status.last_restart_at = Some(at);
            }
        })?;
        self.release_if_stopped(report.task);
        Ok(())
    }

    pub(super) fn end_task(
        &mut self,
        id: TaskId,
        observed: Observed,
        message: &str,
    ) -> Result<(), StaleProposal> {
        let task = self.require_task(id)?;
        if task.observed.is_terminal() || !observed.is_terminal() {
            return stale_error(format!("task {id} is {}", task.observed));
        }
        let at = self.proposed_at;
        self.transition_task(id, Actor::Managers, reason::truncate_reason(message), |task| {
            task.observed = observed;
            task.status.at = at;
            task.status.message = message.into();
            // The reason code describes the error or, if there is none, the message that was just overwritten. Keep it
            // only if there is an error.
            task.status.reason = task.status.reason.filter(|_| !task.status.error.is_empty());
            task.status.pid = None;
            task.status.containers.clear();
            task.note.clear();
            task.status.pending_reason = None;
        })?;
        self.release_if_stopped(id);
        Ok(())
    }

    pub(super) fn remove_task(&mut self, id: TaskId) -> Result<(), StaleProposal> {
        let task = self.require_task(id)?;
        if task.is_live() {
            return stale_error(format!("task {id} has not stopped"));
        }
        self.state.unindex_task(&task);
        self.record_event(Object::Task(id), EventKind::Removed);
        Ok(())
    }

    /// Releases the addresses of a task that has stopped.
    fn release_if_stopped(&mut self, id: TaskId) {
        if let Some(task) = self.state.task(id).cloned()
            && !task.is_live()
        {
            self.state.release_addresses(&task);
        }
    }

    fn require_task(&self, id: TaskId) -> Result<Arc<Task>, StaleProposal> {
        self.state.tasks.get(&id).cloned().ok_or_else(|| StaleProposal(format!("task {id} is gone")))
    }

    pub(super) fn change_task(
        &mut self,
        id: TaskId,
        change: impl FnOnce(&mut Task),
    ) -> Result<(), StaleProposal> {
        self.transition_task(id, Actor::Managers, Box::default(), change)
    }

    /// Changes a task, and records the change of state in its history.
    fn transition_task(
        &mut self,
        id: TaskId,
        by: Actor,
        why: Box<str>,
        change: impl FnOnce(&mut Task),
    ) -> Result<(), StaleProposal> {
        let index = self.index;
        let at = self.proposed_at;
        let mut task = Task::clone(&*self.require_task(id)?);
        let before = (task.desired, task.observed);
        change(&mut task);
        let step = match (task.desired, task.observed) {
            (desired, _) if desired != before.0 => Some(Step::Desired(desired)),
            (_, observed) if observed != before.1 => Some(Step::Observed(observed)),
            _ => None,
        };
        if let Some(to) = step.filter(|_| task.history.len() < Transition::MAX_PER_TASK) {
            // Grow by exactly one entry: the history is cloned on every change, so spare capacity would never be used.
            task.history.reserve_exact(1);
            task.history.push(Transition { to, at, index, by, why });
        }
        task.meta.version = index;
        task.meta.updated_at = at;
        self.state.put_task(Arc::new(task));
        self.record_event(Object::Task(id), EventKind::Updated);
        Ok(())
    }
}

impl State {
    /// A service's stopping tasks that could take longer than `grace` to stop. The service may already have been
    /// removed.
    pub(crate) fn tasks_exceeding_grace(
        &self,
        service: ServiceId,
        grace: Duration,
    ) -> impl Iterator<Item = &Arc<Task>> {
        let stopping = self.tasks_of(service).filter(|task| task.is_live() && !task.is_wanted());
        stopping.filter(move |task| task.spec.stop_grace() > Some(grace))
    }
}
