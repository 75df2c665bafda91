//! `rswarm node ps`

use super::{find, list_nodes};
use crate::service::ps::{self, PsOptions};
use crate::{Context, pb};
use anyhow::Result;

/// List the tasks on nodes
#[derive(Debug, clap::Args)]
pub struct Ps {
    /// Hostnames, IDs, ID prefixes or `self`
    #[arg(value_name = "NODE", default_value = "self")]
    pub(super) nodes: Vec<String>,
    #[command(flatten)]
    options: PsOptions,
}

impl Ps {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        self.options.validate_filters()?;
        let mut client = cx.client().await?;
        let (all_nodes, response) = list_nodes(&mut client).await?;
        let ids = self
            .nodes
            .iter()
            .map(|name| find(&all_nodes, &response.self_id, name).map(|node| node.id.to_string()));
        let nodes = ids.collect::<Result<_, _>>()?;
        let tasks = client.tasks(pb::ListTasksRequest { nodes, ..Default::default() }).await?;
        ps::print(cx, &mut client, tasks, self.options).await
    }
}
