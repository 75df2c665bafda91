//! `rswarm service rebalance web --dry-run`

use super::dry_run::DryRun;
use super::wait;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;

/// Rebalance tasks across nodes, following each service's update settings
#[derive(Debug, clap::Args)]
pub struct Rebalance {
    /// Names or IDs (default: all movable services)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

impl Rebalance {
    /// Starts rebalancing all services, then waits for them.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::RebalanceRequest { services: self.services, author: crate::change_author() };
        let mut client = cx.client().await?;
        if self.dry.is_enabled() {
            let result = self.dry.print_plan(cx, &mut client, What::Rebalance(request)).await;
            return result.context("cannot rebalance");
        }
        let response = client.control.rebalance(request).await.into_message().context("cannot rebalance")?;
        if response.services.is_empty() {
            writeln!(cx.out, "All tasks are already balanced.")?;
        }
        for service in &response.services {
            writeln!(cx.out, "{}", service.name)?;
        }
        cx.out.flush()?;
        for service in response.services {
            let updated = service.service.unwrap_or_default();
            wait::wait_for_update(cx, &mut client, &service.name, &updated, &self.wait).await?;
        }
        Ok(())
    }
}
