//! Docker-compatible registry options of `service create` and `service update`, such as `--with-registry-auth`.

use crate::{Client, Context};
use anyhow::Result;
use rswarm_control::model::ServiceSpec;
use rswarm_deploy::registry::share_logins;

/// Options of both `create` and `update`. The managers resolve each image name with the credentials of the manager that
/// received the request, and distribute the image to the nodes.
#[derive(Clone, Debug, clap::Args)]
pub struct RegistryOptions {
    /// Store this node's credentials for the image's registry in the cluster, so that every node can pull
    #[arg(long)]
    with_registry_auth: bool,
    /// Accept an image that its registry lacks or denies
    #[arg(long)]
    pub(super) no_resolve_image: bool,
}

impl RegistryOptions {
    /// Stores the credentials for a service's images in the cluster, if requested.
    pub async fn store_credentials(
        &self,
        cx: &mut Context,
        client: &mut Client,
        spec: &ServiceSpec,
    ) -> Result<()> {
        if self.with_registry_auth { share_logins(cx, client, [spec]).await } else { Ok(()) }
    }
}
