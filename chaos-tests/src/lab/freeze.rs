//! Freezes a node without a cgroup freezer, by sending SIGSTOP to its processes until none is running.
//!
//! A node's processes are those of its pid namespace and all their descendants, because containers have pid
//! namespaces of their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use super::{
    OPERATION_TIMEOUT,
    process::{self, Process},
};

/// The interval between checks of the process states.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The processes of the node whose init process is `init`, including `init`.
pub(super) fn members(init: Process) -> Vec<Process> {
    let namespace = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let Some(own) = namespace(init.pid).filter(|_| init.is_alive()) else { return Vec::new() };
    let all: BTreeMap<i32, Process> = process::all().map(|process| (process.pid, process)).collect();
    let parents: BTreeMap<i32, i32> =
        all.keys().filter_map(|pid| Some((*pid, process::parent(*pid)?))).collect();
    let mut inside: BTreeSet<i32> =
        all.keys().copied().filter(|pid| namespace(*pid).as_ref() == Some(&own)).collect();
    loop {
        let more: Vec<i32> = parents
            .iter()
            .filter(|(pid, parent)| inside.contains(parent) && !inside.contains(pid))
            .map(|(pid, _)| *pid)
            .collect();
        if more.is_empty() {
            break;
        }
        inside.extend(more);
    }
    inside.into_iter().filter_map(|pid| all.get(&pid).copied()).collect()
}

/// Stops all processes of a node, and returns once none runs any more.
pub(super) fn stop(init: Process) -> Result<()> {
    let end = Instant::now() + OPERATION_TIMEOUT;
    loop {
        let moving: Vec<Process> =
            members(init).into_iter().filter(|process| process.is_alive() && !is_stopped(*process)).collect();
        if moving.is_empty() {
            return Ok(());
        }
        if Instant::now() > end {
            bail!("{} processes of the node did not stop within {OPERATION_TIMEOUT:?}", moving.len());
        }
        for process in moving {
            process.signal(Signal::STOP).context("cannot stop a process")?;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Resumes all processes of a node.
pub(super) fn resume_processes(init: Process) -> Result<()> {
    // Resume the init process last: while it is stopped, the node is considered paused.
    for process in members(init).into_iter().rev() {
        process.signal(Signal::CONT).context("cannot resume a process")?;
    }
    Ok(())
}

pub(super) fn is_stopped(process: Process) -> bool {
    process::state(process.pid) == Some('T')
}
