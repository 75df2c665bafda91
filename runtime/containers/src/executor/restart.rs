//! Restarts the containers of a sandbox in place: the ID, mounts and log stay, and the writable layer is new.

use super::bundle::{self, OVERLAY_DIRS};
use super::entry::{ContainerEntry, remove_directory};
use super::eviction::EVICTED_FILE;
use super::leftovers::DeletionPath;
use super::{ContainerRequest, Error, Executor, KILL_TIMEOUT, Limits, Result, State};
use super::{io_error, quota, run_blocking, run_to_completion};
use rswarm_shim::protocol::{CONFIG_FILE, SHIM_LOG_FILE};
use rswarm_shim::record;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fs, io};

/// A marker file in a container's directory. It records that this sandbox container will not be restarted.
pub(super) const FINISHED_FILE: &str = "finished";

/// A file in a container's directory with the [`RunStarts`].
const RUN_STARTS_FILE: &str = "run-starts";

/// When a container's latest two runs began, in milliseconds since the Unix epoch; 0 for its first run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RunStarts {
    /// The run before the latest one.
    pub previous_ms: u64,
    /// The run that is in progress, or the last one that has ended.
    pub latest_ms: u64,
}

impl RunStarts {
    fn read(directory: &Path) -> Self {
        let bytes = fs::read(directory.join(RUN_STARTS_FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    fn record_restart(directory: &Path) -> io::Result<()> {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        let starts = Self { previous_ms: Self::read(directory).latest_ms, latest_ms: now.as_millis() as u64 };
        fs::write(directory.join(RUN_STARTS_FILE), serde_json::to_vec(&starts)?)
    }
}

impl Executor {
    /// Where the runs of a container begin in its log.
    pub async fn run_starts(&self, id: &str) -> RunStarts {
        let Ok(entry) = self.entry(id) else { return RunStarts::default() };
        run_blocking(move || RunStarts::read(&entry.directory)).await
    }

    /// Makes an exited container of a sandbox ready to start again. Does nothing in other states.
    pub async fn reset(&self, id: &str) -> Result<()> {
        let executor = self.clone();
        let id = id.to_owned();
        run_to_completion(async move {
            let _creation = executor.inner.creation_lock(&id).lock().await;
            let entry = executor.entry(&id)?;
            let _operation = entry.operation_lock.lock().await;
            if entry.is_finished() {
                return Err(Error::Ended(entry.id.clone()));
            }
            if !matches!(entry.state(), State::Exited(_)) {
                return Ok(());
            }
            entry.wait_for_shim_exit().await?;
            let trash = executor.inner.trash.reserve_path().await;
            let inner = executor.inner.clone();
            let old = entry.clone();
            let renewed = run_blocking(move || {
                discard_last_run(&old, trash)?;
                if let Err(error) = RunStarts::record_restart(&old.directory) {
                    tracing::warn!(container = old.id, %error, "cannot record where the container's next run begins");
                }
                let mut new = ContainerEntry::new(&inner.config, &old.id, old.meta.clone(), State::Created);
                new.earlier_cpu_ns = old.total_cpu_ns();
                new.update_lock = old.update_lock.clone();
                new.is_restartable = old.is_restartable.clone();
                Ok(Arc::new(new))
            });
            let renewed = renewed.await.map_err(io_error(format!("cannot restart container {id}")))?;
            executor.lock_entries().insert(id.clone(), renewed);
            Ok(())
        })
        .await
    }

    /// Marks a sandbox container as never to be restarted. Unless it is still running, this removes its secrets and
    /// closes the streams that follow its logs.
    pub async fn finish(&self, id: &str) {
        let (inner, Ok(entry)) = (self.inner.clone(), self.entry(id)) else { return };
        if !entry.is_restartable.swap(false, Ordering::SeqCst) {
            return;
        }
        run_blocking(move || {
            if let Err(error) = fs::write(entry.directory.join(FINISHED_FILE), "") {
                tracing::warn!(container = entry.id, %error, "cannot mark the container as finished");
            }
            if entry.is_finished() {
                inner.memory_files.remove(&entry.id);
            }
        })
        .await;
    }
}

/// Writes new resource limits to the container's OCI spec, so that they apply at its next start.
pub(super) fn save_limits(directory: &Path, limits: Limits) -> io::Result<()> {
    let path = directory.join(CONFIG_FILE);
    let mut spec: Value = serde_json::from_slice(&fs::read(&path)?)?;
    let mut resources = bundle::oci_resources(&ContainerRequest { limits, ..ContainerRequest::default() });
    resources["devices"] = spec["linux"]["resources"]["devices"].take();
    spec["linux"]["resources"] = resources;
    let temporary = path.with_extension("tmp");
    fs::write(&temporary, serde_json::to_vec(&spec)?)?;
    fs::rename(temporary, path)
}

fn discard_last_run(entry: &ContainerEntry, trash: DeletionPath) -> io::Result<()> {
    if let Some(cgroup) = &entry.meta.cgroup {
        cgroup.kill();
        cgroup.remove(KILL_TIMEOUT)?;
    }
    remove_directory(&entry.run_directory)?;
    let overlay = OVERLAY_DIRS.map(|name| entry.directory.join(name));
    trash.move_here(&overlay[0])?;
    drop(tokio::task::spawn_blocking(move || trash.clear()));
    remove_directory(&overlay[1])?;
    overlay.iter().try_for_each(fs::create_dir)?;
    if let Some(bytes) = entry.meta.layer_bytes {
        quota::set_project_quota(&overlay, bytes)?;
    }
    record::preallocate(&entry.directory)?;
    // Remove the exit record last, so that the container is still in the exited state if the reset is interrupted.
    for name in [EVICTED_FILE, SHIM_LOG_FILE, record::EXIT_FILE] {
        match fs::remove_file(entry.directory.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
