//! `rswarm service apply-plan FILE`

use super::dry_run;
use super::results::{print_results_and_wait, wait_for_updates};
use super::wait;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;
use std::path::PathBuf;

/// Apply a saved plan if it is still valid
#[derive(Debug, clap::Args)]
pub struct ApplyPlan {
    /// Plan file written by --plan-out
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

impl ApplyPlan {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let plan = dry_run::read(&self.file)?;
        let mut client = cx.client().await?;
        let response =
            client.diagnostics.apply_plan(pb::ApplyPlanRequest { plan: plan.into() }).await.into_message();
        let response = response.with_context(|| format!("cannot apply {}", self.file.display()))?;
        writeln!(cx.out, "{}", response.name)?;
        cx.out.flush()?;
        wait_for_plan(cx, &mut client, response, &self.wait).await
    }
}

/// Waits for the rollouts that applying a plan has started.
pub async fn wait_for_plan(
    cx: &mut Context,
    client: &mut crate::Client,
    response: pb::ApplyPlanResponse,
    options: &wait::WaitOptions,
) -> Result<()> {
    if let Some(service) = response.service {
        wait::wait_for_update(cx, client, &response.name, &service, options).await
    } else if let Some(set) = response.set {
        for other in response.other_sets {
            print_results_and_wait(cx, client, other, options).await?;
        }
        print_results_and_wait(cx, client, set, options).await
    } else if let Some(file_object) = response.file_object {
        wait_for_updates(cx, client, &file_object.services, options).await
    } else {
        Ok(())
    }
}
