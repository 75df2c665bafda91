//! `rswarm up`, as `docker compose up`

use crate::Context;
use crate::stack::build::BuildPolicy;
use crate::stack::deploy::{DeployOptions, deploy};
use crate::stack::project::validate_name;
use crate::stack::request::DeployMode;
use crate::stack::source::{FileOptions, ProjectSource};
use anyhow::Result;
use rswarm_control::model::ComposeProject;
use rswarm_formats::compose::service_name;
use std::path::PathBuf;
use std::time::Duration;

/// Deploy the Compose project in this directory and wait until it is running
#[derive(Debug, clap::Args)]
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

/// The options that name a project.
#[derive(Debug, clap::Args)]
pub struct ProjectOptions {
    /// Compose file, or `-` for standard input; several are merged [default: COMPOSE_FILE, or compose.yaml and
    /// compose.override.yaml, in this or a parent directory]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the project [default: COMPOSE_PROJECT_NAME, `name:` in the file, or the name of its directory]
    #[arg(short = 'p', long = "project-name", global = true, value_name = "NAME")]
    name: Option<String>,
}

impl Up {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        if self.waits || self.wait_timeout.is_some() {
            let timeout = self.wait_timeout.filter(|seconds| *seconds > 0);
            self.options.wait.force_wait(timeout.map(|seconds| Duration::from_secs(seconds.into())));
        }
        let (source, name) = self.project.open(cx, &self.options.source, &self.services)?;
        let project =
            ComposeProject { anonymous_generation: self.renew_anon_volumes.into(), ..Default::default() };
        let mode = DeployMode {
            prune: self.remove_orphans,
            compose_project: Some(project),
            selected_services: self.services.iter().map(|key| service_name(&name, key)).collect(),
            ignores_dependencies: self.no_deps,
            force_recreate: self.force_recreate,
        };
        let policy = if self.no_build { BuildPolicy::Never } else { BuildPolicy::Required };
        deploy(cx, source, &name, mode, policy, &self.options).await
    }
}

impl ProjectOptions {
    /// Whether the command line names a project.
    pub fn is_named(&self) -> bool {
        self.name.is_some() || !self.files.is_empty()
    }

    /// The project's files and name. The `services` are enabled regardless of their profiles.
    pub fn open(
        &self,
        cx: &mut Context,
        options: &FileOptions,
        services: &[String],
    ) -> Result<(ProjectSource, String)> {
        let mut source = ProjectSource::open(&self.files, options)?;
        source.enable_services(services);
        let name = match &self.name {
            Some(name) => validate_name(name)?.to_owned(),
            None => source.name(cx)?,
        };
        Ok((source, name))
    }

    /// The name of the project. Files are read only if it is not given.
    pub fn name(&self, cx: &mut Context, options: &FileOptions) -> Result<String> {
        match &self.name {
            Some(name) => Ok(validate_name(name)?.to_owned()),
            None => ProjectSource::open(&self.files, options)?.name(cx),
        }
    }

    /// The volumes that the project's files declare as external, if there are any files.
    pub fn external_volumes(
        &self,
        cx: &mut Context,
        options: &FileOptions,
        name: &str,
    ) -> Result<Vec<String>> {
        let mut source = match ProjectSource::open(&self.files, options) {
            Err(_) if self.files.is_empty() => return Ok(Vec::new()),
            opened => opened?,
        };
        let declared = source.read(name)?;
        // A rejected key does not matter here, but an unreadable file could declare any volume.
        if declared.name.is_none() {
            source.print_diagnostics(cx, &declared.diagnostics)?;
        }
        let external = declared.external.into_iter();
        Ok(external.filter(|(kind, _)| *kind == "volume").map(|(_, name)| name).collect())
    }
}
