//! `rswarm rejoin`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Rejoin a cluster that was restored or recovered while this node was offline, or whose managers have moved
#[derive(Debug, clap::Args)]
pub struct Rejoin {
    /// Manager addresses, if none of the saved addresses is still valid
    #[arg(value_name = "IP[:PORT]")]
    addrs: Vec<String>,
}

impl Rejoin {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let rejoined = cx.client().await?.local.rejoin(pb::RejoinRequest { addrs: self.addrs }).await;
        let rejoined = rejoined.into_message().context("cannot rejoin the cluster")?;
        let role = if rejoined.role() == pb::Role::Manager { "manager" } else { "worker" };
        writeln!(cx.out, "This node rejoined the cluster as a {role}.")?;
        Ok(())
    }
}
