//! `rswarm cron`

mod create;
mod flags;
mod follow;
mod inspect;
mod lifecycle;
mod logs;
pub mod ls;
mod run;
mod update;

use crate::output::units::format_scheduled;
use crate::{Context, pb};
use anyhow::{Context as _, Result};
use rswarm_client::decode_one;
use rswarm_control::model::{CronJob, RestartCondition};
use rswarm_control::time::WallTime;
use std::io::Write as _;

group! {
    /// Manage cron jobs, which run on a schedule
    CronCommand {
        Create(create::Create),
        #[command(visible_alias = "list")]
        Ls(ls::Ls),
        Inspect(inspect::Inspect),
        Update(update::Update),
        Run(run::Run),
        Logs(logs::Logs),
        Suspend(lifecycle::Suspend),
        Resume(lifecycle::Resume),
        #[command(visible_alias = "remove")]
        Rm(lifecycle::Rm),
    }
}

/// Prints the name of a created or updated cron job, and its next run times on standard error.
fn print_name_and_next_runs(cx: &mut Context, mut response: pb::PutCronJobResponse) -> Result<()> {
    let job: CronJob = decode_one(response.cron_job.context("the daemon returned no cron job")?)?;
    let restart = &job.job.task.restart;
    if restart.condition == RestartCondition::None && restart.max_attempts.is_some() {
        response
            .warnings
            .push("--restart-max-attempts has no effect without --restart-condition on-failure".into());
    }
    cx.print_warnings(&response.warnings)?;
    writeln!(cx.out, "{}", job.name)?;
    cx.out.flush()?;
    if job.suspended {
        return Ok(writeln!(cx.err, "Suspended until you run `rswarm cron resume {}`.", job.name)?);
    }
    writeln!(cx.err, "Next runs:")?;
    for at in response.upcoming_ms {
        writeln!(cx.err, "  {}", format_scheduled(&job.spec.schedule, WallTime(at)))?;
    }
    Ok(())
}
