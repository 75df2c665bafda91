//! Handles requests about this machine's volumes.

use super::control::rejected;
use super::local_access::LocalCall;
use anyhow::{Context as _, Result};
use rswarm_base::host::HostServices;
use rswarm_containers::host_path;
use rswarm_containers::volume::{Error, LABEL_PREFIX, Volume, sync};
use rswarm_control::model::{DEFAULT_NAMESPACE, VolumeSpec, local_name, namespace_of, qualify};
use rswarm_control::rules::access::Action;
use rswarm_control::rules::hidden::REDACTED;
use rswarm_control::{admission::host_access, reconcile::namespaces};
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// Returns the names of the tasks whose containers mount the volume. Several containers of the same slot are listed
/// once.
fn tasks_using_volume(host_services: &HostServices, volume: &str) -> Vec<String> {
    let uses_volume = |labels: &std::collections::BTreeMap<String, String>| {
        labels.iter().any(|(key, value)| key.starts_with(LABEL_PREFIX) && value == volume)
    };
    let containers =
        host_services.executor.list().into_iter().filter(|container| uses_volume(&container.labels));
    let names = containers.map(|it| it.labels.get("rswarm.task").cloned().unwrap_or(it.id));
    names.collect::<BTreeSet<String>>().into_iter().collect()
}

fn volume_to_proto(host_services: &HostServices, volume: Volume) -> pb::Volume {
    pb::Volume {
        users: tasks_using_volume(host_services, &volume.name),
        name: volume.name,
        created_at_ms: volume.created_at_ms,
        labels: volume.spec.labels,
        options: volume.spec.options,
        path: volume.path.display().to_string(),
        snapshots: volume.snapshots,
        size_bytes: None,
    }
}

/// Checks that the caller may change a volume, and returns its namespace-qualified name. If `new` is given, also checks
/// that the caller may create the volume with that spec. Performs blocking I/O.
pub(super) fn authorize_volume(call: &LocalCall, name: &str, new: Option<&VolumeSpec>) -> Result<String> {
    let name = qualify(DEFAULT_NAMESPACE, name);
    let volumes = &call.host().volumes;
    call.caller.require(Action::WriteVolume, namespace_of(&name)).map_err(rejected)?;
    let Some(state) = call.state_for_check("change volumes")? else { return Ok(name) };
    let existing = volumes.get(&name).ok().map(|volume| volume.spec);
    for spec in existing.iter().chain(new) {
        host_access::check_volume(&state, &call.caller, &name, spec).map_err(rejected)?;
    }
    host_access::check_volume_use(&state, &call.caller, &name).map_err(rejected)?;
    if new.is_some() && existing.is_none() {
        let local: Vec<String> = volumes.list()?.into_iter().map(|volume| volume.name).collect();
        namespaces::check_new_volume(&state, &name, &local).map_err(rejected)?;
    }
    Ok(name)
}

/// Authorizes and creates a volume under one lock, so that concurrent requests cannot exceed a quota. Performs blocking
/// I/O.
pub(super) fn create_within_quota<T>(
    call: &LocalCall,
    name: &str,
    spec: &VolumeSpec,
    create: impl FnOnce(&str) -> Result<T>,
) -> Result<T> {
    static CREATING: Mutex<()> = Mutex::new(());
    let _exclusive = CREATING.lock().unwrap_or_else(PoisonError::into_inner);
    create(&authorize_volume(call, name, Some(spec))?)
}

/// Creates a volume, with a random name if none is given.
pub(super) async fn create(call: LocalCall, request: pb::CreateVolumeRequest) -> Result<pb::Volume> {
    let pb::CreateVolumeRequest { mut name, labels, options } = request;
    if local_name(&name).is_empty() {
        name.extend(rswarm_proto::secret::random_bytes::<32>().iter().map(|byte| format!("{byte:02x}")));
    }
    blocking(move || {
        let spec = VolumeSpec { labels, options };
        let host = call.host();
        let create = |name: &str| Ok(host.volumes.create(name, spec.clone(), rswarm_base::clock::now().0)?);
        let volume = create_within_quota(&call, &name, &spec, create)?;
        call.audit("volume.create", Some(namespace_of(&volume.name)), &volume.name, "");
        Ok(volume_to_proto(host, volume))
    })
    .await
}

/// Lists the named volumes, or all that the caller sees if `names` is empty.
pub(super) async fn list(call: LocalCall, names: Vec<String>) -> Result<Vec<pb::Volume>> {
    blocking(move || {
        let store = &call.host().volumes;
        let find = |name: &String| match qualify(DEFAULT_NAMESPACE, name) {
            name if call.caller.sees(&name) => store.get(&name),
            name => Err(Error::NotFound(name)),
        };
        let mut volumes = if names.is_empty() {
            store.list()?
        } else {
            names.iter().map(find).collect::<Result<_, _>>()?
        };
        volumes.retain(|volume| call.caller.sees(&volume.name));
        for volume in &mut volumes {
            let masking = call.masking(namespace_of(&volume.name));
            let hidden =
                volume.spec.options.iter_mut().filter(|(name, value)| masking.hides_option(name, value));
            hidden.for_each(|(_, value)| REDACTED.clone_into(value));
        }
        Ok(volumes.into_iter().map(|volume| volume_to_proto(call.host(), volume)).collect())
    })
    .await
}

/// Adds the sizes of the volumes whose files are on this machine.
pub async fn add_sizes(volumes: &mut [pb::Volume]) {
    for volume in volumes.iter_mut().filter(|volume| volume.options.is_empty()) {
        let path = std::path::PathBuf::from(&volume.path);
        if host_path::ensure_responsive(&path).await.is_ok() {
            volume.size_bytes = walk_tree(move || Some(sync::measure_tree(&path).ok()?.bytes)).await;
        }
    }
}

/// Runs a file tree walk. Walks are serialized across all clients.
pub async fn walk_tree(walk: impl FnOnce() -> Option<u64> + Send + 'static) -> Option<u64> {
    static RUNNING: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);
    let permit = RUNNING.acquire().await.ok()?;
    let walk = move || {
        let _permit = permit;
        walk()
    };
    rswarm_base::background::spawn_blocking(walk).await.ok()?
}

/// Removes a volume that no container uses. With `force`, a missing volume is not an error.
pub(super) async fn remove(call: LocalCall, request: pb::RemoveVolumeRequest) -> Result<()> {
    let name = authorized_name(&call, request.name).await?;
    blocking(move || {
        match call.host().volumes.remove(&name, || tasks_using_volume(call.host(), &name)) {
            Err(Error::NotFound(_)) if !call.caller.is_cluster_admin() && let Some(holder) = other_node_with_volume(&call, &name) => anyhow::bail!(
                "volume {name} is on node {holder}\nhelp: `rswarm down --volumes` removes a stack's volumes on all nodes; \
                 otherwise move it to this manager with `rswarm volume move`, and run `rswarm volume rm` first with \
                 --stale-copies and then without"
            ),
            Err(Error::NotFound(_)) if request.force => return Ok(()),
            removed => removed?,
        }
        call.audit("volume.remove", Some(namespace_of(&name)), &name, "");
        Ok(())
    })
    .await
}

/// Returns the hostname of another node that has a copy of the volume, for use in an error message. If that node is a
/// worker, users cannot connect to it.
fn other_node_with_volume(call: &LocalCall, name: &str) -> Option<String> {
    let state = call.full_state()?;
    let own_id = call.node_id()?;
    let holder =
        state.nodes().find(|node| node.id != own_id && state.copies_on(node.id).any(|it| it.name == name))?;
    Some(holder.hostname.clone())
}

/// Creates a snapshot of a volume.
pub(super) async fn snapshot(call: LocalCall, request: pb::SnapshotVolumeRequest) -> Result<()> {
    let name = authorized_name(&call, request.name).await?;
    host_path::ensure_responsive(&call.host().volumes.data_path(&name)?).await?;
    blocking(move || {
        call.host().volumes.snapshot(&name, &request.snapshot)?;
        call.audit("volume.snapshot", Some(namespace_of(&name)), &name, &request.snapshot);
        Ok(())
    })
    .await
}

/// Deletes a snapshot.
pub(super) async fn remove_snapshot(call: LocalCall, request: pb::SnapshotVolumeRequest) -> Result<()> {
    let name = authorized_name(&call, request.name).await?;
    blocking(move || {
        call.host().volumes.remove_snapshot(&name, &request.snapshot)?;
        call.audit("volume.remove-snapshot", Some(namespace_of(&name)), &name, &request.snapshot);
        Ok(())
    })
    .await
}

/// Restores a volume from a snapshot.
pub(super) async fn restore(call: LocalCall, request: pb::SnapshotVolumeRequest) -> Result<()> {
    let name = authorized_name(&call, request.name).await?;
    host_path::ensure_responsive(&call.host().volumes.data_path(&name)?).await?;
    blocking(move || {
        call.host().volumes.restore(&name, &request.snapshot, || tasks_using_volume(call.host(), &name))?;
        call.audit("volume.restore", Some(namespace_of(&name)), &name, &request.snapshot);
        Ok(())
    })
    .await
}

/// Checks that the caller may change a volume, and returns its namespace-qualified name.
pub(super) async fn authorized_name(call: &LocalCall, name: String) -> Result<String> {
    let call = call.clone();
    blocking(move || authorize_volume(&call, &name, None)).await
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    rswarm_base::background::spawn_blocking(work).await.context("the volume store panicked")?
}
