//! Creates, starts, watches, stops and removes the containers on this machine, each with a shim that outlives
//! the daemon. Takes requests with unpacked layers; returns states, events and logs. It does not decide which
//! containers should exist, and knows nothing of images and networks.
//!
//! All operations are idempotent: a request for the current state succeeds.

mod apparmor;
mod attach;
mod bundle;
mod dial;
mod entry;
mod eviction;
mod exec;
mod exited_mounts;
mod freeze;
mod host_network;
mod layers;
mod leftovers;
mod lifecycle;
mod lifecycle_hooks;
mod logs;
mod memory_files;
mod mount_sources;
mod observation;
mod probe;
mod probe_protocols;
mod quota;
mod request;
mod restart;
mod runtime;
mod sandbox;
mod shim;
mod usage;
mod users;

use lifecycle::remove_idle_cgroups;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub use attach::{AttachEnd, AttachHandle};
use entry::{ContainerEntry, containers_dir, remove_directory};
pub use exec::{ExecExit, ExecHandle};
pub use exited_mounts::BindMount;
pub use freeze::{Freeze, VolumeWriters};
use futures_util::future::{BoxFuture, LocalBoxFuture};
pub use layers::ContainerLayers;
use leftovers::TrashDirectory;
pub use lifecycle_hooks::Stage;
pub use logs::{
    InvalidPattern, LineFilter, LogEntry, LogPattern, LogQuery, LogReceiver, LogStream, MatchedLine,
    read_saved_log,
};
pub use memory_files::MemoryFile;
use memory_files::MemoryFiles;
pub use observation::Process;
pub use probe::{Probe, ProbeOutcome};
pub use request::{ContainerRequest, Hook, IoLimit, Limits, LogDriver, LogOptions, Mount, Privileges};
pub use request::{device_numbers, is_kernel_path, is_reserved_for_binds};
pub use restart::RunStarts;
use rswarm_control::model::Userns;
use rswarm_shim::cgroup::{Cgroup, CgroupLayout, MissingController};
pub use rswarm_shim::cgroup::{Pressure, Usage};
pub use rswarm_shim::protocol::{
    ExecOptions, ExitReason, ExitRecord, ProcessOverrides, RunningRecord, WindowSize,
};
use rswarm_shim::protocol::{Reply, Request};
use rswarm_system::seccomp;
use runtime::OciRuntime;
pub use seccomp::{check_seccomp, seccomp_filter};
use shim::ShimBinary;
use tokio::sync::broadcast;
use tokio::time::timeout;
pub use usage::{NetworkTraffic, UsageSample};
pub use users::UserIds;

/// The file in each container's directory that holds the executor's metadata.
const META_FILE: &str = "container.json";
/// The maximum number of events buffered for a slow subscriber.
const EVENTS_MAX: usize = 4096;
/// How long the processes of a killed container may take to exit. A process in uninterruptible sleep takes longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of locks for creating containers, which limits concurrent creations.
const CREATION_LOCK_COUNT: usize = 32;
/// The exit code of a container whose exit was not observed.
const UNKNOWN_EXIT_CODE: i32 = 255;
/// The label with the name of a container's task, such as `web.1`.
pub const NAME_LABEL: &str = "rswarm.task";
/// The label with the time of the container's creation, in milliseconds since the Unix epoch.
pub const CREATED_LABEL: &str = "rswarm.created";

/// The settings of an executor.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for persistent container data: OCI specs, writable layers, logs and exit records. It survives a
    /// reboot.
    pub root_dir: PathBuf,
    /// The directory for sockets and locks. It should not survive a reboot.
    pub run_dir: PathBuf,
    /// The parent cgroup of all containers, relative to the hierarchy root, for example `rswarm` or `rswarm/n1`. It
    /// must be unique per executor.
    pub cgroup_parent: String,
    /// The mount point of the cgroup hierarchies, usually `/sys/fs/cgroup`.
    pub cgroup_mount: PathBuf,
    /// The host ID range for containers with a user namespace.
    pub user_ids: UserIds,
    /// The external OCI runtime that creates the containers; `None` if the shims do.
    pub runtime: Option<PathBuf>,
}

/// The reasons why an operation failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Error {
    /// The request is invalid on any machine.
    #[error("container {id:?} is not valid: {reason}")]
    Invalid { id: String, reason: String },
    #[error("no such container: {0}")]
    Unknown(String),
    /// The container has exited and cannot be restarted; a new container must be created.
    #[error("container {0} has exited and cannot be restarted")]
    Ended(String),
    #[error("container {0} is not running")]
    NotRunning(String),
    /// The container's command could not be executed; the exit record has the same reason.
    #[error("{message}")]
    Start {
        /// 125: setup failed; 126: the command cannot be executed; 127: the command was not found.
        code: i32,
        message: String,
    },
    /// The container's shim rejected the request, or could not be reached.
    #[error("container {id}: {message}")]
    Shim { id: String, message: String },
    /// The container's log driver does not support reading.
    #[error("container {id}: {message}")]
    Unreadable {
        id: String,
        /// Where to find the log, if there is one.
        message: String,
    },
    #[error("cannot kill container {0}: a process is stuck in uninterruptible sleep")]
    Unkillable(String),
    /// The configured OCI runtime cannot be used.
    #[error("{0}")]
    Runtime(String),
    /// An I/O error.
    #[error("{what}: {error}")]
    Io {
        what: String,
        /// The underlying OS error. It is not exposed as the error's source, because the message already includes it
        /// and it would be printed twice.
        error: io::Error,
    },
}

type Result<T> = std::result::Result<T, Error>;

fn io_error(what: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
    let what = what.into();
    move |error| Error::Io { what, error }
}

/// Describes why a container exited; empty if its process simply exited.
pub fn describe_exit(exit: &ExitRecord) -> String {
    let name = |number: i32| match nix::sys::signal::Signal::try_from(number) {
        Ok(signal) => format!("signal {number} ({signal})"),
        Err(_) => format!("signal {number}"),
    };
    if let Some(limit) = exit.pid_limit_hit.filter(|_| exit.error.is_none() && !exit.oom_killed) {
        return format!("exited with code {}; it {}", exit.code, pid_limit_warning(limit));
    }
    match (&exit.error, exit.oom_killed, exit.signal) {
        _ if exit.reason() == Some(ExitReason::ShimLost) => {
            "the container's shim is gone, so its exit status is unknown".into()
        }
        (Some(error), ..) => error.clone(),
        (None, true, _) => rswarm_control::model::TaskReason::OutOfMemory.message_prefix().into(),
        (None, false, Some(number)) => format!("killed by {}", name(number)),
        (None, false, None) => String::new(),
    }
}

/// The message about a container that has hit its PID limit, with the fixes.
pub fn pid_limit_warning(limit: u64) -> String {
    format!(
        "has hit its limit of {limit} processes and threads: raise it with --limit-pids, or add --init if zombies pile up"
    )
}

/// The state of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Created, but not started yet.
    Created,
    /// The container's main process is running.
    Running(RunningRecord),
    /// The container has exited, or failed to start.
    Exited(ExitRecord),
}

/// A snapshot of a container's state.
#[derive(Clone, Debug)]
pub struct Container {
    /// The container's id.
    pub id: String,
    /// The labels that the container was created with.
    pub labels: BTreeMap<String, String>,
    /// The container's state.
    pub state: State,
}

/// A change of a container's state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Event {
    /// The container's main process is running.
    Started { id: String, pid: i32 },
    /// The container has exited, or failed to start.
    Exited { id: String, exit: ExitRecord },
    /// The subscriber was too slow and has missed events; it must call `list`.
    Missed,
}

/// A subscription to container state changes.
pub struct EventReceiver(broadcast::Receiver<Event>);

impl EventReceiver {
    /// The next event, or `None` once the executor has been dropped.
    pub async fn next(&mut self) -> Option<Event> {
        match self.0.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(_)) => Some(Event::Missed),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}

/// The containers of this machine. Cheap to clone; all clones share their state.
#[derive(Clone)]
pub struct Executor {
    inner: Arc<Inner>,
}

struct Inner {
    config: Config,
    shim_binary: ShimBinary,
    cgroup_layout: Option<CgroupLayout>,
    missing_controllers: Vec<MissingController>,
    unenforced_limits_reason: Option<String>,
    runtime: Option<OciRuntime>,
    apparmor: apparmor::AppArmor,
    /// Striped locks for container creation, selected by container ID, so that two requests for the same container
    /// do not write the same files.
    creation_locks: [tokio::sync::Mutex<()>; CREATION_LOCK_COUNT],
    /// Held while a container with a user namespace is created.
    id_allocation: tokio::sync::Mutex<()>,
    entries: Mutex<BTreeMap<String, Arc<ContainerEntry>>>,
    freeze_locks: freeze::FreezeLocks,
    trash: TrashDirectory,
    memory_files: MemoryFiles,
    /// The bottom overlay layer, which all containers share.
    base_layer: PathBuf,
    events: broadcast::Sender<Event>,
}

impl Inner {
    fn creation_lock(&self, id: &str) -> &tokio::sync::Mutex<()> {
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        &self.creation_locks[hasher.finish() as usize % CREATION_LOCK_COUNT]
    }
}

impl Executor {
    /// Opens the executor and adopts all existing containers. Running containers are watched again, exited containers
    /// keep their exit record, and containers without a shim are killed and marked as lost.
    pub fn open(config: Config) -> LocalBoxFuture<'static, Result<Self>> {
        // Boxed, so that the future is compiled once here instead of in every crate that awaits it.
        Box::pin(Self::open_and_adopt(config))
    }

    /// The reason why some or all limits are not enforced on this host, or `None` if all are.
    pub fn unenforced_limits_reason(&self) -> Option<&str> {
        self.inner.unenforced_limits_reason.as_deref()
    }

    /// The reason why containers run without the default AppArmor profile although AppArmor is enabled.
    pub fn apparmor_problem(&self) -> Option<String> {
        self.inner.apparmor.load_error()
    }

    /// The missing cgroup controllers. Also empty if cgroups cannot be used at all.
    pub fn missing_controllers(&self) -> &[MissingController] {
        &self.inner.missing_controllers
    }

    /// The name and version of the external OCI runtime; `None` if the shims create the containers.
    pub fn runtime_version(&self) -> Option<&str> {
        self.inner.runtime.as_ref().map(|runtime| runtime.name.as_str())
    }

    /// Creates a container, ready to start. An existing container with the same id stays as it is.
    ///
    /// [Probe](crate::host_path::probe) the request's [`host_paths`](ContainerRequest::host_paths) first: a path on a
    /// hung file system would tie up a thread of the blocking pool here.
    pub async fn create(&self, request: ContainerRequest) -> Result<()> {
        let executor = self.clone();
        run_to_completion(async move {
            let request = run_blocking(move || request::validate(&request).map(|()| request)).await?;
            let runtime = executor.inner.runtime.as_ref();
            let rejected = match runtime {
                Some(runtime) => runtime.rejection_reason(&request),
                None => {
                    (!request.hooks.is_empty()).then(|| "OCI hooks require an external runtime".to_owned())
                }
            };
            let rejected = rejected.or_else(|| executor.huge_pages_problem(&request.limits));
            if let Some(reason) = rejected {
                return Err(Error::Invalid { id: request.id, reason });
            }
            let _creation = executor.inner.creation_lock(&request.id).lock().await;
            let _ids = match request.options.userns {
                Userns::Auto => Some(executor.inner.id_allocation.lock().await),
                Userns::Host => None,
            };
            if executor.entry(&request.id).is_ok() {
                return Ok(());
            }
            let writer = executor.clone();
            let entry = run_blocking(move || writer.write_bundle(&request)).await?;
            executor.lock_entries().insert(entry.id.clone(), entry);
            Ok(())
        })
        .await
    }

    /// Starts a container and returns once its command has been executed.
    pub async fn start(&self, id: &str) -> Result<RunningRecord> {
        let executor = self.clone();
        let entry = self.entry(id)?;
        let delay = self.delay_freezes(&entry).await;
        run_to_completion(async move {
            let _delay = delay;
            executor.start_entry(&entry).await
        })
        .await
    }

    /// Sends a container its stop signal, and kills it after `grace`. Returns `None` if it was never started.
    ///
    /// A later call can shorten the wait. It does not resend the signal, because many applications skip their cleanup
    /// on a second signal. `grace` is measured from the first signal, or from the start of the pre-stop hooks.
    pub async fn stop(&self, id: &str, grace: Duration) -> Result<Option<ExitRecord>> {
        let entry = self.entry(id)?;
        match entry.state() {
            State::Created => return Ok(None),
            State::Exited(exit) => return Ok(Some(exit)),
            State::Running(_) => {}
        }
        let grace = self.await_pre_stop(&entry, grace).await;
        if let State::Exited(exit) = entry.state() {
            return Ok(Some(exit));
        }
        let signal = entry.meta.stop_signal;
        if entry.stop_signal_sent.get().is_none() && entry.call(&Request::Kill { signal }).await.is_ok() {
            // If two `stop` calls race, keep the time of the first signal.
            let _ = entry.stop_signal_sent.set(Instant::now());
        }
        // If the shim does not reply, the container is killed below.
        if let Some(sent) = entry.stop_signal_sent.get()
            && let Ok(exit) = timeout(grace.saturating_sub(sent.elapsed()), entry.wait_for_exit()).await
        {
            return Ok(Some(exit));
        }
        self.kill_and_wait(&entry).await.map(Some)
    }

    /// Signals a container's main process. Succeeds if it has already exited.
    pub async fn kill(&self, id: &str, signal: i32) -> Result<()> {
        let entry = self.entry(id)?;
        match entry.state() {
            State::Created => Err(Error::NotRunning(id.into())),
            State::Exited(_) => Ok(()),
            State::Running(_) => entry.call(&Request::Kill { signal }).await.map(drop),
        }
    }

    /// Removes a container, killing it if it runs, with its directory, log and cgroup. Succeeds if there is
    /// none.
    pub async fn remove(&self, id: &str) -> Result<()> {
        let Ok(entry) = self.entry(id) else {
            return Ok(());
        };
        let executor = self.clone();
        run_to_completion(async move {
            let Some(sandbox) = &entry.meta.sandbox else { return executor.remove_entry(&entry).await };
            // Look the entry up again under the creation lock, because resetting a container for a restart replaces its
            // entry.
            let _creation = executor.inner.creation_lock(&entry.id).lock().await;
            if let Ok(entry) = executor.entry(&entry.id) {
                executor.remove_entry(&entry).await?;
            }
            executor.delete_sandbox_if_unused(&sandbox.id).await;
            Ok(())
        })
        .await
    }

    /// Waits until a container has exited.
    pub async fn wait(&self, id: &str) -> Result<ExitRecord> {
        let entry = self.entry(id)?;
        Ok(entry.wait_for_exit().await)
    }

    /// Lists all containers, sorted by ID.
    pub fn list(&self) -> Vec<Container> {
        self.lock_entries().values().map(|entry| entry.snapshot()).collect()
    }

    /// Returns the current state of a container.
    pub fn inspect(&self, id: &str) -> Result<Container> {
        self.entry(id).map(|entry| entry.snapshot())
    }

    /// Subscribes to events.
    pub fn events(&self) -> EventReceiver {
        EventReceiver(self.inner.events.subscribe())
    }

    /// The resources that a running container uses.
    pub async fn stats(&self, id: &str) -> Result<Usage> {
        let entry = self.running_entry(id)?;
        match entry.call(&Request::Usage).await? {
            Reply::Usage(usage) => Ok(usage),
            other => Err(entry.unexpected_reply_error(&other)),
        }
    }

    /// Changes the limits of a running container. Limits that this machine cannot enforce are ignored.
    /// Updates are serialized, so the last one wins, even if an earlier call was canceled.
    pub async fn update(&self, id: &str, limits: Limits) -> Result<()> {
        if let Some(reason) = self.huge_pages_problem(&limits) {
            return Err(Error::Invalid { id: id.into(), reason });
        }
        let limits = limits.without_unsupported(&self.inner.missing_controllers);
        let entry = self.entry(id)?;
        let is_restartable = entry.meta.shared_sandbox().is_some();
        if !is_restartable {
            self.running_entry(id)?;
        }
        let guard = entry.update_lock.clone().lock_owned().await;
        run_to_completion(async move {
            let _guard = guard;
            if is_restartable {
                let directory = entry.directory.clone();
                let limits = limits.clone();
                let saved = run_blocking(move || restart::save_limits(&directory, limits)).await;
                saved.map_err(io_error(format!("cannot save the limits of container {}", entry.id)))?;
                if !matches!(entry.state(), State::Running(_)) {
                    return Ok(());
                }
            }
            entry.call(&Request::Update(limits)).await.map(drop)
        })
        .await
    }

    /// Extends the lease of a running container until `until_boot_ms`, measured on the clock of
    /// [`boot_time_ms`](rswarm_shim::protocol::boot_time_ms).
    pub async fn extend_lease(&self, id: &str, until_boot_ms: u64) -> Result<()> {
        self.running_entry(id)?.call(&Request::Lease { until_boot_ms }).await.map(drop)
    }

    /// Freezes all processes of a running container. Succeeds if they are frozen already.
    pub async fn pause(&self, id: &str) -> Result<()> {
        let entry = self.running_entry(id)?;
        let _delay = self.delay_freezes(&entry).await;
        entry.call(&Request::Freeze { frozen: true }).await.map(drop)
    }

    /// Thaws the processes of a paused container.
    pub async fn unpause(&self, id: &str) -> Result<()> {
        self.running_entry(id)?.call(&Request::Freeze { frozen: false }).await.map(drop)
    }

    /// A container's log, which `query` may follow as it grows.
    pub fn logs(&self, id: &str, query: LogQuery) -> Result<LogReceiver> {
        let entry = self.entry(id)?;
        match entry.meta.log {
            LogDriver::Local => {}
            LogDriver::Journald => {
                let message =
                    "the journald log driver is in use: run `journalctl CONTAINER_ID=<id>` on its node"
                        .into();
                return Err(Error::Unreadable { id: id.into(), message });
            }
            LogDriver::None => {
                let message = "no logs are available: its log driver is none".into();
                return Err(Error::Unreadable { id: id.into(), message });
            }
        }
        let end_marker =
            entry.meta.shared_sandbox().map_or(rswarm_shim::record::EXIT_FILE, |_| restart::FINISHED_FILE);
        logs::open_until(&entry.directory, end_marker, query)
            .map_err(io_error(format!("cannot read the log of container {id}")))
    }

    /// Waits until the files of all removed containers are deleted.
    pub async fn wait_for_deletions(&self) {
        self.inner.trash.wait_until_empty().await;
    }

    /// Removes the containers' parent cgroups if there are no containers and no other software uses them.
    pub async fn remove_parent_cgroups(&self) {
        let executor = self.clone();
        run_blocking(move || {
            if executor.list().is_empty() {
                remove_idle_cgroups(executor.inner.cgroup_layout.as_ref(), &executor.inner.config);
            }
        })
        .await;
    }

    /// Removes all containers, and the executor's own files.
    pub async fn purge(&self) -> Result<()> {
        for container in self.list() {
            self.remove(&container.id).await?;
        }
        self.wait_for_deletions().await;
        let executor = self.clone();
        run_blocking(move || {
            let inner = &executor.inner;
            if let Some(layout) = &inner.cgroup_layout {
                for path in [shims_cgroup_path(&inner.config), inner.config.cgroup_parent.clone()] {
                    let cgroup = Cgroup { layout: layout.clone(), path };
                    cgroup.remove(KILL_TIMEOUT)?;
                    cgroup.remove_from_other_hierarchies();
                }
            }
            let root = &inner.config.root_dir;
            let directories =
                [&containers_dir(root), &inner.base_layer, inner.trash.directory(), &inner.config.run_dir];
            for directory in directories {
                remove_directory(directory)?;
            }
            Ok(())
        })
        .await
        .map_err(io_error("cannot purge the container directories and cgroups"))
    }

    /// The reason why huge page limits cannot be enforced on this host, or `None` if they can. Unlike other limits,
    /// they are never ignored, because an application that sets such a limit needs huge pages.
    fn huge_pages_problem(&self, limits: &Limits) -> Option<String> {
        let unsupported_reason = |size: &u64| match &self.inner.cgroup_layout {
            Some(layout) => layout.huge_pages_problem(*size),
            None => Some("huge pages cannot be limited on this node: cgroups are unavailable".into()),
        };
        limits.huge_pages.keys().find_map(unsupported_reason)
    }

    fn lock_entries(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Arc<ContainerEntry>>> {
        self.inner.entries.lock().expect("the lock is never poisoned")
    }

    fn entry(&self, id: &str) -> Result<Arc<ContainerEntry>> {
        self.lock_entries().get(id).cloned().ok_or_else(|| Error::Unknown(id.into()))
    }

    fn running_entry(&self, id: &str) -> Result<Arc<ContainerEntry>> {
        let entry = self.entry(id)?;
        match entry.state() {
            State::Running(_) => Ok(entry),
            State::Created | State::Exited(_) => Err(Error::NotRunning(id.into())),
        }
    }
}

fn shims_cgroup_path(config: &Config) -> String {
    format!("{}/shims", config.cgroup_parent)
}

/// Runs `work` in its own task, so that it completes even if the caller is canceled. Otherwise a half-started container
/// could be left unmonitored.
async fn run_to_completion<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    // The future is boxed, so that the runtime's code is compiled once for each type of work.
    let work: BoxFuture<'static, T> = Box::pin(work);
    tokio::spawn(work).await.expect("the task neither panics nor is canceled")
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await.expect("the task neither panics nor is canceled")
}
