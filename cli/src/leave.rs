//! `rswarm leave`

use crate::volume::cluster;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::IsTerminal as _;
use std::io::Write as _;

/// Leave the cluster
#[derive(Debug, clap::Args)]
pub struct Leave {
    /// Leave even if this node is a manager, has volumes that services need, or cannot reach a manager
    #[arg(short, long)]
    force: bool,
    /// With --force, let services wait for the node's volumes instead of starting with empty ones
    #[arg(long, requires = "force")]
    keep_volumes: bool,
}

impl Leave {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let (mut client, Self { force, keep_volumes }) = (cx.client().await?, self);
        if keep_volumes
            && matches!(cluster::list_if_tracked(cx).await, Ok(None))
            && client.brief_status().await?.quorum
        {
            anyhow::bail!("--keep-volumes is not supported by the managers' version; upgrade them first");
        }
        if force && !keep_volumes && std::io::stdin().is_terminal() {
            let node = client.brief_status().await?.node_id;
            anyhow::ensure!(
                cluster::confirm_data_loss(cx, &node).await?,
                "canceled; the node is still in the cluster"
            );
        }
        let response = client.local.leave(pb::LeaveRequest { force, keep_volumes }).await;
        cx.print_warnings(&response.into_message().context("cannot leave the cluster")?.warnings)?;
        writeln!(cx.out, "Node left the cluster.")?;
        Ok(())
    }
}
