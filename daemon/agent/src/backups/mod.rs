//! The gRPC service `BackupAgent`: backs up this node's volumes, and downloads snapshots, when the leader requests it.

mod capture;
mod download;
mod handle;
mod hooks;
mod record;
mod run;
mod space;

use super::session::Outbox;
use handle::RunHandle;
use record::RunRecord;
use rswarm_base::backups::{Access, DamagedRepository};
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_containers::executor::Executor;
use rswarm_containers::volume::VolumeStore;
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::model::{BackupSpec, is_volume_name};
use rswarm_proto::v1 as pb;
use run::BackupRun;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{OnceCell, OwnedMutexGuard, Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Code, Request, Response, Status};

const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// How many backups a node runs at once. Each can need disk space for a copy of its volume.
const CONCURRENT_RUNS_MAX: usize = 3;
/// How many backup runs are remembered per volume, so that a delayed request from a former leader does not repeat a
/// run.
const REMEMBERED_RUNS_MAX: usize = 4;
/// How long a stopping daemon waits for `after` hooks. Hooks that are still pending run after the restart.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// The gRPC service `BackupAgent`.
#[derive(Clone)]
pub struct BackupService(Arc<Shared>);

/// The parts of the node that backups use.
pub(super) struct BackupHost {
    pub(super) access: Access,
    pub(super) executor: Arc<Executor>,
    pub(super) store: Arc<VolumeStore>,
    pub(super) assignment: watch::Receiver<Arc<Assignment>>,
    pub(super) outbox: Outbox,
    pub(super) records_dir: PathBuf,
    pub(super) stop: CancellationToken,
    pub(super) tracker: TaskTracker,
}

struct Shared {
    host: BackupHost,
    /// The latest backup runs of each volume, newest first.
    runs: Mutex<BTreeMap<String, Vec<Arc<RunHandle>>>>,
    run_permits: Semaphore,
    service_locks: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
    has_reflinks: OnceCell<bool>,
}

impl BackupService {
    /// Starts the service: loads the saved backup results, and cleans up after runs that a daemon restart interrupted.
    pub(super) async fn start(host: BackupHost) -> Self {
        let records = RunRecord::load_all(&host.records_dir).await;
        let (runs, service_locks) = Default::default();
        let run_permits = Semaphore::new(CONCURRENT_RUNS_MAX);
        let service =
            Self(Arc::new(Shared { host, runs, run_permits, service_locks, has_reflinks: OnceCell::new() }));
        for record in records {
            let handle = RunHandle::new(record.result.run);
            locked(&service.0.runs).insert(record.volume.clone(), vec![handle.clone()]);
            service.spawn(run::recover(service.0.clone(), handle, record));
        }
        service
    }

    fn find_or_start(&self, job: pb::VolumeBackupJob, spec: BackupSpec) -> Arc<RunHandle> {
        let mut runs = locked(&self.0.runs);
        let runs = runs.entry(job.volume.clone()).or_default();
        if let Some(existing) = runs.iter().find(|run| run.id == job.run) {
            return existing.clone();
        }
        let handle = RunHandle::new(job.run);
        let previous = runs.first().cloned();
        runs.insert(0, handle.clone());
        runs.truncate(REMEMBERED_RUNS_MAX);
        self.spawn(BackupRun { shared: self.0.clone(), handle: handle.clone(), job, spec }.execute(previous));
        handle
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.0.host.stop.clone();
        let work = Box::pin(work);
        self.0.host.tracker.spawn(async move {
            tokio::select! {
                () = work => {}
                () = async { stop.cancelled().await; tokio::time::sleep(SHUTDOWN_GRACE).await } => {}
            }
        });
    }
}

#[tonic::async_trait]
impl pb::backup_agent_server::BackupAgent for BackupService {
    async fn run_volume_backup(
        &self,
        request: Request<pb::VolumeBackupJob>,
    ) -> Reply<Stream<pb::VolumeBackupStatus>> {
        let mut job = request.into_inner();
        if !is_volume_name(&job.volume) || job.destinations.is_empty() {
            return Err(Status::invalid_argument("a backup needs a volume and a destination"));
        }
        let spec = BackupSpec::try_from(job.spec.take().unwrap_or_default())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let handle = self.find_or_start(job, spec);
        let (sink, responses) = mpsc::channel(1);
        self.spawn(async move { handle.report_to(sink).await });
        Ok(Response::new(stream_from_channel(responses)))
    }

    async fn cancel_volume_backup(
        &self,
        request: Request<pb::WatchBackupRequest>,
    ) -> Reply<pb::BackupAgentResponse> {
        let request = request.into_inner();
        let runs = locked(&self.0.runs);
        if let Some(run) = runs.get(&request.volume).into_iter().flatten().find(|run| run.id == request.run) {
            run.cancel.cancel();
        }
        Ok(Response::new(pb::BackupAgentResponse {}))
    }

    async fn download_volume_backup(
        &self,
        request: Request<pb::DownloadVolumeBackupRequest>,
    ) -> Reply<Stream<pb::DownloadVolumeBackupStatus>> {
        let request = request.into_inner();
        if !is_volume_name(&request.volume) || !is_volume_name(&request.target_volume) {
            return Err(Status::invalid_argument("invalid volume name"));
        }
        let shared = self.0.clone();
        let (sink, responses) = mpsc::channel(1);
        self.spawn(async move {
            if let Err(error) = download::download_as_stale(&shared.host, request, &sink).await {
                let code =
                    if error.is::<DamagedRepository>() { Code::DataLoss } else { Code::FailedPrecondition };
                let _ = sink.send(Err(Status::new(code, describe(&error)))).await;
            }
        });
        Ok(Response::new(stream_from_channel(responses)))
    }

    async fn measure_backup_space(
        &self,
        request: Request<pb::MeasureBackupSpaceRequest>,
    ) -> Reply<pb::BackupSpace> {
        let measured = space::measure(&self.0, request.into_inner().volumes).await;
        measured.map(Response::new).map_err(|error| Status::failed_precondition(describe(&error)))
    }
}

impl Shared {
    /// Takes a per-service lock, so that backups of the service's other volumes cannot run hooks or stop it at the same
    /// time.
    async fn lock_service(&self, service: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = locked(&self.service_locks);
            locks.retain(|service, lock| lock.strong_count() > 0 && !service.is_empty());
            let lock = locks.get(service).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(service.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

/// Formats an error as one line and escapes it for terminals, because it can contain file names and hook output.
fn describe(error: &anyhow::Error) -> String {
    rswarm_formats::terminal::escape(&format!("{error:#}").lines().collect::<Vec<_>>().join(" | "))
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
