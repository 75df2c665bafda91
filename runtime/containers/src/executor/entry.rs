//! One container: its files, the connection to its shim, and the clean-up when its shim is dead.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rswarm_shim::cgroup::Cgroup;
use rswarm_shim::protocol::{
    CONFIG_FILE, ExitReason, ExitRecord, LogDriver, Reply, Request, RunningRecord, SHIM_LOG_FILE,
    SHIM_LOST_ERROR, STATE_FILE, start_ticks,
};
use rswarm_shim::record;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use super::eviction::EVICTED_FILE;
use super::leftovers::DeletionPath;
use super::lifecycle_hooks::{PreStopRun, StoredHook};
use super::restart::FINISHED_FILE;
use super::sandbox::Sandbox;
use super::shim::{self, ShimClient};
use super::usage::StatFiles;
use super::{Config, Container, Error, KILL_TIMEOUT, Result, State};
use crate::files::IdRange;

/// The name suffix of a container directory that is still being created, or is being removed.
pub(super) const PARTIAL_SUFFIX: &str = ".partial";
/// How long a live shim may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ContainerEntry {
    pub(super) id: String,
    pub(super) directory: PathBuf,
    pub(super) run_directory: PathBuf,
    pub(super) meta: ContainerMeta,
    pub(super) state: watch::Sender<State>,
    /// Serializes starting and removing the container.
    pub(super) operation_lock: tokio::sync::Mutex<()>,
    /// Held while the container's limits are changed.
    pub(super) update_lock: Arc<tokio::sync::Mutex<()>>,
    /// When this daemon sent the container its stop signal.
    pub(super) stop_signal_sent: OnceLock<Instant>,
    /// When the container's most recent freeze for a volume backup ended, or is due to end.
    pub(super) frozen_until: Mutex<Option<Instant>>,
    pub(super) stat_files: StatFiles,
    /// Whether the container is stopped because the machine shuts down.
    pub(super) stopped_by_shutdown: AtomicBool,
    /// Whether the container may be started again after it exits. The flag is shared across its restarts.
    pub(super) is_restartable: Arc<AtomicBool>,
    pub(super) pre_stop_run: OnceLock<PreStopRun>,
    /// The CPU time used before the container's latest restart. `sampled_cpu_ns` is the latest sample since then.
    pub(super) earlier_cpu_ns: u64,
    pub(super) sampled_cpu_ns: AtomicU64,
}

/// The parts of a request that the executor needs after the container has been created.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ContainerMeta {
    pub(super) labels: BTreeMap<String, String>,
    pub(super) stop_signal: i32,
    pub(super) cgroup: Option<Cgroup>,
    #[serde(default)]
    pub(super) log: LogDriver,
    /// The host ID range of the container's user namespace, if it has one.
    #[serde(default)]
    pub(super) users: Option<IdRange>,
    /// The external OCI runtime that creates the container, if any.
    #[serde(default)]
    pub(super) runtime: Option<PathBuf>,
    #[serde(default)]
    pub(super) sandbox: Option<Box<Sandbox>>,
    #[serde(default)]
    pub(super) layer_bytes: Option<u64>,
    #[serde(default)]
    pub(super) post_start: Vec<StoredHook>,
    #[serde(default)]
    pub(super) pre_stop: Vec<StoredHook>,
    #[serde(default)]
    pub(super) probe_address: Option<std::net::IpAddr>,
    #[serde(default)]
    pub(super) loopback_ports: Vec<u16>,
}

impl ContainerMeta {
    /// The container's sandbox, if it is shared with other containers, as in a pod.
    pub(super) fn shared_sandbox(&self) -> Option<&Sandbox> {
        self.sandbox.as_deref().filter(|sandbox| sandbox.is_shared)
    }
}

impl ContainerEntry {
    pub(super) fn new(config: &Config, id: &str, meta: ContainerMeta, state: State) -> Self {
        let directory = containers_dir(&config.root_dir).join(id);
        let is_restartable = meta.shared_sandbox().is_some() && !directory.join(FINISHED_FILE).exists();
        Self {
            id: id.into(),
            is_restartable: Arc::new(is_restartable.into()),
            pre_stop_run: OnceLock::new(),
            earlier_cpu_ns: 0,
            sampled_cpu_ns: AtomicU64::new(0),
            stopped_by_shutdown: directory.join(EVICTED_FILE).exists().into(),
            directory,
            run_directory: config.run_dir.join(id),
            meta,
            state: watch::Sender::new(state),
            operation_lock: tokio::sync::Mutex::default(),
            update_lock: Arc::default(),
            stop_signal_sent: OnceLock::new(),
            frozen_until: Mutex::default(),
            stat_files: StatFiles::default(),
        }
    }

    pub(super) fn state(&self) -> State {
        self.state.borrow().clone()
    }

    /// Whether the container is not running and never will be.
    pub(super) fn is_finished(&self) -> bool {
        let is_restartable = self.is_restartable.load(Ordering::SeqCst);
        match self.state() {
            State::Running(_) => false,
            State::Created => !is_restartable && self.meta.shared_sandbox().is_some(),
            State::Exited(_) => !is_restartable,
        }
    }

    pub(super) fn total_cpu_ns(&self) -> u64 {
        self.earlier_cpu_ns + self.sampled_cpu_ns.load(Ordering::Relaxed)
    }

    pub(super) fn snapshot(&self) -> Container {
        Container { id: self.id.clone(), labels: self.meta.labels.clone(), state: self.state() }
    }

    pub(super) async fn wait_for_exit(&self) -> ExitRecord {
        let mut state = self.state.subscribe();
        loop {
            if let State::Exited(exit) = &*state.borrow_and_update() {
                return exit.clone();
            }
            state.changed().await.expect("the entry holds the sender");
        }
    }

    pub(super) async fn call(&self, request: &Request) -> Result<Reply> {
        let failed = |message: String| Error::Shim { id: self.id.clone(), message };
        let response = async { ShimClient::connect(&self.run_directory).await?.call(request).await };
        match timeout(REPLY_TIMEOUT, response).await {
            Ok(Ok(Reply::Failed { message, .. })) => Err(failed(message)),
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(failed(format!("cannot reach the container's shim: {error}"))),
            Err(_) => Err(failed("the container's shim is not responding".into())),
        }
    }

    pub(super) fn unexpected_reply_error(&self, reply: &Reply) -> Error {
        Error::Shim { id: self.id.clone(), message: format!("unexpected reply {reply:?}") }
    }

    pub(super) fn read_exit_record(&self) -> Option<ExitRecord> {
        record::read(&self.directory)
    }

    pub(super) fn read_running_record(&self) -> Option<RunningRecord> {
        serde_json::from_slice(&fs::read(self.run_directory.join(STATE_FILE)).ok()?).ok()
    }

    /// Whether a shim was ever started for the container, even if the machine has been restarted since.
    pub(super) fn was_started(&self) -> bool {
        self.directory.join(SHIM_LOG_FILE).exists()
    }

    /// Connects to the container's shim if it is alive, and waits for one that has just started.
    pub(super) async fn connect_shim(&self) -> Option<(ShimClient, RunningRecord)> {
        let attempt = async {
            loop {
                let state = async {
                    let mut client = ShimClient::connect(&self.run_directory).await?;
                    let reply = client.call(&Request::State).await?;
                    Ok::<_, io::Error>((client, reply))
                };
                if let Ok((client, Reply::State { running })) = state.await {
                    return Some((client, running));
                }
                if !matches!(shim::try_lock(&self.run_directory), Ok(None)) {
                    return None;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(REPLY_TIMEOUT, attempt).await.ok().flatten()
    }

    pub(super) async fn await_exit(&self, client: Option<ShimClient>) -> io::Result<ExitRecord> {
        let mut client = match client {
            Some(client) => client,
            None => ShimClient::connect(&self.run_directory).await?,
        };
        match client.call(&Request::Wait).await? {
            Reply::Exited(exit) => Ok(exit),
            other => Err(io::Error::other(format!("unexpected reply {other:?}"))),
        }
    }

    /// Waits until no shim holds the container's lock.
    pub(super) async fn wait_for_shim_exit(&self) -> Result<()> {
        let free = async {
            while self.run_directory.exists() && matches!(shim::try_lock(&self.run_directory), Ok(None)) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(KILL_TIMEOUT, free).await.map_err(|_| Error::Unkillable(self.id.clone()))
    }

    /// Kills the container's processes without its shim.
    pub(super) fn force_kill(&self) {
        if let Some(cgroup) = &self.meta.cgroup {
            cgroup.kill();
        }
        if let Some(running) = self.read_running_record()
            && running.start_ticks != 0
            && start_ticks(running.pid) == Some(running.start_ticks)
            && let Some(pid) = rustix::process::Pid::from_raw(running.pid)
        {
            // Ignore errors, because the process may have exited in the meantime.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
    }

    /// Removes cgroups that an external runtime may have created for the container.
    fn remove_runtime_cgroups(&self, cgroup: &Cgroup) {
        if self.meta.runtime.is_some() {
            cgroup.remove_from_other_hierarchies();
        }
    }

    /// Removes the container. Its directory is moved to `leftovers`, to be deleted later. Its OCI spec is deleted at
    /// once, because the environment variables may contain secrets.
    pub(super) fn remove_container(&self, leftovers: &DeletionPath) -> io::Result<()> {
        if let Some(cgroup) = &self.meta.cgroup {
            cgroup.kill();
            cgroup.remove(KILL_TIMEOUT)?;
            self.remove_runtime_cgroups(cgroup);
        }
        remove_directory(&self.run_directory)?;
        leftovers.move_here(&self.directory)?;
        leftovers.delete_file(CONFIG_FILE)
    }
}

/// Kills the remaining processes of a container whose shim is dead, and writes the exit record. `start_error` is set
/// if the shim could not be started.
pub(super) fn record_lost_exit(entry: &ContainerEntry, start_error: Option<String>) -> ExitRecord {
    entry.force_kill();
    if let Some(cgroup) = &entry.meta.cgroup {
        if let Err(error) = cgroup.remove(KILL_TIMEOUT) {
            tracing::warn!(container = %entry.id, %error, "cannot remove a cgroup");
        }
        entry.remove_runtime_cgroups(cgroup);
    }
    let (code, reason_code, error) = match start_error {
        Some(error) => (125, None, error),
        None => (super::UNKNOWN_EXIT_CODE, Some(ExitReason::ShimLost), SHIM_LOST_ERROR.into()),
    };
    let exit = ExitRecord {
        code,
        error: Some(error),
        reason_code,
        started_unix_ns: entry.read_running_record().map(|running| running.started_unix_ns),
        finished_unix_ns: now_unix_ns(),
        ..ExitRecord::default()
    };
    if let Err(error) = record::write(&entry.directory, &exit) {
        tracing::warn!(container = %entry.id, %error, "cannot write the container's exit record");
    }
    exit
}

pub(super) fn containers_dir(root_dir: &Path) -> PathBuf {
    root_dir.join("containers")
}

pub(super) fn partial_path(directory: &Path) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(PARTIAL_SUFFIX);
    name.into()
}

pub(super) fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

pub(super) fn now_unix_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_nanos() as u64)
}
