//! The protocol between the daemon and a shim: the launch file, the records on disk, and the lines on the
//! socket. All of it is JSON, because a daemon of one version must understand the shims of another.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cgroup::{Cgroup, Limits, Usage};

/// The OCI runtime specification, in the container's directory.
pub const CONFIG_FILE: &str = "config.json";
/// The serialized [`LaunchOptions`], in the container's directory.
pub const LAUNCH_FILE: &str = "shim.json";
/// Compiled seccomp filters in load order, written by the daemon; absent if the container runs unconfined.
pub const SECCOMP_FILE: &str = "seccomp.bpf";
/// The file name of the container's current log. Rotated files are `log.1`, `log.2` and so on.
pub const LOG_FILE: &str = "log";
/// The suffix of a compressed log file.
pub const COMPRESSED_SUFFIX: &str = ".gz";
/// The journald socket.
pub const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";
/// The file for the shim's own diagnostics. It is empty unless something went wrong.
pub const SHIM_LOG_FILE: &str = "shim.log";
/// The mount point of the container's root, in the container's own mount namespace only.
pub const ROOT_DIR: &str = "rootfs";
/// Exists if the layers could not be ID-mapped. The writable layer then has host IDs, and uses overlayfs's `metacopy`.
pub const OWNERS_DIR: &str = "owners";
/// Marks a bind mount whose files are already owned by the container's mapped host IDs.
pub const PREOWNED_MOUNT_OPTION: &str = "x-rswarm.owned";
/// The directory for an external OCI runtime's files, in the run directory.
pub const RUNTIME_DIR: &str = "runtime";
/// The file that holds the [`RunningRecord`], in the container's run directory.
pub const STATE_FILE: &str = "state.json";
/// The shim's socket, in the run directory.
pub const SOCKET_FILE: &str = "shim.sock";
/// The lock file in the run directory. The shim holds the lock for its whole lifetime.
pub const LOCK_FILE: &str = "lock";
/// The error in the exit record of a container whose lease expired. Older daemons match on it.
pub const LEASE_EXPIRED_ERROR: &str = "its lease ran out: its node could not reach the managers";
/// The error in the exit record of a container that was stopped because its machine shut down.
pub const NODE_SHUTDOWN_ERROR: &str = "stopped because its node shut down";
/// The error in the exit record of a container whose shim died. Older daemons match on it.
pub const SHIM_LOST_ERROR: &str = "the container's shim is gone, and with it how the container ended";
/// The longest line either side accepts on the socket, in bytes.
pub const LINE_MAX: usize = 64 * 1024;

/// Milliseconds since boot, including suspend (`CLOCK_BOOTTIME`).
pub fn boot_time_ms() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the structure is valid for writing; the clock exists since Linux 2.6.39.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(time.tv_nsec).unwrap_or(0);
    seconds * 1000 + nanos / 1_000_000
}

/// Settings for a shim beyond the OCI specification.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LaunchOptions {
    /// The container's id, for messages.
    pub id: String,
    /// Read-only layers, topmost first. If there are none, the root is the specification's `root.path`.
    pub lower: Vec<PathBuf>,
    /// The writable layer.
    pub upper: PathBuf,
    /// Overlayfs's scratch directory, on the same file system as `upper`.
    pub work: PathBuf,
    /// The user to run as: `""`, `uid[:gid]` or `name[:group]`, resolved in the container's `/etc/passwd` and
    /// `/etc/group`.
    pub user: String,
    /// Supplementary groups, by name or number, resolved in the container's `/etc/group`.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Run rswarm's init as PID 1, with the main process as its child.
    #[serde(default)]
    pub init: bool,
    /// The container's standard input stays open for clients that attach.
    #[serde(default)]
    pub stdin: bool,
    /// Holds back the container's output until the first client attaches, for at most ten seconds. That client is
    /// never disconnected for being slow: the container blocks instead, as on a pipe.
    #[serde(default)]
    pub awaits_listener: bool,
    /// Whether to disable the overlayfs features, such as `metacopy`, that let the writable layer refer to files in
    /// lower layers.
    #[serde(default)]
    pub self_contained_layer: bool,
    /// The container gets a terminal of this size for its standard streams.
    #[serde(default)]
    pub tty: Option<WindowSize>,
    /// The container's cgroup, if this host has writable cgroups.
    pub cgroup: Option<Cgroup>,
    /// The cgroup that the shim itself moves into, if it can.
    pub shims: Option<Cgroup>,
    /// The container's log driver and rotation settings.
    pub log: LogOptions,
    /// Fields added to every log entry when the log driver is journald.
    #[serde(default)]
    pub journal: Vec<(String, String)>,
    /// The container is killed this many milliseconds after its start, unless [`Request::Lease`] extends the
    /// time.
    #[serde(default)]
    pub lease_ms: Option<u64>,
    /// The external OCI runtime that creates the container; `None` if the shim does.
    #[serde(default)]
    pub runtime: Option<PathBuf>,
    /// How the shim stops the container when it gets SIGTERM itself.
    #[serde(default)]
    pub stop: StopOptions,
    /// Maps a bind mount's destination to the subpath of its source to mount, like `subPath` in Kubernetes.
    #[serde(default)]
    pub subpaths: BTreeMap<String, String>,
    /// The start fails if `user` resolves to root.
    #[serde(default)]
    pub run_as_non_root: bool,
    /// The path of an in-memory file that holds the [`ProcessOverrides`].
    #[serde(default)]
    pub overrides: Option<PathBuf>,
}

/// Environment variables and arguments that may contain secrets, and so are not stored in the container's directory.
#[derive(Default, Serialize, Deserialize)]
pub struct ProcessOverrides {
    /// Variables that extend or override the environment.
    pub env: BTreeMap<String, String>,
    /// Replaces the last `args.len()` arguments of the container's command.
    pub args: Vec<String>,
}

/// How a container is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOptions {
    /// The stop signal.
    pub signal: i32,
    /// The time between the stop signal and SIGKILL.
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
    /// The size in bytes at which a log file is rotated.
    pub file_bytes_max: u64,
    /// The number of files kept, the current one included; at least one.
    pub files_max: u32,
    /// Whether rotated files are compressed.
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
    /// The systemd journal, with the fields of [`LaunchOptions::journal`].
    Journald,
    /// No log is kept.
    None,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { file_bytes_max: 10 << 20, files_max: 3, compress: false, driver: LogDriver::Local }
    }
}

/// The PIDs and start time of a running container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningRecord {
    /// The PID of the container's main process, in the daemon's PID namespace.
    pub pid: i32,
    /// The process's start in clock ticks since boot; together with the pid it identifies one process.
    pub start_ticks: u64,
    /// The shim's PID.
    pub shim_pid: i32,
    /// When the container started, in nanoseconds since the Unix epoch.
    pub started_unix_ns: u64,
}

/// The start of a process in clock ticks since boot, as in [`RunningRecord`].
pub fn start_ticks(pid: i32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Skip past the parenthesized command name, which may contain any character, then read `starttime` (field 22 in
    // proc(5)).
    stat.rsplit(')').next()?.split_whitespace().nth(19)?.parse().ok()
}

/// How a container exited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// The exit code; 128 + signal for a signal; 125 to 127 if the container never started; 255 if its exit
    /// was not observed.
    pub code: i32,
    /// The signal that killed the container.
    pub signal: Option<i32>,
    /// Whether one of the container's processes was OOM-killed and the container did not exit successfully.
    pub oom_killed: bool,
    /// The container's PID limit; set only if the container hit the limit and then failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_limit_hit: Option<u64>,
    /// The reason why the container never started, or why its exit was not observed.
    pub error: Option<String>,
    /// The recorded reason code of `error`. Read [`ExitRecord::reason`] instead, which also covers older records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason_code: Option<ExitReason>,
    /// When the container started, in nanoseconds since the Unix epoch; `None` if it never did.
    pub started_unix_ns: Option<u64>,
    /// When the container exited, in nanoseconds since the Unix epoch.
    pub finished_unix_ns: u64,
    /// Log bytes that did not fit on the disk.
    pub log_dropped_bytes: u64,
}

impl ExitRecord {
    /// Why the container was stopped or lost, if it did not exit by itself.
    pub fn reason(&self) -> Option<ExitReason> {
        self.reason_code.or_else(|| parse_legacy_reason(self.error.as_deref()?))
    }
}

/// The external cause of a container's exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExitReason {
    /// The container's lease expired.
    LeaseExpired,
    /// The machine shut down.
    NodeShutdown,
    /// The shim died, so the exit was not observed.
    ShimLost,
    /// A reason that a later version has added.
    #[serde(other)]
    Unknown,
}

/// Parses the reason from an error message. Shims and daemons up to feature level 6 record no reason code.
fn parse_legacy_reason(error: &str) -> Option<ExitReason> {
    match error {
        LEASE_EXPIRED_ERROR => Some(ExitReason::LeaseExpired),
        SHIM_LOST_ERROR => Some(ExitReason::ShimLost),
        _ => None,
    }
}

/// The one line that a shim writes to its standard output once the container has started or failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StartOutcome {
    /// The container's command has started.
    Running(RunningRecord),
    /// The command could not be executed; the exit record gives the reason.
    Failed(ExitRecord),
}

/// A request to a shim, sent as one line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Request {
    /// Queries the state. Reply: [`Reply::State`].
    State,
    /// Signals the main process. Reply: [`Reply::Done`].
    Kill { signal: i32 },
    /// Kills all processes immediately. Reply: [`Reply::Done`].
    KillAll,
    /// Waits for the container to exit. Reply: [`Reply::Exited`], once the exit record is written.
    Wait,
    /// Queries resource usage. Reply: [`Reply::Usage`].
    Usage,
    /// Changes the limits. Reply: [`Reply::Done`].
    Update(Limits),
    /// Freezes or thaws all processes. Reply: [`Reply::Done`].
    Freeze { frozen: bool },
    /// Thaws the container after this time if the file `marker` then exists, and deletes that. This ends the freeze of
    /// a daemon that has died. It replaces an earlier such request. Reply: [`Reply::Done`].
    ThawLater { after_ms: u32, marker: String },
    /// Extends the container's lease. Reply: [`Reply::Done`].
    Lease {
        /// The new expiry, in milliseconds since boot, including suspend.
        until_boot_ms: u64,
    },
    /// Forwards the container's future output to the one or two descriptors passed with the request, for stdout and
    /// stderr. With a terminal, all output goes to the first. Reply: [`Reply::Attached`], and later
    /// [`Reply::Exited`] or [`Reply::Lagging`].
    Attach,
    /// Closes the shim's end of the container's stdin, which reaches EOF once all other copies are closed.
    /// Reply: [`Reply::Done`].
    CloseStdin,
    /// Signals a process started by `Exec`. Reply: [`Reply::Done`].
    KillExec {
        /// The PID that [`Reply::Spawned`] reported.
        pid: i32,
        signal: i32,
    },
    /// Runs an exec process in the container, with the three descriptors passed with the request as its stdin, stdout
    /// and stderr. Reply: [`Reply::Spawned`], and later [`Reply::ExecExited`].
    Exec(ExecOptions),
}

/// A command to run in a running container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ExecOptions {
    /// The executable and its arguments.
    pub args: Vec<String>,
    /// Variables that extend or override the container's environment.
    pub env: Vec<String>,
    /// The user to run as; defaults to the container's user.
    pub user: Option<String>,
    /// The working directory; defaults to the container's.
    pub workdir: Option<String>,
    /// The process and its descendants are killed after this many milliseconds.
    pub timeout_ms: Option<u64>,
    /// Whether to kill the process's descendants when it exits, and the whole process tree when the client disconnects.
    #[serde(default)]
    pub contained: bool,
    /// If set, the process gets a terminal of this size for its standard streams. The master side is passed with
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

/// A reply from a shim, sent as one line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Reply {
    /// The current state.
    State {
        /// The record of the container's start.
        running: RunningRecord,
    },
    /// The container has exited.
    Exited(ExitRecord),
    /// The container's current resource usage.
    Usage(Usage),
    /// The request succeeded.
    Done,
    /// The request failed.
    Failed {
        /// An exit code from 125 to 127, as for a container that does not start.
        code: i32,
        message: String,
    },
    /// Output is now being forwarded. If the container has a stdin or a terminal, the shim's end of it is passed with
    /// this reply.
    Attached,
    /// Output is no longer forwarded, because the client read too slowly.
    Lagging,
    /// The exec process is running.
    Spawned { pid: i32 },
    /// The exec process has exited.
    ExecExited {
        /// The exit code, as in [`ExitRecord::code`].
        code: i32,
        /// Whether the process was killed because it timed out.
        timed_out: bool,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_records_of_every_version_have_their_reason() {
        for (fields, reason) in [
            (
                r#""error":"its lease ran out: its node could not reach the managers""#,
                Some(ExitReason::LeaseExpired),
            ),
            (
                r#""error":"the container's shim is gone, and with it how the container ended""#,
                Some(ExitReason::ShimLost),
            ),
            (r#""error":"reworded","reason_code":"node_shutdown""#, Some(ExitReason::NodeShutdown)),
            (r#""error":"new","reason_code":"from_a_later_version""#, Some(ExitReason::Unknown)),
            (r#""error":"no such file""#, None),
        ] {
            let record = format!(
                r#"{{"code":137,"oom_killed":false,"finished_unix_ns":1,"log_dropped_bytes":0,{fields}}}"#
            );
            let exit: ExitRecord = serde_json::from_str(&record).expect("the record is valid");
            assert_eq!(exit.reason(), reason, "{record}");
        }
    }
}
