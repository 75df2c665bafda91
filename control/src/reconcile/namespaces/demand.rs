//! Computes a namespace's quota usage from the resources that its specs request.

use super::find_namespace;
use crate::model::QuotaResource::{self, Ports, Secrets, Services, VolumeBytes, Volumes};
use crate::model::{
    FileObjectKind, Mode, Mount, Namespace, Service, Slot, VolumeKind, is_generated_volume_name, local_name,
    namespace_of,
};
use crate::reconcile::orchestrator::{
    completed_slot_count, desired_task_count, open_slots, will_not_restart,
};
use crate::reconcile::quota::{Amounts, absent_slot_count};
use crate::rejection::Rejection;
use crate::rules::template::Placeholders;
use crate::state::{Change, State};
use std::collections::{BTreeMap, BTreeSet};

/// The number of volumes beyond which counting stops, so that a huge spec cannot stall admission.
const COUNTED_VOLUMES_MAX: usize = 100_000;

/// The amount of each resource that counts toward a namespace's quotas.
pub fn demand(state: &State, namespace: &str) -> Amounts {
    let is_own = |name: &str| namespace_of(name) == namespace;
    let mut total = Amounts::default();
    for service in state.services().filter(|it| is_own(&it.spec.name) && !it.is_finished_run()) {
        let pending = with_pending_spec(service).map(|it| service_demand(state, &it));
        total = total.plus(service_demand(state, service).max(pending.unwrap_or_default()));
    }
    total[Services] += state.cron_jobs().filter(|it| is_own(&it.name)).count() as u64;
    total[Secrets] =
        state.file_objects_by_kind(FileObjectKind::Secret).filter(|it| is_own(&it.name)).count() as u64;
    total[Volumes] =
        volume_names(state, namespace).iter().filter(|it| !is_generated_volume_name(local_name(it))).count()
            as u64;
    total[VolumeBytes] = state.namespace(namespace).map_or(0, |it| it.volume_bytes);
    total
}

/// Checks that the namespace's quotas allow a node to create the volume `name`. `local` lists the node's volumes, which
/// it may not have reported yet.
pub fn check_new_volume(state: &State, name: &str, local: &[String]) -> Result<(), Rejection> {
    let namespace = find_namespace(state, namespace_of(name))?;
    if namespace.quota.is_empty() {
        return Ok(());
    }
    // If `name` looks generated, count anonymous volumes too, so that a client cannot evade the quota by choosing such
    // a name.
    let mut names = volume_names(state, &namespace.name);
    names.extend(local.iter().filter(|it| namespace_of(it) == namespace.name).cloned());
    if !is_generated_volume_name(local_name(name)) {
        names.retain(|it| !is_generated_volume_name(local_name(it)));
    }
    check_growth(&namespace, Volumes, names.len() as u64, u64::from(!names.contains(name)))
}

/// Returns a change that records a namespace's measured volume size, if the size has crossed the quota in either
/// direction. An incomplete measurement is only a lower bound.
pub fn record_volume_bytes(namespace: &Namespace, volume_bytes: u64, is_complete: bool) -> Option<Change> {
    let limit = namespace.limit(VolumeBytes)?;
    let is_full = volume_bytes >= limit;
    (is_full != (namespace.volume_bytes >= limit) && (is_full || is_complete)).then(|| Change::SetNamespace {
        name: namespace.name.clone(),
        version: namespace.version,
        namespace: Some(Box::new(Namespace { volume_bytes, ..namespace.clone() })),
    })
}

/// Describes the quotas that a namespace exceeds.
pub(crate) fn exhausted_quotas(state: &State, namespace: &Namespace) -> Vec<String> {
    let used = if namespace.quota.is_empty() { Amounts::default() } else { demand(state, &namespace.name) };
    let describe = |resource: &QuotaResource| {
        let limit = namespace.limit(*resource).filter(|limit| used[*resource] > *limit)?;
        Some(format!("{resource} {} of {}", resource.format(used[*resource]), resource.format(limit)))
    };
    QuotaResource::ALL.iter().filter_map(describe).collect()
}

/// The volumes that a namespace has, or that its services and cron jobs will create.
pub(crate) fn volume_names(state: &State, namespace: &str) -> BTreeSet<String> {
    let is_own = |name: &str| namespace_of(name) == namespace;
    let recorded =
        state.cluster_volumes().filter(|it| it.kind != VolumeKind::HostPath).map(|it| it.name.clone());
    let copies = state.nodes().flat_map(|node| state.copies_on(node.id)).map(|copy| copy.name);
    let mut names: BTreeSet<String> = recorded.chain(copies).filter(|name| is_own(name)).collect();
    for service in state.services().filter(|it| is_own(&it.spec.name) && it.run_of.is_none()) {
        add_mounted_volumes(service, &mut names);
        with_pending_spec(service).iter().for_each(|pending| add_mounted_volumes(pending, &mut names));
    }
    for job in state.cron_jobs().filter(|it| is_own(&it.name)) {
        add_mounted_volumes(&job.placeholder_service(), &mut names);
    }
    names
}

/// Rejects growth beyond a quota. Returns whether anything grows in a namespace that has quotas.
pub(crate) fn check_quotas(before: &State, after: &State, namespace: &Namespace) -> Result<bool, Rejection> {
    if namespace.quota.is_empty() {
        return Ok(false);
    }
    let [used, requested] = [before, after].map(|state| demand(state, &namespace.name));
    for &resource in QuotaResource::ALL {
        check_growth(
            namespace,
            resource,
            used[resource],
            requested[resource].saturating_sub(used[resource]),
        )?;
    }
    Ok(used.max(requested) != used)
}

fn check_growth(
    namespace: &Namespace,
    resource: QuotaResource,
    used: u64,
    additional: u64,
) -> Result<(), Rejection> {
    let reject = |resource: QuotaResource, used, limit, needed: String| {
        let name = &namespace.name;
        let remedy = if namespace.declared_limits.get(resource.word()) == Some(&limit) {
            format!("raise the ResourceQuota that sets it; `kubectl get quota -n {name}` shows which")
        } else {
            format!("run `rswarm namespace update {name} --quota {resource}=…`")
        };
        let used = resource.format(used);
        let limit = resource.format(limit);
        Err(Rejection::FailedPrecondition(format!(
            "{resource} quota of namespace {name} exceeded: {used} of {limit} used, and the request needs {needed}\n\
             help: free some, or have a cluster admin {remedy}"
        )))
    };
    match (namespace.limit(resource), namespace.limit(VolumeBytes)) {
        _ if additional == 0 => Ok(()),
        (Some(limit), _) if used.saturating_add(additional) > limit => {
            reject(resource, used, limit, format!("{} more", resource.format(additional)))
        }
        (_, Some(limit)) if resource == Volumes && namespace.volume_bytes >= limit => {
            reject(VolumeBytes, namespace.volume_bytes, limit, "a new volume".into())
        }
        _ => Ok(()),
    }
}

/// A service's quota usage. If a slot has an outdated task that needs more resources than the current spec, the larger
/// amount is counted, because the update may never replace it.
fn service_demand(state: &State, service: &Service) -> Amounts {
    let count = desired_task_count(state, service) as usize + absent_slot_count(state, service);
    let count = match service.spec.mode {
        // Job slots that have failed permanently use no quota.
        Mode::ReplicatedJob { .. } if count > 0 => {
            let slots = open_slots(state, service.id);
            let failed = slots.values().filter(|tasks| will_not_restart(service, tasks)).count();
            let remaining = service
                .spec
                .mode
                .replicas()
                .unwrap_or(0)
                .saturating_sub(completed_slot_count(state, service));
            count.min((remaining as usize).saturating_sub(failed))
        }
        _ => count,
    };
    let cost = Amounts::of_task(&service.spec.task);
    let mut outdated: BTreeMap<Slot, Amounts> = BTreeMap::new();
    for task in state.tasks_of(service.id).filter(|it| it.spec_version != service.spec_version) {
        if task.is_live() && task.is_wanted() && !service.spec.mode.is_job() {
            let largest = outdated.entry(task.slot).or_insert(cost);
            *largest = largest.max(Amounts::of_task(&task.spec));
        }
    }
    let current = cost.times(count.saturating_sub(outdated.len()) as u64);
    let mut total = outdated.into_values().take(count).fold(current, Amounts::plus);
    total[Services] = u64::from(service.run_of.is_none());
    total[Ports] = service.spec.endpoint.ports.len() as u64;
    total
}

/// The service as it will be once its pending spec is current.
fn with_pending_spec(service: &Service) -> Option<Service> {
    let spec = service.pending.as_ref()?.spec.clone();
    let spec_version = service.spec_version + u64::from(spec.task != service.spec.task);
    Some(Service { spec, spec_version, expired_at: None, ..service.clone() })
}

fn add_mounted_volumes(service: &Service, names: &mut BTreeSet<String>) {
    for mount in service.spec.task.mounts() {
        let Mount::Volume { source, .. } = mount else { continue };
        let slots = match service.effective_mode().replicas() {
            _ if source.is_empty() || has_unbounded_volume_count(source, service.spec.mode.is_global()) => 0,
            Some(replicas) if source.contains(".Task.Slot") => replicas.max(service.is_idle().into()),
            _ => 1,
        };
        let slots = service.spec.slot_numbers(slots).take(COUNTED_VOLUMES_MAX.saturating_sub(names.len()));
        names.extend(slots.map(|slot| Placeholders::for_slot(service, Slot::Replica(slot)).expand(source)));
    }
}

/// Whether a mount's source is a template that expands to an unpredictable number of volumes, such as one per node or
/// task.
pub(super) fn has_unbounded_volume_count(source: &str, is_global: bool) -> bool {
    let varies = [".Node.", ".Task.ID", ".Task.Name"].iter().any(|it| source.contains(it));
    source.contains("{{") && (varies || is_global && source.contains(".Task.Slot"))
}
