//! Fetches the specs of a deployed stack.

use crate::{Client, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::{Service, ServiceSpec};

/// The templates of the stack's cron jobs.
pub(super) async fn cron_templates(client: &mut Client, set: &pb::SetSummary) -> Result<Vec<ServiceSpec>> {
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
pub async fn all_specs(client: &mut Client, set: &pb::SetSummary) -> Result<Vec<ServiceSpec>> {
    let mut specs = cron_templates(client, set).await?;
    specs.extend(services(client, set).await?.into_iter().map(|service| service.spec));
    Ok(specs)
}

/// The stack's services.
pub(super) async fn services(client: &mut Client, set: &pb::SetSummary) -> Result<Vec<Service>> {
    // A request without names would match all services in the cluster.
    if set.services.is_empty() {
        return Ok(Vec::new());
    }
    Ok(decode_all(client.services(&set.services).await?.services)?)
}
