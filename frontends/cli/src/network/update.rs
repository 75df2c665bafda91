//! `rswarm network update --isolated backend`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Change the isolation of a network, or the subnet of the default network
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true))]
pub struct Update {
    /// Name, ID or ID prefix
    network: String,
    /// Let containers connect only to services that allow it; tasks keep running
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, group = "change")]
    isolated: Option<bool>,
    /// Recreate the unused default network with this subnet; `auto` allocates one from the address pools
    #[arg(long, value_name = "CIDR|auto", group = "change", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subnet: Option<String>,
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { network, isolated, subnet } = self;
        let request = pb::UpdateNetworkRequest {
            network: network.clone(),
            isolated,
            subnet: subnet.unwrap_or_default(),
        };
        let updated = cx.client().await?.control.update_network(request).await;
        updated.into_message().with_context(|| format!("cannot update `{network}`"))?;
        writeln!(cx.out, "{network}")?;
        Ok(())
    }
}
