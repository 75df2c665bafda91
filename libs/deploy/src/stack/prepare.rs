//! The steps from a project's files to the request that deploys them.

use super::Frontend;
use super::activity;
use super::build::{BuildPolicy, ProjectBuilds, UnbuiltImages};
use super::deployed::DeployedState;
use super::existing::Existing;
use super::one_off::{self, Template};
use super::overrides::{Overrides, Scope};
use super::project::no_such_service;
use super::pull;
use super::request::{ResolveImage, check_external, request};
use super::source::ProjectSource;
use super::upload::{ConflictAction, Uploader};
use super::validate::validate;
use crate::anonymous_volumes::warn_about_volume_loss_on_adoption;
use crate::registry::share_logins;
use crate::{Client, Failure, Purpose, Warning, pb};
use anyhow::{Context as _, Result};
use rswarm_control::admission::limit_created_paths;
use rswarm_formats::files::Declared;
use rswarm_formats::files::set::DeployMode;
use std::path::Path;

/// How a project is deployed.
pub struct Options {
    /// Which services are deployed, and what happens to the others.
    pub mode: DeployMode,
    /// What the command line changes about the files.
    pub overrides: Overrides,
    /// Which services are built.
    pub build_policy: BuildPolicy,
    /// When image names are resolved. By default, a Compose project follows its pull policies. Without one, names are
    /// always resolved, except for images that a deployment built.
    pub resolve_image: Option<ResolveImage>,
    /// What happens to files that changed both locally and in the cluster. The default is to abort.
    pub on_conflict: Option<ConflictAction>,
    /// Whether to store the node's credentials for the images' registries in the cluster.
    pub with_registry_auth: bool,
    /// Whether new constraints may move tasks away from a host path or device that they use.
    pub abandon_data: bool,
    /// Whether one-shot services are interrupted or run again.
    pub one_shots: Option<pb::OneShotOptions>,
    /// What the request is for. A dry run builds nothing.
    pub purpose: Purpose,
    /// Who deploys.
    pub caller: Caller,
}

/// Who deploys a project, which determines what the local file system says about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A client on the daemon's machine.
    Local,
    /// A client on another machine.
    Remote,
    /// A Git sync, which sees only its checkout.
    Sync,
}

/// A deployment whose images are built and whose files are uploaded.
pub struct Prepared {
    /// The request, which has not been sent.
    pub declared_set: pb::DeclaredSet,
    /// The client that uploaded the data that the request refers to.
    pub client: Client,
    /// The names of the selected services and cron jobs, including those that the request leaves as they are.
    pub services: Vec<String>,
    /// The images that could have been built, to explain a failure.
    pub unbuilt: UnbuiltImages,
    /// The service of [`Scope::DependenciesOf`], which is not in the request.
    pub one_off: Option<Template>,
}

/// Builds the project's images and uploads its files. Returns the request that deploys it as the stack `name`.
pub async fn prepare(
    frontend: &mut dyn Frontend,
    mut source: ProjectSource,
    name: &str,
    options: Options,
) -> Result<Prepared> {
    let mode = options.mode;
    let overrides = options.overrides;
    let is_sync = options.caller == Caller::Sync;
    let is_dry_run = options.purpose.is_dry_run();
    let error_context = || format!("cannot deploy `{name}`");

    let first = source.read(name)?;
    let mut deployed =
        find_deployed(frontend, &mut source, name, &first, &mode).await.with_context(error_context)?;
    if is_sync {
        source.inherit_file_metadata(name, &deployed.file_references());
    }
    let mut declared =
        if is_sync || depends_on_deployed(&first) { source.read(name)? } else { first.clone() };
    source.report_notes(frontend)?;
    source.report_diagnostics(frontend, &declared.diagnostics)?;
    if let Some(unknown) = mode.selected_services.iter().find(|name| !declared.services.contains_key(*name)) {
        return Err(unknown_service_failure(name, unknown, &declared).into());
    }
    if declared.services.is_empty() {
        frontend.warn(Warning::NoServices)?;
    }

    // Store the Compose source for later editing only on a full deployment. Skip dry runs, because a plan file must not
    // contain the variables, and synced stacks, which are edited in Git.
    let is_editable =
        !is_dry_run && !is_sync && mode.selected_services.is_empty() && overrides.follows_files();
    let stored = is_editable.then(|| source.to_stored(name, &declared)).flatten().unwrap_or_default();

    let mut selected = select(declared.clone(), &mode);
    overrides.check(name, &selected)?;
    if mode.compose_project.is_some() && options.resolve_image.is_none() {
        overrides.set_pull_policies(name, &mut selected);
    } else {
        selected.pull_policies.clear();
    }

    let mut builds = ProjectBuilds::new(frontend, &source, &selected, options.build_policy)?;
    let mut client = frontend.connect().await?;
    if matches!(overrides.scope, Scope::DependenciesOf(_)) {
        one_off::check_support(&mut client).await?;
    }
    let is_compose_command = mode.compose_project.is_some() && !is_sync;
    let existing =
        if is_compose_command { Existing::fetch(&mut client, name).await? } else { Existing::default() };
    if !mode.prune {
        check_container_names(&mut source, name, &selected, &existing).with_context(error_context)?;
    }
    // Without resolution, an image may well exist only on workers.
    if !matches!(options.resolve_image, Some(ResolveImage::Never)) {
        builds.add_missing(frontend, &mut client, &source, name).await?;
    }
    let resolves_images = matches!(options.resolve_image, Some(ResolveImage::Always));
    let notes =
        builds.reuse_earlier_images(&mut client, name, resolves_images).await.with_context(error_context)?;
    frontend.warn_all(notes)?;
    if !builds.is_empty() && is_dry_run {
        frontend.warn_all(builds.preview(&mut client, name, options.purpose == Purpose::PlanFile).await?)?;
    } else if !builds.is_empty() {
        validate(name, declared).with_context(error_context)?;
        check_external(&mut client, &selected.external).await.with_context(error_context)?;
        builds.build(frontend, &mut client, &source).await?;
        // Refresh the deployed state, because containers may have written to their volumes during a long build.
        deployed =
            find_deployed(frontend, &mut source, name, &first, &mode).await.with_context(error_context)?;
        declared = source.read(name)?;
        if !declared.is_valid() {
            source.report_diagnostics(frontend, &declared.diagnostics)?;
        }
    }
    if !is_dry_run {
        builds.replicate(frontend, &client).await?;
    }
    builds.pin(&mut declared);

    let deployed_uploads = deployed.uploads.clone();
    let mut uploader = Uploader {
        frontend,
        client: &mut client,
        deployed,
        on_conflict: options.on_conflict,
        is_sync,
        bytes: 0,
    };
    uploader.upload_all(source.base_directory(), &mut declared).await.with_context(error_context)?;

    // Drop the unselected services only now, because the volumes for relative bind mounts are derived from all
    // services.
    let mut declared = select(declared, &mode);
    if options.with_registry_auth && !is_dry_run {
        share_logins(frontend, &mut client, declared.services.values().map(|service| &service.spec)).await?;
    }
    let services: Vec<String> = declared.services.keys().cloned().collect();
    let mut adjustments = overrides.apply(&mut client, name, &mut declared).await?;
    if matches!(overrides.scope, Scope::All) && !is_sync {
        adjustments
            .recreates
            .extend(activity::find_outdated_services(&mut client, &declared, &deployed_uploads).await);
        // As in Compose, `up` asks for the declared version in every container, also if it has failed before.
        let unfinished = existing.partly_updated(&client).await?;
        adjustments
            .recreates
            .extend(unfinished.into_iter().filter(|name| declared.services.contains_key(name)));
    }
    declared.pull_policies.clone_from(&selected.pull_policies);
    let warnings =
        pull::apply_policies(&mut client, name, &mut declared).await.with_context(error_context)?;
    frontend.warn_all(warnings)?;

    if mode.compose_project.is_some() {
        let specs = declared.services.values().map(|service| &service.spec);
        // A remote client or a Git sync cannot check host paths against its own filesystem, so assume that they are
        // meant to exist.
        let exists = |path: &str| options.caller != Caller::Local || Path::new(path).exists();
        for warning in limit_created_paths(specs, &mut declared.create_paths, exists) {
            frontend.warn(Warning::Cluster(warning))?;
        }
    }

    let one_off = match &overrides.scope {
        Scope::DependenciesOf(service) => Template::extract(&mut declared, service, adjustments.withheld),
        Scope::All | Scope::New => None,
    };
    if mode.compose_project.is_some() && !declared.services.is_empty() {
        let names: Vec<String> = declared.services.keys().cloned().collect();
        warn_about_volume_loss_on_adoption(frontend, &mut client, &names).await?;
    }

    let resolve_image = options.resolve_image.unwrap_or(ResolveImage::Always);
    let declared_set =
        request(&mut client, name, source.format_file_names(), declared, mode, resolve_image).await;
    let mut declared_set = pb::DeclaredSet {
        abandon_data: options.abandon_data,
        one_shots: options.one_shots,
        source: stored.into(),
        ..declared_set.with_context(error_context)?
    };
    declared_set.recreates.retain(|service| !adjustments.recreates.contains(service));
    declared_set.recreates.extend(adjustments.recreates);
    Ok(Prepared { declared_set, client, services, unbuilt: builds.unbuilt, one_off })
}

/// As Docker does, rejects a second container with the same name. Two databases on one volume would corrupt it.
fn check_container_names(
    source: &mut ProjectSource,
    project: &str,
    selected: &Declared,
    existing: &Existing,
) -> Result<(), Failure> {
    if selected.services.keys().all(|name| existing.services.contains_key(name))
        || existing.services.is_empty()
    {
        return Ok(());
    }
    for (name, container_name) in source.container_names(project) {
        let Some(new) = selected.services.get(&name) else { continue };
        let namesake = existing.find_namesake(project, &new.spec, &container_name);
        if let Some(old) = namesake.filter(|old| !selected.services.contains_key(&old.spec.name)) {
            let old = &old.spec.name;
            let message = format!(
                "{name} would run beside {old}, which has the same container name `{container_name}` and shares a volume"
            );
            let help = format!(
                "if you have renamed the service, add --remove-orphans, or run `rswarm service rm {old}`"
            );
            return Err(Failure::general(message).with_help(help));
        }
    }
    Ok(())
}

fn unknown_service_failure(project: &str, name: &String, declared: &Declared) -> Failure {
    let mut specs = declared.services.values().map(|service| &service.spec);
    match specs.find(|spec| pull::container_owners(project, spec).contains(name)) {
        Some(owner) => Failure::general(format!(
            "{name} runs only in the tasks of {}, whose network it shares",
            owner.name
        ))
        .with_help("name that service instead, or run a command there with `rswarm exec --container`"),
        None => no_such_service(project, name, declared.services.keys().chain(&declared.disabled)),
    }
}

/// Fetches the volumes and uploads that earlier deployments created for relative bind mounts, and records them in
/// `source`. `declared` is the project as it would be deployed to an empty cluster.
async fn find_deployed(
    frontend: &dyn Frontend,
    source: &mut ProjectSource,
    name: &str,
    declared: &Declared,
    mode: &DeployMode,
) -> Result<DeployedState> {
    if !depends_on_deployed(declared) {
        return Ok(DeployedState::default());
    }
    let deployed = DeployedState::find(&mut frontend.connect().await?, name, declared, mode.prune).await?;
    source.set_existing(deployed.existing_objects.clone());
    Ok(deployed)
}

/// Whether what earlier deployments have created can change the meaning of the files.
fn depends_on_deployed(declared: &Declared) -> bool {
    declared.is_valid() && (!declared.paths.is_empty() || has_volumes(declared))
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
