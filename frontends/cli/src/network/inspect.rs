//! `rswarm network inspect backend`

use crate::output::inspect;
use crate::{Context, view};
use anyhow::Result;
use rswarm_client::decode_all;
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
        let networks: Vec<Network> = decode_all(cx.client().await?.networks(&self.networks).await?)?;
        let view = |network: &Network| {
            inspect::with_response_age(view::network::render_network(network), cx.response_age())
        };
        let views: Vec<_> = networks.iter().map(view).collect();
        cx.print(&inspect::print(&views, self.format.as_deref())?)
    }
}
