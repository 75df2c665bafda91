//! Helpers that let stack commands cover a stack's cron jobs as well as its services.

use crate::{Client, Context, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::{Service, ServiceSpec};
use std::io::Write as _;

/// The templates of the stack's cron jobs.
pub(super) async fn templates(client: &mut Client, set: &pb::SetSummary) -> Result<Vec<ServiceSpec>> {
    // Skip the request if it is not needed, because older daemons cannot list cron jobs.
    if set.cron_jobs.is_empty() {
        return Ok(Vec::new());
    }
    let cron_jobs = client.cron_jobs().await?.into_iter();
    Ok(cron_jobs
        .filter(|it| set.cron_jobs.iter().any(|declared| declared.name == it.name))
        .map(|it| it.job)
        .collect())
}

/// The specs of the stack's services, and the templates of its cron jobs.
pub(super) async fn all_specs(client: &mut Client, set: &pb::SetSummary) -> Result<Vec<ServiceSpec>> {
    let mut specs = templates(client, set).await?;
    // A request without names would match all services in the cluster.
    if !set.services.is_empty() {
        let services: Vec<Service> = decode_all(client.services(&set.services).await?.services)?;
        specs.extend(services.into_iter().map(|service| service.spec));
    }
    Ok(specs)
}

/// The names of the stack's services and of the runs of its cron jobs.
pub fn services_and_runs(set: &pb::SetSummary) -> Vec<String> {
    set.services.iter().chain(set.cron_jobs.iter().flat_map(|cron| &cron.runs)).cloned().collect()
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
