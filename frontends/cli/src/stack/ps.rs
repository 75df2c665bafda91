//! `rswarm stack ps shop`, `rswarm stack services shop`, `rswarm stack logs -f shop`

use super::cron_jobs;
use crate::output::ListOptions;
use crate::service::logs::LogOptions;
use crate::service::ls;
use crate::service::ps::{PsOptions, print};
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::Result;

/// List the tasks of a stack
#[derive(Debug, clap::Args)]
pub struct Ps {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    stack: String,
    #[command(flatten)]
    options: PsOptions,
}

/// List the services of a stack
#[derive(Debug, clap::Args)]
pub struct Services {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    stack: String,
    #[command(flatten)]
    options: ListOptions,
}

/// Fetch the logs of all tasks in a stack
#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    stack: String,
    #[command(flatten)]
    options: LogOptions,
}

impl Ps {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        self.options.validate_filters()?;
        let mut client = cx.client().await?;
        let set = fetch_nonempty_stack(&mut client, &self.stack).await?;
        let tasks = cron_jobs::tasks(&mut client, &set).await?;
        print(cx, &mut client, tasks, self.options).await
    }
}

impl Services {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        ls::validate_filters(&self.options)?;
        let mut client = cx.client().await?;
        let set = fetch_nonempty_stack(&mut client, &self.stack).await?;
        // A request without names would match all services in the cluster.
        let response = if set.services.is_empty() {
            pb::ListServicesResponse::default()
        } else {
            client.services(&set.services).await?
        };
        cron_jobs::print_note(cx, &set, "`rswarm cron ls` shows the stack's cron jobs")?;
        ls::print(cx, &mut client, response, self.options).await
    }
}

impl Logs {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let set = fetch_nonempty_stack(&mut cx.client().await?, &self.stack).await?;
        print_logs(cx, &set, &self.options).await
    }
}

/// Prints the logs of a stack's services and cron job runs.
pub async fn print_logs(cx: &mut Context, set: &pb::SetSummary, options: &LogOptions) -> Result<()> {
    if options.follow {
        cron_jobs::print_note(cx, set, "later runs of these cron jobs are not followed")?;
    }
    options.print_all(cx, &cron_jobs::services_and_runs(set)).await
}

async fn fetch_nonempty_stack(client: &mut Client, stack: &str) -> Result<pb::SetSummary> {
    let set = fetch_stack_summary(client, stack).await?;
    if set.services.is_empty() && set.cron_jobs.is_empty() {
        return Err(Failure::general(format!("the stack `{stack}` has no services")).into());
    }
    Ok(set)
}

/// Fetches a summary of a stack's objects and releases.
pub async fn fetch_stack_summary(client: &mut Client, stack: &str) -> Result<pb::SetSummary> {
    let request = pb::ListSetsRequest { owners: vec![stack.to_owned()] };
    let set = client.control.list_sets(request).await.into_message()?.sets.into_iter().next();
    set.ok_or_else(|| {
        let failure = Failure::general(format!("no such stack: `{stack}`"));
        failure.with_help("`rswarm stack ls` shows the stacks").into()
    })
}
