//! Deletes a volume on all nodes: its copies become stale and expire.

use super::VolumeListing;
use crate::ids::NodeId;
use crate::level;
use crate::model::{
    CopyLocation, Service, StaleCopy, Volume, VolumeKind, VolumeOrigin, VolumeScope, VolumeState,
    namespace_of,
};
use crate::rejection::Rejection;
use crate::rules::volume_use::{NodeCopies, VolumeIndex, list, task_volume_uses};
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::time::Duration;

/// The services and cron jobs that run a task with a volume, or will start one.
pub fn active_users(state: &State, name: &str) -> BTreeSet<String> {
    let index = VolumeIndex::new(state);
    let slots = index.users(name).filter(|(unit, _)| unit.is_active() && has_work(state, &unit.service));
    // Check the tasks too: a task with an older spec may use a volume that its service no longer mounts.
    let tasks = state.tasks().filter(|task| {
        task.is_live()
            && task.is_wanted()
            && namespace_of(&task.service_name) == namespace_of(name)
            && task_volume_uses(state, task).iter().any(|used| used.name == name)
    });
    slots
        .map(|(unit, _)| unit.service.workload_name().clone())
        .chain(tasks.map(|task| task.service_name.clone()))
        .collect()
}

/// The non-Kubernetes services and cron jobs that mount a volume, even if they are stopped. They do not depend on a
/// PersistentVolumeClaim, so they expect the data to be there when they start again.
pub fn non_kubernetes_users(state: &State, name: &str) -> BTreeSet<String> {
    let is_native = |user: &&str| {
        let service = state.service_by_name(user).map(|it| &it.declaration);
        let declaration = service.or(state.cron_job(user).map(|it| &it.declaration)).and_then(Option::as_ref);
        declaration.is_none_or(|it| !it.source_kind().is_kubernetes())
    };
    VolumeIndex::around_volume(state, name)
        .services(name)
        .into_iter()
        .filter(is_native)
        .map(str::to_owned)
        .collect()
}

/// Whether a service still needs tasks: it is neither scaled to zero nor a finished job.
pub fn has_work(state: &State, service: &Service) -> bool {
    if !service.spec.mode.is_job() {
        return service.peak_mode().replicas() != Some(0);
    }
    crate::reconcile::convergence::service_progress(state, service.id).is_none_or(|it| {
        it.completed < it.replicas && it.status != crate::reconcile::convergence::ConvergenceStatus::GivenUp
    })
}

impl VolumeListing {
    /// Whether the volume has no current copy, and all its other copies are going to be deleted.
    pub fn is_deleted(&self) -> bool {
        self.volume.as_ref().is_some_and(|volume| {
            let expiring = || volume.stale.iter().filter(|it| it.discard || it.expires_at.is_some());
            (volume.state, volume.origin) == (VolumeState::Unplaced, VolumeOrigin::Empty)
                && self.copies.iter().all(|(node, copy)| {
                    copy.location == CopyLocation::Incoming
                        || expiring().any(|it| (it.node, it.generation) == (*node, copy.generation))
                })
        })
    }

    /// Whether the nodes store only the volume's options, while its files are on a server or device.
    pub fn is_external(&self) -> bool {
        !self.copies.is_empty() && self.copies.iter().all(|(_, copy)| copy.has_options)
    }
}

pub(crate) fn delete(
    state: &State,
    listing: &VolumeListing,
    volume: Volume,
    retention: Duration,
    now: Timestamp,
) -> Result<Change, Rejection> {
    let users = &active_users(state, &listing.name) | &non_kubernetes_users(state, &listing.name);
    if !users.is_empty() {
        return Err(Rejection::FailedPrecondition(format!(
            "volume {} is used by {}",
            listing.name,
            list(users)
        )));
    }
    let copies = listing.copies.iter().filter(|(_, copy)| copy.location != CopyLocation::Incoming);
    let stale = copies.map(|(node, copy)| {
        let existing = volume.stale.iter().find(|it| (it.node, it.generation) == (*node, copy.generation));
        let discard = retention.is_zero() || existing.is_some_and(|it| it.discard);
        let expires_at = existing.and_then(|it| it.expires_at).unwrap_or(now.after(retention));
        StaleCopy {
            node: *node,
            generation: copy.generation,
            expires_at: (!discard).then_some(expires_at),
            discard,
            must_set_aside: copy.location == CopyLocation::Active
                && !copy.has_options
                && can_set_aside(state, *node),
        }
    });
    let stale = stale.collect();
    let generation = volume.next_generation(&listing.copies, now);
    let kind = VolumeKind::Named;
    let scope = VolumeScope::Single;
    let notice = String::new();
    Ok(Volume { kind, scope, generation, notice, stale, ..volume.into_abandoned(state) }.into_change(true))
}

fn can_set_aside(state: &State, node: NodeId) -> bool {
    let node_level =
        state.node(node).map_or(level::OLDEST, |node| level::reported_by_node(&node.description));
    node_level.min(state.feature_level()) >= level::DELETED_COPIES
}

/// Notes which deleted copies the nodes have set aside. A node numbers a copy without a generation when it does so,
/// and the expiry follows that number unless another copy could be meant.
pub(super) fn record_copies_set_aside(volume: &mut Volume, copies: &NodeCopies) {
    let known: BTreeSet<_> = volume.stale.iter().map(|stale| (stale.node, stale.generation)).collect();
    for stale in volume.stale.iter_mut().filter(|stale| stale.must_set_aside) {
        let local = || copies.iter().filter(|(node, _)| *node == stale.node).map(|(_, copy)| copy);
        if local().any(|copy| copy.location == CopyLocation::Active && copy.generation == stale.generation) {
            continue;
        }
        let unknown: Vec<_> = local()
            .filter(|copy| {
                copy.location == CopyLocation::Stale && !known.contains(&(stale.node, copy.generation))
            })
            .collect();
        stale.must_set_aside = false;
        if let [renumbered] = unknown[..]
            && stale.generation == 0
            && !stale.discard
        {
            stale.generation = renumbered.generation;
        }
    }
}
