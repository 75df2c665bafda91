//! `rswarm network rm backend`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;
use tonic::Code;

/// Remove unused networks
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
    /// Do not fail if a network does not exist
    #[arg(short, long)]
    force: bool,
}

impl Rm {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.networks, async |cx, network| {
            let request = pb::RemoveNetworkRequest { network: network.to_owned() };
            let removed = client.control.remove_network(request).await;
            if self.force && removed.as_ref().is_err_and(|status| status.code() == Code::NotFound) {
                return Ok(());
            }
            removed.into_message().with_context(|| format!("cannot remove `{network}`"))?;
            Ok(writeln!(cx.out, "{network}")?)
        })
        .await
    }
}
