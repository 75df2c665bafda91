//! `rswarm stack deploy -c compose.yaml shop`

use super::file_flags::FileFlags;
use super::frontend::TerminalFrontend;
use crate::build::Progress;
use crate::service::dry_run::DryRun;
use crate::service::results::print_results_and_wait;
use crate::service::rollback_flags::OneShotFlags;
use crate::service::wait;
use crate::{Context, IntoMessage};
use anyhow::{Context as _, Result};
use rswarm_deploy::anonymous_volumes::warn_about_ephemeral_volumes;
use rswarm_deploy::stack::build::BuildPolicy;
use rswarm_deploy::stack::project::reject_namespace_prefix;
use rswarm_deploy::stack::source::ProjectSource;
use rswarm_deploy::stack::{Caller, ConflictAction, Options, Prepared, ResolveImage, prepare};
use rswarm_formats::files::set::DeployMode;
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;
use std::path::PathBuf;

/// Deploy or update a stack from Compose files
#[derive(Debug, clap::Args)]
pub struct Deploy {
    /// Name of the stack [default: as for `rswarm up`]
    #[arg(value_name = "STACK")]
    name: Option<String>,
    /// Compose file, or `-` for standard input; several are merged [default: as for `rswarm up`]
    #[arg(short = 'c', long = "compose-file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Remove stack objects that are no longer in the files
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    options: DeployOptions,
}

/// The options of all commands that deploy files.
#[derive(Debug, clap::Args)]
pub struct DeployOptions {
    #[command(flatten)]
    pub(crate) source: FileFlags,
    /// Build the images of all services that have a `build` section first
    #[arg(long)]
    build: bool,
    /// When to resolve image names to digests [default: always, except for images that a deployment built]
    #[arg(long, value_enum, value_name = "WHEN")]
    resolve_image: Option<ResolveImageFlag>,
    /// Store this node's credentials for the images' registries in the cluster, so that every node can pull
    #[arg(long)]
    with_registry_auth: bool,
    /// Allow new constraints to move tasks away from a host path or device that they use
    #[arg(long)]
    abandon_data: bool,
    #[command(flatten)]
    one_shots: OneShotFlags,
    /// How to resolve files in relative mounts that changed both locally and in the cluster [default: abort]
    #[arg(long, value_enum, value_name = "ACTION")]
    on_conflict: Option<ConflictFlag>,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    pub(crate) wait: wait::WaitOptions,
}

/// When image names are resolved to digests.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ResolveImageFlag {
    /// On every deployment
    Always,
    /// Only for images that changed in the file
    Changed,
    /// Never; each node resolves the image itself
    Never,
}

impl From<ResolveImageFlag> for ResolveImage {
    fn from(flag: ResolveImageFlag) -> Self {
        match flag {
            ResolveImageFlag::Always => Self::Always,
            ResolveImageFlag::Changed => Self::Changed,
            ResolveImageFlag::Never => Self::Never,
        }
    }
}

/// How to handle files that have changed both locally and in the cluster.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ConflictFlag {
    /// Keep the container's version
    Keep,
    /// Snapshot the volume, then overwrite the container's version
    Replace,
}

impl From<ConflictFlag> for ConflictAction {
    fn from(flag: ConflictFlag) -> Self {
        match flag {
            ConflictFlag::Keep => Self::Keep,
            ConflictFlag::Replace => Self::Replace,
        }
    }
}

impl Deploy {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut source = self.options.source.open(&self.files)?;
        let name = match self.name {
            Some(name) => name,
            None => source.name(cx)?,
        };
        reject_namespace_prefix(&name)?;
        let mode = DeployMode { prune: self.prune, ..DeployMode::default() };
        deploy(cx, source, &name, mode, BuildPolicy::RequireImage, &self.options).await
    }
}

/// Applies the files as the stack `name`, and waits for its services. `--build` overrides `policy`.
pub async fn deploy(
    cx: &mut Context,
    source: ProjectSource,
    name: &str,
    mode: DeployMode,
    policy: BuildPolicy,
    options: &DeployOptions,
) -> Result<()> {
    let settings = Options {
        mode,
        build_policy: if options.build { BuildPolicy::All } else { policy },
        resolve_image: options.resolve_image.map(Into::into),
        on_conflict: options.on_conflict.map(Into::into),
        with_registry_auth: options.with_registry_auth,
        abandon_data: options.abandon_data,
        one_shots: options.one_shots.to_wire(),
        purpose: options.dry.purpose(),
        caller: if cx.is_remote() { Caller::Remote } else { Caller::Local },
    };
    let is_compose = settings.mode.compose_project.is_some();
    let builtin = source.builtin;

    let progress = if options.wait.is_quiet() { Progress::Quiet } else { Progress::Auto };
    let Prepared { declared_set, mut client, services, unbuilt } =
        prepare(&mut TerminalFrontend::new(cx, progress), source, name, settings).await?;

    let error_context = || format!("cannot deploy `{name}`");
    let submit = async {
        if options.dry.is_enabled() {
            return options
                .dry
                .print_plan(cx, &mut client, What::ApplySet(declared_set))
                .await
                .with_context(error_context);
        }
        let response =
            client.control.apply_set(declared_set).await.into_message().with_context(error_context)?;
        print_results_and_wait(cx, &mut client, response, &options.wait).await
    };
    match submit.await {
        Err(error) => return Err(unbuilt.add_build_hint(&mut client, error).await),
        Ok(()) if options.dry.is_enabled() => return Ok(()),
        Ok(()) => {}
    }
    if !is_compose {
        warn_about_ephemeral_volumes(cx, &mut client, &services).await?;
    }
    if let Some(builtin) = builtin
        && !options.wait.is_quiet()
    {
        writeln!(cx.err, "{}", builtin.next_step_hint(name))?;
    }
    Ok(())
}
