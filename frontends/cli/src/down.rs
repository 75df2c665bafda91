//! `rswarm down`, as `docker compose down`

use crate::compose::lifecycle::{stop, warn_about_empty_selection};
use crate::compose::selection::Selection;
use crate::output::units::parse_duration;
use crate::service::results::print_results_and_wait;
use crate::service::wait;
use crate::stack::file_flags::FileFlags;
use crate::stack::project_options::ProjectOptions;
use crate::stack::stop::change_request;
use crate::stack::volumes::{self, StackVolumes};
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::change_project_request::Action;
use rswarm_control::model::{ServiceSpec, Upload};
use rswarm_control::reconcile::volumes::anonymous_volume_pattern;
use rswarm_deploy::stack::all_specs;
use rswarm_formats::files::{Declared, ExistingObjects};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

/// Remove what the Compose files in this directory declare, keeping volumes unless --volumes is set
///
/// With only --project-name, the command reads no files and removes the whole project.
#[derive(Debug, clap::Args)]
#[command(mut_arg("timeout", |arg| arg.long("wait-timeout")))]
pub struct Down {
    /// Services [default: all that the files and their profiles declare]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    project: ProjectOptions,
    #[command(flatten)]
    source: FileFlags,
    /// Also delete the volumes of these services and their data on all nodes, and report nodes that are offline
    #[arg(short, long)]
    volumes: bool,
    /// Also remove the project's other services, but not their named volumes
    #[arg(long)]
    remove_orphans: bool,
    /// Also remove the services' images from this node
    #[arg(long, value_enum, value_name = "WHICH")]
    rmi: Option<ImageRemoval>,
    /// Seconds to wait before killing a task [default: its stop grace period]
    #[arg(short = 't', value_name = "SECONDS")]
    grace: Option<u32>,
    /// Like -t; a value with a unit, such as 5m, is the same as --wait-timeout
    #[arg(long = "timeout", value_name = "SECONDS", value_parser = parse_timeout)]
    either_timeout: Option<Timeout>,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum ImageRemoval {
    /// Those that were built for services without `image`
    Local,
    /// All of them
    All,
}

/// Compose's `--timeout` has no unit, and that of rswarm's other commands has one.
#[derive(Clone, Copy, Debug)]
enum Timeout {
    Grace(u32),
    Wait(Duration),
}

impl Down {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        match self.either_timeout {
            Some(Timeout::Grace(seconds)) => self.grace = Some(seconds),
            Some(Timeout::Wait(limit)) if !self.wait.is_detached() => self.wait.force_wait(Some(limit)),
            Some(Timeout::Wait(_)) | None => {}
        }
        let waiting_options =
            [(self.volumes, "--volumes"), (self.rmi.is_some(), "--rmi"), (self.grace.is_some(), "-t")];
        if let Some((_, option)) =
            waiting_options.iter().find(|(is_set, _)| *is_set && self.wait.is_detached())
        {
            let message =
                format!("{option} cannot be used with --detach: it must wait for the tasks to stop");
            return Err(Failure::usage_error(message).into());
        }

        let client = &mut cx.client().await?;
        let mut selection = Selection::new(cx, client, &self.project, &self.source, &self.services).await?;
        if self.remove_orphans && self.services.is_empty() {
            selection.select_whole_project();
        } else if self.remove_orphans {
            selection.names.append(&mut selection.orphans);
        }
        if !self.volumes && self.rmi.is_none() {
            return self.remove_services(cx, client, &selection).await;
        }

        let declared = read_files(cx, &mut selection)?;
        let deployed = all_specs(client, &selection.deployed).await?;
        let usage = Usage::new(&selection, declared.as_ref(), &deployed);
        let stack_volumes = self.select_volumes(cx, client, &selection, &usage).await?;

        self.remove_services(cx, client, &selection).await?;
        if self.volumes {
            let spared = volumes::remove(cx, client, &selection.project, stack_volumes).await?;
            let removed = deployed.iter().filter(|spec| selection.names.contains(&spec.name));
            let directories =
                removed.flat_map(|spec| spec.task.volumes()).filter(|name| Upload::is_volume(name));
            report_remaining_volumes(cx, &spared, &directories.collect())?;
        }
        match self.rmi {
            Some(which) => remove_images(cx, client, usage.images(which, &selection.project)).await,
            None => Ok(()),
        }
    }

    async fn remove_services(
        &self,
        cx: &mut Context,
        client: &mut Client,
        selection: &Selection,
    ) -> Result<()> {
        let project = &selection.project;
        let is_deployed = selection.deployed.owner == *project;
        if !is_deployed && self.volumes {
            return Ok(());
        }
        if !is_deployed && selection.files.is_some() {
            return warn_about_empty_selection(cx, selection);
        }
        if self.grace.is_some() {
            stop(cx, client, selection, self.grace).await?;
        }
        if self.services.is_empty() && (self.remove_orphans || selection.files.is_none()) {
            return crate::stack::rm::remove(cx, client, project, &self.wait).await;
        }

        let action = if self.services.is_empty() { Action::Down } else { Action::Remove };
        match client.control.change_project(change_request(project, &selection.names, action)).await {
            // Older managers remove only whole projects.
            Err(status)
                if status.code() == tonic::Code::Unimplemented
                    && action == Action::Down
                    && selection.is_whole_project() =>
            {
                crate::stack::rm::remove(cx, client, project, &self.wait).await
            }
            response => {
                let response =
                    response.into_message().with_context(|| format!("cannot remove `{project}`"))?;
                if response.objects.is_empty() {
                    warn_about_empty_selection(cx, selection)?;
                }
                print_results_and_wait(cx, client, response, &self.wait).await
            }
        }
    }

    async fn select_volumes(
        &self,
        cx: &mut Context,
        client: &mut Client,
        selection: &Selection,
        usage: &Usage<'_>,
    ) -> Result<StackVolumes> {
        let project = &selection.project;
        let mut selected = StackVolumes::mounted_by(&usage.removed, project);
        selected
            .external
            .extend(usage.remaining.iter().flat_map(|spec| spec.task.volumes()).map(str::to_owned));
        if selection.files.is_some() || !self.services.is_empty() {
            let services = selection.fetch_services(client).await?;
            selected.only =
                Some(services.iter().map(anonymous_volume_pattern).chain(selected.owned.clone()).collect());
        } else if usage.removed.is_empty() {
            selected.external = self.project.external_volumes(cx, &self.source, project)?;
        }
        Ok(selected)
    }
}

/// The specs whose volumes and images go, and those whose stay.
struct Usage<'a> {
    /// As the files declare them: another file of the project may have deployed the same service with other volumes.
    removed: Vec<&'a ServiceSpec>,
    remaining: Vec<&'a ServiceSpec>,
}

impl<'a> Usage<'a> {
    fn new(selection: &Selection, declared: Option<&'a Declared>, deployed: &'a [ServiceSpec]) -> Self {
        let is_selected = |spec: &&ServiceSpec| selection.names.contains(&spec.name);
        let (mut removed, mut remaining): (Vec<_>, Vec<_>) = deployed.iter().partition(is_selected);
        if let Some(declared) = declared {
            let specs = declared.services.values().map(|service| &service.spec);
            remaining.extend(specs.clone().filter(|spec| !is_selected(spec)));
            removed = specs.filter(is_selected).collect();
        }
        Self { removed, remaining }
    }

    fn images(&self, which: ImageRemoval, project: &str) -> BTreeSet<String> {
        let names = |specs: &[&ServiceSpec]| -> BTreeSet<String> {
            let containers = specs.iter().flat_map(|spec| &spec.task.containers);
            containers.filter_map(|container| container.image.split('@').next()).map(str::to_owned).collect()
        };
        let mut images = &names(&self.removed) - &names(&self.remaining);
        images.retain(|image| {
            which == ImageRemoval::All
                || self.removed.iter().any(|spec| is_default_name(image, project, spec))
        });
        images
    }
}

/// Whether an image has the name that a build gives it if the service has no `image`.
fn is_default_name(image: &str, project: &str, spec: &ServiceSpec) -> bool {
    let key = spec.name.strip_prefix(project).and_then(|rest| rest.strip_prefix('_'));
    key.is_some_and(|key| image.trim_end_matches(":latest") == format!("{project}-{}", key.to_lowercase()))
}

fn parse_timeout(text: &str) -> Result<Timeout> {
    text.parse()
        .map(Timeout::Grace)
        .or_else(|_| parse_duration(text).map(Timeout::Wait).map_err(anyhow::Error::msg))
}

/// Translates the files. That has to succeed for each selected service, or its volumes would be unknown.
fn read_files(cx: &mut Context, selection: &mut Selection) -> Result<Option<Declared>> {
    let Some(source) = &mut selection.files else { return Ok(None) };
    source.set_existing(ExistingObjects { supports_uploads: true, ..ExistingObjects::default() });
    let declared = source.read(&selection.project)?;
    let mut expected = selection.names.difference(&selection.orphans);
    if !declared.is_valid()
        && expected.any(|name| !declared.services.contains_key(name) && !declared.disabled.contains(name))
    {
        source.report_diagnostics(cx, &declared.diagnostics).with_context(|| {
            format!(
                "cannot tell what the files declare (`down -p {}` without files acts on the whole project)",
                selection.project
            )
        })?;
    }
    Ok(Some(declared))
}

fn report_remaining_volumes(
    cx: &mut Context,
    spared: &BTreeSet<String>,
    directories: &BTreeSet<&str>,
) -> Result<()> {
    for name in spared {
        writeln!(
            cx.err,
            "Kept volume {name}, which these services did not create, or share; `rswarm volume rm` deletes it."
        )?;
    }
    for name in directories {
        writeln!(
            cx.err,
            "Kept volume {name}, as Compose keeps a mounted directory; `rswarm volume reset {name}` empties it."
        )?;
    }
    Ok(())
}

/// As in Compose, an image that something else uses stays, and does not fail the command.
async fn remove_images(cx: &mut Context, client: &mut Client, images: BTreeSet<String>) -> Result<()> {
    for image in images {
        match client
            .local
            .remove_image(pb::RemoveImageRequest { reference: image.clone(), force: false })
            .await
        {
            Err(status) if status.code() == tonic::Code::NotFound => {}
            Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                cx.print_warnings(&[format!("image {image} is not removed: {}", status.message())])?;
            }
            result => {
                result.into_message().with_context(|| format!("cannot remove `{image}`"))?;
                writeln!(cx.out, "image {image} removed")?;
            }
        }
    }
    Ok(())
}
