//! The `-f` and `-k` options of the commands for manifests.

use rswarm_deploy::manifests::InputOptions;
use std::path::PathBuf;

/// The options that select manifests.
#[derive(Debug, clap::Args)]
pub struct InputFlags {
    /// YAML or JSON file, a directory of them, or `-` for standard input (repeatable)
    #[arg(short = 'f', long = "filename", value_name = "PATH", required_unless_present = "kustomize")]
    files: Vec<PathBuf>,
    /// Directory with a kustomization.yaml
    #[arg(short, long, value_name = "DIRECTORY", conflicts_with_all = ["files", "recursive"])]
    kustomize: Option<PathBuf>,
    /// Also read the subdirectories of -f
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Omit an object, or all objects of a kind (repeatable)
    #[arg(long, value_name = "KIND[/NAME]")]
    skip: Vec<String>,
}

impl From<InputFlags> for InputOptions {
    fn from(flags: InputFlags) -> Self {
        let InputFlags { files, kustomize, recursive, skip } = flags;
        Self { files, kustomize, recursive, skip }
    }
}
