//! Converts the names in a request to their stored, namespace-qualified form, and rejects references across namespaces.

use super::Rejection;
use super::validate::invalid;
use crate::ids::{FileObjectId, PayloadId};
use crate::model::{
    BackupSpec, DEFAULT_NAMESPACE, DeclaredSet, Mount, QualifiedName, ServiceSpec, local_name, namespace_of,
};
use crate::state::State;
use crate::util::spelling::sanitize_for_display;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

/// Normalizes an object name to the form in which it is stored. Fails if its namespace does not exist.
pub(super) fn stored_name(state: &State, name: &str) -> Result<String, Rejection> {
    match namespace_of(name) {
        namespace if state.has_namespace(namespace) => Ok(QualifiedName::normalize(name).to_owned()),
        namespace => Err(no_such_namespace(namespace)),
    }
}

pub(super) fn no_such_namespace(namespace: &str) -> Rejection {
    let namespace = sanitize_for_display(namespace);
    Rejection::NotFound(format!(
        "no such namespace: {namespace}; create it with `rswarm namespace create {namespace}`"
    ))
}

/// Prefixes a name or ID with its namespace, even if that is `default`, so that a lookup cannot match IDs in other
/// namespaces.
pub(super) fn with_namespace_prefix(namespace: &str, reference: &str) -> String {
    let QualifiedName { namespace, local } = QualifiedName::resolve(namespace, reference);
    format!("{namespace}/{local}")
}

/// Qualifies a spec's name and references with its namespace. Networks are checked separately by [`check_networks`].
pub(super) fn qualify_spec(state: &State, spec: &mut ServiceSpec) -> Result<(), Rejection> {
    spec.name = stored_name(state, &spec.name)?;
    let namespace = namespace_of(&spec.name);
    spec.depends_on = resolve_map_keys(namespace, "service", take(&mut spec.depends_on))?;
    spec.optional_dependencies = resolve_service_names(namespace, &spec.optional_dependencies)?;
    // Allow list entries may refer to other namespaces, because their services can be clients on a shared network.
    for entry in spec.endpoint.allow_lists_mut().flatten() {
        // Outside the default namespace, keep the prefix of `default/web`. A bare `web` would resolve to a different
        // service when it is qualified again.
        entry.from = match namespace {
            DEFAULT_NAMESPACE => resolve(namespace, &entry.from),
            _ => with_namespace_prefix(namespace, &entry.from),
        };
    }
    let task = Arc::make_mut(&mut spec.task);
    for rule in &mut task.placement.affinities {
        rule.service = local_name(&resolve_in_namespace(namespace, "service", &rule.service)?).to_owned();
    }
    let mut own_payloads = None;
    for container in &mut task.containers {
        for mount in &mut container.mounts {
            if let Mount::Volume { source, .. } = mount {
                *source = resolve_in_namespace(namespace, "volume", source)?;
            }
        }
        // Secret and config IDs are guessable, so treat an ID from another namespace as if the object had been removed.
        for (kind, file) in container.options.file_references_mut() {
            file.name = resolve_in_namespace(namespace, kind.word(), &file.name)?;
            if state
                .file_object(file.file_object)
                .is_some_and(|file_object| namespace_of(&file_object.name) != namespace)
            {
                let id: FileObjectId = take(&mut file.file_object);
                if file.name.is_empty() {
                    return Err(Rejection::NotFound(format!("no such {kind}: {id}")));
                }
            }
            let version = state
                .file_object(file.file_object)
                .and_then(|file_object| file_object.versions.get(&file.version));
            if file.payload != PayloadId::default()
                && version.is_none_or(|version| version.payload != file.payload)
                && !own_payloads
                    .get_or_insert_with(|| mounted_payloads(state, namespace))
                    .contains(&file.payload)
            {
                file.payload = PayloadId::default();
            }
        }
    }
    Ok(())
}

/// Checks that a spec joins only its namespace's networks, and those that are shared with it.
pub(super) fn check_networks(state: &State, spec: &ServiceSpec) -> Result<(), Rejection> {
    state
        .unusable_network(spec)
        .map_or(Ok(()), |id| Err(Rejection::NotFound(format!("no such network: {id}"))))
}

/// Qualifies the secret and service names in a backup policy with the volume's namespace.
pub(super) fn qualify_backup(volume: &str, spec: &BackupSpec) -> Result<BackupSpec, Rejection> {
    let namespace = namespace_of(volume);
    let credentials = resolve_in_namespace(namespace, "secret", &spec.credentials)?;
    Ok(BackupSpec {
        credentials,
        service: resolve_in_namespace(namespace, "service", &spec.service)?,
        ..spec.clone()
    })
}

/// Qualifies all object names in an apply set with the namespace of the stack that owns it.
pub(super) fn qualify_set(state: &State, set: &DeclaredSet) -> Result<DeclaredSet, Rejection> {
    let namespace = namespace_of(&set.owner);
    let mut set = DeclaredSet { owner: stored_name(state, &set.owner)?, ..set.clone() };
    for network in &mut set.networks {
        network.name = resolve_in_namespace(namespace, "network", &network.name)?;
    }
    for file_object in &mut set.file_objects {
        file_object.name = resolve_in_namespace(namespace, file_object.kind.word(), &file_object.name)?;
    }
    for service in &mut set.services {
        service.spec.name = resolve_in_namespace(namespace, "service", &service.spec.name)?;
        let object = format!("service {}", sanitize_for_display(&service.spec.name));
        qualify_spec(state, &mut service.spec).map_err(|error| error.with_object_prefix(&object))?;
    }
    set.keep = resolve_service_names(namespace, &set.keep)?;
    set.recreates = resolve_service_names(namespace, &set.recreates)?;
    set.awaited = resolve_service_names(namespace, &set.awaited)?;
    set.cron_jobs = resolve_map_keys(namespace, "cron job", set.cron_jobs)?;
    set.autoscale = resolve_map_keys(namespace, "service", set.autoscale)?;
    set.backups = resolve_map_keys(namespace, "volume", set.backups)?;
    for (volume, spec) in &mut set.backups {
        *spec = qualify_backup(volume, spec)?;
    }
    Ok(set)
}

/// Resolves a reference, relative to `namespace`, to the name under which the object is stored. An empty reference
/// stays empty.
fn resolve(namespace: &str, reference: &str) -> String {
    if reference.is_empty() || namespace == DEFAULT_NAMESPACE {
        QualifiedName::normalize(reference).to_owned()
    } else {
        QualifiedName::normalize(&with_namespace_prefix(namespace, reference)).to_owned()
    }
}

fn resolve_in_namespace(namespace: &str, kind: &str, reference: &str) -> Result<String, Rejection> {
    if QualifiedName::resolve(namespace, reference).namespace == namespace {
        return Ok(resolve(namespace, reference));
    }
    invalid(format!(
        "invalid {kind} name `{}`: it is outside namespace {namespace}; use a name without `/`",
        sanitize_for_display(reference)
    ))
}

fn resolve_service_names(namespace: &str, names: &BTreeSet<String>) -> Result<BTreeSet<String>, Rejection> {
    names.iter().map(|name| resolve_in_namespace(namespace, "service", name)).collect()
}

fn resolve_map_keys<T>(
    namespace: &str,
    kind: &str,
    map: BTreeMap<String, T>,
) -> Result<BTreeMap<String, T>, Rejection> {
    map.into_iter().map(|(name, value)| Ok((resolve_in_namespace(namespace, kind, &name)?, value))).collect()
}

/// Returns the IDs of the secret and config data that a namespace's workloads mount, or would mount after a rollback.
fn mounted_payloads(state: &State, namespace: &str) -> BTreeSet<PayloadId> {
    let service_specs = state.services().flat_map(|service| {
        service.previous.iter().map(|revision| &revision.spec).chain([&service.spec, service.desired_spec()])
    });
    let release_specs =
        state.releases().flat_map(|release| &release.set.services).map(|service| &service.spec);
    let specs = service_specs.chain(release_specs).chain(state.cron_jobs().map(|cron| &cron.job));
    let tasks = state.tasks().filter(|task| task.is_live()).map(|task| (&task.service_name, &task.spec));
    let task_specs = specs.map(|spec| (&spec.name, &spec.task)).chain(tasks);
    task_specs
        .filter(|(name, _)| namespace_of(name) == namespace)
        .flat_map(|(_, task)| task.payload_ids())
        .collect()
}
