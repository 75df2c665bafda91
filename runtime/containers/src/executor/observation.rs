//! Inspects a running container's processes and files through the kernel.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rswarm_shim::protocol::{RunningRecord, start_ticks};
use tokio::net::TcpStream;

use crate::files::{self, Root};

use super::entry::containers_dir;
use super::exited_mounts::{self, BindMount};
use super::{Error, Executor, Result, State, dial, io_error, run_blocking};

/// The unit of the kernel's CPU times (`USER_HZ`): a hundredth of a second, regardless of its internal tick rate.
const CLOCK_TICK_NS: u64 = 10_000_000;
/// The maximum length of a command line, in bytes; longer ones are truncated.
const COMMAND_MAX: usize = 4096;

/// A process of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The PID on the host.
    pub pid: i32,
    /// The parent's pid.
    pub ppid: i32,
    /// The UID on the host.
    pub uid: u32,
    /// The start time, in milliseconds since the epoch.
    pub started_unix_ms: u64,
    /// CPU time used, in nanoseconds.
    pub cpu_ns: u64,
    /// The device number of the terminal, if the process has one.
    pub tty: Option<u32>,
    /// The arguments, joined by spaces, or the process's name in brackets if it has none.
    pub command: String,
}

impl Executor {
    /// The directory of all containers.
    pub fn containers_dir(&self) -> PathBuf {
        containers_dir(&self.inner.config.root_dir)
    }

    /// The processes of a running container, by pid.
    pub async fn processes(&self, id: &str) -> Result<Vec<Process>> {
        let running = self.main_process(id)?;
        let context = || io_error(format!("cannot list the processes of container {id}"));
        // This may hang: reading a command line takes the process's mmap lock, which a page fault on a hung mount can
        // hold forever.
        crate::host_path::run(id, move || list_processes(&running)).await.flatten().map_err(context())
    }

    /// Connects to a port on a running container's loopback interface.
    pub async fn connect(&self, id: &str, port: u16) -> Result<TcpStream> {
        let running = self.main_process(id)?;
        let context = io_error(format!("cannot connect to port {port} of container {id}"));
        dial::connect(&running, port).await.map_err(context)
    }

    /// The root directory of a container, as a base for resolving paths. For a running container, this is the root
    /// that its processes see. For an exited container, it is a read-only view of its files and volumes.
    pub async fn root(&self, id: &str, to_write: bool) -> Result<Root> {
        let context = io_error(format!("cannot open the root of container {id}"));
        let entry = self.entry(id)?;
        match entry.state() {
            State::Running(running) => {
                let open = move || {
                    let root = files::open_directory(Path::new(&format!("/proc/{}/root", running.pid)))?;
                    // Compare start times, because the PID may have been reused by another process.
                    if start_ticks(running.pid) == Some(running.start_ticks) {
                        Ok(root)
                    } else {
                        Err(std::io::Error::new(ErrorKind::NotFound, "the container has exited"))
                    }
                };
                let root = run_blocking(open).await.map_err(context)?;
                Ok(Root::from(root).with_ids(entry.meta.users))
            }
            State::Created | State::Exited(_) if to_write => Err(Error::NotRunning(id.into())),
            State::Created | State::Exited(_) => {
                let directory = entry.directory.clone();
                let open = move || exited_mounts::open_root_with_mounts(&directory);
                let root = crate::host_path::run(id, open).await.flatten().map_err(context)?;
                Ok(Root::from(root).with_stored_ids(entry.meta.users))
            }
        }
    }

    /// The bind mounts of a container, including its volumes.
    pub async fn bind_mounts(&self, id: &str) -> Result<Vec<BindMount>> {
        let context = io_error(format!("cannot read the mounts of container {id}"));
        let directory = self.entry(id)?.directory.clone();
        run_blocking(move || exited_mounts::read_bind_mounts(&directory)).await.map_err(context)
    }

    /// The main process of a running container.
    pub(super) fn main_process(&self, id: &str) -> Result<RunningRecord> {
        match self.running_entry(id)?.state() {
            State::Running(running) => Ok(running),
            State::Created | State::Exited(_) => Err(Error::NotRunning(id.into())),
        }
    }
}

/// The processes in the container's pid namespace.
fn list_processes(running: &RunningRecord) -> std::io::Result<Vec<Process>> {
    let namespace = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/pid"));
    let container_namespace = namespace(running.pid)?;
    let boot_ms = boot_unix_ms();
    let proc_entries = fs::read_dir("/proc")?.flatten();
    let pids = proc_entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let inside = pids.filter(|pid| namespace(*pid).is_ok_and(|other| other == container_namespace));
    let mut processes: Vec<Process> = inside.filter_map(|pid| read_process(pid, boot_ms)).collect();
    if start_ticks(running.pid) != Some(running.start_ticks) {
        // The container's PID has been reused by another process.
        return Err(std::io::Error::new(std::io::ErrorKind::NotFound, "the container has exited"));
    }
    processes.sort_by_key(|process| process.pid);
    Ok(processes)
}

/// Reads one process from `/proc`. Returns `None` if it has exited meanwhile.
fn read_process(pid: i32, boot_ms: u64) -> Option<Process> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Split at the last `)`, because the command name may contain any character. Fields 3 and up of proc(5) follow it.
    let (before, after) = stat.rsplit_once(')')?;
    let name = before.split_once('(')?.1;
    let fields: Vec<&str> = after.split_whitespace().collect();
    let number = |field: usize| fields.get(field - 3)?.parse::<i64>().ok();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let uid =
        status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().next()?.parse().ok())?;
    let cmdline = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let cmdline = &cmdline[..cmdline.len().min(COMMAND_MAX)];
    let command = String::from_utf8_lossy(cmdline).trim_end_matches('\0').replace('\0', " ");
    Some(Process {
        pid,
        ppid: number(4)? as i32,
        uid,
        started_unix_ms: boot_ms + number(22)? as u64 * CLOCK_TICK_NS / 1_000_000,
        cpu_ns: (number(14)? + number(15)?) as u64 * CLOCK_TICK_NS,
        tty: u32::try_from(number(7)?).ok().filter(|device| *device != 0).map(device_minor),
        command: if command.is_empty() { format!("[{name}]") } else { command },
    })
}

/// The minor number of a device number in the kernel's format.
fn device_minor(device: u32) -> u32 {
    device & 0xff | device >> 12 & 0xf_ff00
}

fn boot_unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64);
    let uptime = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    now.saturating_sub(uptime.tv_sec as u64 * 1000 + uptime.tv_nsec as u64 / 1_000_000)
}
