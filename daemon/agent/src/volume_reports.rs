//! Tracks which containers use which volumes.

use rswarm_containers::executor::Container;
use rswarm_containers::volume::{LABEL_PREFIX, VolumeStore};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The prefix of container labels that mark placeholder volumes, whose real data is on another node.
pub(super) const PLACEHOLDER_LABEL: &str = "rswarm.placeholder.";

/// The volumes of a container, by name.
pub(super) fn container_volumes(container: &Container) -> BTreeSet<String> {
    let labels = container.labels.iter().filter(|(label, _)| label.starts_with(LABEL_PREFIX));
    labels.map(|(_, name)| name.clone()).collect()
}

/// The container's volumes that might contain user data once the container has started.
pub(super) fn data_volumes(container: &Container) -> BTreeSet<String> {
    let is_placeholder = |name: &String| container.labels.contains_key(&format!("{PLACEHOLDER_LABEL}{name}"));
    container_volumes(container).into_iter().filter(|name| !is_placeholder(name)).collect()
}

/// Records that a container with these volumes has started.
pub(super) async fn mark_started(volumes: &Arc<VolumeStore>, names: BTreeSet<String>) {
    let volumes = volumes.clone();
    let result = rswarm_base::background::spawn_blocking(move || volumes.mark_started(&names)).await;
    if let Ok(Err(error)) = result {
        tracing::warn!(%error, "cannot record the use of a volume");
    }
}
