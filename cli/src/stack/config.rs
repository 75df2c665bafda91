//! `rswarm stack config -c compose.yaml`

use super::project::validate_name;
use super::source::{FileOptions, ProjectSource};
use crate::Context;
use crate::output::table;
use anyhow::{Context as _, Result};
use rswarm_control::admission::{ContentSpec, EmptyCluster};
use rswarm_control::model::{ComposeProject, ContentKind, Mount};
use rswarm_formats::compose::load;
use rswarm_formats::draft::ContentDraft;
use rswarm_formats::files::set::{DeployMode, to_declared_set};
use rswarm_formats::files::{Declared, ExistingObjects};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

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
    options: FileOptions,
}

impl Config {
    /// Runs the command, which needs no daemon.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if let (Some(directory), Some(builtin)) = (&self.save, self.options.builtin) {
            return builtin.save(directory);
        }
        let mut source = ProjectSource::open(&self.files, &self.options)?;
        if self.no_interpolate {
            let project = source.load_with(cx, load::load_unresolved)?;
            source.print_diagnostics(cx, &project.diagnostics)?;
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
        if !self.variables {
            if !self.quiet {
                write!(cx.out, "{}", load::write(&project.root))?;
                cx.out.flush()?;
            }
            source.set_existing(ExistingObjects { supports_uploads: true, ..ExistingObjects::default() });
            return validate(&name, source.load_declared(cx, &name)?);
        }
        source.print_diagnostics(cx, &project.diagnostics)?;
        let value =
            |value: &Option<String>| value.as_deref().unwrap_or("(not set)").escape_debug().to_string();
        let rows = project.variables.iter().map(|(name, text)| format!("{name}\t{}\n", value(text)));
        write!(cx.out, "{}", table::align_columns(&format!("NAME\tVALUE\n{}", rows.collect::<String>())))?;
        Ok(())
    }
}

/// Checks that an empty cluster would accept the declared objects, deployed with either `up` or `stack deploy`.
pub(super) fn validate(name: &str, mut declared: Declared) -> Result<()> {
    let (mut cluster, mut contents) = (EmptyCluster::new()?, Vec::new());
    for (kind, name) in &declared.external {
        if let Some(kind) =
            [ContentKind::Secret, ContentKind::Config].into_iter().find(|it| it.word() == *kind)
        {
            cluster.add_content(kind, name)?;
        }
    }
    for ContentDraft { kind, name, labels, template, bytes } in std::mem::take(&mut declared.contents) {
        let payload = cluster.add_payload(bytes).with_context(|| format!("{kind} {name}"))?;
        contents.push(ContentSpec { kind, name, labels, template, payload });
    }
    let tasks = declared.services.values_mut().map(|service| Arc::make_mut(&mut service.spec.task));
    for mount in tasks.flat_map(|task| &mut task.containers).flat_map(|container| &mut container.mounts) {
        // Use a placeholder digest, because validation does not read the files of relative bind mounts.
        if let Mount::Volume { upload: Some(upload), .. } = mount {
            upload.digest = "0".repeat(64);
        }
    }
    let check = |compose| {
        let mut set = to_declared_set(
            name,
            String::new(),
            declared.clone(),
            DeployMode { compose_project: compose, ..DeployMode::default() },
        );
        set.contents.clone_from(&contents);
        cluster.check(set)
    };
    check(None).or_else(|_| check(Some(ComposeProject::default()))).context("a deployment would be rejected")
}
