//! `rswarm stack config -c compose.yaml`

use super::file_flags::FileFlags;
use crate::Context;
use crate::output::table;
use anyhow::Result;
use rswarm_deploy::stack::project::validate_name;
use rswarm_deploy::stack::validate;
use rswarm_formats::compose::load;
use rswarm_formats::files::ExistingObjects;
use std::io::Write as _;
use std::path::PathBuf;

/// Validate Compose files and print the merged, interpolated result
#[derive(Debug, clap::Args)]
pub struct Config {
    /// Compose file, or `-` for standard input; several are merged [default: as for `rswarm up`]
    #[arg(short = 'c', long = "compose-file", value_name = "FILE", short_alias = 'f', alias = "file")]
    files: Vec<PathBuf>,
    /// Name of the project [default: as for `rswarm up`]
    #[arg(short = 'p', long = "project-name", value_name = "NAME")]
    name: Option<String>,
    /// Only validate the files
    #[arg(short, long, conflicts_with_all = ["variables", "no_interpolate", "save"])]
    quiet: bool,
    /// Print the names of the services that the profiles enable, one per line
    #[arg(long, conflicts_with_all = ["quiet", "variables", "no_interpolate", "save"])]
    services: bool,
    /// Print the variables that the files use, with their values
    #[arg(long)]
    variables: bool,
    /// Do not interpolate variables
    #[arg(long, visible_alias = "skip-interpolation", conflicts_with = "variables")]
    no_interpolate: bool,
    /// Save the built-in stack's files to this directory for editing
    #[arg(long, value_name = "DIRECTORY", requires = "builtin", conflicts_with_all = ["files", "variables", "no_interpolate"])]
    save: Option<PathBuf>,
    #[command(flatten)]
    options: FileFlags,
}

impl Config {
    /// Runs the command, which needs no daemon.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if let (Some(directory), Some(builtin)) = (&self.save, self.options.builtin()) {
            return builtin.save(directory);
        }
        let mut source = self.options.open(&self.files)?;
        if self.no_interpolate {
            let project = source.load_with(cx, load::load_unresolved)?;
            source.report_diagnostics(cx, &project.diagnostics)?;
            write!(cx.out, "{}", load::write_unresolved(&project.root))?;
            return Ok(());
        }
        let name = match &self.name {
            Some(name) => validate_name(name)?.to_owned(),
            None if source.is_nameless() => "default".to_owned(),
            None => source.name(cx)?,
        };
        source.set_name(&name);
        let project = source.load(cx)?;
        if self.services {
            source.report_diagnostics(cx, &project.diagnostics)?;
            for (key, _) in project.root.get("services").into_iter().flat_map(|services| services.entries()) {
                writeln!(cx.out, "{}", key.name)?;
            }
            return Ok(());
        }
        if !self.variables {
            if !self.quiet {
                write!(cx.out, "{}", load::write(&project.root))?;
                cx.out.flush()?;
            }
            source.set_existing(ExistingObjects { supports_uploads: true, ..ExistingObjects::default() });
            return validate(&name, source.load_declared(cx, &name)?);
        }
        source.report_diagnostics(cx, &project.diagnostics)?;
        let value =
            |value: &Option<String>| value.as_deref().unwrap_or("(not set)").escape_debug().to_string();
        let rows = project.variables.iter().map(|(name, text)| format!("{name}\t{}\n", value(text)));
        write!(cx.out, "{}", table::align_columns(&format!("NAME\tVALUE\n{}", rows.collect::<String>())))?;
        Ok(())
    }
}
