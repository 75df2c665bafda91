//! Decides which node has a volume's current copy. If that is ambiguous, no node is chosen and tasks wait.

use super::{deletion, moves};
use crate::ids::NodeId;
use crate::level;
use crate::model::{
    CopyLocation, Node, NodeStatus, Task, Volume, VolumeCopy, VolumeKind, VolumeOrigin, VolumeScope,
    VolumeState,
};
use crate::reconcile::plan::PlanBuilder;
use crate::rules::volume_use::{
    NodeCopies, VolumeIndex, VolumeSlot, colocation_conflict, has_run, is_standalone,
};
use crate::state::State;
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of consecutive state transitions that one volume can need.
const TRANSITIONS_MAX: usize = 6;

/// The inputs for reconciling one volume.
struct VolumeContext<'a> {
    state: &'a State,
    index: &'a VolumeIndex,
    name: &'a str,
    copies: &'a NodeCopies,
    now: Timestamp,
}

/// The updated volume record, and whether the volume's tasks must restart.
type VolumeTransition = (Volume, bool);

pub(super) fn reconcile(builder: &mut PlanBuilder, index: &VolumeIndex, name: &str) {
    let state = builder.state();
    let context = VolumeContext { state, index, name, copies: index.copies(name), now: builder.now };
    let before = state.volume(name).cloned();
    let written = || {
        index
            .users(name)
            .find(|(_, used)| used.in_placement_group && used.is_writable)
            .map(|(_, used)| used.kind)
    };
    let Some(mut volume) = before.as_deref().cloned().or_else(|| Some(Volume::new(name, written()?))) else {
        return;
    };
    volume.kind = written().unwrap_or(volume.kind);
    deletion::record_copies_set_aside(&mut volume, context.copies);
    let mut restart = false;
    for _ in 0..TRANSITIONS_MAX {
        let Some((next, restarts)) = context.next_transition(&volume).filter(|(next, _)| *next != volume)
        else {
            break;
        };
        volume = next;
        restart = restart || restarts;
    }
    volume.has_group =
        volume.state == VolumeState::Unplaced && context.placement_group_slots().nth(1).is_some();
    let due = context.expire_stale_copies(&mut volume);
    let change = match before {
        Some(before) if context.is_unneeded(&volume) => Some(before.removal_change()),
        Some(before) if *before == volume => None,
        _ => Some(volume.into_change(restart)),
    };
    due.into_iter().for_each(|due| builder.wake_at(due));
    change.into_iter().for_each(|change| builder.propose(change));
}

impl Volume {
    /// Clears the volume's home node, so that its next task starts with an empty copy.
    pub(crate) fn into_abandoned(self, state: &State) -> Self {
        let former_home = self.home.and_then(|home| state.node(home)).map(|node| node.hostname.clone());
        let former_home = former_home.unwrap_or_else(|| self.former_home.clone());
        let state = VolumeState::Unplaced;
        let origin = VolumeOrigin::Empty;
        let failure = String::new();
        // Cancel the expiry of copies left behind by a move, because they may now be the best ones available.
        let mut stale = self.stale.clone();
        stale.retain(|copy| copy.expires_at.is_none() || copy.must_set_aside);
        Self { state, origin, home: None, former_home, failure, stale, ..moves::abort_move(self) }
    }

    /// Clears the volume's home node and marks it lost, so that its tasks wait until its disk is back.
    pub(crate) fn into_lost(self, state: &State) -> Self {
        Self { state: VolumeState::Lost, origin: self.origin, ..self.into_abandoned(state) }
    }
}

impl VolumeContext<'_> {
    fn next_transition(&self, volume: &Volume) -> Option<VolumeTransition> {
        let volume = volume.clone();
        match (volume.scope, volume.state) {
            (VolumeScope::Shared, _) if self.state.nodes().any(|node| self.is_shared_on(node)) => None,
            (VolumeScope::Shared | VolumeScope::Auto, _) => {
                Some((Volume { scope: VolumeScope::Node, ..volume }, false))
            }
            (VolumeScope::Node, _) => Some((self.convert_to_single_copy(volume), false)),
            (VolumeScope::Single, _) if self.becomes_per_node(&volume) => {
                let state = if volume.home.is_some() { VolumeState::Placed } else { VolumeState::Unplaced };
                Some((Volume { scope: VolumeScope::Node, state, ..volume }, false))
            }
            (VolumeScope::Single, VolumeState::Placed) => self.reconcile_placed(volume),
            // A reverted disk may predate the volume. Nobody has removed that copy.
            (VolumeScope::Single, VolumeState::Conflicted)
                if self.copies.is_empty() && !volume.notice.is_empty() =>
            {
                None
            }
            (VolumeScope::Single, VolumeState::Conflicted) => self.copies.iter().all(is_removed).then(|| {
                let state = VolumeState::Unplaced;
                let origin = VolumeOrigin::Unstamped;
                let notice = "starts empty, because none of its copies is left".to_owned();
                (Volume { state, origin, notice, ..volume }, false)
            }),
            // The decision to start empty did not cover a copy that was created after it.
            (VolumeScope::Single, VolumeState::Unplaced)
                if volume.origin == VolumeOrigin::Empty && self.has_newer_reported_copy(&volume, None) =>
            {
                Some((
                    Volume { state: VolumeState::Conflicted, origin: VolumeOrigin::Stored, ..volume },
                    false,
                ))
            }
            (VolumeScope::Single, state) => match self.find_returned_disk(&volume) {
                Some(node) => {
                    Some((Volume { notice: String::new(), ..self.move_home_to(volume, node) }, false))
                }
                None if state == VolumeState::Lost || volume.origin == VolumeOrigin::Empty => None,
                None => Some((self.choose_home_from_copies(volume), false)),
            },
        }
    }

    /// Converts a volume with a copy on each node to a single current copy, once that is safe.
    fn convert_to_single_copy(&self, mut volume: Volume) -> Volume {
        let writers = self.writer_slots();
        let tasks = || writers.iter().flat_map(|unit| unit.tasks_using_volume(self.state, self.name));
        let is_writing =
            |task: &&Arc<Task>| task.is_live() && (task.is_wanted() || !self.state.is_lost(task));
        let running: BTreeSet<NodeId> = tasks().filter(is_writing).filter_map(|task| task.node).collect();
        let sole_node = running.first().copied().filter(|_| running.len() == 1);
        let is_service = writers.iter().all(|unit| !is_standalone(&unit.service));
        volume.home = sole_node
            .filter(|_| is_service)
            .or(volume.home)
            .filter(|home| self.present_node(*home).is_some());
        volume.state = if volume.home.is_some() { VolumeState::Placed } else { VolumeState::Unplaced };
        let is_written = writers.iter().any(|unit| unit.is_active());
        if !is_written
            || running.len() > 1
            || self.needs_per_node(&volume)
            || self.cannot_colocate_slots(&volume)
        {
            return volume;
        }
        let allows = |id: &NodeId| {
            self.present_node(*id).is_some_and(|node| writers.iter().all(|unit| unit.allows_node(node)))
        };
        let has_data =
            |node: &NodeId| self.active_copy_on(*node).is_some() || !self.would_report_copy(&volume, *node);
        let last_node = tasks()
            .filter(|task| has_run(task))
            .max_by_key(|task| task.meta.number)
            .and_then(|task| task.node);
        let last_node = last_node.filter(|node| self.present_node(*node).is_some()).filter(has_data);
        let preferred = volume.home.filter(allows).filter(has_data);
        let home = sole_node
            .filter(|_| is_service)
            .or(preferred.filter(|_| !is_service))
            .or(sole_node)
            .or(last_node)
            .or(preferred);
        let scope = VolumeScope::Single;
        let origin = VolumeOrigin::Existing;
        let volume = Volume { scope, origin, state: VolumeState::Unplaced, home: None, ..volume };
        match home {
            Some(home) => volume.with_new_home(home, self.copies, self.now),
            None => volume,
        }
    }

    fn becomes_per_node(&self, volume: &Volume) -> bool {
        let is_settled = match volume.state {
            VolumeState::Placed => matches!(volume.origin, VolumeOrigin::Stored | VolumeOrigin::Existing),
            VolumeState::Unplaced | VolumeState::Undecided => true,
            VolumeState::Conflicted | VolumeState::Lost => false,
        };
        // A new service may reuse a volume name on another node, which turns the volume into a per-node one. Stacks and
        // updates that would do so are rejected.
        let is_new = |unit: &VolumeSlot| {
            let is_checked = unit.service.declaration.is_some()
                || unit.service.revision > 1
                || unit.service.run_of.is_some();
            (!is_checked || volume.kind == VolumeKind::HostPath)
                && unit.tasks.iter().all(|task| task.node.is_none())
        };
        is_settled
            && volume.transfer.is_none()
            && (self.needs_per_node(volume)
                || self.placement_group_slots().any(is_new) && self.cannot_colocate_slots(volume))
    }

    fn needs_per_node(&self, volume: &Volume) -> bool {
        // A volume that was created manually with driver options must stay per-node, because each node defines its own
        // options.
        let has_options =
            volume.kind == VolumeKind::Named && self.active_copies().any(|(_, copy)| copy.has_options);
        has_options || self.index.users(self.name).any(|(_, used)| used.per_node)
    }

    /// Whether the volume's slots cannot all run on one node. A standalone container never moves a service's volume.
    fn cannot_colocate_slots(&self, volume: &Volume) -> bool {
        let home = volume.home.and_then(|home| self.state.node(home));
        let is_away = |unit: &VolumeSlot| {
            is_standalone(&unit.service) && home.is_some_and(|home| !unit.allows_node(home))
        };
        self.placement_group_slots().any(is_away)
            && self.index.users(self.name).any(|(unit, _)| !is_standalone(&unit.service))
            || colocation_conflict(self.state, &self.index.placement_group(self.state, self.name).0).is_some()
    }

    fn reconcile_placed(&self, volume: Volume) -> Option<VolumeTransition> {
        let Some(home) = volume.home.and_then(|home| self.present_node(home)) else {
            return Some((volume.into_lost(self.state), false));
        };
        if volume.kind == VolumeKind::HostPath && self.is_shared_on(home) {
            return Some((Volume { scope: VolumeScope::Shared, ..volume }, false));
        }
        if let Some(node) = self.find_returned_disk(&volume).filter(|_| home.status == NodeStatus::Down) {
            return Some((self.move_home_to(moves::abort_move(volume), node), true));
        }
        let at_home = self.active_copy_on(home.id);
        if self.has_newer_reported_copy(&volume, at_home) {
            return Some((
                Volume {
                    state: VolumeState::Conflicted,
                    origin: volume.origin,
                    ..volume.into_abandoned(self.state)
                },
                false,
            ));
        }
        let is_current =
            |(node, copy): &&(NodeId, VolumeCopy)| *node == home.id && copy.generation == volume.generation;
        if self.copies.iter().filter(is_current).any(is_removed) {
            return Some((self.after_copy_removal(volume, home.id), false));
        }
        if self.should_fail_over(&volume, home) {
            let had_data = at_home.is_some() || volume.origin == VolumeOrigin::Stored;
            let notice = if volume.kind == VolumeKind::Named && had_data {
                format!("started empty, because its services do not wait for {}", home.hostname)
            } else {
                volume.notice.clone()
            };
            return Some((Volume { notice, ..volume.into_abandoned(self.state) }, true));
        }
        if volume.origin == VolumeOrigin::Stored {
            return None;
        }
        let tasks = || self.tasks().filter(|task| task.node == Some(home.id));
        let is_confirmed = if volume.kind.is_managed() {
            at_home.is_some_and(|copy| copy.generation == volume.generation)
        } else {
            tasks().any(|task| has_run(task))
        };
        if is_confirmed {
            return Some((Volume { origin: VolumeOrigin::Stored, source_generation: 0, ..volume }, false));
        }
        // If nothing was written to the volume, clear its home node, so that the next task may run on any node.
        let is_unused = volume.origin != VolumeOrigin::Copy && volume.transfer.is_none() && at_home.is_none();
        let is_unused = is_unused && !tasks().any(|task| task.is_live() || has_run(task));
        is_unused.then_some((Volume { state: VolumeState::Unplaced, home: None, ..volume }, false))
    }

    /// Whether nodes report a later move or copy than the state records, as happens after a restore from a backup.
    fn has_newer_reported_copy(&self, volume: &Volume, at_home: Option<&VolumeCopy>) -> bool {
        let transfer_generation = volume.transfer.as_ref().map_or(0, |transfer| transfer.generation);
        let is_sealed =
            |copy: &VolumeCopy| copy.sealed_for > volume.aborted && copy.sealed_for != transfer_generation;
        let is_replaced = !matches!(volume.origin, VolumeOrigin::Stored | VolumeOrigin::Existing);
        volume.kind.is_managed()
            && (at_home.is_some_and(is_sealed) && !is_replaced
                || self.active_copies().any(|(_, copy)| copy.generation > volume.generation))
    }

    /// The volume after a user has removed its current copy.
    fn after_copy_removal(&self, volume: Volume, home: NodeId) -> Volume {
        let volume = Volume { origin: VolumeOrigin::Unstamped, ..volume.into_abandoned(self.state) };
        let is_conflicting_copy =
            |(node, copy): &(NodeId, VolumeCopy)| *node != home && copy.generation == 0 && !copy.empty;
        if self.tasks().any(|task| task.is_live() && task.node == Some(home))
            || self.active_copy_on(home).is_some()
        {
            volume.with_new_home(home, self.copies, self.now)
        } else if self.active_copies().any(is_conflicting_copy) {
            Volume { state: VolumeState::Conflicted, ..volume }
        } else {
            volume
        }
    }

    /// Whether all writers are configured to fail over with an empty volume, and cannot start otherwise.
    fn should_fail_over(&self, volume: &Volume, home: &Node) -> bool {
        let writers = self.writer_slots();
        let may_write = |unit: &&VolumeSlot| {
            unit.tasks_using_volume(self.state, self.name).any(|task| self.state.may_be_running(task))
        };
        let is_home_unusable = match home.status {
            NodeStatus::Down => !writers.iter().any(may_write),
            _ => {
                moves::must_leave_node(&writers, home)
                    && moves::immovable_reason(self.state, volume).is_some()
            }
        };
        is_home_unusable
            && writers.iter().any(|unit| unit.is_waiting())
            && writers.iter().all(|unit| unit.fails_over())
            && self.index.placement_group(self.state, self.name).0.iter().all(|unit| {
                // A placement group runs on one node, so one slot that waits for its data prevents the failover of all
                // others.
                unit.fails_over()
                    || !unit.volume_uses.iter().any(|used| used.in_placement_group && used.is_writable)
                    || is_standalone(&unit.service)
            })
    }

    /// Chooses the home node based only on the reported copies, ignoring their age.
    fn choose_home_from_copies(&self, volume: Volume) -> Volume {
        let is_eligible =
            |copy: &VolumeCopy| volume.origin != VolumeOrigin::Unstamped || copy.generation == 0;
        let eligible: Vec<_> =
            self.active_copies().filter(|(_, copy)| is_eligible(copy) && copy.sealed_for == 0).collect();
        let allows = |id: &NodeId| {
            self.present_node(*id)
                .is_some_and(|node| self.placement_group_slots().all(|unit| unit.allows_node(node)))
        };
        let with_data: Vec<NodeId> =
            eligible.iter().filter(|(_, copy)| !copy.empty).map(|(node, _)| *node).collect();
        let allowed: Vec<NodeId> = with_data.iter().copied().filter(allows).collect();
        let has_unknown = |copy: &VolumeCopy| copy.location == CopyLocation::Stale || copy.sealed_for != 0;
        let is_doubtful =
            volume.origin == VolumeOrigin::Existing && self.copies.iter().any(|(_, it)| has_unknown(it));
        let home = match (&with_data[..], &allowed[..]) {
            ([], _) if is_doubtful => return Volume { state: VolumeState::Undecided, ..volume },
            ([], _) => eligible.iter().map(|(node, _)| *node).find(allows),
            ([only], _) | (_, [only]) => Some(*only),
            // A device-backed volume has no generations to compare, so take the first copy that the placement
            // constraints allow.
            _ if !volume.kind.is_managed() => allowed.first().copied(),
            _ => return Volume { state: VolumeState::Undecided, ..volume },
        };
        match home {
            Some(home) => volume.with_new_home(home, self.copies, self.now),
            None => Volume { state: VolumeState::Unplaced, ..volume },
        }
    }

    /// Finds the node on which the disk of the volume's former home node has reappeared.
    fn find_returned_disk(&self, volume: &Volume) -> Option<NodeId> {
        let is_ready = |node: &&Arc<Node>| node.status == NodeStatus::Ready && Some(node.id) != volume.home;
        let is_current = |(node, copy): (&Arc<Node>, &VolumeCopy)| match copy.generation {
            0 => {
                volume.state == VolumeState::Lost
                    && volume.origin == VolumeOrigin::Existing
                    && node.hostname == volume.former_home
            }
            generation => generation == volume.generation && volume.origin != VolumeOrigin::Unstamped,
        };
        if !volume.kind.is_managed() {
            let is_former =
                |node: &&Arc<Node>| volume.state == VolumeState::Lost && node.hostname == volume.former_home;
            return self.state.nodes().filter(is_ready).find(is_former).map(|node| node.id);
        }
        let copies = self
            .active_copies()
            .filter_map(|(node, copy)| Some((self.state.node(*node).filter(is_ready)?, copy)));
        copies.into_iter().find(|candidate| is_current(*candidate)).map(|(node, _)| node.id)
    }

    fn move_home_to(&self, volume: Volume, node: NodeId) -> Volume {
        let is_unstamped =
            self.active_copy_on(node).is_some_and(|copy| copy.generation == 0) && volume.kind.is_managed();
        let origin = if is_unstamped { VolumeOrigin::Existing } else { VolumeOrigin::Stored };
        Volume { origin, ..volume.with_restored_home(node, self.now) }
    }

    /// Expires the copies left behind by moves, and forgets those that are gone. Returns the next expiry time.
    fn expire_stale_copies(&self, volume: &mut Volume) -> Option<Timestamp> {
        let is_there = |node: NodeId, generation: u64| {
            self.copies.iter().any(|it| it.0 == node && it.1.generation == generation && !is_removed(it))
        };
        volume.stale.retain(|copy| is_there(copy.node, copy.generation));
        if self.state.holds(crate::model::Activity::Deletions) {
            return None;
        }
        let is_healthy = || {
            let is_serving = |unit: &VolumeSlot| {
                unit.service.spec.mode.is_job()
                    || unit.tasks.iter().any(|task| task.is_live() && task.is_serving())
            };
            volume.origin == VolumeOrigin::Stored
                && volume.transfer.is_none()
                && self.placement_group_slots().all(is_serving)
        };
        // An empty volume with expiring copies must have been deleted, because no other way of emptying it leaves such
        // copies.
        let is_deleted = volume.origin == VolumeOrigin::Empty;
        let is_due = |at: Timestamp| at <= self.now;
        if volume.stale.iter().any(|copy| copy.expires_at.is_some_and(is_due)) && (is_deleted || is_healthy())
        {
            for copy in volume.stale.iter_mut().filter(|copy| copy.expires_at.is_some_and(is_due)) {
                copy.expires_at = None;
                copy.discard = true;
            }
        }
        volume.stale.iter().filter_map(|copy| copy.expires_at).filter(|at| !is_due(*at)).min()
    }

    /// Whether the volume's record can be removed, because it holds nothing that a future service would need.
    fn is_unneeded(&self, volume: &Volume) -> bool {
        let has_no_data = match volume.scope {
            VolumeScope::Single => matches!(volume.state, VolumeState::Unplaced | VolumeState::Undecided),
            VolumeScope::Auto | VolumeScope::Node | VolumeScope::Shared => true,
        };
        self.index.users(self.name).next().is_none()
            && volume.transfer.is_none()
            && (volume.kind == VolumeKind::Anonymous
                || has_no_data && volume.notice.is_empty() && self.copies.iter().all(is_removed))
    }

    fn placement_group_slots(&self) -> impl Iterator<Item = &VolumeSlot> {
        self.index
            .users(self.name)
            .filter(|(unit, used)| used.in_placement_group && unit.is_active())
            .map(|(unit, _)| unit)
    }

    /// The slots that write to the volume. Standalone containers are included only if no service writes to it.
    fn writer_slots(&self) -> Vec<&VolumeSlot> {
        let writers = self
            .index
            .users(self.name)
            .filter(|(_, used)| used.in_placement_group && used.is_writable)
            .map(|(unit, _)| unit);
        let (standalone, services): (Vec<_>, Vec<_>) = writers.partition(|unit| is_standalone(&unit.service));
        if services.is_empty() { standalone } else { services }
    }

    fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.index.users(self.name).flat_map(|(unit, _)| unit.tasks_using_volume(self.state, self.name))
    }

    fn active_copies(&self) -> impl Iterator<Item = &(NodeId, VolumeCopy)> {
        self.copies.iter().filter(|(_, copy)| copy.location == CopyLocation::Active)
    }

    fn active_copy_on(&self, node: NodeId) -> Option<&VolumeCopy> {
        self.active_copies().find(|(on, _)| *on == node).map(|(_, copy)| copy)
    }

    /// Whether the node would have reported a copy of the volume if it had one, so that no report means no copy.
    fn would_report_copy(&self, volume: &Volume, node: NodeId) -> bool {
        let is_recent =
            |node: &Arc<Node>| level::reported_by_node(&node.description) >= level::VOLUME_LOCATIONS;
        let has_reported =
            self.state.volumes_on(node).is_some() || !self.state.reported_copies(node).is_empty();
        volume.kind != VolumeKind::HostPath && has_reported && self.state.node(node).is_some_and(is_recent)
    }

    fn present_node(&self, node: NodeId) -> Option<&Arc<Node>> {
        self.state.node(node).filter(|node| node.status != NodeStatus::Left)
    }

    fn is_shared_on(&self, node: &Node) -> bool {
        node.has_shared_path(self.name.split_once(':').map_or("", |(_, path)| path))
    }
}

fn is_removed((_, copy): &(NodeId, VolumeCopy)) -> bool {
    copy.location == CopyLocation::Removed
}
