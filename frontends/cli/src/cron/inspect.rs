//! `rswarm cron inspect --pretty report`

use crate::output::units::{format_duration, format_schedule, format_scheduled};
use crate::output::{inspect, table};
use crate::service::inspect::write_task;
use crate::{Context, IntoMessage, pb};
use anyhow::Result;
use rswarm_control::leader::cron::next_start;
use rswarm_control::model::CronJob;
use rswarm_formats::docker::schedules::render_cron_job;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// Display detailed information on cron jobs, including their recent runs
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Names of the cron jobs
    #[arg(required = true, value_name = "CRON_JOB")]
    names: Vec<String>,
    /// `json`, or a template such as '{{.Next}}'
    #[arg(short, long, value_name = "FORMAT", conflicts_with = "pretty")]
    format: Option<String>,
    /// Print in a human-readable format
    #[arg(long)]
    pretty: bool,
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let mut jobs = Vec::new();
        for name in &self.names {
            jobs.push(client.cron_job(name).await?);
        }
        if self.pretty {
            let networks = client.networks(&[]).await?.into_iter().map(|it| (it.id, it.name)).collect();
            let is_held =
                client.cron.list_cron_jobs(pb::ListCronJobsRequest::default()).await.into_message()?.held;
            let texts: Result<Vec<String>> =
                jobs.iter().map(|job| format_pretty(job, is_held, &networks)).collect();
            return cx.print(&texts?.join("\n"));
        }
        let view = |job| inspect::with_response_age(render_cron_job(job), cx.response_age());
        let views = Vec::from_iter(jobs.iter().map(view));
        cx.print(&inspect::print(&views, self.format.as_deref())?)
    }
}

fn format_pretty(cron: &CronJob, is_held: bool, networks: &BTreeMap<String, String>) -> Result<String> {
    let CronJob { name, spec, job, succeeded, failed, missed, skipped, .. } = cron;
    let mut text = format!("Name:\t\t{name}\nState:\t\t{}\n", super::ls::state(cron, is_held));
    writeln!(text, "Schedule:\t{}", format_schedule(&spec.schedule))?;
    if let Some(next) = next_start(cron).filter(|_| !is_held) {
        writeln!(text, " Next:\t\t{}", format_scheduled(&spec.schedule, next))?;
    }
    writeln!(text, " Overlap:\t{}\n Catch up:\t{}", spec.overlap, format_duration(spec.catch_up))?;
    writeln!(text, " Spread:\t{}\n At most once:\t{}", format_duration(spec.spread), spec.at_most_once)?;
    writeln!(text, "Keep:\t\t{} successful, {} failed", spec.keep_successful, spec.keep_failed)?;
    writeln!(text, "Mode:\t\t{}", job.mode.name())?;
    if !job.mode.deadline().is_zero() {
        writeln!(text, " Deadline:\t{}", format_duration(job.mode.deadline()))?;
    }
    write_task(&mut text, &cron.placeholder_service(), networks)?;
    writeln!(text, "Runs:\t\t{succeeded} succeeded, {failed} failed, {missed} missed, {skipped} skipped")?;
    if cron.history.is_empty() {
        return Ok(text);
    }
    let mut rows = "\nTIME\tRUN\tSTATE\tDURATION\tMESSAGE\n".to_owned();
    for run in &cron.history {
        let elapsed =
            run.finished_at.zip(run.started_at).map(|(end, start)| format_duration(end.since(start)));
        let at = format_scheduled(&spec.schedule, run.scheduled_at);
        let elapsed = elapsed.unwrap_or_default();
        let manual = if run.manual { " (manual)" } else { "" };
        writeln!(rows, "{at}\t{}{manual}\t{}\t{elapsed}\t{}", run.name, run.state, run.message)?;
    }
    Ok(text + &table::align_columns(&rows))
}
