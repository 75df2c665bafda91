//! Stops services of a project, for `compose stop` and for the commands on containers.

use super::short_names::NamedContainer;
use crate::service::results::wait_for_applied_objects;
use crate::service::wait::WaitOptions;
use crate::{Client, Context, Failure, IntoMessage as _, pb};
use anyhow::{Context as _, Result};
use pb::change_project_request::Action;
use std::collections::BTreeSet;

/// Stops the service of a container, which would otherwise be replaced. As in Docker, this prints nothing.
pub async fn stop_container(
    cx: &mut Context,
    client: &mut Client,
    container: &NamedContainer,
    grace_seconds: Option<u32>,
) -> Result<()> {
    let names = BTreeSet::from([container.service.clone()]);
    let response = stop_group(cx, client, &container.project, &names, grace_seconds).await?;
    if response.objects.is_empty() {
        return Err(Failure::general(format!("`{}` is not deployed", container.service)).into());
    }
    cx.print_warnings(&response.warnings)?;
    Ok(())
}

/// Stops services at the same time, and waits for their tasks.
pub async fn stop_group(
    cx: &mut Context,
    client: &mut Client,
    project: &str,
    names: &BTreeSet<String>,
    grace_seconds: Option<u32>,
) -> Result<pb::ApplySetResponse> {
    let mut request = change_request(project, names, Action::Stop);
    request.stop_grace_ns = grace_seconds.map(|seconds| u64::from(seconds) * 1_000_000_000);
    let response = client.control.change_project(request).await.into_message();
    let response = response.with_context(|| format!("cannot stop `{project}`"))?;
    wait_for_applied_objects(cx, client, &response.objects, (project, 0), &WaitOptions::quiet()).await?;
    Ok(response)
}

pub fn change_request(project: &str, names: &BTreeSet<String>, action: Action) -> pb::ChangeProjectRequest {
    pb::ChangeProjectRequest {
        owner: project.to_owned(),
        services: names.iter().cloned().collect(),
        action: action.into(),
        stop_grace_ns: None,
    }
}
