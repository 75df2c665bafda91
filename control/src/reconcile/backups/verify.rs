//! Plans the verification of a backup: a standalone container on an internal network, with scratch volumes.
//!
//! The network is also the lease of the other objects. The leader renews it while it verifies, and the control loop
//! removes everything once it has expired or is gone.

mod isolation;

use super::restore::{capable_nodes, check_name, find_target};
use crate::model::{
    Consistency, Constraint, ConstraintKey, ConstraintOp, CopyLocation, HealthSpec, HealthTest, NetworkSpec,
    Node, Service, ServiceSpec, Slot, StaleCopy, Volume, VolumeKind, VolumeScope, qualify, sibling,
};
use crate::reconcile::plan::PlanBuilder;
use crate::reconcile::scheduler::placement_group::rejection_reason;
use crate::rejection::Rejection;
use crate::rules::volume_copies::{VERIFICATION_PREFIX, is_verification, scratch_owner};
use crate::rules::volume_use::{VolumeIndex, VolumeSlot, list};
use crate::state::{Change, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long the objects of a verification outlive the last [renewal](renew_lease).
pub const LEASE: Duration = Duration::from_secs(90);

/// The plan for one backup verification: its temporary service, network and scratch volumes.
#[derive(Clone, Debug)]
pub struct Verification {
    /// The name of both the temporary network and the temporary service.
    pub name: String,
    /// The node that runs the verification.
    pub node: Arc<Node>,
    /// The volumes to restore, each with its scratch volume.
    pub restores: BTreeMap<String, String>,
    /// The service, without its network.
    pub spec: ServiceSpec,
    /// Whether the user's command replaces that of the container, instead of running beside it.
    pub replaces_command: bool,
    /// How the container differs from the real one in ways that may affect the result.
    pub warnings: Vec<String>,
}

impl Verification {
    /// Plans a verification of `volume`. `id` is random, and `node` may be empty.
    ///
    /// # Errors
    /// If no service can check the volume in isolation.
    pub fn plan(
        state: &State,
        volume: &str,
        id: u64,
        node: &str,
        command: &[String],
    ) -> Result<Self, Rejection> {
        check_name(volume)?;
        let has_command = !command.is_empty();
        let policy = state.backup_policy(volume).map(|policy| policy.spec.clone()).unwrap_or_default();
        let service = super::hook_service(state, volume, &policy).map_err(Rejection::FailedPrecondition)?;
        let index = VolumeIndex::new(state);
        let writer =
            service.and_then(|service| index.users(volume).find(|(unit, _)| unit.service.id == service.id));
        // The template of a cron job is preferred to its runs.
        let cron_writers =
            index.users(volume).filter(|(unit, used)| used.is_writable && unit.service.run_of.is_some());
        let cron_writer = cron_writers.min_by_key(|(unit, _)| state.service(unit.service.id).is_some());
        let Some((writer, _)) = writer.or(cron_writer) else {
            return Err(Rejection::FailedPrecondition(format!(
                "no service or cron job writes to volume {volume}\nhelp: `rswarm volume restore {volume} latest --as NEW` \
                 lets you examine the files"
            )));
        };
        let replaces_command = writer.service.run_of.is_some();
        if replaces_command && !has_command {
            return Err(Rejection::FailedPrecondition(format!(
                "only a cron job writes to volume {volume}\nhelp: give a command that reads the data: `rswarm volume \
                 backup verify {volume} -- COMMAND`"
            )));
        }
        if !has_command
            && writer.service.spec.task.containers.iter().all(|it| it.health.test == HealthTest::None)
        {
            return Err(no_check_error(volume));
        }
        let name = sibling(volume, &format!("{VERIFICATION_PREFIX}{id:016x}"));
        let mut spec = isolation::isolated_spec(&writer.service, &name)?;
        if replaces_command {
            for container in &mut Arc::make_mut(&mut spec.task).containers {
                container.command = command.to_vec();
                container.args = Vec::new();
                container.health = HealthSpec { test: HealthTest::None, ..HealthSpec::default() };
            }
        }
        let node = choose_node(state, volume, &writer.service, &spec, node)?;
        let mut this =
            Self { name, node, restores: BTreeMap::new(), spec, replaces_command, warnings: Vec::new() };
        let values = vec![this.node.id.to_string()];
        Arc::make_mut(&mut this.spec.task).placement.constraints =
            vec![Constraint { key: ConstraintKey::NodeId, op: ConstraintOp::Equal, values }];
        this.replace_mounts(state, writer, volume);
        if policy.consistency == Consistency::Hook && !has_command {
            this.warnings
                .push("a health check does not read a dump; add a command that loads it after `--`".into());
        }
        Ok(this)
    }

    /// The container's only network.
    pub fn network(&self) -> NetworkSpec {
        NetworkSpec { attachable: true, internal: true, ..NetworkSpec::new(&self.name) }
    }
}

/// The error for a verification that would check nothing.
pub fn no_check_error(volume: &str) -> Rejection {
    Rejection::FailedPrecondition(format!(
        "the service that writes to volume {volume} has no health check\nhelp: give a command that reads the data: \
         `rswarm volume backup verify {volume} -- COMMAND`"
    ))
}

/// The change that renews the lease of a verification, unless its network is gone.
pub fn renew_lease(state: &State, name: &str) -> Option<Change> {
    let network = state.network_by_name(name)?;
    Some(Change::UpdateNetwork {
        network: network.id,
        version: network.meta.version,
        isolated: network.isolated,
    })
}

/// The scratch volumes that have a record or a copy.
pub fn scratch_volumes(state: &State) -> BTreeSet<String> {
    let prefixes = state.namespaces().map(|namespace| qualify(&namespace.name, VERIFICATION_PREFIX));
    let mut volumes = BTreeSet::new();
    for prefix in prefixes.chain([VERIFICATION_PREFIX.to_owned()]) {
        let holders = state.copy_holders(&prefix);
        let reported =
            holders.filter(|(name, node)| state.reported_copies(*node).iter().any(|copy| copy.name == *name));
        let reported = reported.map(|(name, _)| name);
        let recorded = state.volumes_with_prefix(&prefix).map(|volume| &volume.name);
        volumes.extend(reported.chain(recorded).filter(|name| scratch_owner(name).is_some()).cloned());
    }
    volumes
}

/// Removes the objects of verifications that have finished or were interrupted.
pub(crate) fn remove_leftovers(builder: &mut PlanBuilder) {
    for network in builder.select(State::network_map, |network| is_verification(&network.name)) {
        let expires_at = network.meta.updated_at.after(LEASE);
        if expires_at > builder.now {
            builder.wake_at(expires_at);
            continue;
        }
        if let Some(service) = builder.state().service_by_name(&network.name).cloned() {
            builder.propose(Change::RemoveService { service: service.id, version: service.meta.version });
        }
        if builder.state().describe_network_user(network.id).is_none() {
            builder.propose(Change::RemoveNetwork { network: network.id });
        }
    }
    for name in scratch_volumes(builder.state()) {
        if let Some(change) = discard_if_orphaned(builder.state(), &name) {
            builder.propose(change);
        }
    }
}

fn discard_if_orphaned(state: &State, name: &str) -> Option<Change> {
    let is_mounted = state.services().any(|service| service.spec.task.volumes().any(|it| it == name));
    if is_mounted || state.network_by_name(scratch_owner(name)?).is_some() {
        return None;
    }
    let copies = VolumeIndex::copies_of(state, name)
        .into_iter()
        .filter(|(_, it)| it.location != CopyLocation::Removed);
    let stale: Vec<_> = copies
        .map(|(node, copy)| StaleCopy { discard: true, ..StaleCopy::new(node, copy.generation) })
        .collect();
    match state.volume(name) {
        record if stale.is_empty() => record.map(|volume| volume.removal_change()),
        Some(volume) if volume.scope == VolumeScope::Node && volume.stale == stale => None,
        record => {
            let version = record.map_or(0, |volume| volume.version);
            Some(Volume { version, stale, ..Volume::new(name, VolumeKind::Named) }.into_change(false))
        }
    }
}

/// Chooses the node for the verification, preferring the volume's home node, which has the image. An explicitly
/// requested node overrides the placement constraints.
fn choose_node(
    state: &State,
    volume: &str,
    writer: &Service,
    spec: &ServiceSpec,
    requested_node: &str,
) -> Result<Arc<Node>, Rejection> {
    let mut spec = spec.clone();
    let mut nodes: Vec<Arc<Node>> = capable_nodes(state).cloned().collect();
    if !requested_node.is_empty() {
        Arc::make_mut(&mut spec.task).placement.constraints.clear();
        nodes = vec![find_target(state, requested_node)?];
    }
    let home = state.volume(volume).and_then(|volume| volume.home);
    nodes.sort_by_key(|node| Some(node.id) != home);
    // Use slot 0, which no task has, so that the capacity check also counts the real service's reservations.
    let service = Arc::new(Service { spec, endpoint: Default::default(), ..writer.clone() });
    let unit = VolumeSlot {
        service,
        slot: Slot::Replica(0),
        tasks: Vec::new(),
        volume_uses: Vec::new(),
        is_idle: false,
    };
    let mut reasons = Vec::new();
    for node in nodes {
        match rejection_reason(state, &[&unit], &node) {
            Some(reason) => reasons.push(reason),
            None => return Ok(node),
        }
    }
    Err(Rejection::FailedPrecondition(format!(
        "no node can run another container of {}: {}\nhelp: --node chooses a node regardless of constraints",
        writer.spec.name,
        list(reasons)
    )))
}

#[cfg(test)]
mod tests;
