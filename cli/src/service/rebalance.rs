//! `rswarm service rebalance web --dry-run`

use super::dry_run::DryRun;
use super::wait;
use crate::{Answered, Context, pb};
use anyhow::{Context as _, Result};
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;

/// Move tasks to the nodes where they would be placed now, within their services' update settings
#[derive(Debug, clap::Args)]
pub struct Rebalance {
    /// Names or ids; by default all services that can be moved
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::Options,
}

impl Rebalance {
    /// Carries the command out: it starts the move of all services first, then waits for them.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::RebalanceRequest { services: self.services, author: crate::author() };
        let mut client = cx.client().await?;
        if self.dry.is_asked() {
            let told = self.dry.rehearse(cx, &mut client, What::Rebalance(request)).await;
            return told.context("cannot rebalance");
        }
        let answer = client.control.rebalance(request).await.answered().context("cannot rebalance")?;
        if answer.services.is_empty() {
            writeln!(cx.out, "Every task is where it would be placed now.")?;
        }
        for service in &answer.services {
            writeln!(cx.out, "{}", service.name)?;
        }
        cx.out.flush()?;
        for service in answer.services {
            let updated = service.service.unwrap_or_default();
            wait::revised(cx, &mut client, &service.name, &updated, &self.wait).await?;
        }
        Ok(())
    }
}
