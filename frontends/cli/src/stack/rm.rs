//! `rswarm stack rm shop`

use crate::service::dry_run::DryRun;
use crate::service::results::print_results_and_wait;
use crate::service::wait;
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_proto::v1::planned_request::What;

/// Remove stacks with their services, networks, secrets and configs, keeping their volumes
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names of the stacks
    #[arg(required = true, value_name = "STACK")]
    stacks: Vec<String>,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

impl Rm {
    /// Runs the command. A failure to remove one stack does not affect the others.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.dry.writes_plan_file() && self.stacks.len() > 1 {
            return Err(Failure::usage_error("a plan file holds one stack; remove one at a time").into());
        }
        let mut client = cx.client().await?;
        cx.run_for_each(&self.stacks, async |cx, stack| {
            if self.dry.is_enabled() {
                let request = pb::RemoveSetRequest { owner: stack.to_owned() };
                return self.dry.print_plan(cx, &mut client, What::RemoveSet(request)).await;
            }
            remove(cx, &mut client, stack, &self.wait).await
        })
        .await
    }
}

/// Removes a stack, and waits until its tasks have stopped.
pub async fn remove(
    cx: &mut Context,
    client: &mut Client,
    stack: &str,
    options: &wait::WaitOptions,
) -> Result<()> {
    let request = pb::RemoveSetRequest { owner: stack.to_owned() };
    let response = client.control.remove_set(request).await.into_message();
    let response = response.with_context(|| format!("cannot remove `{stack}`"))?;
    print_results_and_wait(cx, client, response, options).await
}
