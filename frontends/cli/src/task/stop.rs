//! `rswarm stop web.1`

use super::send;
use crate::stack::short_names::find_container;
use crate::stack::stop::stop_container;
use crate::{Context, pb};
use anyhow::Result;
use rswarm_proto::v1::task_action_request::What;
use std::io::Write as _;

/// Stop tasks gracefully
///
/// The main process receives the stop signal, and is killed if it does not exit in time. The service starts a
/// replacement according to its restart policy. To stop a service, scale it to 0: `rswarm service scale web=0`.
/// Given a `container_name` of the project in this directory, the service stays stopped until `rswarm compose start`.
#[derive(Debug, clap::Args)]
pub struct Stop {
    /// Seconds to wait before killing the task (default: the service's stop grace period)
    #[arg(short, long, alias = "time", value_name = "SECONDS")]
    timeout: Option<u32>,
    /// Task names (such as `web.1`), IDs or ID prefixes
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

impl Stop {
    /// Runs the command and waits until the tasks have stopped.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let grace_ns = self.timeout.map(|seconds| u64::from(seconds) * 1_000_000_000);
        cx.run_for_each(&self.tasks, async |cx, task| {
            if let Some(container) = find_container(&mut client, task).await {
                stop_container(cx, &mut client, &container, self.timeout).await?;
            } else {
                let request = pb::TaskActionRequest {
                    task: task.to_owned(),
                    what: What::Stop.into(),
                    grace_ns,
                    ..Default::default()
                };
                send(&mut client, request).await?;
            }
            Ok(writeln!(cx.out, "{task}")?)
        })
        .await
    }
}
