//! `rswarm secret` and `rswarm config`: files that the cluster stores and mounts into containers. They differ only in
//! name, and in that a secret's data cannot be read back.

pub mod create;
pub mod credential;
pub mod input;
pub mod inspect;
pub mod ls;
pub mod rm;
pub mod update;

use crate::{Client, Context};
use anyhow::Result;
use bytes::Bytes;
use clap::{Arg, Command, Subcommand};
use rswarm_control::model::{FileObject, FileObjectKind};

/// Manage secrets or configs
#[derive(Debug, Subcommand)]
pub enum FileObjectCommand {
    Create(create::Create),
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    Inspect(inspect::Inspect),
    Update(update::Update),
    #[command(visible_alias = "remove")]
    Rm(rm::Rm),
}

impl FileObjectCommand {
    /// Runs the command for secrets or configs.
    pub async fn run(self, kind: FileObjectKind, cx: &mut Context) -> Result<()> {
        match self {
            Self::Create(command) => command.run(kind, cx).await,
            Self::Ls(command) => command.run(kind, cx).await,
            Self::Inspect(command) => command.run(kind, cx).await,
            Self::Update(command) => command.run(kind, cx).await,
            Self::Rm(command) => command.run(kind, cx).await,
        }
    }
}

/// Sets the value name of a secret command's arguments, for help and completion.
pub fn with_secret_value_names(command: Command) -> Command {
    command.mut_args(|arg| with_value_name(arg, "SECRET"))
}

/// As [`with_secret_value_names`], for configs.
pub fn with_config_value_names(command: Command) -> Command {
    command.mut_args(|arg| with_value_name(arg, "CONFIG"))
}

fn with_value_name(arg: Arg, kind: &'static str) -> Arg {
    match arg.get_id().as_str() {
        "file_object" | "file_objects" => arg.value_name(kind),
        _ => arg,
    }
}

/// Lists the named secrets or configs, or all if no name is given. Configs include their data if `with_bytes` is set.
pub async fn list(
    client: &mut Client,
    kind: FileObjectKind,
    names: &[String],
    with_bytes: bool,
) -> Result<Vec<(FileObject, Option<Bytes>)>> {
    Ok(client.fetch_file_objects(kind.into(), names, with_bytes).await?)
}
