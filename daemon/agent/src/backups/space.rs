//! Measures the space that backups need for their copies of this node's volumes, and the space that they have.

use super::super::volumes::run_blocking;
use super::Shared;
use anyhow::Result;
use rswarm_containers::host_path;
use rswarm_containers::volume::sync::measure_tree;
use rswarm_proto::v1 as pb;

pub(super) async fn measure(shared: &Shared, volumes: Vec<String>) -> Result<pb::BackupSpace> {
    let store = shared.host.store.clone();
    let has_reflinks =
        *shared.has_reflinks.get_or_try_init(|| run_blocking(move || store.has_reflinks())).await?;

    let mut space = pb::BackupSpace::default();
    for volume in volumes {
        let measured = if has_reflinks { Ok(0) } else { measure_volume(shared, &volume).await };
        match measured {
            Ok(bytes) => space.copy_bytes.extend([(volume, bytes)]),
            Err(error) => tracing::debug!(volume, "cannot measure a volume: {error:#}"),
        }
    }
    let store = shared.host.store.clone();
    space.available_bytes = run_blocking(move || store.space_for_copies()).await?;
    Ok(space)
}

async fn measure_volume(shared: &Shared, volume: &str) -> Result<u64> {
    let data = shared.host.store.data_path(volume)?;
    host_path::ensure_responsive(&data).await?;
    Ok(host_path::run(volume, move || measure_tree(&data)).await??.bytes)
}
