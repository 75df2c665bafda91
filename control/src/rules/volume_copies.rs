//! The volume state that is assigned to a node, and the steps that reconcile the node's copies with it.
//!
//! A node mounts a copy only if it has the generation that the managers specify. A conflicting copy is never deleted;
//! it is set aside as a stale copy.

use crate::ids::{NodeId, PayloadId};
use crate::model::{CopyLocation, VolumeCopy, VolumeOrigin, local_name};

/// The name prefix of the objects that `volume backup verify` creates.
pub const VERIFICATION_PREFIX: &str = "rswarm-verify-";

/// The fields of a volume that one node needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedVolume {
    /// The volume's name.
    pub name: String,
    /// Whether this node holds the volume's current copy.
    pub role: VolumeRole,
    /// The generation of the volume's current copy.
    pub generation: u64,
    /// The source from which the volume's home node obtains the current copy.
    pub origin: VolumeOrigin,
    /// See [`Volume::source_generation`](crate::model::Volume::source_generation).
    pub source_generation: u64,
    /// See [`Volume::aborted`](crate::model::Volume::aborted).
    pub aborted_generation: u64,
    /// The generations of the volume copies that the node must delete.
    pub discarded_generations: Vec<u64>,
    /// The volume move in progress. This node is the source if it is the volume's home node, and the target otherwise.
    pub active_move: Option<AssignedMove>,
}

impl AssignedVolume {
    /// Whether the node's active copy is from before the volume's deletion. Otherwise a node is away only from a volume
    /// that is stored.
    fn has_deleted_copy(&self) -> bool {
        self.role == VolumeRole::Away && self.origin == VolumeOrigin::Empty
    }
}

/// A node's relation to the current copy of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeRole {
    /// The node has the current copy.
    Home,
    /// Another node has the current copy, so older copies on this node are stale.
    Away,
    /// No node is known to have the current copy, so copies on this node are left unchanged.
    Unknown,
    /// Each node has its own copy.
    Independent,
}

/// A volume move, as seen by its source or target node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedMove {
    /// The generation of the copy that the move creates on the target node.
    pub generation: u64,
    /// The other node of the move: the target if this node is the source, and vice versa.
    pub peer: NodeId,
    /// The peer's address.
    pub peer_addr: String,
    /// Whether the tasks are stopped for the final sync.
    pub is_finalizing: bool,
    /// The generation of a stale copy on the target that the move can reuse, to send less data; 0 if there is none.
    pub base_generation: u64,
    /// The images that the target pulls before any task stops.
    pub images: Vec<MoveImage>,
}

/// An image that a moved task needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MoveImage {
    /// The image as the user wrote it.
    pub image: String,
    /// The image's digest, if it has been resolved.
    pub digest: Option<String>,
    /// Copied from `uses_private_images` in the container's spec.
    pub uses_private_images: bool,
    /// The credentials for the image's registry.
    pub registry_credential: Option<PayloadId>,
}

/// A change to the copies of one volume on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyStep {
    /// Set the generation of the active copy, and allow mounts again if a move had blocked them.
    Stamp(u64),
    /// Block new mounts of the active copy, for the move with this generation.
    Seal(u64),
    /// Set the active copy aside as a stale copy.
    Displace,
    /// Make the copy with this location and generation the active one.
    Promote(CopyLocation, u64),
    /// Delete the copy with this location and generation.
    Delete(CopyLocation, u64),
}

impl CopyStep {
    /// Whether the step must wait until no container has the active copy mounted.
    pub fn requires_unmounted(self) -> bool {
        matches!(self, Self::Seal(_) | Self::Displace | Self::Delete(CopyLocation::Active, _))
    }
}

/// Whether a container may mount a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountAccess {
    /// Mounting is allowed. If the node has no active copy, it creates one with this generation.
    Granted(u64),
    /// Mounting must wait for the node or the managers to finish a pending change to the volume.
    Wait,
    /// Mounting is denied, for this reason.
    Denied(String),
}

/// Returns the next step that reconciles a node's `copies` of one volume with the assigned state.
pub fn next_step(assigned: Option<&AssignedVolume>, copies: &[VolumeCopy]) -> Option<CopyStep> {
    let is_finished = |copy: &&VolumeCopy| match (copy.location, assigned) {
        (CopyLocation::Removed, _) => assigned.is_none_or(|volume| !awaits_removal(volume, copy)),
        (CopyLocation::Incoming, Some(volume)) => {
            // Delete incoming copies that no move needs. Keep those with a later generation, which belong to a move
            // that a cluster restored from backup has no record of.
            let is_pending = volume.role == VolumeRole::Home
                && volume.origin == VolumeOrigin::Copy
                && volume.source_generation == copy.generation;
            let is_moving = volume.active_move.as_ref().is_some_and(|it| it.generation == copy.generation);
            !is_pending && !is_moving && copy.generation <= volume.generation.max(volume.aborted_generation)
        }
        (CopyLocation::Stale, Some(volume)) => volume.discarded_generations.contains(&copy.generation),
        (CopyLocation::Active, Some(volume)) => {
            let is_emptied = volume.role == VolumeRole::Unknown && volume.origin == VolumeOrigin::Empty;
            (volume.role == VolumeRole::Away || is_emptied || scratch_owner(&volume.name).is_some())
                && volume.discarded_generations.contains(&copy.generation)
        }
        (_, None) => false,
    };
    let cleanup =
        || copies.iter().find(is_finished).map(|copy| CopyStep::Delete(copy.location, copy.generation));
    assigned.and_then(|volume| next_step_for_active(volume, copies)).or_else(cleanup)
}

/// Whether a container may mount the volume `name`. `needs_current` is false for read-only users that accept any copy.
pub fn mount_access(
    name: &str,
    assigned: Option<&AssignedVolume>,
    copies: &[VolumeCopy],
    needs_current: bool,
) -> MountAccess {
    let active = active_copy(copies);
    let recovery = || {
        format!(
            "`rswarm volume ls --cluster` shows its copies, `rswarm volume adopt {name} --node NODE` chooses one, \
             `rswarm volume restore {name} latest` uses a backup, and `rswarm volume reset {name}` starts empty"
        )
    };
    let denied = |reason: &str| MountAccess::Denied(format!("volume {name} {reason}; {}", recovery()));
    let is_busy = |volume: &AssignedVolume| {
        next_step_for_active(volume, copies).is_some()
            || copies.iter().any(|copy| awaits_removal(volume, copy))
            || volume.role == VolumeRole::Home
                && volume.active_move.as_ref().is_some_and(|it| it.is_finalizing)
    };
    match (assigned.map(|volume| (volume, volume.role)), active) {
        (_, Some(copy)) if copy.has_options => MountAccess::Granted(0),
        (Some((volume, _)), _) if volume.has_deleted_copy() => MountAccess::Wait,
        (Some((_, VolumeRole::Away | VolumeRole::Unknown)), _) if needs_current => {
            denied("does not have its current copy on this node")
        }
        (Some((volume, _)), _) if is_busy(volume) => MountAccess::Wait,
        (Some((_, VolumeRole::Unknown)), Some(copy)) if copy.sealed_for != 0 => MountAccess::Wait,
        (_, Some(copy)) if copy.sealed_for != 0 => {
            denied("was being moved from this node, so this copy may be stale")
        }
        (Some((volume, VolumeRole::Home)), Some(copy)) if copy.generation != volume.generation => {
            denied("has a copy on this node that is not the current one")
        }
        (Some((volume, VolumeRole::Home)), None) => match volume.origin {
            VolumeOrigin::Existing if copies.iter().any(|copy| copy.location == CopyLocation::Stale) => {
                denied("has only stale copies on this node")
            }
            VolumeOrigin::Existing | VolumeOrigin::Unstamped | VolumeOrigin::Empty => {
                MountAccess::Granted(volume.generation)
            }
            VolumeOrigin::Copy | VolumeOrigin::Stored => {
                denied("is missing on this node, which had its data")
            }
        },
        _ => MountAccess::Granted(0),
    }
}

/// The copy that containers mount.
pub fn active_copy(copies: &[VolumeCopy]) -> Option<&VolumeCopy> {
    copies.iter().find(|copy| copy.location == CopyLocation::Active)
}

/// Whether this is the name of the service or the network of a backup verification.
pub fn is_verification(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    local_name(name).strip_prefix(VERIFICATION_PREFIX).is_some_and(is_id)
}

/// If `volume` is a scratch volume of a backup verification, returns that verification's name. The two are deleted
/// together.
pub fn scratch_owner(volume: &str) -> Option<&str> {
    let (owner, number) = volume.rsplit_once('-')?;
    (is_verification(owner) && number.parse::<usize>().is_ok()).then_some(owner)
}

/// Whether a user has removed the current copy, and the managers do not know yet.
fn awaits_removal(volume: &AssignedVolume, copy: &VolumeCopy) -> bool {
    copy.location == CopyLocation::Removed
        && volume.role == VolumeRole::Home
        && copy.generation == volume.generation
}

fn next_step_for_active(volume: &AssignedVolume, copies: &[VolumeCopy]) -> Option<CopyStep> {
    let is_source = |copy: &&VolumeCopy| {
        volume.origin == VolumeOrigin::Copy
            && copy.generation == volume.source_generation
            && matches!(copy.location, CopyLocation::Stale | CopyLocation::Incoming)
    };
    let source = copies.iter().find(is_source).filter(|_| volume.role == VolumeRole::Home);
    let Some(copy) = active_copy(copies) else {
        return source.map(|copy| CopyStep::Promote(copy.location, copy.generation));
    };
    let is_moved = volume.role == VolumeRole::Away || copy.generation != volume.generation;
    let is_aborted = copy.sealed_for != 0 && copy.sealed_for <= volume.aborted_generation;
    match volume.role {
        _ if copy.has_options => None,
        _ if volume.has_deleted_copy() => {
            let is_kept = !volume.discarded_generations.contains(&copy.generation);
            (is_kept && copy.generation < volume.generation).then_some(CopyStep::Displace)
        }
        VolumeRole::Away => (1..volume.generation).contains(&copy.generation).then_some(CopyStep::Displace),
        VolumeRole::Home | VolumeRole::Independent if is_aborted && !is_moved => {
            Some(CopyStep::Stamp(copy.generation))
        }
        VolumeRole::Unknown | VolumeRole::Independent => None,
        VolumeRole::Home if copy.generation == volume.generation => {
            let finalizing =
                volume.active_move.as_ref().filter(|transfer| transfer.is_finalizing && copy.sealed_for == 0);
            finalizing.map(|transfer| CopyStep::Seal(transfer.generation))
        }
        VolumeRole::Home => match volume.origin {
            VolumeOrigin::Existing
                if copy.generation > volume.generation || copy.sealed_for > volume.aborted_generation =>
            {
                None
            }
            VolumeOrigin::Existing => Some(CopyStep::Stamp(volume.generation)),
            VolumeOrigin::Unstamped if copy.generation == 0 => Some(CopyStep::Stamp(volume.generation)),
            VolumeOrigin::Unstamped | VolumeOrigin::Empty => Some(CopyStep::Displace),
            VolumeOrigin::Copy if copy.generation == volume.source_generation => {
                Some(CopyStep::Stamp(volume.generation))
            }
            VolumeOrigin::Copy => source.map(|_| CopyStep::Displace),
            VolumeOrigin::Stored => None,
        },
    }
}
