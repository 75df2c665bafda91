//! Helpers that let stack commands cover a stack's cron jobs as well as its services.

use crate::{Client, Context, pb};
use anyhow::Result;
use rswarm_control::model::CronJob;
use std::io::Write as _;

/// The names of the stack's services and of the runs of its cron jobs.
pub fn services_and_runs(set: &pb::SetSummary) -> Vec<String> {
    set.services.iter().chain(set.cron_jobs.iter().flat_map(|cron| &cron.runs)).cloned().collect()
}

/// Fetches the stack's cron jobs.
pub async fn fetch(client: &mut Client, set: &pb::SetSummary) -> Result<Vec<CronJob>> {
    let mut jobs = Vec::new();
    for listed in &set.cron_jobs {
        jobs.push(client.cron_job(&listed.name).await?);
    }
    Ok(jobs)
}

/// Fetches the tasks of the stack's services and cron job runs.
pub async fn tasks(client: &mut Client, set: &pb::SetSummary) -> Result<pb::ListTasksResponse> {
    let services = services_and_runs(set);
    if services.is_empty() {
        return Ok(pb::ListTasksResponse::default());
    }
    Ok(client.tasks(pb::ListTasksRequest { services, ..Default::default() }).await?)
}

/// Prints `text` as a note, followed by the names of the stack's cron jobs, if it has any.
pub fn print_note(cx: &mut Context, set: &pb::SetSummary, text: &str) -> Result<()> {
    let names: Vec<&str> = set.cron_jobs.iter().map(|cron| cron.name.as_str()).collect();
    if !names.is_empty() {
        writeln!(cx.err, "Note: {text}: {}", names.join(", "))?;
    }
    Ok(())
}
