//! Handles requests about this machine's volumes.

use crate::host::HostServices;
use anyhow::{Context as _, Result};
use rswarm_containers::host_path;
use rswarm_containers::volume::{Error, LABEL_PREFIX, Volume, sync};
use rswarm_control::model::VolumeSpec;
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The names of tasks whose containers have the volume. Several containers of the same slot are listed once.
fn tasks_using_volume(host_services: &HostServices, volume: &str) -> Vec<String> {
    let has = |labels: &std::collections::BTreeMap<String, String>| {
        labels.iter().any(|(key, value)| key.starts_with(LABEL_PREFIX) && value == volume)
    };
    let containers = host_services.executor.list().into_iter().filter(|container| has(&container.labels));
    let names = containers.map(|it| it.labels.get("rswarm.task").cloned().unwrap_or(it.id));
    names.collect::<BTreeSet<String>>().into_iter().collect()
}

fn message(host_services: &HostServices, volume: Volume) -> pb::Volume {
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

/// Creates a volume, with a random name if none is given.
pub async fn create(host_services: &HostServices, request: pb::CreateVolumeRequest) -> Result<pb::Volume> {
    blocking(host_services, move |host_services| {
        let name = match request.name.is_empty() {
            true => {
                rswarm_proto::secret::random_bytes::<32>().iter().map(|byte| format!("{byte:02x}")).collect()
            }
            false => request.name,
        };
        let spec = VolumeSpec { labels: request.labels, options: request.options };
        let volume = host_services.volumes.create(&name, spec, crate::clock::now().0)?;
        Ok(message(host_services, volume))
    })
    .await
}

/// Lists the named volumes, or all volumes if `names` is empty.
pub async fn list(host_services: &HostServices, names: Vec<String>) -> Result<Vec<pb::Volume>> {
    blocking(host_services, move |host_services| {
        let volumes = match names.is_empty() {
            true => host_services.volumes.list()?,
            false => names.iter().map(|name| host_services.volumes.get(name)).collect::<Result<_, _>>()?,
        };
        Ok(volumes.into_iter().map(|volume| message(host_services, volume)).collect())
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
    crate::background::spawn_blocking(walk).await.ok()?
}

/// Removes a volume that no container uses. With `force`, a missing volume is not an error.
pub async fn remove(host_services: &HostServices, request: pb::RemoveVolumeRequest) -> Result<()> {
    blocking(host_services, move |host_services| {
        match host_services.volumes.remove(&request.name, || tasks_using_volume(host_services, &request.name))
        {
            Err(Error::NotFound(_)) if request.force => Ok(()),
            removed => Ok(removed?),
        }
    })
    .await
}

/// Creates a snapshot of a volume.
pub async fn snapshot(host_services: &HostServices, request: pb::SnapshotVolumeRequest) -> Result<()> {
    host_path::ensure_responsive(&host_services.volumes.data_path(&request.name)?).await?;
    blocking(host_services, move |host_services| {
        Ok(host_services.volumes.snapshot(&request.name, &request.snapshot)?)
    })
    .await
}

/// Deletes a snapshot.
pub async fn remove_snapshot(host_services: &HostServices, request: pb::SnapshotVolumeRequest) -> Result<()> {
    blocking(host_services, move |host| Ok(host.volumes.remove_snapshot(&request.name, &request.snapshot)?))
        .await
}

/// Restores a volume from a snapshot.
pub async fn restore(host_services: &HostServices, request: pb::SnapshotVolumeRequest) -> Result<()> {
    host_path::ensure_responsive(&host_services.volumes.data_path(&request.name)?).await?;
    blocking(host_services, move |host_services| {
        let users = || tasks_using_volume(host_services, &request.name);
        Ok(host_services.volumes.restore(&request.name, &request.snapshot, users)?)
    })
    .await
}

async fn blocking<T: Send + 'static>(
    host_services: &HostServices,
    work: impl FnOnce(&HostServices) -> Result<T> + Send + 'static,
) -> Result<T> {
    let host_services = Arc::new(host_services.clone());
    crate::background::spawn_blocking(move || work(&host_services))
        .await
        .context("the volume store panicked")?
}
