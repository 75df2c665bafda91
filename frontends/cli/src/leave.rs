//! `rswarm leave`

use crate::volume::cluster;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::IsTerminal as _;
use std::io::Write as _;
use std::pin::pin;
use std::time::Duration;

/// How long the command runs before it says what it waits for.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);

/// Leave the cluster
#[derive(Debug, clap::Args)]
pub struct Leave {
    /// Leave even if this node is a manager, has volumes that services need, or cannot reach a leader. A manager that
    /// leaves while the quorum is lost may keep it from returning
    #[arg(short, long)]
    force: bool,
    /// With --force, let services wait for the node's volumes instead of starting with empty ones
    #[arg(long, requires = "force")]
    keep_volumes: bool,
    /// With --force, leave even if that ends a working quorum
    #[arg(long, requires = "force")]
    ignore_quorum: bool,
}

impl Leave {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { force, keep_volumes, ignore_quorum } = self;
        let mut client = cx.client().await?;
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
        let mut leaving = pin!(client.local.leave(pb::LeaveRequest { force, keep_volumes, ignore_quorum }));
        let mut progress = cx.new_progress();
        let response = match tokio::time::timeout(PROGRESS_DELAY, &mut leaving).await {
            Ok(response) => response,
            Err(_) => {
                let line = "Leaving the cluster, and waiting until this node's tasks have stopped";
                progress.redraw(&mut cx.err, vec![line.into()])?;
                leaving.await
            }
        };
        progress.clear(&mut cx.err)?;
        cx.print_warnings(&response.into_message().context("cannot leave the cluster")?.warnings)?;
        writeln!(cx.out, "Node left the cluster.")?;
        Ok(())
    }
}
