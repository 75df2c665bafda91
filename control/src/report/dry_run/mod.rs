//! Dry runs: show the result of a request without changing anything. The leader's control loop applies the request to
//! a copy of the state, with simulated nodes that act instantly and never fail. The real request therefore has the
//! same result, unless the cluster changes in the meantime.

mod autoscale;
pub mod changes;
mod compose_keys;
mod detail;
pub mod difference;
mod file_objects;
mod new_names;
mod scheduled;
mod simulation;
mod slots;
mod warnings;

pub use warnings::{change_warnings, request_warnings};

use crate::admission::{Rejection, Request, RequestResult, admit_as};
use crate::ids::{NodeId, ServiceId};
use crate::model::{Meta, Mode, Network, Node, Resources, ServiceSpec, namespace_of};
use crate::reconcile::convergence;
use crate::rules::access::Caller;
use crate::state::{Change, State};
use crate::time::Timestamp;
use difference::Difference;
use simulation::Simulation;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The predicted outcome of a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DryRunOutcome {
    /// The differences in specs, path by path.
    pub differences: Vec<Difference>,
    /// The same differences in human-readable form, object by object.
    pub changes: Vec<changes::ObjectChange>,
    /// The slots of the affected services, except those that would change in the same way without the request.
    pub placements: Vec<SlotPlacement>,
    /// The highest reservations during the change, for each node on which they change.
    pub peak_reservations: Vec<PeakReservation>,
    /// Minimum duration: only the configured delays, as the simulated nodes need no time.
    pub min_duration: Duration,
    /// Whether all affected services converge.
    pub converges: bool,
}

/// How much [`DryRunOutcome::differences`] says about the services that are added or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiffDepth {
    /// Every field, which a saved plan needs to detect drift.
    Complete,
    /// One entry for each service. Listing the fields would take half of the time of a new stack's dry run.
    Preview,
}

/// The node of a slot before and after the request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotPlacement {
    /// The slot's name: `web.1`, or `web.1 (canary)` for the canary task beside it.
    pub name: String,
    /// The hostname of the slot's node before the request; empty if it had none.
    pub node_before: String,
    /// The hostname of the slot's node after the request; empty if it has none.
    pub node_after: String,
    /// What happens to the slot's task.
    pub change: SlotChange,
    /// Why the slot has no node, if it waits for one.
    pub pending_reason: String,
}

/// What a request does to a slot's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotChange {
    /// The task stays as it is.
    Stays,
    /// The slot was empty or its task had no node, and it gets a task.
    Starts,
    /// The task is replaced by another.
    Replaced,
    /// The task stops without a successor.
    Stops,
    /// The task keeps running with new settings or files.
    Updated,
}

/// The peak resource reservations on a node during a dry run.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct PeakReservation {
    pub node: String,
    pub before: Resources,
    /// The peak of each resource. Different resources can peak at different times.
    pub peak: Resources,
    pub after: Resources,
    pub capacity: Resources,
}

/// Simulates a request and returns its outcome.
pub fn simulate(
    state: &State,
    request: &Request,
    now: Timestamp,
) -> Result<(DryRunOutcome, RequestResult), Rejection> {
    simulate_as(state, &Caller::root(), request, now, &|| false)
}

/// Simulates a caller's request on the whole state. The outcome omits the tasks of namespaces in which the caller has
/// no role. Once `is_abandoned` holds, the simulation ends early and does not converge.
pub fn simulate_as(
    state: &State,
    caller: &Caller,
    request: &Request,
    now: Timestamp,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<(DryRunOutcome, RequestResult), Rejection> {
    // A plan lists what will be pruned, even behind a canary or a migration whose end it cannot predict.
    let at_once = request.pruning_at_once();
    let (changes, response) = admit_as(state, caller, None, at_once.as_ref().unwrap_or(request), now)?;
    Ok((simulate_changes(state, caller, changes, DiffDepth::Complete, now, is_abandoned)?, response))
}

/// Like [`simulate_as`], for a request whose admission has produced `changes`.
pub fn simulate_admitted(
    state: &State,
    caller: &Caller,
    (request, changes): (&Request, Vec<Change>),
    depth: DiffDepth,
    now: Timestamp,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<DryRunOutcome, Rejection> {
    let changes = match request.pruning_at_once() {
        Some(at_once) => admit_as(state, caller, None, &at_once, now)?.0,
        None => changes,
    };
    simulate_changes(state, caller, changes, depth, now, is_abandoned)
}

fn simulate_changes(
    state: &State,
    caller: &Caller,
    changes: Vec<Change>,
    depth: DiffDepth,
    now: Timestamp,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<DryRunOutcome, Rejection> {
    let mut simulation = Simulation::new(state, now);
    if !changes.is_empty() {
        simulation.commit(changes).map_err(|stale| {
            Rejection::Conflict(format!("the dry run conflicts with a concurrent change: {stale}"))
        })?;
    }
    let requested = simulation.state().clone();
    let finished = simulation.run_to_completion(is_abandoned);
    let end = simulation.state();
    let mut affected = affected_services(state, &requested, end, simulation.changed_services());
    affected.retain(|id| {
        let name = end.service(*id).or_else(|| state.service(*id)).map(|service| &service.spec.name);
        let name = name.or_else(|| state.tasks_of(*id).next().map(|task| &task.service_name));
        name.is_some_and(|name| caller.role_in(namespace_of(name)).is_some())
    });
    let mut baseline = Simulation::new(state, now);
    if !affected.is_empty() {
        baseline.run_to_completion(is_abandoned);
    }
    let states = slots::States { before: state, requested: &requested, end, baseline: baseline.state() };
    let mut placements = Vec::new();
    affected.retain(|id| {
        let slots = states.placements(*id);
        let is_affected = comparable_spec(state, *id) != comparable_spec(&requested, *id)
            || slots.iter().any(|slot| slot.change != SlotChange::Stays);
        placements.extend(slots.into_iter().filter(|_| is_affected));
        is_affected
    });
    let settled = finished && affected.iter().all(|service| has_converged(end, *service));
    let differences =
        new_names::replace_ids_with_names(state, &requested, spec_differences(state, &requested, depth));
    Ok(DryRunOutcome {
        changes: changes::object_changes(state, &requested, &differences),
        differences,
        placements,
        peak_reservations: simulation.peak_reservations(),
        min_duration: simulation.elapsed(&affected),
        converges: settled,
    })
}

impl DryRunOutcome {
    /// Lists the change of an object without its values.
    pub fn add_object(&mut self, object: String, action: changes::ChangeKind) {
        self.differences.push(object_difference(object.clone(), action));
        self.changes.push(changes::ObjectChange { object, action, values: Vec::new() });
    }

    /// Describes how `now`, a later dry run of the same request, differs from this outcome; `None` if there is no
    /// relevant difference. Reservations and durations are ignored.
    pub fn describe_drift(&self, now: &Self) -> Option<String> {
        if let Some(other) = describe_mismatch(&self.differences, &now.differences) {
            return Some(format!("its changes are no longer the same: {other}"));
        }
        let then: BTreeMap<&str, &SlotPlacement> =
            self.placements.iter().map(|placement| (placement.name.as_str(), placement)).collect();
        for placement in &now.placements {
            let name = &placement.name;
            let on = |node: &str| if node.is_empty() { "no node".to_owned() } else { node.to_owned() };
            let Some(planned) = then.get(name.as_str()) else {
                if placement.change == SlotChange::Stays {
                    continue;
                }
                return Some(format!("{name} would be affected, but is not in the plan"));
            };
            if planned.node_after != placement.node_after {
                return Some(format!(
                    "{name} would be placed on {} instead of {}",
                    on(&placement.node_after),
                    on(&planned.node_after)
                ));
            }
            if planned.node_before != placement.node_before {
                return Some(format!(
                    "{name} is on {} now, not on {}",
                    on(&placement.node_before),
                    on(&planned.node_before)
                ));
            }
            // Treat `Stays` and `Updated` as equal, because plans saved by older versions list in-place updates as
            // `Stays`.
            let is_same_task =
                [*planned, placement].map(|it| matches!(it.change, SlotChange::Stays | SlotChange::Updated));
            if planned.change != placement.change && is_same_task != [true; 2] {
                return Some(format!(
                    "{name}: the planned change is {:?}, but it would now be {:?}",
                    planned.change, placement.change
                ));
            }
        }
        let names: BTreeSet<&str> = now.placements.iter().map(|placement| placement.name.as_str()).collect();
        let mut changed = self.placements.iter().filter(|placement| placement.change != SlotChange::Stays);
        let missing = changed.find(|placement| !names.contains(placement.name.as_str()))?;
        Some(format!("{} would no longer be affected", missing.name))
    }
}

/// The change of a whole object, without its values.
fn object_difference(object: String, action: changes::ChangeKind) -> Difference {
    let (before, after) = match action {
        changes::ChangeKind::Add => ("", "declared"),
        changes::ChangeKind::Change => ("different", "declared"),
        changes::ChangeKind::Remove => ("declared", ""),
    };
    Difference { of: object, path: String::new(), before: before.into(), after: after.into() }
}

fn describe_mismatch(planned: &[Difference], now: &[Difference]) -> Option<String> {
    let fresh =
        now.iter().find(|difference| !planned.contains(difference) && !is_new_field(planned, difference));
    fresh.or_else(|| planned.iter().find(|difference| !now.contains(difference))).map(ToString::to_string)
}

/// Whether a difference is only the default value of a field unknown to the rswarm version that saved the plan. This is
/// detectable because a plan lists every field of an object that it creates or removes.
fn is_new_field(plan: &[Difference], difference: &Difference) -> bool {
    let mut planned = plan.iter().filter(|planned| planned.of == difference.of);
    let is_whole_object =
        planned.clone().any(|it| it.path == "name" && (it.before.is_empty() || it.after.is_empty()));
    let ((value, "") | ("", value)) = (difference.before.as_str(), difference.after.as_str()) else {
        return false;
    };
    // A capitalized value is an enum variant (strings start with a quote), and is assumed to be the default.
    let is_default = matches!(value, "false" | "0" | "0ns" | "\"\"") || value.starts_with(char::is_uppercase);
    is_whole_object && is_default && planned.all(|it| it.path != difference.path)
}

/// Whether a service has converged. For a job it is enough that it has started, since its completion is not
/// simulated.
fn has_converged(state: &State, id: ServiceId) -> bool {
    let Some(service) = state.service(id) else { return true };
    match service.spec.mode {
        _ if service.pending.is_some() => false,
        _ if service.active_canary().is_some_and(|canary| canary.ready_at.is_some()) => {
            convergence::service_progress(state, id).is_none_or(|it| it.running == it.replicas)
        }
        Mode::Replicated { .. } | Mode::Global => {
            convergence::service_progress(state, id).is_none_or(|progress| progress.is_settled())
        }
        Mode::ReplicatedJob { .. } | Mode::GlobalJob { .. } => {
            state.tasks_of(id).all(|task| !task.is_wanted() || task.node.is_some())
        }
    }
}

/// A service's desired spec without its `spelling`, which has no effect on tasks and may contain secrets.
fn comparable_spec(state: &State, id: ServiceId) -> Option<ServiceSpec> {
    state.service(id).map(|service| ServiceSpec { spelling: None, ..service.desired_spec().clone() })
}

/// Whether a service is a cron job's run. Plans omit these, because they come and go before a plan is applied.
fn is_cron_run(state: &State, id: ServiceId) -> bool {
    state.service(id).is_some_and(|service| service.run_of.is_some())
}

/// The services whose spec or tasks were changed.
fn affected_services(
    before: &State,
    requested: &State,
    after: &State,
    moved: &BTreeSet<ServiceId>,
) -> Vec<ServiceId> {
    let mut ids: BTreeSet<ServiceId> = before.service_ids();
    ids.extend(after.service_ids());
    ids.retain(|id| !is_cron_run(before, *id) && !is_cron_run(after, *id));
    let changed = |id: &ServiceId| comparable_spec(before, *id) != comparable_spec(requested, *id);
    let mut ids: Vec<ServiceId> = ids.into_iter().filter(|id| changed(id) || moved.contains(id)).collect();
    let name = |id: &ServiceId| {
        let existing = after.service(*id).or_else(|| before.service(*id));
        existing.map(|service| service.spec.name.clone())
    };
    ids.sort_by_cached_key(name);
    ids
}

/// The differences between two versions of a service's spec.
fn service_differences(
    old: Option<ServiceSpec>,
    new: Option<ServiceSpec>,
    depth: DiffDepth,
) -> Vec<Difference> {
    let Some(spec) = new.as_ref().or(old.as_ref()).filter(|_| old != new) else { return Vec::new() };
    let object = format!("service {}", spec.name);
    match (depth, &old, &new) {
        (DiffDepth::Preview, None, _) => vec![object_difference(object, changes::ChangeKind::Add)],
        (DiffDepth::Preview, _, None) => vec![object_difference(object, changes::ChangeKind::Remove)],
        _ => {
            let mut differences = difference::diff_values(&object, old.as_ref(), new.as_ref());
            differences.retain(|difference| !file_objects::is_payload_path(&difference.path));
            differences
        }
    }
}

/// The differences in the specs of all objects.
fn spec_differences(before: &State, requested: &State, depth: DiffDepth) -> Vec<Difference> {
    let mut differences = Vec::new();
    let mut services = before.service_ids();
    services.extend(requested.service_ids());
    services.retain(|id| !is_cron_run(before, *id));
    for id in services {
        let old = comparable_spec(before, id);
        let new = comparable_spec(requested, id);
        differences.extend(service_differences(old, new, depth));
    }
    let networks = |state: &State| state.networks().map(|network| network.id).collect::<BTreeSet<_>>();
    for id in &networks(before) | &networks(requested) {
        let network_in = |state: &State| state.network(id).cloned();
        let old = network_in(before);
        let new = network_in(requested);
        let name = new.as_ref().or(old.as_ref()).map_or(String::new(), |network| network.name.clone());
        // Ignore the metadata and the owner, which are not part of the request.
        let normalize = |network: Arc<Network>| Network {
            meta: Meta::default(),
            declaration: None,
            ..Network::clone(&network)
        };
        let old = old.map(normalize);
        let new = new.map(normalize);
        if old != new {
            differences.extend(difference::diff_values(
                &format!("network {name}"),
                old.as_ref(),
                new.as_ref(),
            ));
        }
    }
    differences.extend(file_objects::file_object_differences(before, requested));
    differences.extend(autoscale::differences(before, requested));
    differences.extend(scheduled::differences(before, requested));
    for new in requested.nodes() {
        let Some(old) = before.node(new.id) else { continue };
        let desired = |node: &Node| (node.role, node.availability, node.labels.clone(), node.taints.clone());
        if desired(old) != desired(new) {
            // Ignore the node's metadata and Raft membership, which are not part of the request.
            let new = Node { meta: old.meta, raft: old.raft, ..Node::clone(new) };
            differences.extend(difference::diff_values(
                &format!("node {}", new.hostname),
                Some(&**old),
                Some(&new),
            ));
        }
    }
    differences
}

fn node_reservations(state: &State, node: NodeId) -> Resources {
    let live = state.tasks_on(node).filter(|task| task.is_live());
    live.fold(Resources::default(), |sum, task| {
        let task_reservations = task.spec.total_reservations();
        Resources {
            nano_cpus: sum.nano_cpus.saturating_add(task_reservations.nano_cpus),
            memory_bytes: sum.memory_bytes.saturating_add(task_reservations.memory_bytes),
        }
    })
}

#[cfg(test)]
mod tests;
