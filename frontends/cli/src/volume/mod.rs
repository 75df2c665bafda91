//! `rswarm volume`

pub mod adopt;
pub mod backup;
pub mod cluster;
pub mod create;
pub mod dismiss;
pub mod export;
pub mod import;
pub mod inspect;
pub mod ls;
mod ls_cluster;
pub mod prune;
pub mod relocate;
pub mod reset;
pub mod restore;
pub mod rm;
pub mod snapshot;
mod verify;

use crate::{Context, IntoMessage, pb};
use anyhow::Result;

group! {
    /// Manage volumes
    VolumeCommand {
        Create(create::Create),
        #[command(visible_alias = "list")]
        Ls(ls::Ls),
        Inspect(inspect::Inspect),
        #[command(visible_alias = "remove")]
        Rm(rm::Rm),
        Prune(prune::Prune),
        Snapshot(snapshot::Snapshot),
        #[command(subcommand)]
        Backup(backup::BackupCommand),
        Restore(restore::Restore),
        Move(relocate::Move),
        Adopt(adopt::Adopt),
        Reset(reset::Reset),
        Dismiss(dismiss::Dismiss),
        Import(import::Import),
        Export(export::Export),
    }
}

/// Lists this node's volumes with the given names, or all of them if `names` is empty.
async fn volumes(cx: &Context, names: Vec<String>) -> Result<Vec<pb::Volume>> {
    Ok(cx
        .client()
        .await?
        .local
        .list_volumes(pb::ListVolumesRequest { names, sizes: false })
        .await
        .into_message()?
        .volumes)
}
