//! The `--env-file`, `--profile` and `--builtin` options of Compose commands.

use anyhow::Result;
use rswarm_deploy::stack::builtin::BuiltinStack;
use rswarm_deploy::stack::source::{FileOptions, ProjectSource};
use std::path::PathBuf;

/// The options that control how Compose files are interpreted.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct FileFlags {
    /// Read variables from this file instead of `.env` (repeatable)
    #[arg(long = "env-file", value_name = "FILE")]
    env_files: Vec<PathBuf>,
    /// Enable a profile, or `*` for all (repeatable)
    #[arg(long = "profile", value_name = "PROFILE")]
    profiles: Vec<String>,
    /// Use a built-in stack; any Compose files given are merged into it
    #[arg(long, value_enum, value_name = "NAME")]
    builtin: Option<BuiltinFlag>,
}

impl FileFlags {
    /// Reads the named Compose files, or the current directory's project if `paths` is empty.
    pub fn open(&self, paths: &[PathBuf]) -> Result<ProjectSource> {
        let options = FileOptions {
            env_files: self.env_files.clone(),
            profiles: self.profiles.clone(),
            builtin: self.builtin(),
        };
        ProjectSource::open(paths, &options)
    }

    pub fn is_empty(&self) -> bool {
        self.env_files.is_empty() && self.profiles.is_empty() && self.builtin.is_none()
    }

    pub fn builtin(&self) -> Option<BuiltinStack> {
        self.builtin.map(Into::into)
    }
}

/// A stack that needs no files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum BuiltinFlag {
    /// Prometheus and Grafana, with a dashboard and alerts for the cluster
    Monitoring,
}

impl From<BuiltinFlag> for BuiltinStack {
    fn from(flag: BuiltinFlag) -> Self {
        match flag {
            BuiltinFlag::Monitoring => Self::Monitoring,
        }
    }
}
