//! Lists the volumes of a cluster with their copies and users.

use crate::ids::NodeId;
use crate::model::{CopyLocation, Node, Volume, VolumeCopy, VolumeOrigin, VolumeScope, VolumeState};
use crate::rejection::Rejection;
use crate::rules::volume_use::{VolumeIndex, list};
use crate::state::State;
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A volume with its copies and users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeListing {
    /// The volume's name.
    pub name: String,
    /// The cluster's record of the volume; `None` until a service that runs on one node writes to it.
    pub volume: Option<Arc<Volume>>,
    /// The copies that nodes have reported.
    pub copies: Vec<(NodeId, VolumeCopy)>,
    /// The names of the services that use the volume.
    pub services: Vec<String>,
}

impl VolumeListing {
    /// Whether a copy holds files that no task will use, and has not been marked to be kept or deleted.
    pub fn is_orphaned_copy(&self, node: NodeId, copy: &VolumeCopy) -> bool {
        let Some(volume) = self.volume.as_ref().filter(|volume| volume.kind.is_managed()) else {
            return false;
        };
        let is_decided = volume.stale.iter().any(|it| (it.node, it.generation) == (node, copy.generation));
        self.is_stale(node, copy) && !copy.empty && !is_decided
    }

    /// Whether a copy may be the current one, as reported by the node that its machine was before it joined again or
    /// restored the cluster.
    pub(crate) fn may_be_current_disk(&self, state: &State, node: NodeId, copy: &VolumeCopy) -> bool {
        let is_ready = state.node(node).is_some_and(|node| node.status == crate::model::NodeStatus::Ready);
        let has_generation = self.volume.as_ref().is_some_and(|volume| volume.generation == copy.generation);
        !is_ready && has_generation && copy.location == CopyLocation::Active
    }

    /// Whether a node that is up has the current copy.
    pub(crate) fn has_reachable_current_copy(&self, state: &State) -> bool {
        self.copies.iter().any(|(node, copy)| {
            copy.location == CopyLocation::Active
                && !self.is_stale(*node, copy)
                && state.node(*node).is_some_and(|node| node.status == crate::model::NodeStatus::Ready)
        })
    }

    /// Whether a copy is known not to be the current one.
    pub fn is_stale(&self, node: NodeId, copy: &VolumeCopy) -> bool {
        let single = self.volume.as_ref().filter(|volume| volume.scope == VolumeScope::Single);
        match (copy.location, single) {
            (CopyLocation::Stale, _) => !single.is_some_and(|volume| {
                (volume.origin, volume.home, volume.source_generation)
                    == (VolumeOrigin::Copy, Some(node), copy.generation)
            }),
            (CopyLocation::Active, Some(volume)) => match volume.home {
                Some(home) => home != node,
                None => volume.origin == VolumeOrigin::Empty,
            },
            _ => false,
        }
    }
}

/// All volumes that have a record or a copy, by name.
pub fn list_volumes(state: &State) -> Vec<VolumeListing> {
    let index = VolumeIndex::new(state);
    let names: BTreeSet<&String> = index.volumes_with_copies().chain(state.volume_map().keys()).collect();
    let listed = names.into_iter().map(|name| VolumeListing {
        name: name.clone(),
        volume: state.volume(name).cloned(),
        copies: index
            .copies(name)
            .iter()
            .filter(|(_, it)| it.location != CopyLocation::Removed)
            .cloned()
            .collect(),
        services: index.services(name).into_iter().map(str::to_owned).collect(),
    });
    listed.filter(|listed| listed.volume.is_some() || !listed.copies.is_empty()).collect()
}

/// The volumes whose only current copy is on a node, and that a service would wait for.
pub(crate) fn volumes_needed_on(state: &State, node: NodeId) -> Vec<(Arc<Volume>, Vec<String>)> {
    let index = VolumeIndex::new(state);
    let local_volumes =
        state.cluster_volumes().filter(|volume| volume.single_scope_home_node() == Some(node));
    let needed = local_volumes.filter_map(|volume| {
        let users = index.users(&volume.name).filter(|(unit, used)| used.is_writable && !unit.fails_over());
        let waiting = users
            .filter(|(unit, _)| unit.is_active() || !crate::rules::volume_use::is_standalone(&unit.service));
        let services: BTreeSet<String> =
            waiting.map(|(unit, _)| unit.service.workload_name().clone()).collect();
        (!services.is_empty()).then(|| (volume.clone(), services.into_iter().collect()))
    });
    needed.collect()
}

/// Returns warnings about the volume data that is lost when `node` leaves the cluster. `after` is the state without the
/// node.
pub fn data_loss_warnings(before: &State, after: &State, node: NodeId) -> Vec<String> {
    let Some(host) = before.node(node).map(|node| &node.hostname) else { return Vec::new() };
    let describe = |listing: VolumeListing| {
        let is_here = |(on, copy): &(NodeId, VolumeCopy)| {
            *on == node && copy.location == CopyLocation::Active && !copy.empty
        };
        let name = &listing.name;
        let services = list(&listing.services);
        let Some(volume) = listing.volume.as_ref().filter(|volume| volume.scope == VolumeScope::Single)
        else {
            let is_used = !services.is_empty() && listing.copies.iter().any(is_here);
            return is_used
                .then(|| format!("the copy of volume {name} that {services} used on {host} leaves with it"));
        };
        let what = volume.describe();
        (volume.home == Some(node)).then(|| {
            match after.volume(name).filter(|it| it.state == VolumeState::Lost) {
                Some(_) => format!(
                    "{what} leaves with {host}: tasks that use it wait until that machine joins again"
                ),
                None if services.is_empty() => format!("{what} is abandoned with {host}"),
                None => format!("{what} is abandoned with {host}: {services} will start without its data"),
            }
        })
    };
    list_volumes(before).into_iter().filter_map(describe).collect()
}

/// The volumes in the placement group of the volume `name` that are being moved.
pub fn moving_group_volumes<'a>(state: &'a State, name: &str) -> Vec<&'a Arc<Volume>> {
    let (_, names) = VolumeIndex::around_volume(state, name).placement_group(state, name);
    names.iter().filter_map(|name| state.volume(name)).filter(|volume| volume.transfer.is_some()).collect()
}

/// The node with a volume's current copy, or with its only copy.
///
/// # Errors
/// If there is no such node.
pub fn node_with_copy(state: &State, name: &str) -> Result<Arc<Node>, Rejection> {
    let listing = find(state, name)?;
    let active = listing
        .copies
        .iter()
        .filter(|(node, copy)| copy.location == CopyLocation::Active && !listing.is_stale(*node, copy));
    let nodes: Vec<NodeId> = match listing.volume.as_ref().and_then(|volume| volume.single_scope_home_node())
    {
        Some(home) => vec![home],
        None => active.map(|(node, _)| *node).collect(),
    };
    match nodes.iter().filter_map(|node| state.node(*node)).collect::<Vec<_>>()[..] {
        [only] => Ok(only.clone()),
        _ => Err(Rejection::FailedPrecondition(format!(
            "volume {name} has no single current copy; choose one with --node (see `rswarm volume ls --cluster`)"
        ))),
    }
}

pub(crate) fn find(state: &State, name: &str) -> Result<VolumeListing, Rejection> {
    list_volumes(state).into_iter().find(|listing| listing.name == name).ok_or_else(|| {
        Rejection::NotFound(format!(
            "no such volume: {}; `rswarm volume ls --cluster` lists them",
            sanitize_for_display(name)
        ))
    })
}

/// The volumes referenced by services that do not belong to `owner`, including services without tasks.
pub fn used_by_other_owners(state: &State, owner: &str) -> Vec<String> {
    let is_other = |name: &String| {
        let service_declaration = state.service_by_name(name).map(|it| &it.declaration);
        let declaration = service_declaration.or_else(|| state.cron_job(name).map(|it| &it.declaration));
        declaration.is_some_and(|it| it.as_ref().is_none_or(|it| it.owner != owner))
    };
    list_volumes(state).into_iter().filter(|it| it.services.iter().any(is_other)).map(|it| it.name).collect()
}
