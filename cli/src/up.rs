//! `rswarm up`, as `docker compose up`

use crate::Context;
use crate::stack::deploy::{DeployOptions, deploy};
use crate::stack::project::checked;
use crate::stack::source::{FileOptions, Source};
use anyhow::Result;
use rswarm_control::model::ComposeProject;
use std::path::PathBuf;

/// Deploy the Compose project of this directory, and wait until it runs
#[derive(Debug, clap::Args)]
pub struct Up {
    #[command(flatten)]
    project: ProjectOptions,
    /// Remove objects of the project that the files no longer name
    #[arg(long, visible_alias = "prune")]
    remove_orphans: bool,
    /// Restart the services with new anonymous volumes, instead of passing theirs on
    #[arg(short = 'V', long)]
    renew_anon_volumes: bool,
    #[command(flatten)]
    options: DeployOptions,
}

/// The options that name a project.
#[derive(Debug, clap::Args)]
pub struct ProjectOptions {
    /// Compose file, or `-` for standard input; several are merged [default: COMPOSE_FILE, or compose.yaml and
    /// compose.override.yaml, here or above]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the project [default: COMPOSE_PROJECT_NAME, `name:` in the file, or the name of its directory]
    #[arg(short = 'p', long = "project-name", value_name = "NAME")]
    name: Option<String>,
}

impl Up {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut source = Source::open(&self.project.files, &self.options.source)?;
        let name = match &self.project.name {
            Some(name) => checked(name)?.to_owned(),
            None => source.name(cx)?,
        };
        let project =
            ComposeProject { anonymous_generation: self.renew_anon_volumes.into(), ..Default::default() };
        deploy(cx, source, &name, (self.remove_orphans, Some(project)), &self.options).await
    }
}

impl ProjectOptions {
    /// The name of the project. Files are read only if it is not given.
    pub fn name(&self, cx: &mut Context, options: &FileOptions) -> Result<String> {
        match &self.name {
            Some(name) => Ok(checked(name)?.to_owned()),
            None => Source::open(&self.files, options)?.name(cx),
        }
    }

    /// The volumes that the project's files declare as external, if there are any files.
    pub fn external_volumes(
        &self,
        cx: &mut Context,
        options: &FileOptions,
        name: &str,
    ) -> Result<Vec<String>> {
        let mut source = match Source::open(&self.files, options) {
            Err(_) if self.files.is_empty() => return Ok(Vec::new()),
            opened => opened?,
        };
        let declared = source.read(name)?;
        // A refused key does not matter here, but files that cannot be read may name any volume.
        if declared.name.is_none() {
            source.tell(cx, &declared.remarks)?;
        }
        let external = declared.external.into_iter();
        Ok(external.filter(|(kind, _)| *kind == "volume").map(|(_, name)| name).collect())
    }
}
