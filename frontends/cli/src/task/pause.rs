//! `rswarm pause web.1` and `rswarm unpause web.1`

use super::request_task_action;
use crate::Context;
use crate::stack::short_names::expand_container_name;
use anyhow::Result;
use rswarm_proto::v1::task_action_request::What;
use std::io::Write as _;

/// Pause all processes in tasks
#[derive(Debug, clap::Args)]
pub struct Pause {
    /// Task names (such as `web.1`), IDs or ID prefixes
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

/// Unpause all processes in tasks
#[derive(Debug, clap::Args)]
pub struct Unpause {
    /// Task names (such as `web.1`), IDs or ID prefixes
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

impl Pause {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        run_task_action(cx, &self.tasks, What::Pause).await
    }
}

impl Unpause {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        run_task_action(cx, &self.tasks, What::Unpause).await
    }
}

async fn run_task_action(cx: &mut Context, tasks: &[String], action: What) -> Result<()> {
    let mut client = cx.client().await?;
    cx.run_for_each(tasks, async |cx, task| {
        let expanded = expand_container_name(&mut client, task).await?;
        request_task_action(&mut client, &expanded, action).await?;
        Ok(writeln!(cx.out, "{task}")?)
    })
    .await
}
