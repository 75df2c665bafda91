//! Makes a crash-consistent copy of a volume. Most of it is copied while the writers run, and only the last changes
//! while they are frozen or stopped.

use super::run::BackupRun;
use anyhow::{Context as _, Result, anyhow, bail};
use rswarm_containers::executor::Freeze;
use rswarm_containers::host_path;
use rswarm_containers::volume::staging::StagedCopy;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const FREEZE_ATTEMPTS: u32 = 3;
/// Incremental copy rounds repeat until one is shorter than this, up to [`CATCH_UP_ROUNDS_MAX`] times.
const CATCH_UP_ROUND_THRESHOLD: Duration = Duration::from_millis(500);
const CATCH_UP_ROUNDS_MAX: u32 = 3;
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The state, during a copy round, of the containers that write to the volume.
enum WriterState {
    Running,
    Frozen(Freeze),
    Stopped,
}

impl BackupRun {
    /// Copies the whole volume while its writers run.
    pub(super) async fn pre_copy(&self, data: &Path) -> Result<StagedCopy> {
        let store = self.shared.host.store.clone();
        let data = data.to_owned();
        let name = self.job.volume.clone();
        let staged = host_path::run(&self.job.volume, move || store.begin_staging(&name, &data))
            .await?
            .map_err(copy_error)?;
        self.handle.begin_step("copying the volume", staged.total_bytes);
        Ok(self.copy_round(staged, WriterState::Running).await?.0)
    }

    /// Copies a volume whose files the `before` hook has made consistent.
    pub(super) async fn copy_after_hook(&self, data: &Path) -> Result<StagedCopy> {
        Ok(self.copy_round(self.pre_copy(data).await?, WriterState::Stopped).await?.0)
    }

    /// Copies the last changes while the containers that write to the volume are frozen. Also returns the total freeze
    /// time.
    pub(super) async fn finish_copy_while_frozen(
        &self,
        mut staged: StagedCopy,
    ) -> Result<(StagedCopy, Duration)> {
        let host = &self.shared.host;
        let volume = &self.job.volume;
        let limit = self.spec.freeze_limit();
        let data = host.store.data_path(volume)?;
        let mut paused = Duration::ZERO;
        let mut last = limit;
        for _ in 0..FREEZE_ATTEMPTS {
            staged = self.catch_up(staged).await?;
            let writers = host.executor.volume_writers(volume, &data).await;
            if writers.is_empty() {
                return Ok((self.copy_round(staged, WriterState::Stopped).await?.0, paused));
            }
            drop(writers);
            let freeze = host.executor.freeze_writers(volume, &data, limit).await.map_err(|error| {
                anyhow!("cannot freeze the volume's writers: {error}; use --consistency stop or --consistency hook")
            })?;
            let Some(freeze) = freeze else { continue };
            self.handle.begin_step("copying with the writers frozen", 0);
            // If the freeze times out, let the copy round finish anyway, so that the next attempt has less to copy.
            let started_at = Instant::now();
            let (copied, frozen) = self.copy_round(staged, WriterState::Frozen(freeze)).await?;
            if let Some(frozen) = frozen {
                return Ok((copied, paused + frozen));
            }
            staged = copied;
            last = started_at.elapsed();
            paused += last.min(limit);
        }
        let took = if last > limit { format!(", the last of which took {last:.1?}") } else { String::new() };
        bail!(
            "cannot copy the last changes within a freeze of {limit:?} ({FREEZE_ATTEMPTS} attempts{took}): raise \
             --max-freeze, use --consistency stop, or use --consistency hook with a dump"
        )
    }

    /// Copies the last changes after the leader has stopped the containers that write to the volume. Also returns the
    /// time since the stop was requested.
    pub(super) async fn finish_copy_while_stopped(
        &self,
        staged: StagedCopy,
    ) -> Result<(StagedCopy, Duration)> {
        let host = &self.shared.host;
        let volume = &self.job.volume;
        let staged = self.catch_up(staged).await?;
        let data = host.store.data_path(volume)?;
        self.handle.begin_step("stopping the writers", 0);
        let mut requested_at = None;
        let stopped = tokio::time::timeout(STOP_TIMEOUT, async {
            loop {
                let writers = host.executor.volume_writers(volume, &data).await;
                if writers.is_empty() {
                    return writers;
                }
                drop(writers);
                requested_at.get_or_insert_with(Instant::now);
                self.handle.set_needs_writers_stopped(true);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        let _writer_start_guard = stopped.await.ok().with_context(|| {
            format!(
                "the volume's writers did not stop within {STOP_TIMEOUT:?}: check their stop grace period, and \
                 whether a job was running"
            )
        })?;
        self.handle.begin_step("copying with the writers stopped", 0);
        let (staged, _) = self.copy_round(staged, WriterState::Stopped).await?;
        Ok((staged, requested_at.map(|at| at.elapsed()).unwrap_or_default()))
    }

    async fn catch_up(&self, mut staged: StagedCopy) -> Result<StagedCopy> {
        self.handle.begin_step("copying recent changes", 0);
        for _ in 0..CATCH_UP_ROUNDS_MAX {
            let started_at = Instant::now();
            (staged, _) = self.copy_round(staged, WriterState::Running).await?;
            if started_at.elapsed() < CATCH_UP_ROUND_THRESHOLD {
                break;
            }
        }
        Ok(staged)
    }

    /// Copies the changes since the previous round. Also returns the freeze duration, if the writers stayed frozen for
    /// the whole round.
    async fn copy_round(
        &self,
        mut staged: StagedCopy,
        writers: WriterState,
    ) -> Result<(StagedCopy, Option<Duration>)> {
        let handle = self.handle.clone();
        let dropped = CancellationToken::new();
        let _abort_on_drop = dropped.clone().drop_guard();
        let copied = host_path::run(&self.job.volume, move || {
            staged.copy_changes(matches!(writers, WriterState::Running), &|bytes| {
                handle.update_progress(|progress| progress.bytes = bytes);
                if dropped.is_cancelled() { Err(io::Error::other("canceled")) } else { Ok(()) }
            })?;
            Ok((staged, if let WriterState::Frozen(freeze) = writers { freeze.finish() } else { None }))
        });
        copied.await?.map_err(copy_error)
    }
}

fn copy_error(error: io::Error) -> anyhow::Error {
    let fix = match error.kind() {
        io::ErrorKind::StorageFull => {
            "; free some space, or use --consistency hook, which copies only relative mounts"
        }
        _ => "",
    };
    anyhow!("cannot copy the volume on its node: {error}{fix}")
}
