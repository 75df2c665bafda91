//! `rswarm network inspect backend`

use crate::output::inspect;
use crate::{Context, view};
use anyhow::Result;
use rswarm_client::checked;
use rswarm_control::model::Network;

/// Display detailed information on networks
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
    /// `json`, or a template such as '{{(index .IPAM.Config 0).Subnet}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let networks: Vec<Network> = checked(cx.client().await?.networks(&self.networks).await?)?;
        let view = |network: &Network| inspect::dated(view::network::network(network), cx.age());
        let views: Vec<_> = networks.iter().map(view).collect();
        cx.print(&inspect::print(&views, self.format.as_deref())?)
    }
}
