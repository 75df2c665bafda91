//! Prevents service and node requests from stranding volume data unless the user allows it.

use super::Rejection;
use crate::ids::{NodeId, ServiceId};
use crate::level;
use crate::model::{CronJob, Mount, NodeStatus, Service, Volume, VolumeKind, VolumeOrigin, VolumeScope};
use crate::reconcile::volumes::{has_work, moves, volumes_needed_on};
use crate::rules::volume_use::{
    VolumeIndex, VolumeSlot, VolumeUse, colocation_conflict, is_standalone, list, used_volume_names,
};
use crate::state::{Change, State, Transaction, VolumeUser};
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// What happens when a request would separate services from their data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataPolicy {
    /// The request is rejected.
    #[default]
    Protect,
    /// The services start with empty volumes.
    Abandon,
    /// The services wait for their data to return.
    Keep,
}

/// Returns the additional changes needed to apply the data policy to `changes`.
pub(super) fn apply_data_policy(
    state: &State,
    changes: &[Change],
    policy: DataPolicy,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    if state.feature_level() < level::VOLUME_OBJECTS {
        return Ok(Vec::new());
    }
    let mut services = BTreeSet::new();
    let mut cron_jobs = Vec::new();
    let mut extra_changes = Vec::new();
    let has_mounts = |spec: &crate::model::ServiceSpec| spec.task.mounts().next().is_some();
    for change in changes {
        match change {
            Change::CreateService(service) if has_mounts(&service.spec) => drop(services.insert(service.id)),
            Change::UpdateService { service, spec, .. }
                if has_mounts(spec) || !state.volume_map().is_empty() =>
            {
                services.insert(*service);
            }
            Change::PutCronJob { spec, job, .. } if has_mounts(job) => {
                services.insert(CronJob::new((**spec).clone(), (**job).clone()).placeholder_service().id);
                cron_jobs.push(VolumeUser::CronJob(job.name.clone()));
            }
            Change::RemoveNode { node, .. }
            | Change::SetNodeStatus { node, status: NodeStatus::Left, .. } => {
                extra_changes.extend(check_node_removal(state, *node, policy)?);
            }
            _ => {}
        }
    }
    if !services.is_empty() {
        let mut transaction = Transaction::new(state.clone(), state.applied_index() + 1, now);
        let applied = changes.iter().try_for_each(|change| transaction.apply(change));
        applied.map_err(|stale| Rejection::Conflict(stale.to_string()))?;
        let after = &transaction.state;
        let users = services.iter().copied().map(VolumeUser::Service).chain(cron_jobs);
        let volumes =
            users.flat_map(|user| used_volume_names(state, &user).chain(used_volume_names(after, &user)));
        extra_changes.extend(check_services(state, after, &services, volumes.collect(), policy)?);
    }
    Ok(extra_changes)
}

fn check_node_removal(state: &State, id: NodeId, policy: DataPolicy) -> Result<Vec<Change>, Rejection> {
    let host = state.node(id).map_or("", |node| node.hostname.as_str());
    let needed = volumes_needed_on(state, id);
    if let Some((first, _)) = needed.first().filter(|_| policy == DataPolicy::Protect) {
        let data =
            needed.iter().map(|(volume, services)| format!("{} ({})", volume.describe(), list(services)));
        let is_down = state.node(id).is_some_and(|node| node.status.is_lost());
        let fix = match first.kind.is_managed() {
            true if is_down => format!("the data can be moved only after {host} is back; "),
            true => format!("move it with `rswarm node update --availability drain --move-volumes {host}`; "),
            false => String::new(),
        };
        return Err(Rejection::FailedPrecondition(format!(
            "node {host} has data that services need: {}\nhelp: {fix}--force starts them with empty volumes, and \
             --force --keep-volumes lets them wait until the machine joins again{}",
            list(data),
            state.restore_hint(&first.name)
        )));
    }
    if policy == DataPolicy::Protect {
        crate::reconcile::backups::protection::check_node_removal(state, id)?;
    }
    let index = VolumeIndex::new(state);
    let node_volumes = state.cluster_volumes().filter(|volume| volume.single_scope_home_node() == Some(id));
    let changes = node_volumes.map(|volume| {
        let (volume, mut users) = (Volume::clone(volume), index.users(&volume.name).peekable());
        let is_used = users.peek().is_some();
        let is_needed = needed.iter().any(|(needed, _)| needed.name == volume.name);
        let fails_over = is_used && users.all(|(unit, used)| !used.is_writable || unit.fails_over());
        let notice = match is_needed || is_used && volume.kind == VolumeKind::Named {
            true if crate::model::Upload::is_volume(&volume.name) => {
                format!("was abandoned with node {host}, and its services start with only the uploaded files")
            }
            true => format!("was abandoned with node {host}, and its services start empty"),
            false => volume.notice.clone(),
        };
        match policy {
            _ if policy == DataPolicy::Abandon || policy == DataPolicy::Protect && fails_over => {
                Volume { notice, ..volume.into_abandoned(state) }.into_change(true)
            }
            _ if !is_used && !volume.kind.is_managed() => volume.removal_change(),
            _ => volume.into_lost(state).into_change(false),
        }
    });
    Ok(changes.collect())
}

fn check_services(
    before: &State,
    after: &State,
    services: &BTreeSet<ServiceId>,
    volumes: BTreeSet<String>,
    policy: DataPolicy,
) -> Result<Vec<Change>, Rejection> {
    for service in services.iter().filter_map(|id| after.service(*id)) {
        check_drivers(before, service)?;
    }
    let previous_index = VolumeIndex::around(before, volumes.clone());
    let index = VolumeIndex::around(after, volumes);
    let mut checked = BTreeSet::new();
    let mut abandoned = BTreeMap::new();
    for unit in index.slots.iter().filter(|unit| services.contains(&unit.service.id) && unit.is_active()) {
        let previous =
            previous_index.slots.iter().find(|it| (it.service.id, it.slot) == (unit.service.id, unit.slot));
        if let Some(reason) = volume_claim_conflict(after, &index, unit)
            && previous
                .is_none_or(|previous| volume_claim_conflict(before, &previous_index, previous).is_none())
        {
            return Err(Rejection::FailedPrecondition(reason));
        }
        for used in unit.volume_uses.iter().filter(|used| used.in_placement_group) {
            // `service create` may reuse a name on another node, which only causes a warning.
            let is_lenient =
                previous.is_none() && unit.service.declaration.is_none() && unit.service.run_of.is_none();
            let split = placement_conflict(after, &index, used);
            if let Some(reason) = split.as_ref().filter(|_| !is_lenient && checked.insert(&used.name)) {
                let was_split =
                    placement_conflict(before, &previous_index, used).is_some() || is_per_node(before, used);
                if used.kind != VolumeKind::HostPath && !was_split {
                    return Err(Rejection::FailedPrecondition(format!(
                        "the services that share volume {} must run on one node, but {reason}\nhelp: if each node is \
                         meant to have its own copy, declare that with `x-scope: node` or `scope=node`",
                        used.name
                    )));
                }
            }
            let stranded = find_stranded_volume(after, unit, previous, used, policy)
                .filter(|_| split.is_none() || previous.is_some());
            if let Some((volume, message)) = stranded {
                if policy != DataPolicy::Abandon {
                    return Err(Rejection::FailedPrecondition(message));
                }
                if volume.scope == VolumeScope::Single {
                    abandoned
                        .insert(&used.name, Volume::clone(volume).into_abandoned(after).into_change(true));
                }
            }
        }
    }
    Ok(abandoned.into_values().collect())
}

/// Returns an error message if a workload from a Kubernetes manifest would move a volume away from another service.
/// Kubernetes schedules a pod where its claims are, so the author does not expect to interrupt other users of the
/// volume.
fn volume_claim_conflict(state: &State, index: &VolumeIndex, unit: &VolumeSlot) -> Option<String> {
    unit.service.declaration.as_ref().filter(|it| it.source_kind().is_kubernetes())?;
    let homes = unit.volume_uses.iter().filter(|used| used.in_placement_group && used.kind.is_managed());
    let homes = Vec::from_iter(homes.filter_map(|used| {
        Some((&used.name, state.node(state.volume(&used.name)?.single_scope_home_node()?)?))
    }));
    homes.iter().find_map(|(volume, home)| {
        let reason = match homes.iter().find(|(_, other)| other.id != home.id) {
            Some((second, other)) => format!("also needs volume {second} on {}", other.hostname),
            None if !unit.allows_node(home) => "selects other nodes".into(),
            None => return None,
        };
        let (user, _) = index.users(volume).find(|(other, used)| {
            other.service.workload_name() != unit.service.workload_name()
                && used.in_placement_group
                && other.allows_node(home)
                && !other.tasks.is_empty()
                && has_work(state, &other.service)
        })?;
        Some(format!(
            "{} uses volume {volume} on {}, but {} {reason}\nhelp: pods that share a claim run on one node; \
             `rswarm volume move {volume} --to NODE` moves it and restarts them",
            user.service.workload_name(),
            home.hostname,
            unit.service.workload_name()
        ))
    })
}

/// Returns the reason, if any, why the services that share a volume cannot run on the same node.
fn placement_conflict(state: &State, index: &VolumeIndex, used: &VolumeUse) -> Option<String> {
    let is_shared = |name: &str| {
        index.users(name).any(|(_, it)| it.is_writable) && !index.users(name).any(|(_, it)| it.per_node)
    };
    let links = |other: &VolumeUse| {
        other.kind != VolumeKind::HostPath && is_shared(&other.name) && !is_per_node(state, other)
    };
    let (mut units, _) = is_shared(&used.name).then(|| index.placement_group_by(&used.name, links))?;
    units.retain(|unit| !is_standalone(&unit.service));
    colocation_conflict(state, &units)
}

fn is_per_node(state: &State, used: &VolumeUse) -> bool {
    state.volume(&used.name).is_some_and(|volume| volume.scope == VolumeScope::Node)
}

/// Finds a volume that is stuck on a node that the slot's new placement constraints exclude, and returns it with an
/// error message.
fn find_stranded_volume<'a>(
    state: &'a State,
    unit: &VolumeSlot,
    previous: Option<&VolumeSlot>,
    used: &VolumeUse,
    policy: DataPolicy,
) -> Option<(&'a Volume, String)> {
    let volume =
        state.volume(&used.name).filter(|volume| used.is_writable && volume.scope != VolumeScope::Shared)?;
    let home = match volume.scope {
        VolumeScope::Single => {
            volume.home.filter(|_| volume.kind.is_managed() || volume.origin == VolumeOrigin::Stored)
        }
        _ => previous?.tasks.iter().rev().find(|task| crate::rules::volume_use::has_run(task))?.node,
    };
    let home = state.node(home?)?;
    let is_new = previous.is_none_or(|previous| previous.allows_node(home));
    let is_manually_created =
        state.reported_copies(home.id).iter().any(|copy| copy.name == used.name && copy.has_options);
    if unit.allows_node(home)
        || !is_new
        || unit.fails_over()
        || is_standalone(&unit.service)
        || is_manually_created && volume.kind.is_managed()
    {
        return None;
    }
    // Abandon a movable volume on a lost node only on request. By default, the task waits until the node is back and
    // the volume can move.
    let is_abandoned = policy == DataPolicy::Abandon && home.status.is_lost();
    let why = moves::immovable_reason(state, volume).or_else(|| is_abandoned.then(String::new))?;
    let name = &unit.service.spec.name;
    let flag = if previous.is_some() && unit.service.run_of.is_none() || unit.service.declaration.is_some() {
        "--abandon-data".to_owned()
    } else {
        format!("`rswarm volume reset {}`", volume.name)
    };
    let message = format!(
        "the constraints of {name} exclude {}, which has its data: {why}\nhelp: {flag} lets it start elsewhere without \
         that data",
        home.hostname
    );
    Some((volume, message))
}

/// Checks that no volume changes between the node's own storage and a mounted file system, which would hide its files.
fn check_drivers(state: &State, service: &Service) -> Result<(), Rejection> {
    let is_mounted = |mount: &Mount| match mount {
        Mount::Volume { source, spec, .. } if !source.is_empty() => {
            Some((source.clone(), !spec.options.is_empty()))
        }
        _ => None,
    };
    let Some(previous) = state.service(service.id) else { return Ok(()) };
    let before: BTreeMap<String, bool> = previous.spec.task.mounts().filter_map(is_mounted).collect();
    let is_manually_created = |name: &str| {
        state.volume_reports().flat_map(|it| &it.copies).any(|it| it.name == name && it.has_options)
    };
    let mut switched = service.spec.task.mounts().filter_map(is_mounted);
    match switched.find(|(name, mounted)| {
        before
            .get(name)
            .is_some_and(|was_mounted| was_mounted != mounted && (*was_mounted || !is_manually_created(name)))
    }) {
        Some((name, _)) => Err(Rejection::FailedPrecondition(format!(
            "volume {name} of {} cannot change between local storage and a mounted file system; give the new volume \
             another name",
            service.spec.name
        ))),
        None => Ok(()),
    }
}
