//! `rswarm volume restore data latest`

use crate::backup_source::{SourceOptions, short_id};
use crate::output::units::{format_time_ago, now_ms, size};
use crate::{Client, Context, IntoMessage, failure_from_status, pb};
use anyhow::{Context as _, Result};
use pb::restore_volume_event::What;
use rswarm_control::WallTime;
use rswarm_control::reconcile::backups::restore::LATEST;
use rswarm_control::schedule::format_utc;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use tonic::{Status, Streaming};

/// A restore runs on the leader, and its downloads end with that leadership.
const ATTEMPTS_MAX: usize = 3;

/// Restore a volume from a backup, or from a snapshot on this node
///
/// A backup becomes the volume's current copy, and its tasks restart. A snapshot of `volume snapshot` is used if one
/// has that name and no option is given; the volume must then be unused.
#[derive(Debug, clap::Args)]
pub struct Restore {
    /// Name of the volume
    #[arg(value_name = "VOLUME", required_unless_present = "all")]
    volume: Option<String>,
    /// ID of a backup, `latest`, or the name of a snapshot on this node
    #[arg(value_name = "SNAPSHOT", required_unless_present = "all", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    snapshot: Option<String>,
    /// Restore the latest backup of every volume that has no usable current copy
    #[arg(long, conflicts_with_all = ["volume", "snapshot", "target", "replace"])]
    all: bool,
    #[command(flatten)]
    source: SourceOptions,
    /// Use only the backups of this cluster
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Restore onto this node [default: the volume's node, or one that can run its services]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Restore into this volume instead
    #[arg(long = "as", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    target: Option<String>,
    /// If the volume has data, restart its tasks with the backup and keep the current copy as stale
    #[arg(long)]
    replace: bool,
}

impl Restore {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let has_options = self.all
            || self.replace
            || self.source.is_given()
            || [&self.cluster, &self.to, &self.target].iter().any(|option| option.is_some());
        let volume = self.volume.unwrap_or_default();
        let snapshot = self.snapshot.unwrap_or_default();
        let what =
            if self.all { "cannot restore the volumes".into() } else { format!("cannot restore `{volume}`") };
        let mut client = cx.client().await?;
        if !has_options && is_local_snapshot(&mut client, &volume, &snapshot).await? {
            let request = pb::SnapshotVolumeRequest { name: volume, snapshot: snapshot.clone() };
            client.local.restore_volume(request).await.into_message().context(what)?;
            return Ok(writeln!(cx.out, "{snapshot}")?);
        }
        let request = pb::RestoreVolumeBackupRequest {
            volume,
            snapshot,
            source: Some(self.source.to_source()?),
            node: client.resolve_node_name(&self.to.unwrap_or_default()).await?,
            target_volume: self.target.unwrap_or_default(),
            replace: self.replace,
            all: self.all,
            cluster: self.cluster.unwrap_or_default(),
        };
        restore_backups(cx, &mut client, request, &what).await
    }
}

/// Restores volumes from backups, and starts again if the leader changes before a volume is switched to its download.
async fn restore_backups(
    cx: &mut Context,
    client: &mut Client,
    mut request: pb::RestoreVolumeBackupRequest,
    what: &str,
) -> Result<()> {
    let mut last_error = None;
    for number in 1..=ATTEMPTS_MAX {
        let events = client.backups.restore_volume_backup(request.clone()).await.into_message();
        let mut attempt = Attempt::default();
        attempt.follow(cx, events.context(what.to_owned())?, &mut last_error).await?;

        if number < ATTEMPTS_MAX && attempt.can_be_repeated() {
            cx.print_warnings(&["the leader was interrupted; starting the restore again".into()])?;
            // `latest` must not become a backup that was made meanwhile. With `all`, there is no data to back up.
            if let Some(snapshot) = attempt.downloads.into_values().next().filter(|_| !request.all) {
                request.snapshot = snapshot;
            }
            continue;
        }
        if let Some(status) = attempt.into_failure(request.all) {
            cx.record_error(&mut last_error, failure(&status, what.to_owned()))?;
        }
        break;
    }
    last_error.map_or(Ok(()), Err)
}

fn failure(status: &Status, what: String) -> anyhow::Error {
    anyhow::Error::from(failure_from_status(status)).context(what)
}

/// What the leader has reported in response to one request.
#[derive(Default)]
struct Attempt {
    /// The volumes that are being downloaded, with the IDs of their snapshots.
    downloads: BTreeMap<String, String>,
    /// The volumes that are being switched to their downloads.
    switches: BTreeSet<String>,
    /// Whether any volume was restored or has failed.
    has_result: bool,
    /// Whether the leader has announced a last event that has not arrived.
    awaits_end: bool,
    /// The status with which the events broke off.
    interruption: Option<Status>,
}

impl Attempt {
    /// Prints the events until they end. The failures of single volumes go to `last_error`.
    async fn follow(
        &mut self,
        cx: &mut Context,
        mut events: Streaming<pb::RestoreVolumeEvent>,
        last_error: &mut Option<anyhow::Error>,
    ) -> Result<()> {
        let mut progress = cx.new_progress();
        loop {
            let event = events.message().await;
            if !matches!(event, Ok(Some(pb::RestoreVolumeEvent { what: Some(What::Progress(_)), .. }))) {
                progress.clear(&mut cx.err)?;
            }
            let Ok(Some(pb::RestoreVolumeEvent { volume, what })) = event else {
                self.interruption = event.err();
                return Ok(());
            };
            match what {
                Some(What::Progress(step)) => progress.show_backup(&mut cx.err, &volume, &step)?,
                Some(What::Warning(warning)) => cx.print_warnings(&[warning])?,
                Some(What::Downloading(snapshot)) => {
                    self.downloads.insert(volume, snapshot);
                }
                Some(What::Switching(_)) => {
                    self.downloads.remove(&volume);
                    self.switches.insert(volume);
                }
                Some(What::Error(error)) => {
                    self.finish(&volume);
                    let what = format!("cannot restore `{volume}`");
                    cx.record_error(last_error, failure(&Status::failed_precondition(error), what))?;
                }
                Some(What::Done(done)) => {
                    self.finish(&volume);
                    let snapshot = describe_snapshot(&done.snapshot.unwrap_or_default());
                    writeln!(cx.out, "Restored {volume} on {} from {snapshot}", done.hostname)?;
                    cx.out.flush()?;
                    cx.print_warnings(&done.warnings)?;
                }
                Some(What::Finished(is_finished)) => self.awaits_end = !is_finished,
                None => {}
            }
        }
    }

    fn finish(&mut self, volume: &str) {
        self.downloads.remove(volume);
        self.switches.remove(volume);
        self.has_result = true;
    }

    /// Whether it ended during a download, while no volume was being changed.
    fn can_be_repeated(&self) -> bool {
        !self.downloads.is_empty() && self.switches.is_empty()
    }

    /// Why the restore is incomplete, if it is. A restore of all volumes may have nothing to do.
    fn into_failure(self, restores_all: bool) -> Option<Status> {
        if let Some(volume) = self.switches.first() {
            return Some(Status::aborted(format!(
                "the leader was interrupted while it switched {volume} to the backup, which may have succeeded\n\
                 help: `rswarm volume ls --cluster` shows the volume's copies"
            )));
        }
        let is_complete = if restores_all { !self.awaits_end } else { self.has_result };
        let is_complete = is_complete && self.downloads.is_empty();
        let stopped = || Status::unavailable("the leader has stopped before completing the restore");
        self.interruption.or_else(|| (!is_complete).then(stopped))
    }
}

/// Describes a backup snapshot by its ID, destination, size and age.
pub(super) fn describe_snapshot(snapshot: &pb::BackupSnapshot) -> String {
    let pb::BackupSnapshot { id, destination, total_bytes, time_ms, .. } = snapshot;
    let time = format_utc(WallTime(*time_ms));
    let age = format_time_ago(*time_ms, now_ms()).to_lowercase();
    format!("snapshot {} in {destination} ({}, taken {time}, {age})", short_id(id), size(*total_bytes))
}

/// Whether `snapshot` refers to a local snapshot rather than a backup: it exists on this node, or is neither `latest`
/// nor a hex ID.
async fn is_local_snapshot(client: &mut Client, volume: &str, snapshot: &str) -> Result<bool> {
    if snapshot != LATEST && !snapshot.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(true);
    }
    let response = client.local.list_volumes(pb::ListVolumesRequest::default()).await.into_message()?;
    Ok(response
        .volumes
        .iter()
        .any(|it| it.name == volume && it.snapshots.iter().any(|name| name == snapshot)))
}
