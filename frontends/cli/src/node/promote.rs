//! `rswarm node promote n2`

use super::set_role;
use crate::{Context, pb};
use anyhow::Result;

/// Promote nodes to managers
#[derive(Debug, clap::Args)]
pub struct Promote {
    /// Hostnames, IDs or ID prefixes
    #[arg(required = true, value_name = "NODE")]
    pub(super) nodes: Vec<String>,
}

impl Promote {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        set_role(cx, &self.nodes, pb::Role::Manager).await
    }
}
