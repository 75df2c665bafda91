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
mod host_network;
mod leftovers;
mod logs;
mod memory_files;
mod observation;
mod probe;
mod quota;
mod request;
mod runtime;
mod shim;
mod usage;
mod users;

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::files::Ids;
pub use attach::{AttachEnd, Attached};
use entry::{Entry, Meta, PARTIAL, containers, partial, record_lost_exit, remove_directory, unix_ns};
pub use exec::{ExecExit, Execution};
pub use exited_mounts::BindMount;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use leftovers::Leftovers;
pub use logs::{LogEntry, LogQuery, LogStream, Logs};
pub use memory_files::MemoryFile;
use memory_files::MemoryFiles;
pub use observation::Process;
pub use probe::{Probe, ProbeOutcome};
pub use request::device_numbers;
pub use request::{ContainerRequest, Hook, IoLimit, Limits, LogDriver, LogOptions, Mount, Privileges};
use rswarm_control::model::Userns;
use rswarm_shim::cgroup::{Cgroup, Layout, MissingController};
pub use rswarm_shim::cgroup::{Pressure, Usage};
use rswarm_shim::in_user_namespace;
pub use rswarm_shim::protocol::{Exec, Exit, Running, WindowSize};
use rswarm_shim::protocol::{Ready, Reply, Request};
use rswarm_system::seccomp;
use runtime::Runtime;
pub use seccomp::{check_seccomp, seccomp_filter};
use shim::{Client, Program};
use tokio::sync::broadcast;
use tokio::time::timeout;
pub use usage::{Traffic, UsageSample};
pub use users::UserIds;

/// The executor's own file in each container's directory.
const META_FILE: &str = "container.json";
/// Events that are kept for a slow subscriber.
const EVENTS_MAX: usize = 4096;
/// How long the processes of a killed container may take to exit. A process in uninterruptible sleep takes longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of locks for creating containers, which limits concurrent creations.
const CREATIONS: usize = 32;
/// The exit code of a container whose exit was not observed.
const CODE_LOST: i32 = 255;
/// The error in the exit record of such a container. It is stored on disk, so it must not change; users see the
/// message from [`ending`].
pub const LOST: &str = "the container's shim is gone, and with it how the container ended";
pub use rswarm_control::worker::OUT_OF_MEMORY;

/// The settings of an executor.
#[derive(Clone, Debug)]
pub struct Config {
    /// The containers' directories: specification, writable layer, log, exit record. Survives a restart of
    /// the machine.
    pub root_dir: PathBuf,
    /// Sockets and locks. Should not survive a restart of the machine.
    pub run_dir: PathBuf,
    /// The cgroup above all containers, relative to the root of the hierarchies, for example `rswarm` or
    /// `rswarm/n1`. No two executors may have the same.
    pub cgroup_parent: String,
    /// The mount point of the hierarchies, usually `/sys/fs/cgroup`.
    pub cgroup_mount: PathBuf,
    /// The host ID range for containers with a user namespace.
    pub user_ids: UserIds,
    /// The OCI runtime that creates the containers. None: their shims do.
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
    /// The container has exited. A container is started only once; create another one.
    #[error("container {0} has exited and cannot be restarted")]
    Ended(String),
    #[error("container {0} is not running")]
    NotRunning(String),
    /// The container's command could not be executed; the exit record has the same reason.
    #[error("{message}")]
    Start {
        /// 125: set-up failed; 126: the program cannot be executed; 127: it does not exist.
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
    Undead(String),
    /// The configured OCI runtime cannot be used.
    #[error("{0}")]
    Runtime(String),
    /// An I/O error.
    #[error("{what}: {error}")]
    Io {
        what: String,
        /// The system's error. It is part of the message, and therefore not given as its source, which would
        /// repeat it.
        error: io::Error,
    },
}

type Result<T> = std::result::Result<T, Error>;

fn io_error(what: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
    let what = what.into();
    move |error| Error::Io { what, error }
}

/// Describes why a container exited; empty if its process simply exited.
pub fn ending(exit: &Exit) -> String {
    let name = |number: i32| match nix::sys::signal::Signal::try_from(number) {
        Ok(signal) => format!("signal {number} ({signal})"),
        Err(_) => format!("signal {number}"),
    };
    if let Some(limit) = exit.pid_limit_hit.filter(|_| exit.error.is_none() && !exit.oom_killed) {
        return format!("exited with code {}; it {}", exit.code, pid_limit_warning(limit));
    }
    match (&exit.error, exit.oom_killed, exit.signal) {
        (Some(error), ..) if error == LOST => {
            "the container's shim is gone, so its exit status is unknown".into()
        }
        (Some(error), ..) => error.clone(),
        (None, true, _) => OUT_OF_MEMORY.into(),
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
    /// Its main process is running.
    Running(Running),
    /// It has exited, or failed to start.
    Exited(Exit),
}

/// A container, as it is now.
#[derive(Clone, Debug)]
pub struct Container {
    /// The container's id.
    pub id: String,
    /// The labels of the request.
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
    Exited { id: String, exit: Exit },
    /// The subscriber was too slow and has missed events; it must call `list`.
    Missed,
}

/// The events since the subscription.
pub struct Events(broadcast::Receiver<Event>);

impl Events {
    /// The next event. None: the executor is gone.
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
    program: Program,
    layout: Option<Layout>,
    lacks: Vec<MissingController>,
    unlimited: Option<String>,
    runtime: Option<Runtime>,
    apparmor: apparmor::AppArmor,
    /// Locks for creating containers, chosen by the container's id, so that two requests for one container do
    /// not write the same files.
    creations: [tokio::sync::Mutex<()>; CREATIONS],
    /// Held while a container with a user namespace is created.
    id_allocation: tokio::sync::Mutex<()>,
    entries: Mutex<BTreeMap<String, Arc<Entry>>>,
    leftovers: Leftovers,
    memory_files: MemoryFiles,
    /// The lowest layer of all containers.
    base_layer: PathBuf,
    events: broadcast::Sender<Event>,
}

impl Inner {
    fn creation(&self, id: &str) -> &tokio::sync::Mutex<()> {
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        &self.creations[hasher.finish() as usize % CREATIONS]
    }
}

impl Executor {
    /// Opens the executor and adopts every container it finds: running ones are watched again, exited ones
    /// keep their exit record, and those without a shim are killed and marked as lost.
    pub fn open(config: Config) -> LocalBoxFuture<'static, Result<Self>> {
        // Boxed, so that the future is compiled once here instead of in every crate that awaits it.
        Box::pin(Self::adopted(config))
    }

    async fn adopted(config: Config) -> Result<Self> {
        for directory in [containers(&config.root_dir), config.run_dir.clone()] {
            fs::create_dir_all(&directory)
                .map_err(io_error(format!("cannot create {}", directory.display())))?;
        }
        let program = Program::seal().map_err(io_error("cannot load the shim binary into memory"))?;
        let (layout, lacks, unlimited) = match usable_cgroups(&config) {
            Ok((layout, lacks)) if lacks.is_empty() => (Some(layout), lacks, None),
            Ok((layout, lacks)) => {
                let reason = format!("missing cgroup controllers: {lacks:?}");
                (Some(layout), lacks, Some(reason))
            }
            Err(reason) => (None, Vec::new(), Some(reason)),
        };
        let runtime = match &config.runtime {
            Some(path) => {
                let found = Runtime::find(path, layout.as_ref()).await;
                Some(found.map_err(|error| {
                    // Containers of an earlier daemon keep theirs.
                    let kept = fs::read_dir(containers(&config.root_dir));
                    if kept.is_ok_and(|mut kept| kept.next().is_none()) {
                        remove_idle_cgroups(layout.as_ref(), &config);
                    }
                    Error::Runtime(error)
                })?)
            }
            None => None,
        };
        let (events, _) = broadcast::channel(EVENTS_MAX);
        let (creations, id_allocation, entries) = Default::default();
        let leftovers = Leftovers::new(&config.root_dir);
        let memory_files = MemoryFiles::new(&config.run_dir);
        let base_layer = config.root_dir.join("ground");
        bundle::create_base_layer(&base_layer)
            .map_err(io_error(format!("cannot create {}", base_layer.display())))?;
        let inner = Inner {
            config,
            program,
            layout,
            lacks,
            unlimited,
            runtime,
            apparmor: blocking(apparmor::AppArmor::open).await,
            creations,
            id_allocation,
            entries,
            leftovers,
            memory_files,
            base_layer,
            events,
        };
        let executor = Self { inner: Arc::new(inner) };
        executor.inner.leftovers.open().await.map_err(io_error("cannot clean up removed containers"))?;
        executor.adopt().await?;
        Ok(executor)
    }

    /// The reason why some or all limits are not enforced on this machine. None: all are.
    pub fn limits_unenforced(&self) -> Option<&str> {
        self.inner.unlimited.as_deref()
    }

    /// The reason why containers run without the default AppArmor profile although AppArmor is enabled.
    pub fn apparmor_problem(&self) -> Option<String> {
        self.inner.apparmor.problem()
    }

    /// The limits whose cgroup controllers are missing. Empty also if no cgroups can be used at all.
    pub fn missing_controllers(&self) -> &[MissingController] {
        &self.inner.lacks
    }

    /// The name and version of the OCI runtime that creates the containers. None: their shims do.
    pub fn runtime(&self) -> Option<&str> {
        self.inner.runtime.as_ref().map(|runtime| runtime.name.as_str())
    }

    /// Creates a container, ready to start. An existing container with the same id stays as it is.
    ///
    /// [Probe](crate::host_path::probe) the request's [`host_paths`](ContainerRequest::host_paths) first: a hung one
    /// would occupy a thread of the blocking pool here.
    pub async fn create(&self, request: ContainerRequest) -> Result<()> {
        let executor = self.clone();
        run_to_completion(async move {
            let request = blocking(move || request::check(&request).map(|()| request)).await?;
            let runtime = executor.inner.runtime.as_ref();
            let refused = match runtime {
                Some(runtime) => runtime.refuses(&request),
                None => {
                    (!request.hooks.is_empty()).then(|| "OCI hooks require an external runtime".to_owned())
                }
            };
            let refused = refused.or_else(|| executor.lacks_huge_pages(&request.limits));
            if let Some(reason) = refused {
                return Err(Error::Invalid { id: request.id, reason });
            }
            let _creation = executor.inner.creation(&request.id).lock().await;
            let _ids = match request.profile.userns {
                Userns::Auto => Some(executor.inner.id_allocation.lock().await),
                Userns::Host => None,
            };
            if executor.entry(&request.id).is_ok() {
                return Ok(());
            }
            let writer = executor.clone();
            let entry = blocking(move || writer.write_bundle(&request)).await?;
            executor.entries().insert(entry.id.clone(), entry);
            Ok(())
        })
        .await
    }

    /// Starts a container and returns once its command has been executed.
    pub async fn start(&self, id: &str) -> Result<Running> {
        let (executor, entry) = (self.clone(), self.entry(id)?);
        run_to_completion(async move { executor.start_entry(&entry).await }).await
    }

    /// Sends a container its stop signal, and kills it after `grace`. Returns `None` if it was never started.
    ///
    /// A later call can shorten the wait. It does not repeat the signal, because many applications exit without
    /// cleaning up on a second one; `grace` runs from the first.
    pub async fn stop(&self, id: &str, grace: Duration) -> Result<Option<Exit>> {
        let entry = self.entry(id)?;
        match entry.state() {
            State::Created => return Ok(None),
            State::Exited(exit) => return Ok(Some(exit)),
            State::Running(_) => {}
        }
        let signal = entry.meta.stop_signal;
        if entry.stop_signal_sent.get().is_none() && entry.call(&Request::Kill { signal }).await.is_ok() {
            // Of two concurrent calls, the first wins.
            let _ = entry.stop_signal_sent.set(Instant::now());
        }
        // If the shim does not reply, the container is killed below.
        if let Some(sent) = entry.stop_signal_sent.get()
            && let Ok(exit) = timeout(grace.saturating_sub(sent.elapsed()), entry.exited()).await
        {
            return Ok(Some(exit));
        }
        self.end(&entry).await.map(Some)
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
        run_to_completion(async move { executor.remove_entry(&entry).await }).await
    }

    /// Waits until a container has exited.
    pub async fn wait(&self, id: &str) -> Result<Exit> {
        let entry = self.entry(id)?;
        Ok(entry.exited().await)
    }

    /// All containers, by id.
    pub fn list(&self) -> Vec<Container> {
        self.entries().values().map(|entry| entry.describe()).collect()
    }

    /// One container.
    pub fn inspect(&self, id: &str) -> Result<Container> {
        self.entry(id).map(|entry| entry.describe())
    }

    /// Subscribes to events.
    pub fn events(&self) -> Events {
        Events(self.inner.events.subscribe())
    }

    /// The resources that a running container uses.
    pub async fn stats(&self, id: &str) -> Result<Usage> {
        let entry = self.running(id)?;
        match entry.call(&Request::Usage).await? {
            Reply::Usage(usage) => Ok(usage),
            other => Err(entry.unexpected(&other)),
        }
    }

    /// Changes the limits of a running container. Limits that this machine cannot enforce are ignored.
    /// Changes are made one after the other, so that the last one wins, even if the caller of an earlier one
    /// has given up.
    pub async fn update(&self, id: &str, limits: Limits) -> Result<()> {
        if let Some(reason) = self.lacks_huge_pages(&limits) {
            return Err(Error::Invalid { id: id.into(), reason });
        }
        let limits = limits.without(&self.inner.lacks);
        let entry = self.running(id)?;
        let guard = entry.update_lock.clone().lock_owned().await;
        run_to_completion(async move {
            let _guard = guard;
            entry.call(&Request::Update(limits)).await.map(drop)
        })
        .await
    }

    /// Extends the lease of a running container until `until_boot_ms` of
    /// [`boot_ms`](rswarm_shim::protocol::boot_ms).
    pub async fn lease(&self, id: &str, until_boot_ms: u64) -> Result<()> {
        self.running(id)?.call(&Request::Lease { until_boot_ms }).await.map(drop)
    }

    /// Freezes all processes of a running container. Succeeds if they are frozen already.
    pub async fn pause(&self, id: &str) -> Result<()> {
        self.running(id)?.call(&Request::Freeze { frozen: true }).await.map(drop)
    }

    /// Thaws the processes of a paused container.
    pub async fn unpause(&self, id: &str) -> Result<()> {
        self.running(id)?.call(&Request::Freeze { frozen: false }).await.map(drop)
    }

    /// A container's log, which `query` may follow as it grows.
    pub fn logs(&self, id: &str, query: LogQuery) -> Result<Logs> {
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
        logs::open(&entry.directory, query)
            .map_err(io_error(format!("cannot read the log of container {id}")))
    }

    /// Waits until the files of all removed containers are deleted.
    pub async fn settled(&self) {
        self.inner.leftovers.gone().await;
    }

    /// Removes the parent cgroups of containers if there is no container, and as far as other software does
    /// not use them.
    pub async fn tidy(&self) {
        let executor = self.clone();
        blocking(move || {
            if executor.list().is_empty() {
                remove_idle_cgroups(executor.inner.layout.as_ref(), &executor.inner.config);
            }
        })
        .await;
    }

    /// Removes all containers, and the executor's own files.
    pub async fn purge(&self) -> Result<()> {
        for container in self.list() {
            self.remove(&container.id).await?;
        }
        self.settled().await;
        let executor = self.clone();
        blocking(move || {
            let inner = &executor.inner;
            if let Some(layout) = &inner.layout {
                for path in [shims_path(&inner.config), inner.config.cgroup_parent.clone()] {
                    let cgroup = Cgroup { layout: layout.clone(), path };
                    cgroup.remove(KILL_TIMEOUT)?;
                    cgroup.remove_from_other_hierarchies();
                }
            }
            let root = &inner.config.root_dir;
            let made =
                [&containers(root), &inner.base_layer, inner.leftovers.directory(), &inner.config.run_dir];
            for directory in made {
                remove_directory(directory)?;
            }
            Ok(())
        })
        .await
        .map_err(io_error("cannot purge"))
    }

    /// The reason why limits of huge pages cannot be enforced here. Unlike other limits they are never
    /// ignored, because an application with such a limit needs huge pages.
    fn lacks_huge_pages(&self, limits: &Limits) -> Option<String> {
        let lacks = |size: &u64| match &self.inner.layout {
            Some(layout) => layout.lacks_huge_pages(*size),
            None => Some("huge pages cannot be limited on this node: cgroups are unavailable".into()),
        };
        limits.huge_pages.keys().find_map(lacks)
    }

    fn entries(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Arc<Entry>>> {
        self.inner.entries.lock().expect("the lock is never poisoned")
    }

    fn entry(&self, id: &str) -> Result<Arc<Entry>> {
        self.entries().get(id).cloned().ok_or_else(|| Error::Unknown(id.into()))
    }

    fn running(&self, id: &str) -> Result<Arc<Entry>> {
        let entry = self.entry(id)?;
        match entry.state() {
            State::Running(_) => Ok(entry),
            State::Created | State::Exited(_) => Err(Error::NotRunning(id.into())),
        }
    }

    fn announce(&self, event: Event) {
        // An error means that there are no subscribers.
        let _ = self.inner.events.send(event);
    }

    /// Records the exit of a container, and emits the event once.
    fn settle(&self, entry: &Entry, exit: Exit) {
        let event = Event::Exited { id: entry.id.clone(), exit: exit.clone() };
        let end = |state: &mut State| {
            let is_new = !matches!(state, State::Exited(_));
            if is_new {
                *state = State::Exited(exit);
            }
            is_new
        };
        let changed = entry.stat_files.close(|| entry.state.send_if_modified(end));
        if changed {
            self.inner.memory_files.remove(&entry.id);
            self.announce(event);
        }
    }

    /// Kills all processes of a running container, and waits for the exit record.
    async fn end(&self, entry: &Arc<Entry>) -> Result<Exit> {
        if entry.call(&Request::KillAll).await.is_err() {
            let entry = entry.clone();
            blocking(move || entry.force_kill()).await;
        }
        timeout(KILL_TIMEOUT, entry.exited()).await.map_err(|_| Error::Undead(entry.id.clone()))
    }

    async fn start_entry(&self, entry: &Arc<Entry>) -> Result<Running> {
        let id = entry.id.as_str();
        let _operation = entry.operation.lock().await;
        match entry.state() {
            State::Running(running) => return Ok(running),
            State::Exited(_) => return Err(Error::Ended(id.into())),
            State::Created => {}
        }
        let launch = {
            let (executor, entry) = (self.clone(), entry.clone());
            move || {
                fs::create_dir_all(&entry.run_directory)?;
                executor.inner.program.launch(&entry.directory, &entry.run_directory)
            }
        };
        match blocking(launch).await {
            Ok(Ready::Running(running)) => {
                entry.state.send_replace(State::Running(running.clone()));
                self.announce(Event::Started { id: id.into(), pid: running.pid });
                self.watch(entry.clone(), None);
                Ok(running)
            }
            Ok(Ready::Failed(exit)) => {
                let message = exit.error.clone().unwrap_or_default();
                let code = exit.code;
                self.settle(entry, exit);
                Err(Error::Start { code, message })
            }
            Err(error) => {
                let message = format!("cannot start container {id}: {error}");
                let lost = entry.clone();
                let reason = message.clone();
                let exit = blocking(move || record_lost_exit(&lost, 125, &reason)).await;
                self.settle(entry, exit);
                Err(Error::Start { code: 125, message })
            }
        }
    }

    async fn remove_entry(&self, entry: &Arc<Entry>) -> Result<()> {
        let _operation = entry.operation.lock().await;
        if let State::Running(_) = entry.state() {
            self.end(entry).await?;
        }
        entry.wait_for_shim_exit().await?;
        self.inner.memory_files.remove(&entry.id);
        let (gone, trash) = (entry.clone(), self.inner.leftovers.reserve_path().await);
        let (sender, erased) = tokio::sync::oneshot::channel();
        tokio::task::spawn_blocking(move || {
            // The receiver is gone only when the whole async runtime ends.
            let _ = sender.send(gone.erase(&trash));
            trash.clear();
        });
        let erased = erased.await.expect("the task always sends a result");
        erased.map_err(io_error(format!("cannot remove container {}", entry.id)))?;
        let mut entries = self.entries();
        // Another removal may have been faster, and a new container may have the same id by now.
        if entries.get(&entry.id).is_some_and(|present| Arc::ptr_eq(present, entry)) {
            entries.remove(&entry.id);
        }
        Ok(())
    }

    fn write_bundle(&self, request: &ContainerRequest) -> Result<Arc<Entry>> {
        let inner = &self.inner;
        let home = containers(&inner.config.root_dir).join(&request.id);
        let partial = partial(&home);
        let what = || io_error(format!("cannot create container {}", request.id));
        let cgroup = |path: String| inner.layout.clone().map(|layout| Cgroup { layout, path });
        // The path is never reused, so that the dying processes of one container are not found in the cgroup
        // of the next.
        let path = format!("{}/{}-{:x}", inner.config.cgroup_parent, request.id, unix_ns());
        let meta = Meta {
            labels: request.labels.clone(),
            stop_signal: request.stop_signal,
            cgroup: cgroup(path),
            log: request.log.driver,
            users: self.users(request)?,
            runtime: inner.runtime.as_ref().map(|runtime| runtime.path.clone()),
        };
        let apparmor = inner.apparmor.choose(&request.profile.apparmor);
        let apparmor = apparmor.map_err(|reason| Error::Invalid { id: request.id.clone(), reason })?;
        remove_directory(&partial).map_err(what())?;
        let write = || -> io::Result<()> {
            fs::create_dir(&partial)?;
            let shims = cgroup(shims_path(&inner.config));
            let mut request = request.clone();
            request.profile.apparmor.clone_from(&apparmor);
            request.limits = request.limits.without(&inner.lacks);
            request.lower.push(inner.base_layer.clone());
            inner.memory_files.write(&request.id, &request.files, meta.users)?;
            bundle::write(&partial, &home, &request, &meta, shims.as_ref(), &inner.memory_files)?;
            if let Some(bytes) = request.layer_bytes {
                quota::limit(&bundle::LAYER.map(|name| partial.join(name)), bytes)?;
            }
            fs::write(partial.join(META_FILE), serde_json::to_vec(&meta)?)?;
            fs::rename(&partial, &home)
        };
        if let Err(error) = write() {
            let _ = remove_directory(&partial);
            inner.memory_files.remove(&request.id);
            return Err(what()(error));
        }
        Ok(Arc::new(Entry::new(&inner.config, &request.id, meta, State::Created)))
    }

    /// Allocates the host ID range for a container with a user namespace. The caller holds `id_allocation`, so no two
    /// containers get the same range.
    fn users(&self, request: &ContainerRequest) -> Result<Option<Ids>> {
        if request.profile.userns == Userns::Host {
            return Ok(None);
        }
        let refused = |reason: &str| Err(Error::Invalid { id: request.id.clone(), reason: reason.into() });
        if in_user_namespace() {
            return refused("cannot create a user namespace: this node already runs in one");
        }
        let entries = self.entries();
        let taken = entries.values().filter_map(|entry| entry.meta.users);
        match self.inner.config.user_ids.free(taken) {
            Some(ids) => Ok(Some(ids)),
            None => refused("this node has no free ID range for a user namespace"),
        }
    }

    async fn adopt(&self) -> Result<()> {
        let root = containers(&self.inner.config.root_dir);
        let what = || io_error(format!("cannot read {}", root.display()));
        for found in fs::read_dir(&root).map_err(what())? {
            let path = found.map_err(what())?.path();
            let Some(id) = path.file_name().and_then(|name| name.to_str()) else {
                continue;
            };
            let meta =
                fs::read(path.join(META_FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            let Some(mut meta): Option<Meta> = meta.filter(|_| !id.ends_with(PARTIAL)) else {
                // The container was only partly created or removed.
                remove_directory(&path).map_err(what())?;
                continue;
            };
            // If this disk is a copy and the original machine runs beside it, the cgroup belongs to that
            // machine.
            let config = &self.inner.config;
            if !config.run_dir.join(id).exists() {
                meta.cgroup =
                    meta.cgroup.filter(|cgroup| Path::new(&cgroup.path).starts_with(&config.cgroup_parent));
            }
            let entry = Arc::new(Entry::new(&self.inner.config, id, meta, State::Created));
            self.recover_state(&entry).await;
            self.entries().insert(id.into(), entry);
        }
        // Containers may have exited while no daemon was running.
        let needs = |id: &str| self.entry(id).is_ok_and(|entry| !matches!(entry.state(), State::Exited(_)));
        let kept = self.inner.memory_files.keep(needs);
        kept.map_err(io_error("cannot remove the secrets and configs of former containers"))
    }

    /// Finds out what has happened to a container while no daemon watched it.
    async fn recover_state(&self, entry: &Arc<Entry>) {
        if let Some(exit) = entry.exit_record() {
            entry.state.send_replace(State::Exited(exit));
            return;
        }
        if !entry.run_directory.exists() && !entry.was_started() {
            return;
        }
        if let Some((client, running)) = entry.reach().await {
            entry.state.send_replace(State::Running(running));
            return self.watch(entry.clone(), Some(client));
        }
        // The container may have exited normally between the two checks.
        let lost = entry.clone();
        let exit =
            blocking(move || lost.exit_record().unwrap_or_else(|| record_lost_exit(&lost, CODE_LOST, LOST)))
                .await;
        entry.state.send_replace(State::Exited(exit));
    }

    /// Waits in a background task for a running container to exit.
    fn watch(&self, entry: Arc<Entry>, client: Option<Client>) {
        let executor = self.clone();
        tokio::spawn(async move {
            let result = entry.await_exit(client).await;
            let exit = match result {
                Ok(exit) => exit,
                Err(_) => {
                    let _ = entry.wait_for_shim_exit().await;
                    let lost = entry.clone();
                    let end = move || {
                        lost.exit_record().unwrap_or_else(|| record_lost_exit(&lost, CODE_LOST, LOST))
                    };
                    blocking(end).await
                }
            };
            executor.settle(&entry, exit);
        });
    }
}

/// The usable cgroups, or the reason why there are none.
fn usable_cgroups(config: &Config) -> std::result::Result<(Layout, Vec<MissingController>), String> {
    let mount = &config.cgroup_mount;
    let layout =
        Layout::detect(mount).ok_or_else(|| format!("no cgroups are mounted at {}", mount.display()))?;
    let shims = Cgroup { layout: layout.clone(), path: shims_path(config) };
    shims.create().map_err(|error| error.to_string())?;
    Ok((layout, shims.lacks()))
}

/// Removes the parent cgroups of containers. One in use stays, which is no error.
fn remove_idle_cgroups(layout: Option<&Layout>, config: &Config) {
    for path in [shims_path(config), config.cgroup_parent.clone()] {
        let Some(layout) = layout.cloned() else { return };
        let cgroup = Cgroup { layout, path };
        let _ = cgroup.remove(Duration::ZERO);
        cgroup.remove_from_other_hierarchies();
    }
}

fn shims_path(config: &Config) -> String {
    format!("{}/shims", config.cgroup_parent)
}

/// Completes the work even if the caller stops waiting. A container that was only partly started would not be
/// watched.
async fn run_to_completion<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    // The future is boxed, so that the runtime's code is compiled once for each type of work.
    let work: BoxFuture<'static, T> = Box::pin(work);
    tokio::spawn(work).await.expect("the task neither panics nor is canceled")
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await.expect("the task neither panics nor is canceled")
}
