//! `rswarm compose build web`

use super::file_flags::FileFlags;
use super::frontend::TerminalFrontend;
use super::project_options::ProjectOptions;
use crate::build::Progress;
use crate::image::push::push;
use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use rswarm_control::util::spelling::sanitize_for_display;
use rswarm_deploy::stack::build::jobs;
use rswarm_deploy::stack::project::no_such_service;
use rswarm_deploy::stack::source::ProjectSource;
use rswarm_formats::compose::{Project, service_name};
use rswarm_formats::files::build::{BuildOrder, BuildSpec};
use std::collections::BTreeSet;
use std::io::Write as _;

/// Build the images of the project's services without deploying them
#[derive(Debug, clap::Args)]
pub struct ComposeBuild {
    /// Services [default: all that have a `build` section]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Set a build argument; without a value, take it from the environment or `.env` (repeatable)
    #[arg(long = "build-arg", value_name = "NAME[=VALUE]", value_parser = parse_pair)]
    args: Vec<(String, Option<String>)>,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Pull base images even if the node has them
    #[arg(long)]
    pull: bool,
    /// Push the images under their `image` and `tags` names
    #[arg(long)]
    push: bool,
    /// Forward an SSH agent; `default` uses SSH_AUTH_SOCK (repeatable)
    #[arg(long, value_name = "ID[=SOCKET]", value_parser = parse_pair)]
    ssh: Vec<(String, Option<String>)>,
    /// How to display progress
    #[arg(long, value_enum, value_name = "MODE", default_value = "auto")]
    progress: Progress,
    /// Suppress progress output and digests
    #[arg(short, long)]
    quiet: bool,
}

impl ComposeBuild {
    /// Builds the project's images. Compose keys that only affect deployment are not validated.
    pub async fn run(self, cx: &mut Context, project: &ProjectOptions, files: &FileFlags) -> Result<()> {
        let (mut source, name) = project.open(cx, files, &self.services)?;
        let name = name.as_str();
        source.set_name(name);
        let project = source.load(cx)?;
        source.report_diagnostics(cx, &project.diagnostics)?;
        let selected = self.wanted_services(&project, name)?;
        let mut builds = source.read(name)?.builds;
        for build in builds.values_mut() {
            self.apply_flags(&source, &mut build.spec)?;
        }
        for key in self.services.iter().filter(|key| !builds.contains_key(&service_name(name, key))) {
            cx.print_warnings(&[format!("`{}` has no `build` section", sanitize_for_display(key))])?;
        }
        let order = jobs::plan(cx, &source, &builds, &selected)?;
        if order.rounds.is_empty() {
            return Ok(cx.print_warnings(&["no services to build".to_owned()])?);
        }
        let progress = if self.quiet { Progress::Quiet } else { self.progress };
        let client = cx.client().await?;
        let mut frontend = TerminalFrontend::new(cx, progress);
        let results = jobs::run(&mut frontend, &client, source.base_directory(), &builds, &order).await?;
        for (image, result) in results.iter().filter(|_| !self.quiet) {
            writeln!(cx.out, "{image}@{}", result.digest)?;
        }
        if self.push { self.push_images(cx, &order, name, &selected).await } else { Ok(()) }
    }

    fn wanted_services(&self, project: &Project, name: &str) -> Result<BTreeSet<String>, Failure> {
        let entries = project.root.get("services").into_iter().flat_map(|services| services.entries());
        let enabled: BTreeSet<String> = entries.map(|(key, _)| service_name(name, &key.name)).collect();
        let requested: BTreeSet<String> = self.services.iter().map(|key| service_name(name, key)).collect();
        if let Some(unknown) = requested.difference(&enabled).next() {
            return Err(no_such_service(name, unknown, enabled.iter()));
        }
        Ok(if requested.is_empty() { enabled } else { requested })
    }

    fn apply_flags(&self, source: &ProjectSource, spec: &mut BuildSpec) -> Result<()> {
        spec.no_cache |= self.no_cache;
        spec.pull |= self.pull;
        for (name, value) in &self.args {
            let value = value.as_deref().or_else(|| source.variable(name));
            spec.args.extend(value.map(|value| (name.clone(), value.to_owned())));
        }
        for (id, socket) in &self.ssh {
            // Resolve a command-line path against the current directory, not the project directory.
            let socket =
                socket.as_ref().filter(|path| !path.is_empty()).map(std::path::absolute).transpose()?;
            spec.ssh.insert(id.clone(), socket.map(|path| path.to_string_lossy().into_owned()));
        }
        Ok(())
    }

    /// Pushes the images of the `selected` services under their `image` and `tags` names. Generated names, and images
    /// built only as another build's context, are not pushed.
    async fn push_images(
        &self,
        cx: &mut Context,
        order: &BuildOrder<'_>,
        project: &str,
        selected: &BTreeSet<String>,
    ) -> Result<()> {
        let mut names = BTreeSet::new();
        for build in order.builds().filter(|build| selected.contains(&service_name(project, &build.key))) {
            names.extend(build.has_image.then_some(&build.image).into_iter().chain(&build.tags));
            if !build.has_image && build.tags.is_empty() {
                cx.print_warnings(&[format!(
                    "{} is not pushed; set `image` to a name in your registry",
                    build.image
                )])?;
            }
        }
        for name in names {
            push(cx, name, self.quiet).await.with_context(|| format!("cannot push `{name}`"))?;
        }
        Ok(())
    }
}

fn parse_pair(text: &str) -> Result<(String, Option<String>), &'static str> {
    match text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value))) {
        ("", _) => Err("the name is missing"),
        (name, value) => Ok((name.to_owned(), value.map(str::to_owned))),
    }
}
