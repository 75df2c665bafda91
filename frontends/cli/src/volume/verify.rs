//! `rswarm volume backup verify data`

use super::restore::describe_snapshot;
use crate::backup_source::SourceOptions;
use crate::output::units::parse_duration;
use crate::{Client, Context, Failure, IntoMessage, failure_from_status, pb};
use anyhow::{Context as _, Result};
use pb::verify_volume_event::{Done, What};
use std::io::Write as _;
use std::time::Duration;
use tonic::{Code, Status};

/// A verification runs on the leader, and ends with its leadership. It changes no data, so it can start again.
const ATTEMPTS_MAX: usize = 3;

/// Restore a backup beside the running service, and run the service's health check on it
///
/// The container has no network access and cannot change live data. It is removed afterwards, with the restored files.
#[derive(Debug, clap::Args)]
pub struct Verify {
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// ID of the backup
    #[arg(long, value_name = "ID", default_value = "latest")]
    snapshot: String,
    #[command(flatten)]
    source: SourceOptions,
    /// Run on this node, regardless of the service's constraints [default: the volume's node, if it has capacity]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Time limit for the health check and the command, after the download [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Command that must also succeed in the container; required, and retried, if the service has no health check
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl Verify {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let volume = self.volume.clone();
        let response = self.request(cx).await.with_context(|| format!("cannot verify `{volume}`"))?;
        let snapshot = describe_snapshot(&response.snapshot.unwrap_or_default());
        let stream = if response.error.is_empty() { &mut cx.out } else { &mut cx.err };
        for line in String::from_utf8_lossy(&response.output).lines() {
            writeln!(stream, "{line}")?;
        }
        if !response.error.is_empty() {
            return Err(Failure::general(format!(
                "{volume}: {snapshot} failed verification: {}",
                response.error
            ))
            .into());
        }
        Ok(writeln!(cx.out, "Verified {volume} on {} with {snapshot}", response.hostname)?)
    }

    async fn request(self, cx: &mut Context) -> Result<Done> {
        let mut client = cx.client().await?;
        let request = pb::VerifyVolumeBackupRequest {
            volume: self.volume.clone(),
            snapshot: self.snapshot,
            source: Some(self.source.to_source()?),
            node: client.resolve_node_name(&self.node.unwrap_or_default()).await?,
            command: self.command,
            timeout_ns: u64::try_from(self.timeout.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX),
        };
        for _ in 1..ATTEMPTS_MAX {
            match follow(cx, &mut client, &request).await? {
                Err(status) if status.code() == Code::Unavailable => {
                    cx.print_warnings(&[
                        "the leader was interrupted; starting the verification again".into()
                    ])?;
                }
                result => return result.map_err(|status| failure_from_status(&status).into()),
            }
        }
        let result = follow(cx, &mut client, &request).await?;
        result.map_err(|status| failure_from_status(&status).into())
    }
}

/// Starts a verification and shows its progress. The inner error is the status with which it broke off.
async fn follow(
    cx: &mut Context,
    client: &mut Client,
    request: &pb::VerifyVolumeBackupRequest,
) -> Result<Result<Done, Status>> {
    let mut events = client.backups.verify_volume_backup(request.clone()).await.into_message()?;
    let mut progress = cx.new_progress();
    loop {
        let event = events.message().await;
        if !matches!(event, Ok(Some(pb::VerifyVolumeEvent { what: Some(What::Progress(_)) }))) {
            progress.clear(&mut cx.err)?;
        }
        let event = match event {
            Ok(event) => event.context("the leader has stopped before completing the verification")?,
            Err(status) => return Ok(Err(status)),
        };
        match event.what {
            Some(What::Progress(step)) => progress.show_backup(&mut cx.err, &request.volume, &step)?,
            Some(What::Warning(warning)) => cx.print_warnings(&[warning])?,
            Some(What::Done(done)) => return Ok(Ok(done)),
            None => {}
        }
    }
}
