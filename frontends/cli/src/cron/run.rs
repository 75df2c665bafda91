//! `rswarm cron run report`

use super::follow::follow;
use crate::service::logs::LogOptions;
use crate::waiting::Waiting;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::decode_one;
use rswarm_control::model::{CronRun, CronRunState};
use std::io::Write as _;

/// Start a run now, show its output, and fail if it fails
#[derive(Debug, clap::Args)]
pub struct Run {
    /// Name of the cron job
    #[arg(value_name = "CRON_JOB")]
    name: String,
    #[command(flatten)]
    waiting: Waiting,
}

impl Run {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let name = &self.name;
        let started = client.cron.run_cron_job(pb::CronJobRequest { name: name.clone() }).await;
        let run: CronRun =
            decode_one(started.into_message().with_context(|| format!("cannot run `{name}`"))?)?;
        if self.waiting.detach {
            return Ok(writeln!(cx.out, "{}", run.name)?);
        }
        let help = format!("the run continues; follow it with `rswarm cron logs -f {name}`");
        let run = self
            .waiting
            .run_with_timeout(follow(cx, &mut client, name, run, &LogOptions::raw()), &help)
            .await?;
        if run.state == CronRunState::Succeeded {
            return Ok(writeln!(cx.err, "{} succeeded", run.name)?);
        }
        let verb = if run.state == CronRunState::Failed { "" } else { "was " };
        let colon = if run.message.is_empty() { "" } else { ": " };
        let failure = Failure::general(format!("{} {verb}{}{colon}{}", run.name, run.state, run.message));
        Err(failure.with_help(format!("see `rswarm why --type cron {name}`")).into())
    }
}
