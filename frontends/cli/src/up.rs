//! `rswarm up`, the equivalent of `docker compose up`.

mod attached;

use crate::service::logs::LogOptions;
use crate::service::results::{print_results_and_wait, wait_target};
use crate::service::wait::{wait_for_dependencies, wait_for_start};
use crate::stack::deploy::DeployOptions;
use crate::stack::image_flags::ImageFlags;
use crate::stack::project_options::ProjectOptions;
use crate::{Client, Context, pb};
use anyhow::Result;
use attached::{AbortOn, AbortOptions, Attached};
use clap::Arg;
use pb::apply_set_response::{Done, Object};
use rswarm_control::model::ComposeProject;
use rswarm_control::rules::images::short_digest;
use rswarm_deploy::stack::build::BuildPolicy;
use rswarm_deploy::stack::pull::{LocalImage, MovedTag, moved_tags};
use rswarm_deploy::stack::{Existing, Options, Overrides, Prepared, Scope, prepare};
use rswarm_formats::compose::service_name;
use rswarm_formats::files::set::DeployMode;
use std::time::Duration;

/// The options with which the command returns while the services run.
const DETACHING: [&str; 4] = ["detach", "no_wait", "waits", "wait_timeout"];

/// Deploy the Compose project in this directory and wait until it is running
#[derive(Debug, clap::Args)]
#[command(mut_args(adapt_shared_option))]
pub struct Up {
    /// Services to deploy, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    project: ProjectOptions,
    /// Build nothing; services without `image` use their last build
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    /// Do not deploy or wait for the services' dependencies
    #[arg(long)]
    no_deps: bool,
    /// Replace the services' tasks even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Replace the tasks of their dependencies even if nothing has changed
    #[arg(long)]
    always_recreate_deps: bool,
    /// Leave existing services as they are, and only start those that do not run
    #[arg(long, conflicts_with_all = ["force_recreate", "always_recreate_deps", "renew_anon_volumes", "exit_code_from"])]
    no_recreate: bool,
    /// Set a service's number of tasks, until the next deployment without this option (repeatable)
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    scale: Vec<(String, u32)>,
    #[command(flatten)]
    images: ImageFlags,
    /// Show the services' output, and stop them all when a container exits
    #[arg(long, conflicts_with_all = DETACHING)]
    abort_on_container_exit: bool,
    /// Show the services' output, and stop them all when a container fails
    #[arg(long, conflicts_with_all = DETACHING, conflicts_with = "abort_on_container_exit")]
    abort_on_container_failure: bool,
    /// Like --abort-on-container-exit; run this service once, and return its exit code
    #[arg(long, value_name = "SERVICE", conflicts_with_all = DETACHING)]
    exit_code_from: Option<String>,
    /// Do not prefix the services' output with its source
    #[arg(long, hide = true)]
    no_log_prefix: bool,
    /// Do not use colors
    #[arg(long, hide = true)]
    no_color: bool,
    /// Accepted for compatibility: the command asks no questions
    #[arg(short, long, hide = true)]
    yes: bool,
    /// Exit immediately, without even waiting for dependencies
    #[arg(long, conflicts_with_all = ["waits", "wait_timeout"])]
    no_wait: bool,
    /// Wait even if --detach is set
    #[arg(long = "wait")]
    waits: bool,
    /// Like --wait, for at most this many seconds
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
    /// Remove project objects that are no longer in the files
    #[arg(long, visible_alias = "prune")]
    remove_orphans: bool,
    /// Recreate anonymous volumes instead of reusing those of the previous tasks
    #[arg(short = 'V', long)]
    renew_anon_volumes: bool,
    #[command(flatten)]
    options: DeployOptions,
}

impl Up {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        if self.waits || self.wait_timeout.is_some() {
            let timeout = self.wait_timeout.filter(|seconds| *seconds > 0);
            self.options.wait.force_wait(timeout.map(|seconds| Duration::from_secs(seconds.into())));
        }
        if self.no_wait || self.abort_on().is_some() {
            self.options.wait.detach();
        }
        cx.use_colors &= !self.no_color;

        let (source, name) = self.project.open(cx, &self.options.source, &self.services)?;
        let builtin = source.builtin;
        let settings = self.settings(cx, &name);
        let mut frontend = self.options.frontend(cx, self.images.build_progress());
        let Prepared { declared_set, mut client, services, unbuilt, .. } =
            prepare(&mut frontend, source, &name, settings).await?;

        match self.deploy(cx, &mut client, declared_set, services).await {
            Ok(()) => self.options.print_next_step(cx, builtin, &name),
            Err(error) => Err(unbuilt.add_build_hint(&mut client, error).await),
        }
    }

    fn settings(&self, cx: &Context, name: &str) -> Options {
        let project =
            ComposeProject { anonymous_generation: self.renew_anon_volumes.into(), ..Default::default() };
        let mode = DeployMode {
            prune: self.remove_orphans,
            compose_project: Some(project),
            selected_services: self.services.iter().map(|key| service_name(name, key)).collect(),
            ignores_dependencies: self.no_deps,
            force_recreate: self.force_recreate || self.renew_anon_volumes,
        };
        let overrides = Overrides {
            pull: self.images.pull_policy(),
            scale: self.scale.iter().map(|(key, replicas)| (service_name(name, key), *replicas)).collect(),
            scope: if self.no_recreate { Scope::New } else { Scope::All },
            recreates_dependencies: self.always_recreate_deps,
            // With -V, the named services run again anyway, and the others must keep their volumes.
            reruns_exited: self.abort_on().is_some() && !self.renew_anon_volumes,
            runs_once: self.exit_code_from.as_ref().map(|key| service_name(name, key)),
        };
        let policy = if self.no_build { BuildPolicy::Never } else { BuildPolicy::Required };
        Options { overrides, ..self.options.settings(cx, mode, policy) }
    }

    /// Sends the request and waits. `selected` also names the services that `--no-recreate` leaves out of it.
    async fn deploy(
        &self,
        cx: &mut Context,
        client: &mut Client,
        set: pb::DeclaredSet,
        selected: Vec<String>,
    ) -> Result<()> {
        let project = set.owner.clone();
        let before = Existing::fetch(client, &project).await?;
        let attached = match self.abort_options(&project) {
            Some(options) => Some(Attached::new(client, &before, options).await?),
            None => None,
        };
        let Some(mut response) = self.options.submit(cx, client, set).await? else { return Ok(()) };
        if response.objects.iter().any(|object| object.done() == Done::Updated) {
            let after = Existing::fetch(client, &project).await?;
            for tag in moved_tags(&before, &after) {
                response.warnings.push(describe_moved_tag(&tag));
                if let Err(error) = move_local_tag(cx, client, &tag).await {
                    response.warnings.push(format!("this node keeps the older {}: {error:#}", tag.image));
                }
            }
        }
        add_unchanged(
            &mut response.objects,
            selected.into_iter().filter(|name| before.services.contains_key(name)),
        );

        let services = response.objects.iter().filter(|object| is_deployed_service(object));
        let names = services.clone().map(|service| service.name.clone()).collect();
        let targets: Vec<_> = services.map(wait_target).collect();
        let wait = &self.options.wait;
        print_results_and_wait(cx, client, response, wait).await?;

        let mut started = Ok(());
        if wait.is_detached() && !self.no_wait && !self.no_deps {
            started = wait_for_dependencies(cx, client, &targets, wait).await;
        }
        match attached {
            Some(attached) => attached.finish(cx, client, names, started, wait).await,
            None if started.is_ok() && wait.is_detached() && !self.no_wait => {
                wait_for_start(cx, client, &targets, wait).await
            }
            None => started,
        }
    }

    fn abort_on(&self) -> Option<AbortOn> {
        if self.abort_on_container_failure {
            return Some(AbortOn::Failure);
        }
        (self.abort_on_container_exit || self.exit_code_from.is_some()).then_some(AbortOn::Exit)
    }

    fn abort_options(&self, project: &str) -> Option<AbortOptions> {
        Some(AbortOptions {
            project: project.to_owned(),
            abort_on: self.abort_on()?,
            exit_code_from: self.exit_code_from.as_ref().map(|key| service_name(project, key)),
            logs: if self.no_log_prefix { LogOptions::raw() } else { LogOptions::default() },
        })
    }
}

/// Adjusts the options whose meaning differs from that in `stack deploy`.
fn adapt_shared_option(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "detach" => {
            arg.help("Wait only for dependencies, such as a migration, and for the first containers to start")
        }
        "resolve_image" => arg
            .help("When to resolve image names to digests, regardless of `pull_policy`")
            .conflicts_with("pull"),
        _ => arg,
    }
}

fn parse_scale(text: &str) -> Result<(String, u32), &'static str> {
    let parsed = text.split_once('=').and_then(|(key, count)| Some((key.to_owned(), count.parse().ok()?)));
    parsed.ok_or("expected a service and a number, such as web=3")
}

/// An image that a user has pulled would otherwise come back after `down`, with the policy `missing`.
async fn move_local_tag(cx: &mut Context, client: &mut Client, tag: &MovedTag<'_>) -> Result<()> {
    let local = LocalImage::find(client, tag.image).await?;
    if local.is_some_and(|local| !local.by_service && local.digest == tag.old) {
        let request = pb::PullImageRequest { reference: tag.image.to_owned(), ..Default::default() };
        crate::image::pull::pull(cx, request, true).await?;
    }
    Ok(())
}

fn describe_moved_tag(MovedTag { service, image, old, new }: &MovedTag<'_>) -> String {
    format!(
        "{service} is replaced, because the tag {image} has moved from {} to {}",
        short_digest(old),
        short_digest(new)
    )
}

fn is_deployed_service(object: &Object) -> bool {
    object.kind == "service" && !matches!(object.done(), Done::Removed | Done::Leaving)
}

/// Adds the services that a response does not mention.
fn add_unchanged(objects: &mut Vec<Object>, services: impl Iterator<Item = String>) {
    for name in services {
        if !objects.iter().any(|object| object.kind == "service" && object.name == name) {
            objects.push(Object {
                kind: "service".into(),
                name,
                done: Done::Unchanged.into(),
                ..Object::default()
            });
        }
    }
}
