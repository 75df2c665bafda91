//! `rswarm compose cp db:/tmp/dump.sql .`

use super::running;
use crate::task::cp::{Cp, Direction};
use crate::{Client, Context, Failure};
use anyhow::{Context as _, Result};

const PATH_HELP: &str = "SERVICE:PATH, a local path, or - for a tar archive";

/// Copy files from a service's first running task, or to all of its running tasks
#[derive(Debug, clap::Args)]
#[command(mut_args(describe_path))]
pub struct ComposeCp {
    /// Copy only from or to the task in this slot
    #[arg(long, value_name = "SLOT")]
    index: Option<u32>,
    #[command(flatten)]
    copy: Cp,
}

impl ComposeCp {
    pub async fn run(self, cx: &mut Context, client: &mut Client, project: &str) -> Result<()> {
        let transfer = self.copy.transfer()?;
        let mut tasks = running::replicas(client, project, transfer.owner, self.index).await?;
        if transfer.direction == Direction::FromTask {
            tasks.truncate(1);
        }
        if transfer.is_stream() && tasks.len() > 1 {
            let message =
                format!("cannot copy standard input to the {} tasks of `{}`", tasks.len(), transfer.owner);
            return Err(Failure::general(message)
                .with_help("choose one with --index, or copy a file")
                .into());
        }

        for task in &tasks {
            let copied = self.copy.copy(cx, &transfer, &task.id.to_string()).await;
            copied.with_context(|| transfer.describe_failure(&task.name()))?;
        }
        Ok(())
    }
}

/// Unlike those of `rswarm cp`, the paths cannot name a task.
fn describe_path(arg: clap::Arg) -> clap::Arg {
    if arg.is_positional() { arg.help(PATH_HELP) } else { arg }
}
