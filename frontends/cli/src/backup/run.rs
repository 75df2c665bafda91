//! Starts a backup and waits for its result.

use super::text::{command, format_stored, label, subject};
use crate::output::units::format_duration;
use crate::waiting::{RetryTimer, Waiting};
use crate::{Client, Context, Failure, pb};
use anyhow::{Context as _, Result};
use pb::backup_event::What;
use pb::change_backup_policy_request::{Action, Plain};
use rswarm_client::decode_one;
use rswarm_control::model::BackupResult;
use std::io::Write as _;
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// How often to retry starting a backup that cannot start yet.
const START_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Backs up a volume or the cluster, and fails unless every destination has the snapshot.
pub async fn run(cx: &mut Context, volume: &str, waiting: &Waiting) -> Result<()> {
    let mut client = cx.client().await?;
    let started_at = Instant::now();
    let started = waiting
        .run_with_timeout(start(cx, &mut client, volume), "the backup was still waiting to start")
        .await;
    let run = started.with_context(|| format!("cannot back up {}", subject(volume)))?;
    if waiting.detach {
        return Ok(writeln!(cx.out, "{}", label(volume))?);
    }
    let help = format!("the backup continues; stop it with `{}`", command("cancel", volume));
    let result =
        waiting.run_with_timeout_since(started_at, watch(cx, &mut client, volume, run), &help).await?;
    for stored in &result.stored {
        writeln!(cx.out, "Stored snapshot {}.", format_stored(stored))?;
    }
    if !result.error.is_empty() {
        // Ignore a flush error, so that a closed stdout does not hide the backup's failure.
        let _ = cx.out.flush();
        return Err(
            Failure::general(format!("the backup of {} failed: {}", subject(volume), result.error)).into()
        );
    }
    let elapsed = format_duration(result.finished_at.since(result.started_at));
    let paused = match u64::try_from(result.paused.as_micros().div_ceil(1000)).unwrap_or(u64::MAX) {
        0 => String::new(),
        millis => format!("; its writers were paused for {}", format_duration(Duration::from_millis(millis))),
    };
    Ok(writeln!(cx.out, "Backed up {} in {elapsed}{paused}.", subject(volume))?)
}

/// Starts a backup run, retrying for as long as the manager says that it has to wait, and returns the run's ID.
async fn start(cx: &mut Context, client: &mut Client, volume: &str) -> Result<u64> {
    let mut display = cx.new_progress();
    loop {
        let request = pb::ChangeBackupPolicyRequest {
            volume: volume.into(),
            action: Some(Action::Run(Plain {})),
            base: None,
        };
        match client.backups.change_backup_policy(request).await.map_err(rswarm_client::Error::from) {
            Err(error) if error.code == Code::Aborted => {
                let progress =
                    pb::BackupProgress { step: format!("waiting: {}", error.message), ..Default::default() };
                display.show_backup(&mut cx.err, label(volume), &progress)?;
            }
            started => {
                display.clear(&mut cx.err)?;
                return Ok(started.map_err(Failure::from)?.into_inner().run);
            }
        }
        tokio::time::sleep(START_RETRY_INTERVAL).await;
    }
}

/// Shows the progress of a run until it has a result, and reconnects after a leader change.
async fn watch(cx: &mut Context, client: &mut Client, volume: &str, run: u64) -> Result<BackupResult> {
    let mut display = cx.new_progress();
    let mut retries = RetryTimer::default();
    loop {
        let status =
            match client.backups.watch_backup(pb::WatchBackupRequest { volume: volume.into(), run }).await {
                Err(status) => status,
                Ok(mut events) => loop {
                    let event = match events.get_mut().message().await {
                        Ok(Some(event)) => event,
                        Ok(None) => break Status::unavailable("the daemon closed the connection"),
                        Err(status) => break status,
                    };
                    retries = RetryTimer::default();
                    match event.what {
                        Some(What::Progress(progress)) => {
                            display.show_backup(&mut cx.err, label(volume), &progress)?
                        }
                        Some(What::Result(result)) => {
                            display.clear(&mut cx.err)?;
                            return Ok(decode_one(result)?);
                        }
                        None => {}
                    }
                },
            };
        retries.wait(status.into()).await.context("the result of the backup is unknown")?;
    }
}
