//! `rswarm stack deploy -c compose.yaml shop`

use super::file_flags::FileFlags;
use super::frontend::TerminalFrontend;
use crate::build::Progress;
use crate::service::dry_run::DryRun;
use crate::service::results::print_results_and_wait;
use crate::service::rollback_flags::OneShotFlags;
use crate::service::wait;
use crate::{Client, Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_deploy::anonymous_volumes::warn_about_ephemeral_volumes;
use rswarm_deploy::stack::build::BuildPolicy;
use rswarm_deploy::stack::builtin::BuiltinStack;
use rswarm_deploy::stack::project::reject_namespace_prefix;
use rswarm_deploy::stack::{Caller, ConflictAction, Options, Prepared, ResolveImage, prepare};
use rswarm_formats::files::set::DeployMode;
use rswarm_proto::v1::apply_set_response::Done;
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
        let options = self.options;
        let builtin = source.builtin;

        let settings = options.settings(cx, mode, BuildPolicy::RequireImage);
        let Prepared { declared_set, mut client, unbuilt, .. } =
            prepare(&mut options.frontend(cx, Progress::Auto), source, &name, settings).await?;
        let deployment = async {
            let Some(response) = options.submit(cx, &mut client, declared_set).await? else { return Ok(()) };
            let changed = changed_services(&response);
            print_results_and_wait(cx, &mut client, response, &options.wait).await?;
            warn_about_ephemeral_volumes(cx, &mut client, &changed).await?;
            options.print_next_step(cx, builtin, &name)
        };
        match deployment.await {
            Ok(()) => Ok(()),
            Err(error) => Err(unbuilt.add_build_hint(&mut client, error).await),
        }
    }
}

impl DeployOptions {
    /// How to prepare the deployment. `--build` overrides `policy`.
    pub fn settings(&self, cx: &Context, mode: DeployMode, policy: BuildPolicy) -> Options {
        Options {
            mode,
            overrides: Default::default(),
            build_policy: if self.build { BuildPolicy::All } else { policy },
            resolve_image: self.resolve_image.map(Into::into),
            on_conflict: self.on_conflict.map(Into::into),
            with_registry_auth: self.with_registry_auth,
            abandon_data: self.abandon_data,
            one_shots: self.one_shots.to_wire(),
            purpose: self.dry.purpose(),
            caller: caller(cx),
        }
    }

    /// Shows the preparation. `--quiet` overrides `progress`.
    pub fn frontend<'a>(&self, cx: &'a mut Context, progress: Progress) -> TerminalFrontend<'a> {
        TerminalFrontend::new(cx, if self.wait.is_quiet() { Progress::Quiet } else { progress })
    }

    /// Sends the request. A dry run prints its plan instead, and has no response.
    pub async fn submit(
        &self,
        cx: &mut Context,
        client: &mut Client,
        set: pb::DeclaredSet,
    ) -> Result<Option<pb::ApplySetResponse>> {
        let error_context = format!("cannot deploy `{}`", set.owner);
        if self.dry.is_enabled() {
            self.dry.print_plan(cx, client, What::ApplySet(set)).await.context(error_context)?;
            return Ok(None);
        }
        client.control.apply_set(set).await.into_message().map(Some).context(error_context)
    }

    /// Says how to use a built-in stack that has been deployed as `name`.
    pub fn print_next_step(&self, cx: &mut Context, builtin: Option<BuiltinStack>, name: &str) -> Result<()> {
        if let Some(builtin) = builtin.filter(|_| !self.wait.is_quiet() && !self.dry.is_enabled()) {
            writeln!(cx.err, "{}", builtin.next_step_hint(name))?;
        }
        Ok(())
    }
}

/// The names of the services that a deployment has created or updated.
fn changed_services(response: &pb::ApplySetResponse) -> Vec<String> {
    let services = response.objects.iter().filter(|object| object.kind == "service");
    let changed = services.filter(|service| matches!(service.done(), Done::Created | Done::Updated));
    changed.map(|service| service.name.clone()).collect()
}

/// Where the command runs, as seen from the daemon.
pub fn caller(cx: &Context) -> Caller {
    if cx.is_remote() { Caller::Remote } else { Caller::Local }
}
