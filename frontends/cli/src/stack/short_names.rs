//! The short names of a project's services: in the directory of the project `shop`, `web` stands for `shop_web`.

use super::ps::fetch_stack_summary;
use crate::local_tasks::find_running_task;
use crate::{Client, Context, Failure, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::{Observed, Task};
use rswarm_deploy::Warning;
use rswarm_deploy::stack::project::no_such_service;
use rswarm_deploy::stack::source::{FileOptions, ProjectSource};
use rswarm_formats::compose::service_name;
use std::io::Write as _;

/// A service with a `container_name`, which therefore has one container.
#[derive(Debug)]
pub struct NamedContainer {
    pub name: String,
    /// The service's full name.
    pub service: String,
    pub project: String,
}

/// Adds the current project's prefix to a service or task name, so that `web.1` becomes `shop_web.1`. A service named
/// exactly `web` takes precedence, with a warning if both exist. A `container_name` stands for its service.
pub async fn expand_name(cx: &mut Context, client: &mut Client, text: &str) -> Result<String> {
    let Some((key, service)) = resolve_in_project(text) else {
        let container = find_container(client, text).await;
        return Ok(container.map_or_else(|| text.to_owned(), |container| container.service));
    };
    if !is_service(client, key).await {
        return Ok(service + &text[key.len()..]);
    }
    if is_service(client, &service).await {
        cx.print_warnings(&[format!("using the service `{key}`, not this project's `{service}`")])?;
    }
    Ok(text.to_owned())
}

/// Like [`expand_name`], but resolves a service to its first running task, and prints that task's name to stderr.
pub async fn expand_to_task(cx: &mut Context, client: &mut Client, text: &str) -> Result<String> {
    let name = expand_name(cx, client, text).await?;
    // A name with a dot is a task, because service names have none. Check local tasks before services, because that
    // needs no leader.
    let is_task = name.contains('.') || find_running_task(client, &name).await.as_ref() == Some(&name);
    if is_task {
        return Ok(name);
    }
    if name == text && !is_service(client, &name).await {
        return Ok(name);
    }
    let task = first_running_task(client, &name).await?;
    writeln!(cx.err, "Using task {task} of service `{name}`.")?;
    Ok(task)
}

/// The running task of the container with this `container_name`. Any other text stays as it is.
pub async fn expand_container_name(client: &mut Client, text: &str) -> Result<String> {
    match find_container(client, text).await {
        Some(container) => first_running_task(client, &container.service).await,
        None => Ok(text.to_owned()),
    }
}

/// The container of the current project that has this `container_name`, unless a service has that name.
pub async fn find_container(client: &mut Client, name: &str) -> Option<NamedContainer> {
    let container = named_containers().into_iter().find(|container| container.name == name)?;
    (container.service == name || !is_service(client, name).await).then_some(container)
}

/// The full name of a task's service, if the current project declares that.
pub fn project_service_of(task: &str) -> Option<String> {
    let (project, keys) = ProjectSource::open(&[], &FileOptions::default()).ok()?.name_and_services()?;
    let (service, _) = task.rsplit_once('.')?;
    keys.iter().map(|key| service_name(&project, key)).find(|name| name == service)
}

/// The name of a service's first running task.
pub async fn first_running_task(client: &mut Client, service: &str) -> Result<String> {
    let request = pb::ListTasksRequest { services: vec![service.to_owned()], ..Default::default() };
    // If tasks cannot be listed, fall back to slot 1: even without a leader, a node can reach its own tasks by name.
    let Ok(response) = client.tasks(request).await else { return Ok(format!("{service}.1")) };
    let tasks: Vec<Task> = decode_all(response.tasks)?;
    let has_container = |task: &&Task| matches!(task.observed, Observed::Starting | Observed::Running);
    let is_lost = |task: &Task| task.node.is_some_and(|node| response.lost_nodes.contains(&node.to_string()));
    let first =
        tasks.iter().filter(has_container).min_by_key(|task| (is_lost(task), !task.is_wanted(), task.slot));
    let failure = || {
        Failure::general(format!("`{service}` has no running task"))
            .with_help(format!("see `rswarm why {service}`"))
    };
    Ok(first.ok_or_else(failure)?.name())
}

/// The project's deployed services with the given Compose keys, or all of its services if `keys` is empty.
pub async fn services(client: &mut Client, project: &str, keys: &[String]) -> Result<Vec<String>> {
    let set = select(client, project, keys).await?;
    if let Some(cron) = set.cron_jobs.first().filter(|_| !keys.is_empty() || set.services.is_empty()) {
        let failure = Failure::general(format!("`{}` is a cron job, not a service", cron.name));
        return Err(failure.with_help(format!("`rswarm cron run {}` starts a run", cron.name)).into());
    }
    Ok(set.services)
}

/// Fetches the project's summary, keeping only the services and cron jobs with the given Compose keys, or all if `keys`
/// is empty.
pub async fn select(client: &mut Client, project: &str, keys: &[String]) -> Result<pb::SetSummary> {
    let mut set = fetch_stack_summary(client, project).await?;
    let deployed: Vec<String> =
        set.services.iter().chain(set.cron_jobs.iter().map(|it| &it.name)).cloned().collect();
    if keys.is_empty() && deployed.is_empty() {
        return Err(Failure::general(format!("the project `{project}` has no services")).into());
    }
    let find = |key: &String| {
        let name = service_name(project, key);
        let found = [&name, key].into_iter().find(|name| deployed.contains(name));
        Ok(found.ok_or_else(|| no_such_service(project, &name, deployed.iter()))?.clone())
    };
    if !keys.is_empty() {
        let names = keys.iter().map(find).collect::<Result<Vec<String>>>()?;
        set.services.retain(|name| names.contains(name));
        set.cron_jobs.retain(|cron| names.contains(&cron.name));
    }
    Ok(set)
}

/// Matches the start of `text` against the current project's service keys. Returns the key and the full service name.
fn resolve_in_project(text: &str) -> Option<(&str, String)> {
    let (project, keys) = ProjectSource::open(&[], &FileOptions::default()).ok()?.name_and_services()?;
    let without_slot = text.rsplit_once('.').map(|(key, _)| key);
    let key = [text].into_iter().chain(without_slot).find(|key| keys.contains(*key))?;
    Some((key, service_name(&project, key)))
}

/// The services of the current project that have a `container_name`.
pub fn named_containers() -> Vec<NamedContainer> {
    let options = FileOptions { profiles: vec!["*".to_owned()], ..FileOptions::default() };
    let Ok(mut source) = ProjectSource::open(&[], &options) else { return Vec::new() };
    let Ok(project) = source.name(&mut Vec::<Warning>::new()) else { return Vec::new() };
    let names = source.container_names(&project).into_iter();
    names.map(|(service, name)| NamedContainer { name, service, project: project.clone() }).collect()
}

async fn is_service(client: &mut Client, name: &str) -> bool {
    let found = client.services(&[name.to_owned()]).await.map(|found| found.services).unwrap_or_default();
    found.iter().any(|service| service.spec.as_ref().is_some_and(|spec| spec.name == name))
}
