//! `rswarm volume backup set data --to node:n2 --schedule @daily`

use crate::backup::flags::{PolicyOptions, SnapshotOptions};
use crate::backup::lists::BackupList;
use crate::backup::policy::{self, InspectOptions, change_each};
use crate::waiting::Waiting;
use crate::{Context, pb};
use anyhow::Result;
use clap::builder::NonEmptyStringValueParser as NonEmpty;
use pb::change_backup_policy_request::Action;

/// Back up volumes to other nodes or to S3
// Volume names must be non-empty: an empty one, such as an unset shell variable, would select the cluster's backup
// policy.
#[derive(Debug, clap::Subcommand)]
#[allow(clippy::large_enum_variant, reason = "only one value ever exists")]
pub enum BackupCommand {
    /// Create a volume's backup policy, or change the given options
    Set {
        /// Name of the volume
        #[arg(value_parser = NonEmpty::new())]
        volume: String,
        #[command(flatten)]
        options: PolicyOptions,
        #[command(flatten)]
        snapshot: SnapshotOptions,
    },
    /// Back up a volume now
    Run {
        /// Name of the volume
        #[arg(value_parser = NonEmpty::new())]
        volume: String,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Stop backups in progress
    Cancel(Volumes),
    /// List backup policies, or the snapshots of a volume or in a destination
    #[command(visible_alias = "list")]
    Ls {
        /// List the snapshots of this volume, oldest first
        #[arg(value_parser = NonEmpty::new())]
        volume: Option<String>,
        #[command(flatten)]
        list: BackupList,
    },
    /// Display backup policies and their last results
    Inspect {
        #[command(flatten)]
        volumes: Volumes,
        #[command(flatten)]
        options: InspectOptions,
    },
    Verify(super::verify::Verify),
    /// Stop making scheduled backups
    Suspend(Volumes),
    /// Make scheduled backups again
    Resume(Volumes),
    /// Remove backup policies; their snapshots are kept
    #[command(visible_alias = "remove")]
    Rm(Volumes),
}

#[derive(Debug, clap::Args)]
pub struct Volumes {
    /// Volume names
    #[arg(required = true, value_name = "VOLUME", value_parser = NonEmpty::new())]
    names: Vec<String>,
}

impl BackupCommand {
    /// Whether the command only reads the cluster's objects.
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::Ls { volume: None, list } => !list.source.is_given(),
            other => matches!(other, Self::Inspect { .. }),
        }
    }

    pub async fn run(self, cx: &mut Context) -> Result<()> {
        match self {
            Self::Set { volume, options, snapshot } => {
                policy::set(cx, &volume, |existing| {
                    snapshot.clone().apply(options.clone().into_spec(existing))
                })
                .await
            }
            Self::Run { volume, waiting } => crate::backup::run::run(cx, &volume, &waiting).await,
            Self::Cancel(volumes) => change_each(cx, &volumes.names, Action::Cancel).await,
            Self::Ls { volume: None, list } if !list.source.is_given() => list.print_policies(cx).await,
            Self::Ls { volume, list } => list.print_snapshots(cx, volume.as_deref()).await,
            Self::Inspect { volumes, options } => options.print(cx, &volumes.names).await,
            Self::Verify(verify) => verify.run(cx).await,
            Self::Suspend(volumes) => change_each(cx, &volumes.names, Action::Suspend).await,
            Self::Resume(volumes) => change_each(cx, &volumes.names, Action::Resume).await,
            Self::Rm(volumes) => change_each(cx, &volumes.names, Action::Remove).await,
        }
    }
}
