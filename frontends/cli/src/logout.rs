//! `rswarm logout lan:5000`

use super::file_object::credential;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Log out from a registry on this node
#[derive(Debug, clap::Args)]
pub struct Logout {
    /// Registry host and optional port (default: Docker Hub)
    #[arg(value_name = "SERVER", default_value = "docker.io", hide_default_value = true)]
    registry: String,
    /// Also remove the credentials that `rswarm login --cluster` stored in the cluster
    #[arg(long)]
    cluster: bool,
}

impl Logout {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::LogoutRequest { registry: self.registry.clone() };
        let error_context = || format!("cannot log out of `{}`", self.registry);
        let mut client = cx.client().await?;
        let response = client.local.logout(request).await.into_message();
        let pb::LogoutResponse { registry, mut known } = response.with_context(error_context)?;
        if self.cluster {
            known |= credential::remove(&mut client, &registry).await.with_context(error_context)?;
        }
        if known {
            writeln!(cx.out, "Removing login credentials for {registry}")?
        } else {
            writeln!(cx.out, "Not logged in to {registry}")?
        }
        Ok(())
    }
}
