//! `rswarm compose stop`, `start`, `kill` and `rm`

use super::selection::{Selection, fetch_services};
use crate::prompt::prompt_user;
use crate::service::results::{print_results_and_wait, wait_for_applied_objects};
use crate::service::update::{find, send_update};
use crate::service::wait::WaitOptions;
use crate::stack::cron_jobs;
use crate::stack::edits::EditSource;
use crate::stack::file_flags::FileFlags;
use crate::stack::project_options::ProjectOptions;
use crate::stack::stop::{change_request, stop_group};
use crate::stack::volumes::{self, StackVolumes};
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::change_project_request::Action;
use rswarm_client::decode_all;
use rswarm_control::admission::stop_order;
use rswarm_control::model::{Condition, Observed, Service, Task, signal_number};
use rswarm_control::reconcile::volumes::anonymous_volume_pattern;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

#[derive(Debug, clap::Subcommand)]
pub enum LifecycleCommand {
    /// Stop services and cron jobs until `start` or `up`, keeping their volumes and logs
    Stop {
        /// Services [default: all that the files declare]
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        /// Seconds to wait before killing a task [default: its stop grace period]
        #[arg(short, long, value_name = "SECONDS")]
        timeout: Option<u32>,
    },
    /// Start stopped services with their dependencies, and wait until they are running
    Start {
        /// Services [default: all that the files declare]
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        /// Accepted for compatibility (this is the default)
        #[arg(long, hide = true)]
        wait: bool,
        /// Wait for at most this many seconds
        #[arg(long, value_name = "SECONDS")]
        wait_timeout: Option<u32>,
    },
    /// Stop services without a grace period, or send their tasks another signal
    Kill {
        /// Services [default: all that the files declare]
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        /// Signal: a name such as HUP, or a number
        #[arg(short, long, default_value = "KILL", value_parser = |text: &str| signal_number(text).ok_or("invalid signal"))]
        signal: i32,
        /// Include the project's services that the files do not define
        #[arg(long)]
        remove_orphans: bool,
    },
    /// Remove services that are stopped or have exited, keeping their named volumes
    Rm {
        /// Services [default: all that the files declare]
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        #[command(flatten)]
        options: RemovalOptions,
    },
}

#[derive(Debug, clap::Args)]
pub struct RemovalOptions {
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Also remove the services that are running
    #[arg(short, long)]
    stop: bool,
    /// Also delete their anonymous volumes
    #[arg(short, long)]
    volumes: bool,
}

impl LifecycleCommand {
    pub async fn run(self, cx: &mut Context, project: &ProjectOptions, flags: &FileFlags) -> Result<()> {
        let (Self::Stop { services, .. }
        | Self::Start { services, .. }
        | Self::Kill { services, .. }
        | Self::Rm { services, .. }) = &self;
        let client = &mut cx.client().await?;
        let mut selection = Selection::new(cx, client, project, flags, services).await?;
        if matches!(self, Self::Kill { remove_orphans: true, .. }) {
            selection.names.append(&mut selection.orphans);
        }

        match self {
            Self::Stop { timeout, .. } => stop(cx, client, &selection, timeout).await,
            Self::Start { services, wait_timeout, .. } => {
                let deployed = selection.deployed_names();
                if let Some(missing) = selection
                    .names
                    .difference(&deployed)
                    .next()
                    .filter(|_| deployed.is_empty() || !services.is_empty())
                {
                    let failure = Failure::general(format!("`{missing}` is not deployed"));
                    return Err(failure.with_help("`rswarm up` creates it").into());
                }
                let source = EditSource { project, files: flags, wait: &WaitOptions::default() };
                copy_edits(cx, client, &selection, &source).await?;
                start(cx, client, &selection, wait_timeout).await
            }
            Self::Kill { signal, .. } if Some(signal) == signal_number("KILL") => {
                stop(cx, client, &selection, Some(0)).await
            }
            Self::Kill { signal, .. } => {
                if Some(signal) == signal_number("HUP") {
                    let source = EditSource { project, files: flags, wait: &WaitOptions::default() };
                    for service in selection.fetch_services(client).await? {
                        source.warn_about_uncopied(cx, client, &service).await?;
                    }
                }
                send_signal(cx, client, &selection, signal).await
            }
            Self::Rm { services, options } => {
                if services.is_empty() && !options.stop {
                    spare_dependencies_of_cron_jobs(client, &mut selection).await?;
                }
                remove(cx, client, &selection, &options).await
            }
        }
    }
}

/// Stops the selected cron jobs and services, dependents first, and waits for their tasks.
pub async fn stop(
    cx: &mut Context,
    client: &mut Client,
    selection: &Selection,
    grace_seconds: Option<u32>,
) -> Result<()> {
    let mut cron_jobs = selection.deployed_names();
    if cron_jobs.is_empty() {
        return warn_about_empty_selection(cx, selection);
    }
    cron_jobs.retain(|name| !selection.deployed.services.contains(name));
    let mut groups = stop_order(&selection.fetch_services(client).await?);
    groups.insert(0, cron_jobs);
    stop_groups(cx, client, &selection.project, groups, grace_seconds).await
}

/// Like [`stop`], for services that are given by their full names.
pub async fn stop_services(
    cx: &mut Context,
    client: &mut Client,
    project: &str,
    names: &[String],
) -> Result<()> {
    let groups = stop_order(&fetch_services(client, names).await?);
    stop_groups(cx, client, project, groups, None).await
}

pub fn warn_about_empty_selection(cx: &mut Context, selection: &Selection) -> Result<()> {
    cx.print_warnings(&[format!(
        "none of these services of the project `{}` is deployed",
        selection.project
    )])?;
    Ok(())
}

async fn stop_groups(
    cx: &mut Context,
    client: &mut Client,
    project: &str,
    groups: Vec<BTreeSet<String>>,
    grace_seconds: Option<u32>,
) -> Result<()> {
    let mut warnings = BTreeSet::new();
    for names in groups.iter().filter(|names| !names.is_empty()) {
        writeln!(cx.err, "stopping {}", Vec::from_iter(names.iter().map(String::as_str)).join(", "))?;
        let response = stop_group(cx, client, project, names, grace_seconds).await?;
        warnings.extend(response.warnings);
        for object in &response.objects {
            writeln!(cx.out, "{} {} stopped", object.kind, object.name)?;
        }
        cx.out.flush()?;
    }
    cx.print_warnings(&Vec::from_iter(warnings))?;
    Ok(())
}

/// A bind mount would show what was edited while a service was stopped.
async fn copy_edits(
    cx: &mut Context,
    client: &mut Client,
    selection: &Selection,
    source: &EditSource<'_>,
) -> Result<()> {
    let mut services = selection.fetch_services(client).await?;
    // An update would cancel the one that waits.
    services.retain(|service| service.is_stopped() && service.pending.is_none());
    let mut jobs = cron_jobs::fetch(client, &selection.deployed).await?;
    jobs.retain(|job| job.stopped && selection.names.contains(&job.name));

    let edits = source.copy_for(cx, client, &services, &jobs).await?;
    for name in services.iter().map(|service| &service.spec.name) {
        // An edited config has changed the service.
        let service = find(client, name).await?;
        let mut spec = service.spec.clone();
        if edits.apply(cx, &service, &mut spec)? {
            send_update(client, &service, &spec).await.with_context(|| format!("cannot update `{name}`"))?;
        }
    }
    Ok(())
}

async fn start(
    cx: &mut Context,
    client: &mut Client,
    selection: &Selection,
    timeout_seconds: Option<u32>,
) -> Result<()> {
    let project = &selection.project;
    let response =
        client.control.change_project(change_request(project, &selection.names, Action::Start)).await;
    let response = response.into_message().with_context(|| format!("cannot start `{project}`"))?;
    if response.objects.is_empty() {
        return Err(Failure::general(format!("the project `{project}` has no services to start")).into());
    }
    cx.print_warnings(&response.warnings)?;
    for object in response.objects.iter().filter(|object| crate::service::results::is_changed(object)) {
        writeln!(cx.out, "{} {} resumed", object.kind, object.name)?;
    }
    cx.out.flush()?;

    let mut options = WaitOptions::default();
    options.force_wait(
        timeout_seconds.filter(|seconds| *seconds > 0).map(|seconds| Duration::from_secs(seconds.into())),
    );
    wait_for_applied_objects(cx, client, &response.objects, (project, 0), &options).await.map(drop)
}

async fn send_signal(
    cx: &mut Context,
    client: &mut Client,
    selection: &Selection,
    signal: i32,
) -> Result<()> {
    let services = selection.fetch_services(client).await?;
    let mut tasks = fetch_tasks(client, &services).await?;
    tasks.retain(|task| matches!(task.observed, Observed::Starting | Observed::Running));
    if tasks.is_empty() {
        return Err(Failure::general("none of these services has a running task").into());
    }
    for task in tasks {
        let what = pb::task_action_request::What::Kill.into();
        let request = pb::TaskActionRequest { task: task.id.to_string(), what, signal, ..Default::default() };
        crate::task::send(client, request)
            .await
            .with_context(|| format!("cannot signal `{}`", task.name()))?;
        writeln!(cx.out, "{}", task.name())?;
    }
    Ok(())
}

/// Each run checks its dependencies, so a completed migration is still in use.
async fn spare_dependencies_of_cron_jobs(client: &mut Client, selection: &mut Selection) -> Result<()> {
    for cron in cron_jobs::fetch(client, &selection.deployed).await?.iter().filter(|cron| !cron.stopped) {
        selection.names.retain(|name| cron.job.depends_on.get(name) != Some(&Condition::Completed));
    }
    Ok(())
}

async fn remove(
    cx: &mut Context,
    client: &mut Client,
    selection: &Selection,
    options: &RemovalOptions,
) -> Result<()> {
    let mut services = selection.fetch_services(client).await?;
    let mut names = selection.deployed_names();
    if !options.stop {
        let tasks = fetch_tasks(client, &services).await?;
        services.retain(|service| service.is_stopped() || has_exited(service, &tasks));
        let stopped_jobs =
            client.cron_jobs().await?.into_iter().filter(|job| job.stopped).map(|job| job.name);
        let ended: BTreeSet<_> =
            services.iter().map(|service| service.spec.name.clone()).chain(stopped_jobs).collect();
        names.retain(|name| ended.contains(name));
    }
    if names.is_empty() {
        writeln!(cx.err, "There are no stopped services to remove.")?;
        return Ok(());
    }
    if !options.force {
        let question =
            format!("Remove {}? [y/N] ", Vec::from_iter(names.iter().map(String::as_str)).join(", "));
        let answer = prompt_user(cx, &question, false, "add --force")?;
        if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
            return Err(Failure::general("nothing was removed").into());
        }
    }

    let project = &selection.project;
    let response = client.control.change_project(change_request(project, &names, Action::Remove)).await;
    let response =
        response.into_message().with_context(|| format!("cannot remove services of `{project}`"))?;
    print_results_and_wait(cx, client, response, &WaitOptions::default()).await?;
    if options.volumes {
        let only = Some(services.iter().map(anonymous_volume_pattern).collect());
        volumes::remove(cx, client, project, StackVolumes { only, ..StackVolumes::default() }).await?;
    }
    Ok(())
}

/// Whether all of a service's tasks have ended, and its restart policy starts no others.
fn has_exited(service: &Service, tasks: &[Task]) -> bool {
    use rswarm_control::model::RestartCondition;
    let is_final = |task: &Task| match service.spec.task.restart.condition {
        RestartCondition::Any => false,
        RestartCondition::OnFailure => task.observed == Observed::Completed,
        RestartCondition::None => !task.is_live(),
    };
    let mut wanted = tasks.iter().filter(|task| task.service == service.id && task.is_wanted()).peekable();
    !service.is_waiting_for_dependencies() && wanted.peek().is_some() && wanted.all(is_final)
}

async fn fetch_tasks(client: &mut Client, services: &[Service]) -> Result<Vec<Task>> {
    if services.is_empty() {
        return Ok(Vec::new());
    }
    let services = services.iter().map(|service| service.id.to_string()).collect();
    let tasks =
        decode_all(client.tasks(pb::ListTasksRequest { services, ..Default::default() }).await?.tasks)?;
    Ok(tasks)
}
