//! `rswarm cron ls`

use crate::output::{ListFormat, ListOptions, Struct, filter, natural_cmp, units};
use crate::service::ls::without_digest;
use crate::{Context, IntoMessage, pb};
use anyhow::Result;
use rswarm_control::leader::cron::next_start;
use rswarm_control::model::{CronJob, CronRun, CronRunState};

/// List cron jobs
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Name", "NAME"),
        ("Schedule", "SCHEDULE"),
        ("State", "STATE"),
        ("Next", "NEXT"),
        ("LastResult", "LAST RESULT"),
        ("Missed", "MISSED"),
        ("Skipped", "SKIPPED"),
        ("Timezone", "TIME ZONE"),
        ("Image", "IMAGE"),
        ("Stack", "STACK"),
    ],
    table: "{{.Name}}\t{{.Schedule}}\t{{.State}}\t{{.Next}}\t{{.LastResult}}\t{{.Missed}}\t{{.Skipped}}",
    raw_template: "name: {{.Name}}\nschedule: {{.Schedule}}\nstate: {{.State}}\nnext: {{.Next}}\n\
                   last_result: {{.LastResult}}\n",
};

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["label", "name", "stack", "state"])?;
        filter::validate_values(&self.options.filters, "state", &["held", "idle", "running", "suspended"])?;
        let listed = cx
            .client()
            .await?
            .cron
            .list_cron_jobs(pb::ListCronJobsRequest::default())
            .await
            .into_message()?;
        let jobs: Vec<CronJob> = rswarm_client::decode_all(listed.cron_jobs)?;
        self.options.age = cx.response_age();
        cx.print(&render(&jobs, listed.held, &self.options, units::now_ms())?)
    }
}

/// The list of the cron jobs that match the filters.
pub fn render(jobs: &[CronJob], is_held: bool, options: &ListOptions, now_ms: u64) -> Result<String> {
    let filters = &options.filters;
    let mut jobs: Vec<&CronJob> = jobs.iter().collect();
    jobs.retain(|job| {
        filter::matches_any(filters, "name", |name| job.name.starts_with(name))
            && filter::matches_any(filters, "stack", |name| stack(job) == name)
            && filter::matches_any(filters, "state", |name| state(job, is_held).eq_ignore_ascii_case(name))
            && filter::labels(filters, "label", &job.job.labels)
    });
    jobs.sort_by(|a, b| natural_cmp(&a.name, &b.name));
    LISTING.print(&Vec::from_iter(jobs.iter().map(|job| table_row(job, is_held, now_ms))), "Name", options)
}

fn table_row(job: &CronJob, is_held: bool, now_ms: u64) -> Struct {
    let schedule = &job.spec.schedule;
    // Ignore skipped runs, which would hide the result of the run that they overlapped.
    let has_result = |run: &&CronRun| !run.is_active() && run.state != CronRunState::Skipped;
    let last = job.history.iter().rfind(has_result).map(|run| {
        format!("{} {}", run.state, units::format_age(run.finished_at.unwrap_or(run.scheduled_at), now_ms))
    });
    let next = next_start(job).filter(|_| !is_held);
    Struct::new("cron")
        .with("Image", job.job.task.containers.first().map_or("", |main| without_digest(&main.image)))
        .with("LastResult", last.unwrap_or_default())
        .with("Missed", job.missed.to_string())
        .with("Name", &job.name)
        .with("Next", next.map(|at| units::format_scheduled(schedule, at)).unwrap_or_default())
        .with("Schedule", schedule.expressions.join("; "))
        .with("Skipped", job.skipped.to_string())
        .with("Stack", stack(job))
        .with("State", state(job, is_held))
        .with("Timezone", rswarm_formats::docker::schedules::timezone(schedule))
}

fn stack(job: &CronJob) -> &str {
    job.declaration.as_ref().map_or("", |set| &set.owner)
}

pub(super) fn state(job: &CronJob, is_held: bool) -> &'static str {
    match job.history.iter().any(CronRun::is_active) {
        _ if job.suspended => "suspended",
        true => "running",
        false if is_held => "held",
        false => "idle",
    }
}
