//! `rswarm cron logs report`

use super::follow::follow;
use crate::service::logs::LogOptions;
use crate::{Context, Failure};
use anyhow::Result;
use rswarm_control::model::{CronJob, CronRun};

/// Fetch the logs of a run; --follow stops when the run has finished
#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Name of a cron job for its latest run, or name of a run
    #[arg(value_name = "CRON_JOB|RUN")]
    name: String,
    #[command(flatten)]
    options: LogOptions,
}

impl Logs {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let jobs = client.cron_jobs().await?;
        let (job, run) = find_run(&jobs, &self.name)?;
        let Some(service) = run.service else {
            let failure = Failure::general(format!("the logs of `{}` are no longer kept", run.name));
            let help = "keep more runs with --keep-successful and --keep-failed of `rswarm cron update`";
            return Err(failure.with_help(help).into());
        };
        if std::mem::take(&mut self.options.follow) && run.is_active() {
            return follow(cx, &mut client, &job.name, run.clone(), &self.options).await.map(drop);
        }
        self.options.print_all(cx, &[service.to_string()]).await
    }
}

fn find_run<'a>(jobs: &'a [CronJob], name: &str) -> Result<(&'a CronJob, &'a CronRun), Failure> {
    let started = |job: &'a CronJob| {
        job.history.iter().rev().filter(|run| run.started_at.is_some()).map(move |run| (job, run))
    };
    match jobs.iter().find(|job| job.name == name) {
        Some(job) => started(job).next().ok_or_else(|| {
            Failure::general(format!("`{name}` has not run yet"))
                .with_help(format!("start a run with `rswarm cron run {name}`"))
        }),
        None => jobs.iter().flat_map(started).find(|(_, run)| run.name == name).ok_or_else(|| {
            Failure::general(format!("there is no cron job or started run `{name}`"))
                .with_help("`rswarm cron ls` lists the cron jobs, and `rswarm service ls --runs` their runs")
        }),
    }
}
