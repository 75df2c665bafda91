//! `rswarm sync now`, `pause`, `resume`, `rollback` and `rm`

use crate::output::units::parse_duration;
use crate::service::results::print_results_and_wait;
use crate::service::rollback_flags::RollbackFlags;
use crate::service::wait::WaitOptions;
use crate::waiting::Waiting;
use crate::{Context, IntoMessage, pb};
use anyhow::Result;
use std::io::Write as _;
use std::time::Duration;

/// Poll the repository now, and wait until its newest commit is deployed
#[derive(Debug, clap::Args)]
pub struct Now {
    /// Name of the sync
    #[arg(value_name = "SYNC")]
    name: String,
    /// Deploy the commit again where it failed or was rolled back
    #[arg(long, conflicts_with = "confirm")]
    retry: bool,
    /// Approve the commit that waits for confirmation
    #[arg(long)]
    confirm: bool,
    #[command(flatten)]
    waiting: Waiting,
}

impl Now {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { name, retry, confirm, waiting } = self;
        let mut client = cx.client().await?;
        super::wait::poll(cx, &mut client, pb::PollSyncRequest { name, retry, confirm }, &waiting).await
    }
}

/// Suspend deployments, automatic rollbacks and drift correction
#[derive(Debug, clap::Args)]
pub struct Pause {
    /// Name of the sync
    #[arg(value_name = "SYNC")]
    name: String,
    /// Resume automatically after this time
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    duration: Option<Duration>,
}

impl Pause {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let duration_ms = self.duration.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
        let request = pb::PauseSyncRequest { name: self.name.clone(), duration_ms };
        cx.client().await?.syncs.pause_sync(request).await.into_message()?;
        Ok(writeln!(cx.out, "{}", self.name)?)
    }
}

/// Resume a sync, including the stacks that a manual deployment has paused
#[derive(Debug, clap::Args)]
pub struct Resume {
    /// Name of the sync
    #[arg(value_name = "SYNC")]
    name: String,
}

impl Resume {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        cx.client()
            .await?
            .syncs
            .resume_sync(pb::SyncRequest { name: self.name.clone() })
            .await
            .into_message()?;
        Ok(writeln!(cx.out, "{}", self.name)?)
    }
}

/// Restore the releases of an earlier commit, and keep each until a commit changes its stack
#[derive(Debug, clap::Args)]
pub struct Rollback {
    /// Name of the sync
    #[arg(value_name = "SYNC")]
    name: String,
    /// Commit ID or prefix [default: the commit before the last change]
    #[arg(long, value_name = "COMMIT")]
    to: Option<String>,
    #[command(flatten)]
    flags: RollbackFlags,
    #[command(flatten)]
    wait: WaitOptions,
}

impl Rollback {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::RollbackSyncRequest {
            options: self.flags.to_wire(),
            name: self.name,
            to: self.to.unwrap_or_default(),
            author: crate::change_author(),
        };
        let response = cx.client().await?.syncs.rollback_sync(request).await.into_message()?;
        cx.print_warnings(&[
            "the rollback lasts until a commit changes the stack, and does not undo database migrations"
                .into(),
        ])?;
        wait_for_stacks(cx, response, &self.wait).await
    }
}

/// Remove a sync, keeping its stacks
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Name of the sync
    #[arg(value_name = "SYNC")]
    name: String,
    /// Also remove its stacks, except for their volumes
    #[arg(long)]
    with_stacks: bool,
    #[command(flatten)]
    wait: WaitOptions,
}

impl Rm {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::RemoveSyncRequest { name: self.name.clone(), with_stacks: self.with_stacks };
        let response = cx.client().await?.syncs.remove_sync(request).await.into_message()?;
        writeln!(cx.out, "{}", self.name)?;
        wait_for_stacks(cx, response, &self.wait).await
    }
}

async fn wait_for_stacks(cx: &mut Context, response: pb::SyncResponse, options: &WaitOptions) -> Result<()> {
    let mut client = cx.client().await?;
    cx.run_for_each(&response.stacks, async |cx, stack| {
        print_results_and_wait(cx, &mut client, stack.clone(), options).await
    })
    .await
}
