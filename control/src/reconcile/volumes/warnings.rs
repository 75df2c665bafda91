//! Warnings about data that the tasks of a service will not find, or will not keep.

use crate::ids::ServiceId;
use crate::level;
use crate::model::{
    CopyLocation, Mode, Mount, NodeStatus, Service, ServiceSpec, Slot, VolumeKind, VolumeOrigin, VolumeScope,
    VolumeState,
};
use crate::reconcile::scheduler::{VolumeAffinity, satisfies_constraints, volume_affinities};
use crate::rules::template::Placeholders;
use crate::rules::volume_use::{self, VolumeIndex, VolumeSlot, VolumeUse, colocation_conflict, list};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Limits for warnings: the maximum number of slots to check, and of volumes to name.
const SLOTS_MAX: u32 = 100;
const WARNINGS_MAX: usize = 5;

/// Warns about volume data that a service's tasks cannot reach, now or at all, because it is on nodes that are down or
/// that the service cannot use. Warnings that already applied to the previous spec, `before`, are omitted.
pub fn missing_data_warnings(state: &State, spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Vec<String> {
    if state.feature_level() >= level::VOLUME_OBJECTS && tracks_current_copies(spec) {
        return Vec::new();
    }
    let existing = before.map(|before| unreachable_volumes(state, before)).unwrap_or_default();
    unreachable_volumes(state, spec)
        .into_iter()
        .filter(|volume| !existing.contains(volume))
        .take(WARNINGS_MAX)
        .collect()
}

/// Warnings about the volumes and host paths of a service as it is now.
pub(crate) fn volume_warnings(state: &State, id: ServiceId) -> Vec<String> {
    let Some(service) = state.service(id).filter(|_| state.feature_level() >= level::VOLUME_OBJECTS) else {
        return Vec::new();
    };
    let mut warnings = anonymous_volume_warnings(state, service);
    warnings.extend(parent_mount_warning(state, service));
    if service.spec.task.mounts().next().is_some() {
        let index = VolumeIndex::new(state);
        let units = index.slots.iter().filter(|unit| unit.service.id == id && unit.is_active());
        for unit in units.take(SLOTS_MAX as usize) {
            warnings.extend(
                unit.volume_uses.iter().filter_map(|used| volume_use_warning(state, &index, unit, used)),
            );
        }
    }
    let mut seen = BTreeSet::new();
    warnings.into_iter().filter(|warning| seen.insert(warning.clone())).take(WARNINGS_MAX).collect()
}

/// Warns about a service that mounts a parent directory of another service's host path. The two are not co-located,
/// because the directory may contain the host paths of several services.
fn parent_mount_warning(state: &State, service: &Service) -> Option<String> {
    let owner = &service.declaration.as_ref()?.owner;
    if service.spec.mode.is_global() || !service.spec.task.placement.constraints.is_empty() {
        return None;
    }
    state.nodes().nth(1)?;
    let mut sources = service.spec.task.mounts().filter_map(|mount| match mount {
        Mount::Bind { source, scope: VolumeScope::Auto, .. } if source != "/" => Some(Path::new(source)),
        Mount::Bind { .. } | Mount::Volume { .. } | Mount::Tmpfs { .. } => None,
    });
    sources.find_map(|outer| {
        let is_sibling = |other: &Service| other.id != service.id && other.declaration.as_ref().is_some_and(|it| it.is_owned_by(owner));
        state.services().filter(|other| is_sibling(other)).find_map(|other| {
            let mut paths = other.spec.task.mounts().filter_map(Mount::writable_data_path);
            let inner = paths.find(|inner| Path::new(inner).starts_with(outer) && Path::new(inner) != outer)?;
            let name = &service.spec.name;
            let writer = &other.spec.name;
            Some(format!(
                "{name} mounts {}, but may run on a different node from {writer}, which writes to {inner}; mount that same path, \
                 or constrain both to one node",
                outer.display()
            ))
        })
    })
}

/// Returns warnings about anonymous volumes whose data is lost whenever a task is replaced.
fn anonymous_volume_warnings(state: &State, service: &Service) -> Vec<String> {
    if volume_use::anonymous_prefix(service, Slot::Replica(1)).is_some() || volume_use::is_standalone(service)
    {
        return Vec::new();
    }
    let is_anonymous = |mount: &&Mount| matches!(mount, Mount::Volume { source, spec, upload: None, .. } if source.is_empty() && spec.options.is_empty());
    let name = &service.spec.name;
    let targets = service.spec.task.mounts().filter(is_anonymous).map(Mount::target);
    let mut warnings: Vec<String> = targets
        .map(|target| {
            format!(
                "{name} loses the files in {target} whenever a task is replaced; name the volume to keep them"
            )
        })
        .collect();
    if state.volumes_with_prefix(&format!("{:016x}", service.id.0)).next().is_some() {
        warnings.push(format!(
            "only `rswarm up` keeps anonymous volumes: the next task of {name} gets empty ones"
        ));
    }
    warnings
}

fn volume_use_warning(
    state: &State,
    index: &VolumeIndex,
    unit: &VolumeSlot,
    used: &VolumeUse,
) -> Option<String> {
    let service = &unit.service.spec.name;
    let name = &used.name;
    let volume = state.volume(name);
    if !used.in_placement_group {
        let is_declared = unit.service.spec.task.mounts().any(|mount| mount.scope() == VolumeScope::Node);
        let has_single_writer =
            index.users(name).any(|(_, other)| other.in_placement_group && other.is_writable);
        let is_single = volume.is_some_and(|volume| volume.scope == VolumeScope::Single);
        let is_replicated = !unit.service.spec.mode.is_global();
        return (!is_declared && (has_single_writer || is_single || used.is_writable && is_replicated))
            .then(|| format!("tasks of {service} on different nodes see different files in volume {name}"));
    }
    let (members, _) = index.placement_group_by(name, |_| false);
    if let Some(conflict) = colocation_conflict(state, &members) {
        return Some(format!("{conflict}, so they see different files in {}", used.source));
    }
    let volume = volume.filter(|volume| volume.scope == VolumeScope::Single);
    let copies = index.copies(name);
    if volume.is_some_and(|volume| matches!(volume.origin, VolumeOrigin::Unstamped | VolumeOrigin::Empty))
        && !copies.is_empty()
        && copies.iter().all(|(_, copy)| copy.location == CopyLocation::Stale)
    {
        return Some(format!(
            "{service} starts with an empty volume {name}; `rswarm volume adopt {name} --node NODE` uses one of its \
             stale copies instead"
        ));
    }
    let Some(volume) = volume.filter(|volume| volume.state != VolumeState::Unplaced) else {
        let compose = unit.service.declaration.as_ref().and_then(|declaration| declaration.compose.as_ref());
        let creates = used.kind == VolumeKind::HostPath && compose?.create_paths.contains(&used.source);
        return (creates && unit.tasks.is_empty()).then(|| {
            format!(
                "{service} stays on the first node that runs it, where {} is created if it is missing; if all nodes \
                 share that path, declare it with `x-scope: shared`",
                used.source
            )
        });
    };
    let Some(home) = volume.home.and_then(|home| state.node(home)) else {
        return Some(format!("{service} waits, because {}", volume.describe_missing_home(state)));
    };
    let what = volume.describe();
    let host = &home.hostname;
    if home.status.is_lost() && !unit.fails_over() {
        return Some(format!("{what} is on {host}, which is down: {service} waits for it"));
    }
    let is_moved =
        !unit.allows_node(home) && !volume_use::is_standalone(&unit.service) && volume.kind.is_managed();
    is_moved.then(|| {
        let services = list(index.services(name));
        format!("the constraints of {service} exclude {host}, so {what} moves to another node, and {services} with it")
    })
}

/// Whether the cluster keeps track of the current copy of each of a service's volumes.
fn tracks_current_copies(spec: &ServiceSpec) -> bool {
    let is_alone = spec.mode.is_job() || spec.mode.replicas().is_some_and(|replicas| replicas <= 1);
    volume_affinities(&spec.task).all(|(source, claim)| {
        !source.contains(".Node.") && (is_alone || claim == VolumeAffinity::ExclusiveWrite)
    })
}

fn unreachable_volumes(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let slots = match spec.mode {
        Mode::Replicated { replicas } => spec.slot_numbers(replicas.min(SLOTS_MAX)),
        Mode::ReplicatedJob { completions, .. } => spec.slot_numbers(completions.min(SLOTS_MAX)),
        Mode::Global | Mode::GlobalJob { .. } => return Vec::new(),
    };
    let is_alone = slots.len() == 1;
    let must_wait = |claim| match claim {
        VolumeAffinity::ExclusiveWrite => spec.task.is_pinned_to_data(),
        VolumeAffinity::SharedWrite => spec.task.is_pinned_to_data() && is_alone,
        VolumeAffinity::ReadOnly => false,
    };
    let sources: BTreeSet<(&str, VolumeAffinity)> = volume_affinities(&spec.task).collect();
    let mut volumes: BTreeMap<String, CopyHosts<'_>> = BTreeMap::new();
    for (node, names) in state.volumes() {
        let Some(node) = state.node(node).filter(|node| node.status != NodeStatus::Left) else { continue };
        let id = node.id.to_string();
        for slot in slots.clone().map(Slot::Replica) {
            let placeholders = Placeholders::for_planned_service(&spec.name, slot, &id, &node.hostname);
            let expanded = sources.iter().map(|(source, claim)| (placeholders.expand(source), *claim));
            for (name, claim) in expanded.filter(|(name, _)| names.contains(name)) {
                let holders = volumes.entry(name).or_default();
                if satisfies_constraints(&spec.task.placement, node) {
                    holders.allowed.insert(&node.hostname)
                } else {
                    holders.excluded.insert(&node.hostname)
                };
                holders.is_available |=
                    holders.allowed.contains(node.hostname.as_str()) && !node.status.is_lost();
                holders.is_waited_for |= must_wait(claim);
            }
            if !sources.iter().any(|(source, _)| source.contains("{{")) {
                break;
            }
        }
    }
    let missed = volumes.into_iter().filter(|(_, holders)| !holders.is_available);
    let messages = missed.map(|(volume, holders)| {
        let CopyHosts { allowed, excluded, is_waited_for, .. } = holders;
        let list = |nodes: BTreeSet<&str>| nodes.into_iter().collect::<Vec<_>>().join(", ");
        let name = &spec.name;
        match (allowed.is_empty(), is_waited_for) {
            (true, _) => format!(
                "there are files in volume {volume} on {}, which its constraints exclude: {name} starts with an empty one",
                list(excluded)
            ),
            (false, true) => {
                format!("the files of volume {volume} are on {}, which is down: {name} waits for it", list(allowed))
            }
            (false, false) => format!(
                "there are files in volume {volume} on {}, which is down: {name} starts with an empty one",
                list(allowed)
            ),
        }
    });
    messages.collect()
}

/// The nodes that have a volume, by hostname.
#[derive(Default)]
struct CopyHosts<'a> {
    /// The nodes with a copy of the volume that meet the service's placement constraints.
    allowed: BTreeSet<&'a str>,
    excluded: BTreeSet<&'a str>,
    /// Whether at least one node in `allowed` is still up.
    is_available: bool,
    /// Whether the service waits for a node with the volume, instead of starting with an empty one.
    is_waited_for: bool,
}
