//! Records which volumes a node has.

use super::cluster::Cluster;
use rswarm_base::clock;
use rswarm_control::ids::NodeId;
use rswarm_control::{level, reconcile::volumes};
use rswarm_proto::v1 as pb;
use std::time::Duration;
use tokio::sync::watch;

/// The retry delay after a failed write, or while the cluster's feature level is too low to record volumes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Records a node's volumes whenever they change. Ends with the session.
pub async fn record_volumes(cluster: &Cluster, node: NodeId, mut reported: watch::Receiver<pb::VolumeNames>) {
    while reported.changed().await.is_ok() {
        loop {
            let state = cluster.state();
            if state.feature_level() < level::VOLUME_LOCATIONS {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            let pb::VolumeNames { names, copies } = reported.borrow_and_update().clone();
            let is_too_early = state.feature_level() < level::VOLUME_OBJECTS && !copies.is_empty();
            let copies = copies.into_iter().filter_map(|copy| copy.try_into().ok()).collect();
            let names = volumes::record_reported_volumes(&state, node, names.iter().map(String::as_str));
            let changes: Vec<_> =
                names.into_iter().chain(volumes::record_reported_copies(&state, node, copies)).collect();
            if changes.is_empty() && is_too_early {
                let _ = tokio::time::timeout(RETRY_INTERVAL, reported.changed()).await;
            } else if changes.is_empty() {
                break;
            } else if let Err(error) =
                cluster.commit(changes, clock::cluster_time_after(state.cluster_time())).await
            {
                tracing::warn!(%node, %error, "cannot record the node's volumes, trying again");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
