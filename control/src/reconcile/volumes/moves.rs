//! Moves the volumes of a placement group to another node. The target copies the data while the tasks run. Then the
//! tasks stop, the source seals its copies, and the target copies the remaining changes. A single log entry then
//! switches all home nodes. Any failure before that entry aborts the move, and the tasks restart on the source.

use super::one_offs;
use crate::ids::NodeId;
use crate::level;
use crate::model::{
    Availability, CopyLocation, MoveStage, Node, NodeStatus, Service, StaleCopy, Task, Volume, VolumeCopy,
    VolumeKind, VolumeMove, VolumeOrigin, VolumeScope, VolumeState,
};
use crate::reconcile::orchestrator::{format_seconds, is_current_or_unreplaceable, one_shot};
use crate::reconcile::plan::PlanBuilder;
use crate::reconcile::scheduler::placement_group;
use crate::rules::volume_use::{VolumeIndex, VolumeSlot, list};
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long the source node keeps its copy of a volume after a move.
const SOURCE_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// The delay before a failed automatic move is retried.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Whether a client that moves a service's volume waits for the service to run again. The counts are those of its
/// tasks when the move began.
pub fn is_awaited_after_move(service: &Service, running: u32, desired: u32) -> bool {
    let is_standalone = service.spec.task.containers.iter().any(|container| container.options.standalone);
    let was_running = desired > 0 && running >= desired;
    was_running && !service.spec.mode.is_job() && !is_standalone
}

/// Advances each volume move whose current phase is complete, and aborts those that cannot continue.
pub(super) fn advance(builder: &mut PlanBuilder, index: &VolumeIndex) {
    let mut moves: BTreeMap<(u64, NodeId), Vec<Arc<Volume>>> = BTreeMap::new();
    for volume in index.names().iter().filter_map(|name| builder.state().volume(name)) {
        if let Some(transfer) = &volume.transfer {
            moves.entry((transfer.generation, transfer.target)).or_default().push(volume.clone());
        }
    }
    for volumes in moves.into_values() {
        let Some(transfer) = volumes[0].transfer.clone() else { continue };
        let now = builder.now;
        let has_reached = |stage| {
            volumes.iter().all(|volume| incoming_copy(index, volume).is_some_and(|copy| copy.stage == stage))
        };
        let awaits_run =
            || volumes.iter().any(|volume| awaited_run(builder.state(), index, volume).is_some());
        let next: Box<dyn Fn(Volume) -> Volume> =
            match move_failure_reason(builder.state(), index, &volumes, &transfer) {
                Some(failure) => Box::new(move |volume| Volume {
                    failure: failure.clone(),
                    failed_at: now,
                    ..abort_move(volume)
                }),
                None if transfer.finalizing && has_reached(MoveStage::Complete) => {
                    Box::new(|volume| commit_move(volume, &transfer, now))
                }
                None if !transfer.finalizing && has_reached(MoveStage::CaughtUp) && !awaits_run() => {
                    Box::new(|volume| Volume {
                        transfer: Some(VolumeMove { finalizing: true, ..transfer.clone() }),
                        ..volume
                    })
                }
                None => continue,
            };
        for volume in &volumes {
            builder.propose(next(Volume::clone(volume)).into_change(false));
        }
    }
}

/// A running one-shot service that the final pass of a move would stop, or whose database it would stop. One that waits
/// for a service that is down holds nothing back, since the move may be what that service needs.
fn awaited_run<'a>(state: &'a State, index: &'a VolumeIndex, volume: &Volume) -> Option<&'a Service> {
    let users = || index.users(&volume.name).map(|(slot, _)| &*slot.service);
    let serves = |user: &&Service| state.tasks_of(user.id).any(|task| task.is_wanted() && task.is_serving());
    let serving = users().filter(serves).map(|user| user.spec.name.as_str()).collect();
    let running_user = users().filter(serves).find(|user| one_shot::is_running(state, user));
    running_user.or_else(|| one_shot::running_dependent(state, &serving))
}

/// Tells the user who has just begun to move a volume which run its final pass waits for.
pub fn awaited_run_warning(state: &State, name: &str) -> Option<String> {
    let index = VolumeIndex::new(state);
    let volumes = super::moving_group_volumes(state, name);
    let run = volumes.iter().find_map(|volume| awaited_run(state, &index, volume))?;
    Some(format!("the move waits until a run of {} has finished", one_shot::describe(run)))
}

/// Starts volume moves for placement groups whose tasks cannot start or be updated on the node that has their volumes.
pub(super) fn start_needed_moves(builder: &mut PlanBuilder, index: &VolumeIndex) {
    let mut seen = BTreeSet::new();
    for unit in &index.slots {
        let state = builder.state();
        let Some(homes) = misplaced_homes(state, unit) else { continue };
        let (first, home) = homes[0];
        // A healthy task is left alone, even if the scheduler would now place it elsewhere.
        if !needs_placement(state, unit) || seen.contains(&first.name) {
            continue;
        }
        let (units, names) = index.placement_group(state, &first.name);
        let volumes: Vec<&Arc<Volume>> = names.iter().filter_map(|name| state.volume(name)).collect();
        let failed = volumes.iter().filter(|volume| !volume.failure.is_empty());
        let retry_at =
            failed.map(|volume| volume.failed_at.after(RETRY_DELAY)).max().filter(|at| *at > builder.now);
        let is_wanted = homes.iter().any(|(_, other)| other.id != home.id || must_leave_node(&units, other));
        let planned =
            is_wanted.then(|| plan_move(state, index, &first.name, None, Duration::ZERO, builder.now).ok());
        seen.extend(names);
        match retry_at {
            Some(retry_at) => builder.wake_at(retry_at),
            None => planned.flatten().into_iter().flatten().for_each(|change| builder.propose(change)),
        }
    }
}

/// The volumes of an active slot with their home nodes, if it cannot run there.
pub(super) fn misplaced_homes<'a>(
    state: &'a State,
    unit: &VolumeSlot,
) -> Option<Vec<(&'a Arc<Volume>, &'a Arc<Node>)>> {
    let uses = unit.volume_uses.iter().filter(|used| used.in_placement_group);
    let volumes = uses.filter_map(|used| state.volume(&used.name));
    let homes: Vec<_> =
        volumes.filter_map(|volume| Some((volume, state.node(volume.single_scope_home_node()?)?))).collect();
    let (_, home) = homes.first()?;
    let is_misplaced = homes.iter().any(|(_, other)| other.id != home.id || must_leave_node(&[unit], other));
    (is_misplaced && unit.is_active()).then_some(homes)
}

/// Returns the changes that start moving all volumes in the placement group of the volume `name` to `target`, or to the
/// best node if that is `None`.
///
/// # Errors
/// The reason why the volumes cannot move now.
pub(crate) fn plan_move(
    state: &State,
    index: &VolumeIndex,
    name: &str,
    target: Option<&Arc<Node>>,
    downtime_max: Duration,
    now: Timestamp,
) -> Result<Vec<Change>, String> {
    let (units, names) = index.placement_group(state, name);
    let volumes: Vec<&Arc<Volume>> = names.iter().filter_map(|name| state.volume(name)).collect();
    if let Some(busy) = volumes.iter().find(|volume| volume.transfer.is_some()) {
        return Err(format!("{} is already being moved", busy.describe()));
    }
    let volumes: Vec<_> =
        volumes.into_iter().filter(|volume| volume.state != VolumeState::Unplaced).collect();
    let target = match target {
        Some(target) => target,
        None => choose_target(state, &units, &volumes)?,
    };
    let moved: Vec<_> = volumes.iter().filter(|volume| volume.home != Some(target.id)).collect();
    if let Some(reason) = moved.iter().find_map(|volume| {
        immovable_reason(state, volume)
            .or_else(|| move_delay_reason(state, index, volume))
            .or_else(|| interruption_reason(state, volume, target))
    }) {
        return Err(reason);
    }
    if let Some(reason) = target_rejection_reason(state, &units, target).filter(|_| !moved.is_empty()) {
        return Err(reason);
    }
    let generations = moved.iter().map(|volume| volume.next_generation(index.copies(&volume.name), now));
    // A move is identified by its generation, so choose one above those of all moves in progress.
    let next_generations =
        state.moving_volumes().filter_map(|volume| Some(volume.transfer.as_ref()?.generation + 1));
    let generation = generations.chain(next_generations).max().unwrap_or_default();
    let transfer = Some(VolumeMove { target: target.id, generation, finalizing: false, downtime_max });
    let with_transfer =
        |volume: &Volume| Volume { transfer: transfer.clone(), failure: String::new(), ..volume.clone() };
    Ok(moved.into_iter().map(|volume| with_transfer(volume).into_change(false)).collect())
}

/// Aborts the volume's move, if it has one. The source node then allows its copy to be mounted again.
pub(crate) fn abort_move(volume: Volume) -> Volume {
    let aborted = volume.transfer.as_ref().map_or(volume.aborted, |transfer| transfer.generation);
    Volume { transfer: None, aborted, ..volume }
}

/// Whether these slots must leave `node`: a placement constraint excludes it, or it is drained and all the slots are
/// configured to fail over.
pub(super) fn must_leave_node(units: &[&VolumeSlot], node: &Node) -> bool {
    let is_drained = node.availability == Availability::Drain && !units.is_empty();
    units.iter().any(|unit| !unit.allows_node(node))
        || is_drained && units.iter().all(|unit| unit.fails_over())
}

/// Why a volume cannot be moved off its home node at all; `None` if it is movable.
pub(crate) fn immovable_reason(state: &State, volume: &Volume) -> Option<String> {
    let description = volume.describe();
    match (volume.kind, volume.home.and_then(|home| state.node(home))) {
        (VolumeKind::HostPath, _) => Some(format!("{description} cannot be moved")),
        (VolumeKind::Device, _) => {
            Some(format!("{description} is on a device of its node, and cannot be moved"))
        }
        _ if volume.scope != VolumeScope::Single => {
            Some(format!("{description} has a copy on each node, and cannot be moved"))
        }
        (_, Some(home)) => outdated_node_reason(home),
        (_, None) => Some(volume.describe_missing_home(state)),
    }
}

fn outdated_node_reason(node: &Node) -> Option<String> {
    let is_old = level::reported_by_node(&node.description) < level::VOLUME_OBJECTS;
    is_old.then(|| {
        format!("{} runs an rswarm version that cannot move volumes; upgrade it first", node.hostname)
    })
}

/// Why a volume cannot move yet.
fn move_delay_reason(state: &State, index: &VolumeIndex, volume: &Volume) -> Option<String> {
    let home = state.node(volume.home?)?;
    let has_copy = index
        .copies(&volume.name)
        .iter()
        .any(|(node, it)| *node == home.id && it.location == CopyLocation::Active);
    match home.status {
        NodeStatus::Ready if has_copy || volume.origin == VolumeOrigin::Copy => None,
        NodeStatus::Ready => Some(format!("{} has no copy of {}", home.hostname, volume.describe())),
        _ => Some(format!("{} is on {}, which is not responding", volume.describe(), home.hostname)),
    }
}

/// Names a one-off container that the final pass of a move would end for good. A drain ends it anyway.
fn interruption_reason(state: &State, volume: &Volume, target: &Arc<Node>) -> Option<String> {
    let home = state.node(volume.home?).filter(|home| home.availability != Availability::Drain);
    let user = one_offs::user_on(state, home.into_iter().chain([target]), &volume.name)?;
    Some(format!("the one-off container {user} uses {}; let it finish, or remove it", volume.describe()))
}

fn target_rejection_reason(state: &State, units: &[&VolumeSlot], target: &Arc<Node>) -> Option<String> {
    outdated_node_reason(target).or_else(|| placement_group::rejection_reason(state, units, target))
}

/// Chooses the node that already has some of the volumes, or else the one with the fewest tasks. A node with their
/// backups, or with a one-off container on another copy, comes last.
fn choose_target<'a>(
    state: &'a State,
    units: &[&VolumeSlot],
    volumes: &[&Arc<Volume>],
) -> Result<&'a Arc<Node>, String> {
    let homes: BTreeSet<NodeId> = volumes.iter().filter_map(|volume| volume.home).collect();
    let is_candidate = |node: &&Arc<Node>| homes.len() > 1 || !homes.contains(&node.id);
    let cost = |node: &&Arc<Node>| {
        let moved = || volumes.iter().filter(|volume| volume.home != Some(node.id));
        let fixed = moved().filter(|volume| immovable_reason(state, volume).is_some()).count();
        let unprotected =
            volumes.iter().filter(|volume| state.is_backup_destination(&volume.name, node)).count();
        let is_in_use = moved().any(|volume| one_offs::user_on(state, [*node], &volume.name).is_some());
        let tasks = state.tasks_on(node.id).filter(|task| task.is_live()).count();
        (fixed, unprotected, is_in_use, moved().count(), tasks)
    };
    let candidates = state
        .nodes()
        .filter(is_candidate)
        .filter(|node| target_rejection_reason(state, units, node).is_none());
    candidates.min_by_key(cost).ok_or_else(|| {
        let reasons =
            state.nodes().filter(is_candidate).filter_map(|node| target_rejection_reason(state, units, node));
        match list(reasons) {
            reasons if reasons.is_empty() => "the cluster has no other node".to_owned(),
            reasons => format!("no other node can take the volume: {reasons}"),
        }
    })
}

/// Whether a slot has a task that waits for a node, or one that is about to be replaced.
fn needs_placement(state: &State, unit: &VolumeSlot) -> bool {
    let is_paused = unit.service.update_status.as_ref().is_some_and(|status| status.state.is_paused())
        || unit.service.is_update_suspended();
    let leaves = |task: &Arc<Task>| {
        let is_barred = state.node_of_task(task).is_some_and(|node| must_leave_node(&[unit], node));
        task.is_live()
            && task.is_wanted()
            && !is_paused
            && (is_barred || !is_current_or_unreplaceable(state, &unit.service, task))
    };
    unit.is_waiting() || unit.tasks.iter().any(leaves)
}

fn incoming_copy<'a>(index: &'a VolumeIndex, volume: &Volume) -> Option<&'a VolumeCopy> {
    let transfer = volume.transfer.as_ref()?;
    let expected = (transfer.target, CopyLocation::Incoming, transfer.generation);
    let mut copies = index.copies(&volume.name).iter();
    copies.find(|(node, copy)| (*node, copy.location, copy.generation) == expected).map(|(_, copy)| copy)
}

/// Why a move cannot continue.
fn move_failure_reason(
    state: &State,
    index: &VolumeIndex,
    volumes: &[Arc<Volume>],
    transfer: &VolumeMove,
) -> Option<String> {
    let Some(target) = state.node(transfer.target).filter(|node| !node.status.is_lost()) else {
        return Some("the target node was lost".into());
    };
    let host = &target.hostname;
    let copies = || volumes.iter().filter_map(|volume| incoming_copy(index, volume));
    if let Some(failed) = copies().find(|copy| copy.stage == MoveStage::Failed) {
        return Some(format!("{host}: {}", failed.error));
    }
    if target.availability != Availability::Active || target.description.shutting_down {
        return Some(format!("{host} no longer accepts tasks"));
    }
    let (units, _) = index.placement_group(state, &volumes[0].name);
    if let Some(unit) = units.iter().find(|unit| !unit.allows_node(target)) {
        return Some(format!("the constraints of {} exclude {host}", unit.service.spec.name));
    }
    if !transfer.finalizing
        && let Some(reason) = volumes.iter().find_map(|volume| interruption_reason(state, volume, target))
    {
        return Some(reason);
    }
    // Once a copy is complete, the source node is no longer needed.
    let is_pending = |volume: &&Arc<Volume>| {
        incoming_copy(index, volume).is_none_or(|copy| copy.stage != MoveStage::Complete)
    };
    let mut sources = volumes.iter().filter(is_pending).filter_map(|volume| state.node(volume.home?));
    if let Some(source) = sources.find(|source| source.status.is_lost()) {
        return Some(format!("{} was lost", source.hostname));
    }
    let estimate = copies().map(|copy| copy.last_round).max().unwrap_or_default();
    let is_limited = !transfer.finalizing && !transfer.downtime_max.is_zero();
    (is_limited && estimate > transfer.downtime_max).then(|| {
        let estimate = format_seconds(estimate);
        let limit = format_seconds(transfer.downtime_max);
        format!(
            "the final copy pass would take about {estimate}, and the limit is {limit}; nothing was stopped"
        )
    })
}

fn commit_move(mut volume: Volume, transfer: &VolumeMove, now: Timestamp) -> Volume {
    let expires_at = Some(now.after(SOURCE_RETENTION));
    let stale_copy =
        volume.home.map(|node| StaleCopy { expires_at, ..StaleCopy::new(node, volume.generation) });
    volume.stale.extend(stale_copy);
    let generation = transfer.generation;
    let volume = volume.with_restored_home(transfer.target, now);
    Volume { generation, source_generation: generation, origin: VolumeOrigin::Copy, transfer: None, ..volume }
}
