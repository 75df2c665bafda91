//! `rswarm node demote n2`

use super::set_role;
use crate::{Context, pb};
use anyhow::Result;

/// Demote managers to workers
#[derive(Debug, clap::Args)]
pub struct Demote {
    /// Hostnames, IDs or ID prefixes
    #[arg(required = true, value_name = "NODE")]
    pub(super) nodes: Vec<String>,
}

impl Demote {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        set_role(cx, &self.nodes, pb::Role::Worker).await
    }
}
