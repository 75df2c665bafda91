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
use rswarm_control::model::{Content, ContentKind};

/// Manage secrets or configs
#[derive(Debug, Subcommand)]
pub enum ContentCommand {
    Create(create::Create),
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    Inspect(inspect::Inspect),
    Update(update::Update),
    #[command(visible_alias = "remove")]
    Rm(rm::Rm),
}

impl ContentCommand {
    /// Runs the command for secrets or configs.
    pub async fn run(self, kind: ContentKind, cx: &mut Context) -> Result<()> {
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
pub fn of_secrets(command: Command) -> Command {
    command.mut_args(|arg| named(arg, "SECRET"))
}

/// As [`of_secrets`], for configs.
pub fn of_configs(command: Command) -> Command {
    command.mut_args(|arg| named(arg, "CONFIG"))
}

fn named(arg: Arg, kind: &'static str) -> Arg {
    match arg.get_id().as_str() {
        "content" | "contents" => arg.value_name(kind),
        _ => arg,
    }
}

/// Lists the objects of a kind with these names, or all of them. Configs include their data if `with_bytes` is set.
pub async fn list(
    client: &mut Client,
    kind: ContentKind,
    names: &[String],
    with_bytes: bool,
) -> Result<Vec<(Content, Option<Bytes>)>> {
    Ok(client.contents(kind.into(), names, with_bytes).await?)
}
