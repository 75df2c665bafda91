//! `rswarm stack deploy -c compose.yaml shop`

use super::build::{BuildPolicy, ProjectBuilds};
use super::config::validate;
use super::deployed::DeployedState;
use super::project::{no_such_service, reject_namespace_prefix};
use super::request::{ResolveImage, check_external, request};
use super::source::{FileOptions, ProjectSource};
use super::upload::{ConflictAction, Uploader};
use crate::build::Progress;
use crate::service::dry_run::DryRun;
use crate::service::registry_flags::share_logins;
use crate::service::results::print_results_and_wait;
use crate::service::rollback_flags::OneShotFlags;
use crate::service::{anonymous, wait};
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use clap::{Args as _, FromArgMatches as _};
use rswarm_control::admission::limit_created_paths;
use rswarm_formats::files::Declared;
use rswarm_formats::files::repository::PrepareOptions;
use rswarm_formats::files::set::DeployMode;
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;
use std::path::{Path, PathBuf};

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
    pub(crate) source: FileOptions,
    /// Build the images of all services that have a `build` section first
    #[arg(long)]
    build: bool,
    /// When to resolve image names to digests [default: always, except for images that a deployment built]
    #[arg(long, value_enum, value_name = "WHEN")]
    resolve_image: Option<ResolveImage>,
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
    on_conflict: Option<ConflictAction>,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    pub(crate) wait: wait::WaitOptions,
    #[arg(skip)]
    is_sync: bool,
}

impl DeployOptions {
    pub(super) fn for_sync(stack: &PrepareOptions) -> Result<Self> {
        let args = ["deploy", "--quiet", "--resolve-image=changed"];
        let args = args.into_iter().chain(stack.dry_run.then_some("--dry-run"));
        let matches = Self::augment_args(clap::Command::default()).try_get_matches_from(args)?;
        Ok(Self { build: stack.build, is_sync: true, ..Self::from_arg_matches(&matches)? })
    }
}

impl Deploy {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut source = ProjectSource::open(&self.files, &self.options.source)?;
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
    deploy_or_prepare(cx, source, name, mode, policy, options).await.map(drop)
}

/// Like [`deploy`]. With [`DeployOptions::for_sync`], returns the request instead of sending it.
pub(super) async fn deploy_or_prepare(
    cx: &mut Context,
    mut source: ProjectSource,
    name: &str,
    mode: DeployMode,
    policy: BuildPolicy,
    options: &DeployOptions,
) -> Result<Option<pb::DeclaredSet>> {
    let error_context = || format!("cannot deploy `{name}`");
    let first = source.read(name)?;
    let mut deployed =
        find_deployed(cx, &mut source, name, &first, &mode).await.with_context(error_context)?;
    if options.is_sync {
        source.inherit_file_metadata(name, &deployed.content_files());
    }
    let mut declared = source.load_declared(cx, name)?;
    if let Some(unknown) = mode.selected_services.iter().find(|name| !declared.services.contains_key(*name)) {
        return Err(no_such_service(name, unknown, declared.services.keys().chain(&declared.disabled)).into());
    }
    if declared.services.is_empty() {
        cx.print_warnings(&["the files declare no services in the active profiles".to_owned()])?;
    }
    // Store the Compose source for later editing only on a full deployment. Skip dry runs, because a plan file must not
    // contain the variables, and synced stacks, which are edited in Git.
    let is_editable = !options.dry.is_enabled() && !options.is_sync && mode.selected_services.is_empty();
    let stored = is_editable.then(|| source.to_stored(name, &declared)).flatten().unwrap_or_default();
    let selected = select(declared.clone(), &mode);
    let mut builds =
        ProjectBuilds::new(cx, &source, &selected, if options.build { BuildPolicy::All } else { policy })?;
    let mut client = cx.client().await?;
    let resolves_images = matches!(options.resolve_image, Some(ResolveImage::Always));
    let notes =
        builds.reuse_earlier_images(&mut client, name, resolves_images).await.with_context(error_context)?;
    options.wait.print_notes(cx, &notes)?;
    if !builds.is_empty() && options.dry.is_enabled() {
        cx.print_warnings(&builds.preview(&mut client, name, options.dry.writes_plan_file()).await?)?;
    } else if !builds.is_empty() {
        validate(name, declared).with_context(error_context)?;
        check_external(&mut client, &selected.external).await.with_context(error_context)?;
        let progress = if options.wait.is_quiet() { Progress::Quiet } else { Progress::Auto };
        builds.build(&mut client, &source, progress).await?;
        // Refresh the deployed state, because containers may have written to their volumes during a long build.
        deployed = find_deployed(cx, &mut source, name, &first, &mode).await.with_context(error_context)?;
        declared = source.read(name)?;
        if !declared.is_valid() {
            source.print_diagnostics(cx, &declared.diagnostics)?;
        }
    }
    if !options.dry.is_enabled() {
        builds.replicate(cx, &client).await?;
    }
    builds.pin(&mut declared);
    let mut uploader =
        Uploader { cx, client: &mut client, deployed, on_conflict: options.on_conflict, bytes: 0 };
    uploader.upload_all(source.base_directory(), &mut declared).await.with_context(error_context)?;
    // Drop the unselected services only now, because the volumes for relative bind mounts are derived from all
    // services.
    let mut declared = select(declared, &mode);
    if options.with_registry_auth && !options.dry.is_enabled() {
        share_logins(cx, &mut client, declared.services.values().map(|service| &service.spec)).await?;
    }
    let (is_compose, names) =
        (mode.compose_project.is_some(), declared.services.keys().cloned().collect::<Vec<_>>());
    if is_compose {
        anonymous::warn_about_volume_loss_on_adoption(cx, &mut client, &names).await?;
        let specs = declared.services.values().map(|service| &service.spec);
        // A remote client or a Git sync cannot check host paths against its own filesystem, so assume that they are
        // meant to exist.
        let is_remote = cx.is_remote() || options.is_sync;
        cx.print_warnings(&limit_created_paths(specs, &mut declared.create_paths, |path| {
            is_remote || Path::new(path).exists()
        }))?;
    }
    let resolve_image = options.resolve_image.unwrap_or(ResolveImage::Always);
    let declared_set =
        request(&mut client, name, source.format_file_names(), declared, mode, resolve_image).await;
    let declared_set = pb::DeclaredSet {
        abandon_data: options.abandon_data,
        one_shots: options.one_shots.to_wire(),
        source: stored.into(),
        ..declared_set.with_context(error_context)?
    };
    if options.is_sync {
        return Ok(Some(declared_set));
    }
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
        Err(error) => return Err(builds.add_build_hint(&mut client, error).await),
        Ok(()) if options.dry.is_enabled() => return Ok(None),
        Ok(()) => {}
    }
    if !is_compose {
        anonymous::warn_about_ephemeral_volumes(cx, &mut client, &names).await?;
    }
    if let Some(builtin) = source.builtin
        && !options.wait.is_quiet()
    {
        writeln!(cx.err, "{}", builtin.next_step_hint(name))?;
    }
    Ok(None)
}

/// Fetches the volumes and uploads that earlier deployments created for relative bind mounts, and records them in
/// `source`. `declared` is the project as it would be deployed to an empty cluster.
async fn find_deployed(
    cx: &mut Context,
    source: &mut ProjectSource,
    name: &str,
    declared: &Declared,
    mode: &DeployMode,
) -> Result<DeployedState> {
    if !declared.is_valid() || declared.paths.is_empty() && !has_volumes(declared) {
        return Ok(DeployedState::default());
    }
    let deployed = DeployedState::find(&mut cx.client().await?, name, declared, mode.prune).await?;
    source.set_existing(deployed.existing_objects.clone());
    Ok(deployed)
}

/// Narrows the project to the services named on the command line, if any, and optionally their dependencies.
fn select(mut declared: Declared, mode: &DeployMode) -> Declared {
    if !mode.selected_services.is_empty() {
        declared.select(&mode.selected_services, !mode.ignores_dependencies);
    }
    declared
}

/// Whether any service mounts a volume, which may have replaced a relative bind mount of an earlier deployment.
fn has_volumes(declared: &Declared) -> bool {
    declared.services.values().any(|service| service.spec.task.volumes().next().is_some())
}
