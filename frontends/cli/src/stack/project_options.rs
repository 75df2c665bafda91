//! The `-f` and `-p` options of Compose commands.

use super::file_flags::FileFlags;
use crate::Context;
use anyhow::Result;
use rswarm_deploy::stack::project::validate_name;
use rswarm_deploy::stack::source::ProjectSource;
use std::path::PathBuf;

/// Subcommands inherit `--project-name` under this id, so it must differ from the ids of their own options.
const NAME_ID: &str = "project_name";

/// The options that name a project.
#[derive(Debug, Default, clap::Args)]
pub struct ProjectOptions {
    /// Compose file, or `-` for standard input; several are merged [default: COMPOSE_FILE, or compose.yaml and
    /// compose.override.yaml, in this or a parent directory]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the project [default: COMPOSE_PROJECT_NAME, `name:` in the file, or the name of its directory]
    #[arg(id = NAME_ID, short = 'p', long = "project-name", global = true, value_name = "NAME")]
    name: Option<String>,
}

impl ProjectOptions {
    /// Replaces the inherited `--project-name` in a subcommand that has another use for `-p`.
    pub fn long_name_option() -> clap::Arg {
        clap::Arg::new(NAME_ID).long("project-name").value_name("NAME").help("Name of the project")
    }

    /// Whether the command line names a project.
    pub fn is_named(&self) -> bool {
        self.name.is_some() || !self.files.is_empty()
    }

    /// Whether the command line has the project's name, and none of its files.
    pub fn has_only_name(&self) -> bool {
        self.name.is_some() && self.files.is_empty()
    }

    /// Whether a file comes from standard input, and so can be read only once.
    pub fn reads_stdin(&self) -> bool {
        self.files.iter().any(|file| file.as_os_str() == "-")
    }

    /// Opens the project's Compose files and determines its name. The `services` are enabled regardless of their
    /// Compose profiles.
    pub fn open(
        &self,
        cx: &mut Context,
        options: &FileFlags,
        services: &[String],
    ) -> Result<(ProjectSource, String)> {
        let mut source = options.open(&self.files)?;
        source.enable_services(services);
        let name = match &self.name {
            Some(name) => validate_name(name)?.to_owned(),
            None => source.name(cx)?,
        };
        Ok((source, name))
    }

    /// Returns the project name, reading the Compose files only if `--project-name` is absent.
    pub fn name(&self, cx: &mut Context, options: &FileFlags) -> Result<String> {
        match &self.name {
            Some(name) => Ok(validate_name(name)?.to_owned()),
            None => options.open(&self.files)?.name(cx),
        }
    }

    /// The volumes that the project's files declare as external, if there are any files.
    pub fn external_volumes(&self, cx: &mut Context, options: &FileFlags, name: &str) -> Result<Vec<String>> {
        let mut source = match options.open(&self.files) {
            Err(_) if self.files.is_empty() => return Ok(Vec::new()),
            opened => opened?,
        };
        let declared = source.read(name)?;
        // Report errors only if the files could not be loaded, since they might then declare any volume. Unsupported
        // keys do not matter here.
        if declared.name.is_none() {
            source.report_diagnostics(cx, &declared.diagnostics)?;
        }
        let external = declared.external.into_iter();
        Ok(external.filter(|(kind, _)| *kind == "volume").map(|(_, name)| name).collect())
    }
}
