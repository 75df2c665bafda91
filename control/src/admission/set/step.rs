//! Admits a single object of an apply set.

use super::super::{
    Rejection, RequestOptions, RequestResult, attachment, backup, file_object, network, service, uploads,
    validate,
};
use super::adoption::AdoptedObject;
use super::declaration::{
    check_ownership, compose_project, keep_kind_of_origin, new_declaration, renews_anonymous_volumes,
};
use super::fields::three_way_merge;
use super::owned::resolve_owner;
use super::{OwnedObjects, compose, removal, scheduled};
use crate::ids::{FileObjectId, NetworkId, ServiceId};
use crate::model::{BackupSpec, CronSpec, Endpoint, FileReference, Service, ServiceSpec, dependency_order};
use crate::model::{Declaration, DeclaredService, DeclaredSet, FileObjectSpec, Network, NetworkSpec};
use crate::reconcile::orchestrator::one_shot;
use crate::state::{Change, Object, State};
use crate::time::Timestamp;
use crate::{reconcile::allocator, reconcile::history};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An apply set, with the context that all of its steps share.
pub(super) struct ApplyContext<'a> {
    set: &'a DeclaredSet,
    options: RequestOptions,
    /// The cluster state before any part of the apply set is applied.
    before: &'a State,

    /// The services whose completion other services wait for.
    awaited_services: BTreeSet<&'a str>,
    /// The static addresses of the set's services. They must not be allocated as virtual IPs.
    static_addresses: BTreeSet<std::net::Ipv4Addr>,
}

impl<'a> ApplyContext<'a> {
    pub(super) fn new(state: &'a State, set: &'a DeclaredSet, options: RequestOptions) -> Self {
        let joined = set.services.iter().flat_map(|service| &service.networks);
        let static_addresses = joined.filter_map(|joined| joined.address).collect();
        Self {
            set,
            before: state,

            awaited_services: one_shot::awaited_in(set).collect(),
            options,
            static_addresses,
        }
    }
}

/// One step in deploying an apply set: an operation on a single object.
#[derive(Clone, Copy)]
pub(super) enum ApplyStep<'a> {
    /// Remove a service that the apply set no longer declares.
    RemoveService(ServiceId),
    /// Remove a cron job that the apply set no longer declares, along with its runs.
    RemoveCronJob(&'a str),
    /// Remove a volume's backup policy. Its snapshots stay.
    RemoveBackup(&'a str),
    /// Create or change a network.
    Network(&'a NetworkSpec),
    /// Create or change a secret or a config.
    FileObject(&'a FileObjectSpec),
    /// Create or change a service.
    Service(&'a DeclaredService),
    /// Create or change a cron job.
    CronJob(&'a DeclaredService, &'a CronSpec),
    /// Create or change a volume's backup policy.
    Backup(&'a str, &'a BackupSpec),
    /// During a rollback, restore an object that a later release adopted, and detach it from the stack.
    Disown(&'a AdoptedObject),
    /// Remove a secret or config that the apply set no longer declares.
    RemoveFileObject(FileObjectId),
    /// Remove a network that the apply set no longer declares, once nothing uses it.
    RemoveNetwork(NetworkId),
}

/// All steps in their default order: removed services release names and ports first, and networks are created before
/// services join them. Objects in `owned` that the set does not name are removed.
pub(super) fn ordered_steps<'a>(
    set: &'a DeclaredSet,
    owned: &'a OwnedObjects,
    adopted: &'a [AdoptedObject],
) -> Vec<ApplyStep<'a>> {
    let mut steps = Vec::new();
    let removed = owned.backups.iter().filter(|policy| !set.backups.contains_key(&policy.volume));
    steps.extend(removed.map(|policy| ApplyStep::RemoveBackup(&policy.volume)));
    let removed = owned.cron_jobs.iter().filter(|cron| !set.cron_jobs.contains_key(&cron.name));
    steps.extend(removed.map(|cron| ApplyStep::RemoveCronJob(&cron.name)));
    let declared_names = set.services.iter().map(|service| service.spec.name.as_str());
    let declared_names: BTreeSet<&str> =
        declared_names.filter(|name| !set.cron_jobs.contains_key(*name)).collect();
    let removed =
        owned.services.iter().filter(|service| !declared_names.contains(service.spec.name.as_str()));
    steps.extend(removed.map(|service| ApplyStep::RemoveService(service.id)));
    // Create networks with explicit subnets first, so that subnets allocated from the pools do not collide with them.
    let (fixed, pooled): (Vec<_>, Vec<_>) = set.networks.iter().partition(|network| network.subnet.is_some());
    steps.extend(fixed.into_iter().chain(pooled).map(ApplyStep::Network));
    steps.extend(set.file_objects.iter().map(ApplyStep::FileObject));
    steps.extend(adopted.iter().map(ApplyStep::Disown));
    steps.extend(in_dependency_order(set).into_iter().map(|declared| {
        match set.cron_jobs.get(&declared.spec.name) {
            Some(cron) => ApplyStep::CronJob(declared, cron),
            None => ApplyStep::Service(declared),
        }
    }));
    steps.extend(set.backups.iter().map(|(volume, spec)| ApplyStep::Backup(volume, spec)));
    let declared_names: BTreeSet<_> =
        set.file_objects.iter().map(|file_object| (file_object.kind, file_object.name.as_str())).collect();
    let removed = owned
        .file_objects
        .iter()
        .filter(|file_object| !declared_names.contains(&(file_object.kind, file_object.name.as_str())));
    steps.extend(removed.map(|file_object| ApplyStep::RemoveFileObject(file_object.id)));
    let declared_names: BTreeSet<&str> = set.networks.iter().map(|network| network.name.as_str()).collect();
    let removed = owned.networks.iter().filter(|network| !declared_names.contains(network.name.as_str()));
    steps.extend(removed.map(|network| ApplyStep::RemoveNetwork(network.id)));
    steps
}

/// The services of an apply set, sorted so that dependencies come first.
fn in_dependency_order(set: &DeclaredSet) -> Vec<&DeclaredService> {
    let by_name: BTreeMap<&str, _> = set.services.iter().map(|it| (it.spec.name.as_str(), it)).collect();
    let (order, cyclic) =
        dependency_order(&by_name.iter().map(|(name, it)| (*name, &it.spec.depends_on)).collect());
    let dependents = order.into_iter().chain(cyclic).map(|name| by_name[name]);
    let has_no_dependencies = |service: &&DeclaredService| service.spec.depends_on.is_empty();
    set.services
        .iter()
        .filter(has_no_dependencies)
        .chain(dependents.filter(|service| !has_no_dependencies(service)))
        .collect()
}

impl ApplyStep<'_> {
    /// Whether the step removes an object that nothing in the set replaces.
    pub(super) fn prunes(&self, state: &State, set: &DeclaredSet) -> bool {
        let mut specs = set.services.iter().map(|declared| &declared.spec);
        match *self {
            Self::RemoveService(id) => {
                state.service(id).is_some_and(|service| !set.cron_jobs.contains_key(&service.spec.name))
            }
            Self::RemoveCronJob(name) => specs.all(|spec| spec.name != name),
            Self::RemoveBackup(volume) => {
                specs.all(|spec| spec.task.volumes().all(|mounted| mounted != volume))
            }
            Self::RemoveFileObject(_) | Self::RemoveNetwork(_) => true,
            Self::Network(_)
            | Self::FileObject(_)
            | Self::Service(_)
            | Self::CronJob(..)
            | Self::Backup(..)
            | Self::Disown(_) => false,
        }
    }

    pub(super) fn plan_changes(
        &self,
        state: &State,
        context: &ApplyContext<'_>,
        now: Timestamp,
    ) -> Result<Vec<Change>, Rejection> {
        let set = context.set;
        match *self {
            Self::RemoveService(id) => {
                removal::remove_service(context.before, state, set, id, context.options)
            }
            Self::Network(spec) => {
                let object = format!("network {}", spec.name);
                declare_network(state, set, spec, now)
                    .map_err(|rejected| rejected.with_object_prefix(&object))
            }
            Self::FileObject(spec) => {
                let object = format!("{} {}", spec.kind, spec.name);
                declare_file_object(state, context, spec, now)
                    .map_err(|rejected| rejected.with_object_prefix(&object))
            }
            Self::Service(declared) => {
                let object = format!("service {}", declared.spec.name);
                declare_service(state, context, declared, now)
                    .map_err(|rejected| rejected.with_object_prefix(&object))
            }
            Self::CronJob(declared, spec) => scheduled::declare_cron_job(state, set, declared, spec)
                .map_err(|rejected| rejected.with_object_prefix(&format!("cron job {}", declared.spec.name))),
            Self::Backup(volume, spec) => scheduled::declare_backup(state, set, volume, spec)
                .map_err(|rejected| rejected.with_object_prefix(&format!("backup policy {volume}"))),
            Self::Disown(adopted) => adopted.plan_changes(state),
            Self::RemoveCronJob(name) => removal::remove_cron_job(state, set, name, context.options),
            Self::RemoveBackup(volume) => backup::remove(state, volume).map(|(changes, _)| changes),
            Self::RemoveFileObject(id) => removal::remove_file_object(state, set, id),
            Self::RemoveNetwork(id) => Ok(vec![removal::remove_network(state, id)]),
        }
    }
}

fn declare_network(
    state: &State,
    set: &DeclaredSet,
    spec: &NetworkSpec,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let declaration = new_declaration(set, &BTreeSet::new());
    let Some(network) = state.network_by_name(&spec.name) else {
        let (mut changes, response) = network::create(state, spec, now)?;
        if let RequestResult::Network(id) = response {
            changes.push(Change::Declare { object: Object::Network(id), declaration });
        }
        return Ok(changes);
    };
    check_ownership(resolve_owner(&spec.name, network.declaration.as_ref(), &network.labels), set)?;
    if let Some((field, current, requested)) = immutable_conflict(network, spec) {
        let help = match &network.declaration {
            Some(declaration) if declaration.abandoned => {
                "it is being removed; retry after its last task has stopped"
            }
            _ => "remove the network first, or declare its current value",
        };
        return Err(Rejection::FailedPrecondition(format!(
            "cannot change its {field} from {current} to {requested}; {help}"
        )));
    }
    let (mut changes, _) = network::update(state, &network.id.to_string(), spec.isolated)?;
    if network.is_default() {
        // Any service can join this network, so it belongs to no apply set and is never removed.
        return Ok(changes);
    }
    if network.labels != spec.labels {
        validate::labels(spec.labels.keys())?;
        changes.push(Change::LabelNetwork { network: network.id, labels: spec.labels.clone() });
    }
    push_declaration(&mut changes, Object::Network(network.id), network.declaration.as_ref(), declaration);
    Ok(changes)
}

/// The first immutable property of an existing network that differs from the spec. The prefix length is ignored,
/// because it only selects the subnet of a new network.
fn immutable_conflict(network: &Network, spec: &NetworkSpec) -> Option<(&'static str, String, String)> {
    fn mismatch<T: PartialEq + ToString>(
        field: &'static str,
        current: T,
        requested: Option<T>,
    ) -> Option<(&'static str, String, String)> {
        let requested = requested.filter(|requested| *requested != current)?;
        Some((field, current.to_string(), requested.to_string()))
    }
    mismatch("subnet", network.subnet, spec.subnet)
        .or_else(|| mismatch("gateway", network.gateway, spec.gateway))
        .or_else(|| {
            let range = |range: Option<_>| range.unwrap_or(network.subnet);
            mismatch("range", range(network.ip_range), Some(range(spec.ip_range)))
        })
        .or_else(|| mismatch("MTU", network.mtu, spec.mtu))
        .or_else(|| mismatch("setting `attachable`", network.attachable, Some(spec.attachable)))
        .or_else(|| mismatch("setting `internal`", network.internal, Some(spec.internal)))
}

fn declare_file_object(
    state: &State,
    ApplyContext { set, options, .. }: &ApplyContext<'_>,
    spec: &FileObjectSpec,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let declaration = new_declaration(set, &BTreeSet::new());
    let Some(file_object) = state.file_object_by_name(spec.kind, &spec.name) else {
        let (mut changes, response) = file_object::create(state, spec, now)?;
        if let RequestResult::FileObject(id) = response {
            changes.push(Change::Declare { object: Object::FileObject(id), declaration });
        }
        return Ok(changes);
    };
    // A rollback of manifests leaves alone what a later commit has moved to another stack.
    let has_moved = |other: &Declaration| state.are_synced_together(&set.owner, &other.owner);
    if set.prune
        && set.source_kind().is_kubernetes()
        && file_object.declaration.as_ref().is_some_and(has_moved)
    {
        return Ok(Vec::new());
    }
    check_ownership(resolve_owner(&spec.name, file_object.declaration.as_ref(), &file_object.labels), set)?;
    if file_object.template != spec.template {
        return Err(Rejection::FailedPrecondition(
            "templating cannot be turned on or off after creation; use another name for the new one".into(),
        ));
    }
    // If the value is unchanged since the last release, keep any manual update made since then.
    let bytes = |payload| state.payload(payload).map(|payload| &payload.bytes);
    let last = history::file_objects::last_declared(state, &set.owner, spec);
    // A manifest follows manual updates, so another value in it is always a change. Only its rollback prunes.
    let is_manifest_write = set.source_kind().is_kubernetes() && !set.prune && state.writes_through();
    let is_repeated = !is_manifest_write
        && !options.restores_secrets
        && last.is_some_and(|it| bytes(it.payload) == bytes(spec.payload));
    let id = file_object.id.to_string();
    let payload = Some(spec.payload).filter(|_| !is_repeated);
    let (mut changes, _) = file_object::update(state, spec.kind, &id, None, Some(&spec.labels), payload)?;
    push_declaration(
        &mut changes,
        Object::FileObject(file_object.id),
        file_object.declaration.as_ref(),
        declaration,
    );
    Ok(changes)
}

fn declare_service(
    state: &State,
    context: &ApplyContext<'_>,
    declared: &DeclaredService,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let set = context.set;
    let DeclaredService { spec, fields, networks } = declared;
    let existing = state.service_by_name(&spec.name);
    let declaration = Declaration {
        compose: compose_project(
            set,
            spec,
            existing.and_then(|it| it.declaration.as_ref()),
            existing.is_none(),
        ),
        ..new_declaration(set, fields)
    };
    let mut spec = spec.clone();
    uploads::assign_uploads(state, set, &mut spec);
    compose::apply_defaults(state, set, fields, &mut spec);
    let Some(service) = existing else {
        attachment::attach_declared(state, networks, &mut spec)?;
        let (mut changes, response) = service::create(state, &spec, &[], now)?;
        if let (RequestResult::Service(id), Some(Change::CreateService(new))) =
            (response, changes.first_mut())
        {
            avoid_static_addresses(state, context, new.meta.number, &mut new.endpoint)?;
            changes.push(Change::Declare { object: Object::Service(id), declaration });
        }
        return Ok(changes);
    };
    check_ownership(resolve_owner(&spec.name, service.declaration.as_ref(), &service.spec.labels), set)?;
    attachment::attach_declared(state, networks, &mut spec)?;
    let mut spec = three_way_merge(state, &spec, fields, service, &set.owner);
    if !fields.contains("depends-on") {
        // Nothing could ever meet a dependency on a service that the stack prunes.
        let is_kept = |name: &String| {
            state.service_by_name(name).is_some() || context.before.service_by_name(name).is_none()
        };
        spec.depends_on.retain(|name, _| is_kept(name));
        spec.optional_dependencies.retain(is_kept);
    }
    super::super::autoscale::keep_replica_count(set, fields, service, &mut spec);
    file_object::resolve_files(state, &mut spec)?;
    file_object::reuse_versions(state, context.before.service(service.id).unwrap_or(service), &mut spec);
    let update = |spec: &ServiceSpec| service::update(state, &service.id.to_string(), None, spec, &[]);
    let (mut changes, _) = update(&spec)?;
    let is_awaited = context.awaited_services.contains(spec.name.as_str());
    let is_rerun_requested = (is_awaited || spec.mode.is_job())
        && (context.options.reruns || compose::has_emptied_dependency(context.before, set, service));
    let is_recreated = set.recreates.contains(&spec.name) || renews_anonymous_volumes(set, &spec.name);
    if !(is_rerun_requested || is_recreated) && only_rotates_run(context.before, state, service, &changes) {
        spec.copy_data_from(&service.spec, |_| true);
        (changes, _) = update(&spec)?;
    }
    let is_replaced =
        matches!(changes.first(), Some(Change::UpdateService { spec, .. }) if spec.task != service.spec.task);
    if !is_replaced
        && !service.is_waiting_for_dependencies()
        && spec.optional_dependencies != service.spec.optional_dependencies
    {
        // Ignore a difference in optional dependencies: they matter only while a service waits to start, and earlier
        // versions did not record them.
        spec.optional_dependencies.clone_from(&service.spec.optional_dependencies);
        (changes, _) = update(&spec)?;
    }
    let should_rerun =
        !is_replaced && (is_rerun_requested || compose::should_rerun(state, set, service, is_awaited));
    if is_recreated || should_rerun || (is_rerun_requested && service.skips_run) {
        Arc::make_mut(&mut spec.task).force += 1;
        (changes, _) = update(&spec)?;
    }
    if changes.is_empty()
        && service.endpoint.all_vips().any(|(_, vip)| context.static_addresses.contains(vip))
    {
        let spec = Box::new(service.spec.clone());
        let endpoint = service.endpoint.clone();
        let version = service.meta.version;
        let author = String::new();
        changes.push(Change::UpdateService {
            service: service.id,
            version,
            spec,
            endpoint,
            author,
            rollback: None,
            reversal: None,
        });
    }
    if let Some(Change::UpdateService { endpoint, .. }) = changes.first_mut() {
        avoid_static_addresses(state, context, service.meta.number, endpoint)?;
    }
    push_declaration(&mut changes, Object::Service(service.id), service.declaration.as_ref(), declaration);
    Ok(changes)
}

/// Whether an update would interrupt or repeat the run of a one-shot service only to give it rotated data.
fn only_rotates_run(before: &State, state: &State, service: &Service, changes: &[Change]) -> bool {
    let Some(Change::UpdateService { spec, .. }) = changes.first() else { return false };
    let mut unrotated = ServiceSpec::clone(spec);
    // A rotation that a canary has rejected gives way to the file's data.
    let is_undone = |file: &FileReference| {
        let used = service.spec.task.matching_file_reference(file);
        let version = used.and_then(|used| state.file_object(used.file_object)?.versions.get(&used.version));
        version.is_some_and(|version| version.rotated && version.rejected)
    };
    unrotated
        .copy_data_from(&service.spec, |file| history::is_rotated(state, service, file) || is_undone(file));
    spec.task != service.spec.task
        && unrotated.task == service.spec.task
        && one_shot::keeps_its_data(before, service)
}

/// Reallocates any virtual IP that a service in the set (possibly not yet created) requests as a static address.
fn avoid_static_addresses(
    state: &State,
    context: &ApplyContext<'_>,
    number: u64,
    endpoint: &mut Endpoint,
) -> Result<(), Rejection> {
    let mut own_vips: Vec<_> = endpoint.all_vips().map(|(_, vip)| *vip).collect();
    let vips = endpoint.vips.iter_mut().chain(endpoint.named_vips.values_mut().flatten());
    for (id, vip) in vips.filter(|(_, vip)| context.static_addresses.contains(vip)) {
        let Some(network) = state.network(*id) else { continue };
        let mut reserved = allocator::reserved_addresses(state);
        reserved.extend(context.static_addresses.iter().chain(&own_vips));
        let free = allocator::free_address(state, network, number, &reserved);
        *vip =
            free.ok_or_else(|| Rejection::FailedPrecondition(allocator::network_exhausted_error(network)))?;
        own_vips.push(*vip);
    }
    Ok(())
}

/// Adds the declaration to the changes. Skips it if only the origin differs, so that an unchanged object is not
/// modified.
fn push_declaration(
    changes: &mut Vec<Change>,
    object: Object,
    before: Option<&Declaration>,
    mut now: Declaration,
) {
    keep_kind_of_origin(before, &mut now);
    let is_unchanged =
        |before: &Declaration| Declaration { origin: now.origin.clone(), ..before.clone() } == now;
    if !changes.is_empty() || !before.is_some_and(is_unchanged) {
        changes.push(Change::Declare { object, declaration: now });
    }
}
