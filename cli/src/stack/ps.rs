//! `rswarm stack ps shop`, `rswarm stack services shop`, `rswarm stack logs -f shop`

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
        self.options.check()?;
        let mut client = cx.client().await?;
        let services = services(&mut client, &self.stack).await?;
        let tasks = client.tasks(pb::ListTasksRequest { services, ..Default::default() }).await?;
        print(cx, &mut client, tasks, self.options).await
    }
}

impl Services {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        ls::check(&self.options)?;
        let mut client = cx.client().await?;
        let services = services(&mut client, &self.stack).await?;
        let response = client.services(&services).await?;
        ls::print(cx, &mut client, response, self.options).await
    }
}

impl Logs {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let services = services(&mut cx.client().await?, &self.stack).await?;
        self.options.print_all(cx, &services).await
    }
}

async fn services(client: &mut Client, stack: &str) -> Result<Vec<String>> {
    let services = fetch_stack_summary(client, stack).await?.services;
    // A request without names would match all services in the cluster.
    if services.is_empty() {
        return Err(Failure::general(format!("the stack `{stack}` has no services")).into());
    }
    Ok(services)
}

/// A stack with its objects and releases.
pub async fn fetch_stack_summary(client: &mut Client, stack: &str) -> Result<pb::SetSummary> {
    let request = pb::ListSetsRequest { owners: vec![stack.to_owned()] };
    let set = client.control.list_sets(request).await.into_message()?.sets.into_iter().next();
    set.ok_or_else(|| {
        let failure = Failure::general(format!("no such stack: `{stack}`"));
        failure.with_help("`rswarm stack ls` shows the stacks").into()
    })
}
