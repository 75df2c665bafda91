//! Finds the copy of a volume that a backup reads, and the service that runs its hooks.

use super::destination::check_version;
use crate::model::{
    BackupPolicy, BackupSpec, CopyLocation, Mount, Node, NodeStatus, Service, VolumeKind, VolumeOrigin,
    VolumeScope,
};
use crate::rules::volume_use::{VolumeIndex, is_standalone, list};
use crate::state::State;
use crate::util::spelling::{sanitize_for_display, typo_hint};
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Why a run cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// A temporary condition that clears by itself, so the backup waits.
    #[error("{0}")]
    Busy(String),
    /// A condition that makes a scheduled backup fail instead of wait.
    #[error("{0}")]
    Failed(String),
}

/// The service that runs a volume's hooks and verifies its backups; `None` if none writes to the volume.
///
/// # Errors
/// If the policy names a service that does not use the volume, or names none of several writers.
pub fn hook_service(state: &State, volume: &str, spec: &BackupSpec) -> Result<Option<Arc<Service>>, String> {
    let index = VolumeIndex::new(state);
    if !spec.service.is_empty() {
        let mut users = index.services(volume);
        users.retain(|name| state.service_by_name(name).is_some());
        if !users.contains(spec.service.as_str()) {
            let name = sanitize_for_display(&spec.service);
            let hint = typo_hint(&spec.service, users);
            return Err(format!("no service named {name} uses volume {volume}{hint}"));
        }
        return Ok(state.service_by_name(&spec.service).cloned());
    }
    let writers = index.users(volume).filter(|(_, used)| used.is_writable).map(|(unit, _)| &unit.service);
    let writers = writers.filter(|service| service.run_of.is_none());
    let mut writers: BTreeMap<_, _> = writers.map(|service| (&service.spec.name, service)).collect();
    // Prefer long-running services, so that a migration job or a debugging shell does not make the choice ambiguous.
    let rank = |service: &Service| (service.spec.mode.is_job(), is_standalone(service));
    let best = writers.values().map(|service| rank(service)).min();
    writers.retain(|_, service| Some(rank(service)) == best);
    if writers.len() > 1 {
        return Err(format!(
            "{} write to volume {volume}; choose one with `rswarm volume backup set {volume} --service NAME`, or with \
             `service` in x-backup",
            list(writers.keys())
        ));
    }
    Ok(writers.into_values().next().cloned())
}

/// The volumes that a service writes to, and that could have a backup policy but have none.
pub fn unprotected_volumes(state: &State) -> Vec<String> {
    let index = VolumeIndex::new(state);
    let is_unprotected = |name: &&String| {
        state.backup_policy(name).is_none()
            && crate::rules::volume_copies::scratch_owner(name).is_none()
            && index.users(name).any(|(_, used)| used.is_writable && used.kind == VolumeKind::Named)
            && check_supported(state, &index, name).is_ok()
    };
    index.used_volumes().filter(is_unprotected).cloned().collect()
}

/// Checks that rswarm owns a volume's files, and that all its users share one copy.
pub(crate) fn check_supported(state: &State, index: &VolumeIndex, name: &str) -> Result<(), String> {
    let has_options = |mount: &Mount| matches!(mount, Mount::Volume { source, spec, .. } if source == name && !spec.options.is_empty());
    let active = || index.copies(name).iter().filter(|(_, copy)| copy.location == CopyLocation::Active);
    if active().any(|(_, copy)| copy.has_options)
        || index.users(name).any(|(_, used)| !used.kind.is_managed())
        || state.services().any(|service| service.spec.task.mounts().any(has_options))
    {
        return Err(format!(
            "volume {name} has driver options that put its files on a device, in a host directory or on a server; back \
             them up there"
        ));
    }
    if let Some((unit, _)) = index.users(name).find(|(_, used)| used.per_node) {
        return Err(format!(
            "volume {name} has no single current copy to back up: {} uses a copy on each of its nodes",
            unit.service.spec.name
        ));
    }
    Ok(())
}

/// The node and generation of a volume's current copy, or of its only copy if no service has written to it.
pub(super) fn current_copy<'a>(state: &'a State, name: &str) -> Result<(&'a Arc<Node>, u64), String> {
    if let Some(volume) = state.volume(name).filter(|volume| volume.scope == VolumeScope::Single) {
        let home = volume.home.and_then(|home| state.node(home));
        return home.map(|home| (home, volume.generation)).ok_or_else(|| volume.describe_missing_home(state));
    }
    let copy = only_copy(state, &VolumeIndex::new(state), name)?;
    copy.ok_or_else(|| format!("no node has volume {name}{}", state.restore_hint(name)))
}

/// Why no backup of a volume can run until a user acts, whatever the state of its node.
pub(crate) fn lasting_obstacle(state: &State, index: &VolumeIndex, name: &str) -> Option<String> {
    let has_home = state.volume(name).is_some_and(|volume| volume.scope == VolumeScope::Single);
    let ambiguity = || only_copy(state, index, name).err().filter(|_| !has_home);
    check_supported(state, index, name).err().or_else(ambiguity)
}

/// The policies as users see them: a [lasting obstacle](lasting_obstacle) counts as a failed check.
pub fn listed_policies(state: &State) -> Vec<BackupPolicy> {
    let index = LazyCell::new(|| VolumeIndex::new(state));
    let policies = state.backup_policies().filter(|policy| !policy.is_template());
    let listed = policies.map(|policy| {
        let mut listed = BackupPolicy::clone(policy);
        if !policy.volume.is_empty()
            && let Some(obstacle) = lasting_obstacle(state, &index, &policy.volume)
        {
            listed.check_error = obstacle;
        }
        listed
    });
    listed.collect()
}

/// The node and generation of a volume without a home; an error if several nodes have data.
fn only_copy<'a>(
    state: &'a State,
    index: &VolumeIndex,
    name: &str,
) -> Result<Option<(&'a Arc<Node>, u64)>, String> {
    let mut copies: Vec<_> =
        index.copies(name).iter().filter(|(_, it)| it.location == CopyLocation::Active).collect();
    if copies.iter().any(|(_, copy)| !copy.empty) {
        copies.retain(|(_, copy)| !copy.empty);
    }
    let copies: Vec<_> =
        copies.iter().filter_map(|(node, it)| Some((state.node(*node)?, it.generation))).collect();
    match copies[..] {
        [] => Ok(None),
        [only] => Ok(Some(only)),
        _ => Err(format!(
            "volume {name} has copies on {}; choose one with `rswarm volume adopt {name} --node NODE`",
            list(copies.iter().map(|(node, _)| &node.hostname))
        )),
    }
}

/// The [current copy](current_copy) of a volume, if it can be backed up now.
pub(super) fn readable_copy<'a>(
    state: &'a State,
    index: &VolumeIndex,
    name: &str,
) -> Result<(&'a Arc<Node>, u64), StartError> {
    use StartError::{Busy, Failed};
    check_supported(state, index, name).map_err(Failed)?;
    let volume = state.volume(name);
    // Do not back up a volume that was restarted empty, or `latest` would be an empty snapshot just when the data is
    // needed.
    if let Some(notice) = volume.map(|volume| &volume.notice).filter(|notice| !notice.is_empty()) {
        return Err(Failed(format!(
            "volume {name} {notice}; `rswarm volume dismiss {name}` allows backups of its new contents{}",
            state.restore_hint(name)
        )));
    }
    let (node, generation) = current_copy(state, name).map_err(Failed)?;
    check_version(node).map_err(Failed)?;
    let host = &node.hostname;
    let has_copy =
        index.copies(name).iter().any(|(on, it)| *on == node.id && it.location == CopyLocation::Active);
    if node.status.is_lost() {
        Err(Failed(format!("volume {name} is on {host}, which is down")))
    } else if node.status != NodeStatus::Ready {
        Err(Busy(format!("volume {name} is on {host}, which is not responding")))
    } else if volume.is_some_and(|volume| volume.transfer.is_some()) {
        Err(Busy(format!("volume {name} is being moved")))
    } else if volume.is_some_and(|it| it.scope == VolumeScope::Single && it.origin != VolumeOrigin::Stored) {
        Err(Busy(format!("{host} is still setting up volume {name}")))
    } else if !has_copy {
        Err(Failed(format!("volume {name} is missing on {host}{}", state.restore_hint(name))))
    } else {
        Ok((node, generation))
    }
}
