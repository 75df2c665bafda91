//! The protocol between the daemon and a shim: the launch file, the records on disk, and the lines on the
//! socket. All of it is JSON, because a daemon of one version must understand the shims of another.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cgroup::{Cgroup, Limits, Usage};

/// The OCI runtime specification, in the container's directory.
pub const CONFIG_FILE: &str = "config.json";
/// A [`Launch`], in the same directory.
pub const LAUNCH_FILE: &str = "shim.json";
/// Compiled filters in the order of loading, written by the daemon; absent when the container runs
/// unconfined.
pub const SECCOMP_FILE: &str = "seccomp.bpf";
/// The current log; older ones are `log.1`, `log.2`, ...
pub const LOG_FILE: &str = "log";
/// Appended to the name of a file of the log that has been compressed.
pub const COMPRESSED: &str = ".gz";
/// The socket of the machine's journal.
pub const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";
/// The shim's own messages, empty unless something is wrong.
pub const SHIM_LOG_FILE: &str = "shim.log";
/// The mount point of the container's root, in the container's own mount namespace only.
pub const ROOT_DIR: &str = "rootfs";
/// Marks a bind mount whose files are already owned by the container's mapped host IDs.
pub const OWNED: &str = "x-rswarm.owned";
/// The directory for another OCI runtime's files, in the run directory.
pub const RUNTIME_DIR: &str = "runtime";
/// A [`Running`], in the container's run directory.
pub const STATE_FILE: &str = "state.json";
/// The shim's socket, in the run directory.
pub const SOCKET_FILE: &str = "shim.sock";
/// Locked for as long as the shim lives, in the run directory.
pub const LOCK_FILE: &str = "lock";
/// The error in the exit record of a container whose lease ran out.
pub const LEASE_OVER: &str = "its lease ran out: its node could not reach the managers";
/// The error in the exit record of a container that was stopped because its machine shut down.
pub const SHUT_DOWN: &str = "stopped because its node shut down";
/// The longest line either side accepts on the socket, in bytes.
pub const LINE_MAX: usize = 64 * 1024;

/// Milliseconds since the machine's start, sleep included.
pub fn boot_ms() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the structure is valid for writing; the clock exists since Linux 2.6.39.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    let (seconds, nanos) =
        (u64::try_from(time.tv_sec).unwrap_or(0), u64::try_from(time.tv_nsec).unwrap_or(0));
    seconds * 1000 + nanos / 1_000_000
}

/// Settings for a shim beyond the OCI specification.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Launch {
    /// The container's id, for messages.
    pub id: String,
    /// Read-only layers, topmost first. Empty: the root is the specification's own `root.path`.
    pub lower: Vec<PathBuf>,
    /// The writable layer.
    pub upper: PathBuf,
    /// Overlayfs's scratch directory, on the same file system as `upper`.
    pub work: PathBuf,
    /// `""`, `uid[:gid]` or `name[:group]`, resolved in the container's own files.
    pub user: String,
    /// Further groups, by name or number, resolved in the same files.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Process 1 is our init, and the program its child.
    #[serde(default)]
    pub init: bool,
    /// The container's standard input stays open for clients that attach.
    #[serde(default)]
    pub stdin: bool,
    /// The container's output is held back until a first client attaches, for ten seconds at most. That
    /// client is never too slow: the container blocks instead, as on a pipe.
    #[serde(default)]
    pub awaits_listener: bool,
    /// The container gets a terminal of this size for its standard streams.
    #[serde(default)]
    pub tty: Option<WindowSize>,
    /// The cgroup of the container's limits, if this machine has cgroups that we may write.
    pub cgroup: Option<Cgroup>,
    /// The cgroup that the shim itself moves into, if it can.
    pub shims: Option<Cgroup>,
    /// Settings of the log.
    pub log: LogOptions,
    /// Fields of every journal entry, for a log that is kept in the journal.
    #[serde(default)]
    pub journal: Vec<(String, String)>,
    /// The container is killed this many milliseconds after its start, unless [`Request::Lease`] extends the
    /// time.
    #[serde(default)]
    pub lease_ms: Option<u64>,
    /// Another OCI runtime that creates the container; none: the shim does.
    #[serde(default)]
    pub runtime: Option<PathBuf>,
    /// How the shim stops the container when it gets SIGTERM itself.
    #[serde(default)]
    pub stop: StopOptions,
}

/// How a container is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOptions {
    /// The stop signal.
    pub signal: i32,
    /// The time between that and SIGKILL.
    pub grace: Duration,
}

impl Default for StopOptions {
    fn default() -> Self {
        Self { signal: libc::SIGTERM, grace: Duration::from_secs(10) }
    }
}

/// Settings of a container's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOptions {
    /// The size in bytes beyond which a file is rotated instead of growing.
    pub file_bytes_max: u64,
    /// The number of files kept, the current one included; at least one.
    pub files_max: u32,
    /// Complete files are compressed.
    #[serde(default)]
    pub compress: bool,
    /// The log driver.
    #[serde(default)]
    pub driver: LogDriver,
}

/// Where a container's log is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogDriver {
    /// Files in the container's directory.
    #[default]
    Local,
    /// The machine's journal, with the fields of [`Launch::journal`].
    Journald,
    /// No log is kept.
    None,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { file_bytes_max: 10 << 20, files_max: 3, compress: false, driver: LogDriver::Local }
    }
}

/// A running container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// The container's first process, by its number in the daemon's pid namespace.
    pub pid: i32,
    /// The process's start in clock ticks since boot; together with the pid it identifies one process.
    pub start_ticks: u64,
    /// The shim's process.
    pub shim_pid: i32,
    /// The time of the start, in nanoseconds since the epoch.
    pub started_unix_ns: u64,
}

/// The start of a process in clock ticks since boot, as in [`Running`].
pub fn start_ticks(pid: i32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command's name, in parentheses, may contain anything; fields 3, 4, ... follow it.
    stat.rsplit(')').next()?.split_whitespace().nth(19)?.parse().ok()
}

/// How a container exited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The exit code; 128 + signal for a signal; 125 to 127 if the container never started; 255 if its exit
    /// was not observed.
    pub code: i32,
    /// The signal that killed the container.
    pub signal: Option<i32>,
    /// The kernel killed one of the container's processes for lack of memory, and the container did not exit
    /// successfully.
    pub oom_killed: bool,
    /// The container's PID limit, if it has hit that and then failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_limit_hit: Option<u64>,
    /// The reason why the container never started, or why its exit was not observed.
    pub error: Option<String>,
    /// The time of the start, in nanoseconds since the epoch; none if the container never started.
    pub started_unix_ns: Option<u64>,
    /// The time of the exit, in nanoseconds since the epoch.
    pub finished_unix_ns: u64,
    /// Log bytes that did not fit on the disk.
    pub log_dropped_bytes: u64,
}

/// The one line that a shim writes to its standard output once the container has started or failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Ready {
    /// The program has been executed.
    Running(Running),
    /// The program has not been executed; the exit record gives the reason.
    Failed(Exit),
}

/// A request to a shim, in one line.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Request {
    /// Answered by [`Reply::State`].
    State,
    /// Signals the first process. Answered by [`Reply::Done`].
    Kill { signal: i32 },
    /// Kills all processes at once. Answered by [`Reply::Done`].
    KillAll,
    /// Answered by [`Reply::Exited`] when the exit record is written.
    Wait,
    /// Answered by [`Reply::Usage`].
    Usage,
    /// Changes the limits. Answered by [`Reply::Done`].
    Update(Limits),
    /// Freezes or thaws all processes. Answered by [`Reply::Done`].
    Freeze { frozen: bool },
    /// Extends the lease of a container. Answered by [`Reply::Done`].
    Lease {
        /// The new end of the lease, in milliseconds since the machine's start, sleep included.
        until_boot_ms: u64,
    },
    /// Passes the container's further output to the one or two descriptors sent along, for standard output
    /// and standard error; with a terminal, all output goes to the first. Answered by [`Reply::Attached`],
    /// and later by [`Reply::Exited`] or [`Reply::Lagging`].
    Attach,
    /// Closes the shim's end of the container's standard input, which ends once all other copies are closed.
    /// Answered by [`Reply::Done`].
    CloseStdin,
    /// Signals a process started by `Exec`. Answered by [`Reply::Done`].
    KillExec {
        /// As in [`Reply::Spawned`].
        pid: i32,
        signal: i32,
    },
    /// Runs an exec process in the container, with the three descriptors sent along as its standard input,
    /// output and error. Answered by [`Reply::Spawned`], and later by [`Reply::ExecExited`].
    Exec(Exec),
}

/// A command to run in a running container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Exec {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// Variables that are added to the container's own environment, or replace some of it.
    pub env: Vec<String>,
    /// None: the container's user.
    pub user: Option<String>,
    /// None: the container's working directory.
    pub workdir: Option<String>,
    /// The program is killed after this many milliseconds, together with its descendants.
    pub timeout_ms: Option<u64>,
    /// The program's descendants are killed when it ends, and all of them when the client's connection
    /// closes.
    #[serde(default)]
    pub contained: bool,
    /// The program gets a terminal of this size for its standard streams. Our end comes with
    /// [`Reply::Spawned`].
    #[serde(default)]
    pub tty: Option<WindowSize>,
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    /// The number of lines.
    pub rows: u16,
    /// The number of characters in a line.
    pub columns: u16,
}

/// A reply from a shim, in one line.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Reply {
    /// The present state.
    State {
        /// The container, as started.
        running: Running,
    },
    /// The container has exited.
    Exited(Exit),
    /// Resources in use.
    Usage(Usage),
    /// The request succeeded.
    Done,
    /// The request failed.
    Failed {
        /// An exit code from 125 to 127, as for a container that does not start.
        code: i32,
        message: String,
    },
    /// The container's output is passed on from now on. If it has a standard input or a terminal, our end
    /// comes with this reply.
    Attached,
    /// Output is no longer passed on: the client read too slowly, and the container does not wait for it.
    Lagging,
    /// The exec process is running.
    Spawned { pid: i32 },
    /// The exec process has exited.
    ExecExited {
        /// As in [`Exit::code`].
        code: i32,
        /// The program was killed because its timeout had passed.
        timed_out: bool,
    },
}
