//! Process handles that are safe against PID reuse: a PID together with its start time. Every operation uses a
//! pidfd that was opened before the start time was verified.

use std::{
    fs, io,
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};
use serde::{Deserialize, Serialize};

/// A process of this machine, as seen from the namespace the lab is driven from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: i32,
    /// When it started, in clock ticks since boot: the 22nd field of `/proc/PID/stat`.
    pub started: u64,
}

impl Process {
    /// The process that currently has this PID, or `None` if there is none.
    pub fn find(pid: i32) -> Option<Self> {
        Some(Self { pid, started: stat(pid)?.started })
    }

    /// A pidfd for this exact process, or `None` if it has exited.
    pub fn open(self) -> Option<OwnedFd> {
        let fd = pidfd_open(Pid::from_raw(self.pid)?, PidfdFlags::empty()).ok()?;
        // The PID may have been reused before the pidfd was opened, so compare the start time afterward.
        let stat = stat(self.pid)?;
        (stat.started == self.started && !matches!(stat.state, 'Z' | 'X')).then_some(fd)
    }

    /// Whether it is running. A zombie is not.
    pub fn is_alive(self) -> bool {
        self.open().is_some()
    }

    /// Sends `signal`; nothing happens if the process is gone.
    pub fn signal(self, signal: Signal) -> io::Result<()> {
        match self.open().map(|fd| pidfd_send_signal(fd, signal)) {
            None | Some(Ok(()) | Err(rustix::io::Errno::SRCH)) => Ok(()),
            Some(Err(error)) => Err(error.into()),
        }
    }

    /// Waits up to `timeout` for it to exit. Returns whether it did.
    pub fn wait(self, timeout: Duration) -> io::Result<bool> {
        match self.open() {
            None => Ok(true),
            Some(fd) => wait_readable(&fd, timeout),
        }
    }
}

/// Waits until `fd` can be read, or `timeout` has passed.
pub(super) fn wait_readable(fd: &OwnedFd, timeout: Duration) -> io::Result<bool> {
    let deadline = Instant::now() + timeout;
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let remaining =
            Timespec { tv_sec: remaining.as_secs() as i64, tv_nsec: remaining.subsec_nanos().into() };
        match poll(&mut [PollFd::new(fd, PollFlags::IN)], Some(&remaining)) {
            Ok(ready) => return Ok(ready > 0),
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// All processes whose command line begins with a program and then exactly `args`.
pub(super) fn find_by_arguments(args: &[&[u8]]) -> Vec<Process> {
    all()
        .filter(|process| {
            let line = fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
            let mut arguments = line.split(|byte| *byte == 0).skip(1);
            args.iter().all(|arg| arguments.next() == Some(arg))
        })
        .collect()
}

/// All processes that can be seen from here.
pub(super) fn all() -> impl Iterator<Item = Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Process::find(entry.file_name().to_str()?.parse().ok()?))
}

/// The PID of the process's current parent, in this PID namespace.
pub(super) fn parent(pid: i32) -> Option<i32> {
    Some(stat(pid)?.parent)
}

/// The letter of its state: `R`, `S`, `T`, and so on.
pub(super) fn state(pid: i32) -> Option<char> {
    Some(stat(pid)?.state)
}

struct Stat {
    state: char,
    parent: i32,
    started: u64,
}

fn stat(pid: i32) -> Option<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command's name is in parentheses and may contain any character, parentheses too.
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    let started = fields.nth(17)?.parse().ok()?;
    Some(Stat { state, parent, started })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_pid_is_another_process() {
        let me = Process::find(std::process::id() as i32).unwrap();
        assert!(me.is_alive());
        assert!(!Process { started: me.started + 1, ..me }.is_alive());
    }

    #[test]
    fn wait_returns_when_the_process_exits() {
        let mut child = std::process::Command::new("/proc/self/exe").arg("--list").spawn().unwrap();
        let process = Process::find(child.id() as i32).unwrap();
        process.signal(Signal::KILL).unwrap();
        assert!(process.wait(Duration::from_secs(10)).unwrap());
        child.wait().unwrap();
        assert!(!process.is_alive());
    }
}
