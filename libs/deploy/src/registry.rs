//! Shares registry credentials with the cluster.

use crate::{Client, Reporter, Warning, failure_from_status, pb};
use anyhow::Result;
use rswarm_control::model::ServiceSpec;

/// Uploads this node's credentials for the images' registries to the cluster. A failure is only a warning, because
/// nodes can also copy images from each other.
pub async fn share_logins<'a>(
    reporter: &mut dyn Reporter,
    client: &mut Client,
    services: impl IntoIterator<Item = &'a ServiceSpec>,
) -> Result<()> {
    let containers = services.into_iter().flat_map(|spec| &spec.task.containers);
    let images = containers.map(|container| container.image.clone()).collect();
    if let Err(status) = client.local.share_logins(pb::ShareLoginsRequest { images }).await {
        let cause = failure_from_status(&status);
        reporter.warn(Warning::CredentialsNotShared { cause })?;
    }
    Ok(())
}
