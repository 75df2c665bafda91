//! `rswarm volume adopt data --node n1`

use crate::{Context, pb};
use anyhow::{Context as _, Result};
use pb::change_volume_request::{self as request, Action};
use std::io::Write as _;

/// Make a node's copy of a volume current, and restart its tasks with that copy
#[derive(Debug, clap::Args)]
pub struct Adopt {
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// The node that has the copy
    #[arg(long, value_name = "NODE")]
    node: String,
    /// The copy's generation, if the node has several
    #[arg(long, value_name = "NUMBER")]
    generation: Option<u64>,
}

impl Adopt {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let name = &self.volume;
        let action = Action::Adopt(request::Adopt {
            node: client.resolve_node_name(&self.node).await?,
            generation: self.generation,
        });
        super::cluster::switch_copy(cx, &mut client, name, action)
            .await
            .with_context(|| format!("cannot adopt `{name}`"))?;
        Ok(writeln!(cx.out, "{name}")?)
    }
}
