//! `rswarm network share backend shop`, `rswarm network unshare backend shop`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Offer a network to another namespace, or accept such an offer
#[derive(Debug, clap::Args)]
pub struct Share {
    #[command(flatten)]
    target: Target,
}

/// Stop sharing a network with a namespace
#[derive(Debug, clap::Args)]
pub struct Unshare {
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
struct Target {
    /// Name, ID or ID prefix; OWNER/NAME for a network of another namespace
    network: String,
    /// The other namespace
    #[arg(value_name = "NAMESPACE")]
    guest: String,
}

impl Share {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        self.target.set_shared(cx, true).await
    }
}

impl Unshare {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        self.target.set_shared(cx, false).await
    }
}

impl Target {
    async fn set_shared(self, cx: &mut Context, shared: bool) -> Result<()> {
        let Self { network, guest } = self;
        let request =
            pb::SetNetworkShareRequest { network: network.clone(), namespace: guest.clone(), shared };
        let response = cx.client().await?.network_shares.set_network_share(request).await.into_message();
        let verb = if shared { "share" } else { "unshare" };
        let offer = response.with_context(|| format!("cannot {verb} `{network}`"))?.pending_offer;
        writeln!(cx.out, "{network}")?;
        if !offer.is_empty() {
            writeln!(
                cx.err,
                "Offered. To accept, an admin of {guest} runs:\n  rswarm network share {offer} {guest}"
            )?;
        }
        Ok(())
    }
}
