//! `rswarm rejoin`

use crate::{Answered, Context, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Return to a cluster that was restored or started anew while this node was away, or whose managers have moved
#[derive(Debug, clap::Args)]
pub struct Rejoin {
    /// Addresses of managers, if none is at an address that this node remembers
    #[arg(value_name = "IP[:PORT]")]
    addrs: Vec<String>,
}

impl Rejoin {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let rejoined = cx.client().await?.local.rejoin(pb::RejoinRequest { addrs: self.addrs }).await;
        let rejoined = rejoined.answered().context("cannot rejoin the cluster")?;
        let role = if rejoined.role() == pb::Role::Manager { "manager" } else { "worker" };
        writeln!(cx.out, "This node takes part in the cluster again, as a {role}.")?;
        Ok(())
    }
}
