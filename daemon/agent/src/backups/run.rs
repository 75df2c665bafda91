//! Runs one volume backup: checks, capture, upload and removal of expired snapshots.

use super::super::volumes::run_blocking;
use super::handle::{CHECKING_STEP, RunHandle};
use super::record::{OwedHook, RunRecord};
use super::{REPORT_INTERVAL, Shared, locked};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures_util::future::join_all;
use rswarm_base::backups::{NewSnapshot, Repository};
use rswarm_containers::host_path;
use rswarm_containers::volume::staging::TemporaryCopy;
use rswarm_control::model::{BackupSpec, Consistency, Upload};
use rswarm_control::rules::volume_copies::{CopyStep, active_copy, next_step};
use rswarm_control::time::WallTime;
use rswarm_proto::v1 as pb;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// A backup is canceled once no leader has watched its status for this long.
const UNWATCHED_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for this node's copy of the volume to reach the generation that the leader expects.
const GENERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a destination may take to accept a write, while the other destinations and the service's other volumes
/// wait. It outlasts a restart of the server.
const CHECK_TIMEOUT: Duration = Duration::from_secs(45);
const INTERRUPTED: &str = "the backup was interrupted by a restart of the daemon on the volume's node";

pub(super) struct BackupRun {
    pub(super) shared: Arc<Shared>,
    pub(super) handle: Arc<RunHandle>,
    pub(super) job: pb::VolumeBackupJob,
    pub(super) spec: BackupSpec,
}

/// Repositories, each with the name of its destination.
type Targets<'a> = Vec<(&'a str, Repository)>;

/// Publishes the result of a backup from before the daemon restarted. If it was interrupted, first runs its pending
/// `after` hook and marks it as failed.
pub(super) async fn recover(shared: Arc<Shared>, handle: Arc<RunHandle>, mut record: RunRecord) {
    if !record.is_finished {
        handle.begin_step("cleaning up after a daemon restart", 0);
        shared.host.run_pending_after_hook(&mut record).await;
        record.add_error(&anyhow!(INTERRUPTED));
        record.is_finished = true;
        record.save_or_warn(&shared.host.records_dir).await;
    }
    handle.status.send_modify(|status| status.result = Some(record.result));
}

impl BackupRun {
    /// Cancels the volume's previous backup, which the leader has abandoned, waits for it to finish, and then runs this
    /// one.
    pub(super) async fn execute(self, previous: Option<Arc<RunHandle>>) {
        if let Some(previous) = previous {
            previous.cancel.cancel();
            let _ = previous.status.subscribe().wait_for(|status| status.result.is_some()).await;
        }
        let mut record = RunRecord { volume: self.job.volume.clone(), ..RunRecord::default() };
        record.result.run = self.job.run;
        record.save_or_warn(&self.shared.host.records_dir).await;
        if let Err(error) = self.back_up(&mut record).await {
            record.add_error(&error);
        }
        record.is_finished = true;
        record.save_or_warn(&self.shared.host.records_dir).await;
        let stored = record.result.stored.len();
        let error = &record.result.error;
        tracing::info!(volume = record.volume, stored, error, "finished a backup");
        self.handle.status.send_modify(|status| status.result = Some(record.result));
    }

    async fn back_up(&self, record: &mut RunRecord) -> Result<()> {
        let shared = &self.shared;
        let host = &self.shared.host;
        let job = &self.job;
        let admitted = self.handle.report_if_slow("waiting for other backups on the node", async {
            Ok((shared.lock_service(&host.affected_service(job)).await, shared.run_permits.acquire().await?))
        });
        let (service, _permit) = self.unless_canceled(admitted).await?;
        self.handle.begin_step(CHECKING_STEP, 0);
        let data = self.unless_canceled(self.find_data_dir()).await?;
        let mut targets = self.unless_canceled(async { Ok(self.writable_targets(record).await) }).await?;
        if targets.is_empty() {
            return Ok(());
        }

        let pin = host.store.pin_volume(&job.volume);
        let captured = self.unless_canceled(async {
            self.check_generation().await?;
            tokio::select! {
                captured = self.capture(&data, &mut targets, record) => captured,
                error = self.watch_generation() => Err(error),
            }
        });
        let captured = captured.await.inspect_err(|error| record.add_error(error));
        drop(pin);
        self.handle.set_needs_writers_stopped(false);
        if record.owed_hook.is_some() {
            self.handle.begin_step("running the after hook", 0);
            host.run_pending_after_hook(record).await;
        }
        drop(service);

        let Ok(copy) = captured else { return Ok(()) };
        self.unless_canceled(async {
            if let Some(copy) = copy {
                self.upload_to_all(&copy.data(), &mut targets, record).await;
            }
            for (name, repository) in &targets {
                self.handle.begin_step(&format!("removing expired snapshots from {name}"), 0);
                if let Err(error) = repository.apply_retention(&self.spec, &job.cluster, job.since_ms).await {
                    record.add_error(&error.context(format!("{name}: cannot remove expired snapshots")));
                }
            }
            Ok(())
        })
        .await
    }

    /// Performs the backup steps that read the volume. Returns a temporary copy to upload, or `None` if the volume was
    /// uploaded directly.
    async fn capture(
        &self,
        data: &Path,
        targets: &mut Targets<'_>,
        record: &mut RunRecord,
    ) -> Result<Option<TemporaryCopy>> {
        if self.spec.consistency == Consistency::Hook {
            self.run_before_hook(record).await?;
            // A volume with uploaded files must be backed up from a staged copy, because only that includes the base
            // for merging later uploads.
            if Upload::is_volume(&self.job.volume) {
                return Ok(Some(self.copy_after_hook(data).await?.finish()));
            }
            self.upload_to_all(data, targets, record).await;
            return Ok(None);
        }
        let staged = self.pre_copy(data).await?;
        self.run_before_hook(record).await?;
        let (staged, paused) = match self.spec.consistency {
            Consistency::Stop => self.finish_copy_while_stopped(staged).await?,
            _ => self.finish_copy_while_frozen(staged).await?,
        };
        record.result.paused_ns = u64::try_from(paused.as_nanos()).unwrap_or(u64::MAX);
        self.check_generation().await?;
        Ok(Some(staged.finish()))
    }

    async fn run_before_hook(&self, record: &mut RunRecord) -> Result<()> {
        let host = &self.shared.host;
        let spec = &self.spec;
        let service = &self.job.hook_service;
        if spec.before.is_empty() && spec.after.is_empty() {
            return Ok(());
        }
        let lookup = host.hook_container(service, &self.job.volume);
        let container =
            self.handle.report_if_slow("waiting for the container that runs the hooks", lookup).await?;
        if !spec.after.is_empty() {
            record.owed_hook = Some(OwedHook {
                command: spec.after.clone(),
                timeout_ms: u64::try_from(spec.hook_limit().as_millis()).unwrap_or(u64::MAX),
                service: service.clone(),
                container: container.clone(),
            });
            record.save(&host.records_dir).await?;
        }
        if spec.before.is_empty() {
            return Ok(());
        }
        self.handle.begin_step("running the before hook", 0);
        host.execute_hook("before", &container, &spec.before, spec.hook_limit()).await
    }

    async fn writable_targets(&self, record: &mut RunRecord) -> Targets<'_> {
        let mut checks = Vec::new();
        for destination in &self.job.destinations {
            let repository = Repository::new(&self.shared.host.access, destination, &self.job.volume);
            checks.push(async move {
                let checked = timeout(CHECK_TIMEOUT, repository.check_writable()).await;
                let checked =
                    checked.unwrap_or_else(|_| Err(anyhow!("no response within {CHECK_TIMEOUT:?}")));
                checked.with_context(|| destination.name.clone())?;
                anyhow::Ok((destination.name.as_str(), repository))
            });
        }
        let checked = join_all(checks).await;
        checked
            .into_iter()
            .filter_map(|target| target.inspect_err(|error| record.add_error(error)).ok())
            .collect()
    }

    /// Uploads the directory `tree` to each destination in `targets`, and removes the destinations that fail.
    async fn upload_to_all(&self, tree: &Path, targets: &mut Targets<'_>, record: &mut RunRecord) {
        for (name, repository) in std::mem::take(targets) {
            self.handle.begin_step(&format!("uploading to {name}"), 0);
            let job = &self.job;
            let handle = self.handle.clone();
            let snapshot = NewSnapshot {
                time: WallTime(job.time_ms),
                cluster: job.cluster.clone(),
                generation: job.generation,
            };
            let progress =
                move |bytes, total| handle.update_progress(|it| (it.bytes, it.total_bytes) = (bytes, total));
            match repository.upload(tree, snapshot, Arc::new(progress)).await {
                Ok(stored) => {
                    record.result.stored.push((&stored).into());
                    targets.push((name, repository));
                }
                Err(error) => record.add_error(&error.context(name.to_owned())),
            }
            record.save_or_warn(&self.shared.host.records_dir).await;
        }
    }

    /// The directory of the volume's files.
    async fn find_data_dir(&self) -> Result<PathBuf> {
        let started_at = Instant::now();
        while let Err(error) = self.check_generation().await {
            ensure!(started_at.elapsed() < GENERATION_TIMEOUT, error);
            sleep(REPORT_INTERVAL).await;
        }
        let data = self.shared.host.store.data_path(&self.job.volume)?;
        host_path::ensure_responsive(&data).await?;
        host_path::run(&self.job.volume, move || data.canonicalize())
            .await?
            .context("cannot find the volume's files")
    }

    /// Resolves with an error once this node's copy of the volume is being moved or replaced. The backup must then
    /// abort, because it pins the volume and would block the move or restore.
    async fn watch_generation(&self) -> anyhow::Error {
        loop {
            sleep(REPORT_INTERVAL).await;
            if let Err(error) = self.check_generation().await {
                return error;
            }
        }
    }

    async fn check_generation(&self) -> Result<()> {
        let store = self.shared.host.store.clone();
        let volume = self.job.volume.clone();
        let copies = run_blocking(move || store.copies_of(&volume)).await?;
        let copy = active_copy(&copies).filter(|copy| copy.generation == self.job.generation);
        let copy = copy
            .context("the node does not have the volume's current copy: see `rswarm volume ls --cluster`")?;
        ensure!(!copy.has_options, "the volume is on another file system: back it up there");
        let step = next_step(self.shared.host.assignment.borrow().volumes.get(&self.job.volume), &copies);
        ensure!(
            copy.sealed_for == 0 && !step.is_some_and(CopyStep::requires_unmounted),
            "the volume is being moved or replaced: run the backup again afterwards"
        );
        Ok(())
    }

    async fn unless_canceled<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let abandoned = async {
            while locked(&self.handle.last_watched_at).elapsed() < UNWATCHED_TIMEOUT {
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            biased;
            () = self.handle.cancel.cancelled() => bail!("the backup was canceled"),
            () = self.shared.host.stop.cancelled() => bail!(INTERRUPTED),
            () = abandoned => bail!("the backup was canceled: its node had no contact with a leader for {UNWATCHED_TIMEOUT:?}"),
            result = Box::pin(work) => result,
        }
    }
}
