//! `rswarm stop web.1`

use super::send;
use crate::{Context, pb};
use anyhow::Result;
use rswarm_proto::v1::task_ask::What;
use std::io::Write as _;

/// Stop tasks in an orderly way
///
/// The first process gets the stop signal, and is killed if it has not ended in time. The service starts another task,
/// if its restart policy says so. To stop a service, scale it to 0: `rswarm service scale web=0`.
#[derive(Debug, clap::Args)]
pub struct Stop {
    /// Time to end before the task is killed; the default is the stop grace period of its service
    #[arg(short, long, alias = "time", value_name = "SECONDS")]
    timeout: Option<u32>,
    /// Tasks: names such as `web.1`, ids, or the beginnings of ids
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

impl Stop {
    /// Carries the command out, and waits until the tasks have ended.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let grace_ns = self.timeout.map(|seconds| u64::from(seconds) * 1_000_000_000);
        cx.each(&self.tasks, async |cx, task| {
            let ask = pb::TaskAsk {
                task: task.to_owned(),
                what: What::Stop.into(),
                grace_ns,
                ..Default::default()
            };
            send(&mut client, ask).await?;
            Ok(writeln!(cx.out, "{task}")?)
        })
        .await
    }
}
