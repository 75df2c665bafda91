//! Volumes as objects of the cluster. Each has one current copy, on its home node; tasks start there or wait.
//!
//! Nodes [report](record_reported_volumes) their copies. From these reports and the services' specs, the leader chooses
//! each volume's home node (`homes`), moves the volume when its services must leave that node (`moves`), and replaces
//! tasks that use an outdated copy. See `docs/design/volumes.md`.

mod changes;
pub(crate) mod deletion;
mod homes;
mod inventory;
pub(crate) mod moves;
pub(crate) mod one_offs;
mod reserved;
mod reverts;
mod selection;
mod switches;
mod warnings;

pub use crate::model::VOLUMES_MAX;
pub(crate) use changes::ChangedVolumes;
pub use deletion::{active_users, has_work, non_kubernetes_users};
pub use inventory::{
    VolumeListing, data_loss_warnings, list_volumes, moving_group_volumes, node_with_copy,
    used_by_other_owners,
};
pub(crate) use inventory::{find, volumes_needed_on};
pub use moves::{awaited_run_warning, is_awaited_after_move};
pub use reserved::is_reserved;
pub use reverts::hold_reverted_volumes;
pub use selection::{anonymous_volume_pattern, matches_volume_pattern};
pub(crate) use switches::describe_renamed_volume;
pub use switches::switch_warnings;
pub use warnings::missing_data_warnings;
pub(crate) use warnings::volume_warnings;

use crate::ids::{NodeId, ServiceId, TaskId};
use crate::level;
use crate::model::{
    BackupPolicy, CopyLocation, Desired, MoveStage, Task, VolumeCopy, VolumeOrigin, VolumeReport,
    is_volume_name,
};
use crate::reconcile::plan::PlanBuilder;
use crate::rules::volume_use::{self, VolumeIndex};
use crate::state::{Change, State};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum length of a stored move error, in characters.
const ERROR_CHARS_MAX: usize = 400;
/// Maximum number of volume copies recorded for a node.
pub const COPIES_MAX: usize = 2 * VOLUMES_MAX;

/// Returns the change that records a node's complete list of volume names. Returns `None` if the list is unchanged, or
/// the cluster's feature level is too low.
pub fn record_reported_volumes<'a>(
    state: &State,
    node: NodeId,
    reported: impl IntoIterator<Item = &'a str>,
) -> Option<Change> {
    if state.feature_level() < level::VOLUME_LOCATIONS || state.node(node).is_none() {
        return None;
    }
    let reported: BTreeSet<&str> = reported.into_iter().filter(|name| is_volume_name(name)).collect();
    let reported: BTreeSet<&str> = reported.into_iter().take(VOLUMES_MAX).collect();
    let empty = BTreeSet::new();
    let existing = state.volumes_on(node).unwrap_or(&empty);
    let gained: Vec<String> =
        reported.iter().filter(|name| !existing.contains(**name)).map(|name| (*name).to_owned()).collect();
    let lost: Vec<String> =
        existing.iter().filter(|name| !reported.contains(name.as_str())).cloned().collect();
    (!gained.is_empty() || !lost.is_empty()).then_some(Change::NoteVolumes { node, gained, lost })
}

/// Like [`record_reported_volumes`], but for a node's complete list of volume copies. Put both changes in the same
/// proposal.
pub fn record_reported_copies(state: &State, node: NodeId, mut copies: Vec<VolumeCopy>) -> Option<Change> {
    if state.feature_level() < level::VOLUME_OBJECTS || state.node(node).is_none() {
        return None;
    }
    copies.retain(|copy| is_volume_name(&copy.name));
    // If there are too many copies, drop the copies without a generation first.
    copies.sort_by_key(|copy| copy.generation == 0);
    copies.truncate(COPIES_MAX);
    for copy in &mut copies {
        copy.error = copy.error.chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect();
    }
    copies.sort_by(|a, b| (&a.name, a.location, a.generation).cmp(&(&b.name, b.location, b.generation)));
    let has_changed = state.reported_copies(node) != copies;
    (has_changed || state.awaits_volume_report(node))
        .then(|| Change::NoteVolumeCopies(Box::new(VolumeReport { node, copies })))
}

/// What the last visit of the volumes has left for the next.
#[derive(Default)]
struct LastVisit {
    state: State,
    /// The volumes that need another visit even if nothing about them changes.
    open: BTreeSet<String>,
}

/// Brings the volumes' records up to date. Returns the services whose slots may need changes as a result.
pub(crate) fn reconcile_volumes(builder: &mut PlanBuilder) -> BTreeSet<ServiceId> {
    if builder.state().feature_level() < level::VOLUME_OBJECTS {
        return BTreeSet::new();
    }
    let (last, state) = builder.cache_and_state::<LastVisit>();
    let mut changed = ChangedVolumes::between(&last.state, state);
    if let ChangedVolumes::Around(names) = &mut changed {
        names.append(&mut last.open);
    }
    last.state = state.clone();
    let index = changed.index(state);

    let changes_before = builder.len();
    let affected = reconcile_indexed(builder, &index);
    // The plan may never be committed.
    let has_changes = builder.len() > changes_before;
    let (last, state) = builder.cache_and_state::<LastVisit>();
    last.open = if has_changes { index.names().clone() } else { unsettled_volumes(state, &index) };
    affected
}

/// The volumes whose next step depends on the time, or on services that do not use them.
fn unsettled_volumes(state: &State, index: &VolumeIndex) -> BTreeSet<String> {
    let volumes = index.names().iter().filter_map(|name| state.volume(name));
    let waiting = volumes.filter(|volume| {
        volume.transfer.is_some() || volume.stale.iter().any(|copy| copy.expires_at.is_some())
    });
    let misplaced = index.slots.iter().filter_map(|slot| moves::misplaced_homes(state, slot));
    let misplaced = misplaced.flatten().map(|(volume, _)| volume);
    waiting.chain(misplaced).map(|volume| volume.name.clone()).collect()
}

fn reconcile_indexed(builder: &mut PlanBuilder, index: &VolumeIndex) -> BTreeSet<ServiceId> {
    let mut affected = BTreeSet::new();
    let before = builder.state().volume_map().clone();
    for name in index.names() {
        homes::reconcile(builder, index, name);
    }
    moves::advance(builder, index);
    moves::start_needed_moves(builder, index);
    for name in index.names().iter().filter(|name| before.get(*name) != builder.state().volume(name)) {
        affected.extend(index.users(name).map(|(unit, _)| unit.service.id));
        // Also reconcile services with lost tasks on the previous home node: a task with an older spec is not in the
        // index, but may have been waiting for that node.
        let state = builder.state();
        let home = before.get(name).and_then(|volume| volume.home);
        let lost = home.into_iter().flat_map(|home| state.tasks_on(home)).filter(|task| state.is_lost(task));
        affected.extend(lost.map(|task| task.service));
    }
    let backups = builder.select(State::backup_policy_map, |policy| policy.run.is_some());
    for (service, task) in tasks_to_evict(builder.state(), index, &backups) {
        builder.set_desired_state(task, Desired::Shutdown);
        affected.insert(service);
    }
    affected
}

/// The tasks that must stop, because their volume copy is no longer current, or is about to be frozen for a move or
/// backup.
fn tasks_to_evict(
    state: &State,
    index: &VolumeIndex,
    backups: &[Arc<BackupPolicy>],
) -> BTreeSet<(ServiceId, TaskId)> {
    let runs = |task: &Task| task.is_live() && task.is_wanted();
    let mut evicted = BTreeSet::new();
    let volumes = index.names().iter().filter_map(|name| state.volume(name));
    for volume in volumes.filter(|volume| volume.restart_before != 0 || volume.is_finalizing()) {
        // Check all tasks on the home and target nodes too: a task with an older spec may use a volume that its service
        // no longer mounts.
        let is_swapped = volume.is_finalizing() || volume.origin != VolumeOrigin::Stored;
        let at_home = volume.home_and_target().filter(|_| is_swapped).flat_map(|node| state.tasks_on(node));
        let existing = index.users(&volume.name).flat_map(|(unit, _)| &unit.tasks);
        for task in at_home.chain(existing.filter_map(|task| state.task(task.id))).filter(|task| runs(task)) {
            // A reader on the target node must stop too, or it would keep using the empty placeholder that it mounted.
            let blocks_move = volume.is_finalizing()
                && volume.home_and_target().any(|node| task.node == Some(node))
                && volume_use::task_volume_uses(state, task).iter().any(|used| used.name == volume.name);
            if blocks_move || volume_use::is_outdated(state, task) {
                evicted.insert((task.service, task.id));
            }
        }
    }
    for name in backups.iter().map(|policy| &policy.volume) {
        let tasks = state.node_quiesced_for_backup(name).into_iter().flat_map(|node| state.tasks_on(node));
        let uses_volume =
            |task: &Task| volume_use::task_volume_uses(state, task).iter().any(|used| used.name == *name);
        evicted
            .extend(tasks.filter(|task| runs(task) && uses_volume(task)).map(|task| (task.service, task.id)));
    }
    evicted
}

/// For a dry run, simulates the node reports that would complete the next phase of each volume move.
pub(crate) fn simulated_reports(state: &State) -> Vec<Change> {
    let targets: BTreeSet<NodeId> =
        state.moving_volumes().filter_map(|volume| Some(volume.transfer.as_ref()?.target)).collect();
    let report = |node| {
        let mut copies = state.reported_copies(node).to_vec();
        copies.retain(|copy| copy.location != CopyLocation::Incoming);
        copies.extend(state.cluster_volumes().filter_map(|volume| {
            let transfer = volume.transfer.as_ref().filter(|transfer| transfer.target == node)?;
            let stage = if transfer.finalizing { MoveStage::Complete } else { MoveStage::CaughtUp };
            let name = volume.name.clone();
            let location = CopyLocation::Incoming;
            let generation = transfer.generation;
            Some(VolumeCopy { name, location, generation, stage, ..VolumeCopy::default() })
        }));
        record_reported_copies(state, node, copies)
    };
    targets.into_iter().filter_map(report).collect()
}

#[cfg(test)]
mod tests;
