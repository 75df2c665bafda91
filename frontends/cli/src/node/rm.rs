//! `rswarm node rm n3`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::IsTerminal as _;
use std::io::Write as _;

/// Remove nodes that are down or have left
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Hostnames, IDs or ID prefixes
    #[arg(required = true, value_name = "NODE")]
    pub(super) nodes: Vec<String>,
    /// Remove nodes even if they are up, or have volumes that services need
    #[arg(short, long)]
    force: bool,
    /// With --force, let services wait for the node's volumes instead of starting with empty ones
    #[arg(long, requires = "force")]
    keep_volumes: bool,
}

impl Rm {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.nodes, async |cx, node| {
            if self.force && !self.keep_volumes && std::io::stdin().is_terminal() {
                let (nodes, node_list) = super::list_nodes(&mut client).await?;
                let id = super::find(&nodes, &node_list.self_id, node)?.id.to_string();
                anyhow::ensure!(
                    crate::volume::cluster::confirm_data_loss(cx, &id).await?,
                    "canceled; node `{node}` was not removed"
                );
            }
            let force = self.force;
            let keep_volumes = self.keep_volumes;
            let request =
                pb::RemoveNodeRequest { node: client.resolve_node_name(node).await?, force, keep_volumes };
            let removed = client.control.remove_node(request).await;
            cx.print_warnings(
                &removed.into_message().with_context(|| format!("cannot remove `{node}`"))?.warnings,
            )?;
            Ok(writeln!(cx.out, "{node}")?)
        })
        .await
    }
}
