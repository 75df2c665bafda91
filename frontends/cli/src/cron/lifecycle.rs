//! `rswarm cron suspend report`, `cron resume` and `cron rm`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Stop starting scheduled runs; active runs continue
#[derive(Debug, clap::Args)]
pub struct Suspend {
    /// Names of the cron jobs
    #[arg(required = true, value_name = "CRON_JOB")]
    names: Vec<String>,
}

/// Start scheduled runs again, without making up for past times
#[derive(Debug, clap::Args)]
pub struct Resume {
    /// Names of the cron jobs
    #[arg(required = true, value_name = "CRON_JOB")]
    names: Vec<String>,
}

/// Remove cron jobs, and stop and remove their runs
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names of the cron jobs
    #[arg(required = true, value_name = "CRON_JOB")]
    names: Vec<String>,
}

impl Suspend {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        set_suspended(cx, &self.names, true).await
    }
}

impl Resume {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        set_suspended(cx, &self.names, false).await
    }
}

impl Rm {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.names, async |cx, name| {
            let removed = client.cron.remove_cron_job(pb::CronJobRequest { name: name.clone() }).await;
            removed.into_message().with_context(|| format!("cannot remove `{name}`"))?;
            Ok(writeln!(cx.out, "{name}")?)
        })
        .await
    }
}

async fn set_suspended(cx: &mut Context, names: &[String], suspended: bool) -> Result<()> {
    let mut client = cx.client().await?;
    let verb = if suspended { "suspend" } else { "resume" };
    cx.run_for_each(names, async |cx, name| {
        let request = pb::SuspendCronJobRequest { name: name.clone(), suspended };
        let changed = client.cron.suspend_cron_job(request).await.into_message();
        super::print_name_and_next_runs(cx, changed.with_context(|| format!("cannot {verb} `{name}`"))?)
    })
    .await
}
