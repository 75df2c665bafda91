//! `rswarm rejoin`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result, ensure};
use std::io::Write as _;

/// Rejoin a cluster that was restored or recovered while this node was offline, or after a change of address
#[derive(Debug, clap::Args)]
pub struct Rejoin {
    /// Manager addresses, if none of the saved addresses is still valid
    #[arg(value_name = "IP[:PORT]")]
    addrs: Vec<String>,
    /// Change the address at which other nodes reach this one
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
}

impl Rejoin {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let changes_address = self.advertise_addr.is_some();
        let request =
            pb::RejoinRequest { addrs: self.addrs, advertise_addr: self.advertise_addr.unwrap_or_default() };
        let rejoined = cx.client().await?.local.rejoin(request).await;
        let rejoined = rejoined.into_message().context("cannot rejoin the cluster")?;
        if changes_address {
            ensure!(
                !rejoined.addr.is_empty(),
                "the daemon is too old to change its address; upgrade and restart it"
            );
            crate::doctor::print_failed_checks(cx, &rejoined.warnings)?;
            writeln!(cx.out, "This node now advertises {}.", rejoined.addr)?;
        }
        let role = if rejoined.role() == pb::Role::Manager { "manager" } else { "worker" };
        writeln!(cx.out, "This node rejoined the cluster as a {role}.")?;
        Ok(())
    }
}
