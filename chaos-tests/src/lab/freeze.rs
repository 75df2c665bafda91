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
    let Some(node_namespace) = namespace(init.pid).filter(|_| init.is_alive()) else { return Vec::new() };
    let processes: BTreeMap<i32, Process> = process::all().map(|process| (process.pid, process)).collect();
    let parents: BTreeMap<i32, i32> =
        processes.keys().filter_map(|pid| Some((*pid, process::parent(*pid)?))).collect();
    let mut member_pids: BTreeSet<i32> =
        processes.keys().copied().filter(|pid| namespace(*pid).as_ref() == Some(&node_namespace)).collect();
    loop {
        let children: Vec<i32> = parents
            .iter()
            .filter(|(pid, parent)| member_pids.contains(parent) && !member_pids.contains(pid))
            .map(|(pid, _)| *pid)
            .collect();
        if children.is_empty() {
            break;
        }
        member_pids.extend(children);
    }
    member_pids.into_iter().filter_map(|pid| processes.get(&pid).copied()).collect()
}

/// Stops all processes of a node, and returns once none runs any more.
pub(super) fn stop(init: Process) -> Result<()> {
    let deadline = Instant::now() + OPERATION_TIMEOUT;
    loop {
        let running: Vec<Process> =
            members(init).into_iter().filter(|process| process.is_alive() && !is_stopped(*process)).collect();
        if running.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("{} processes of the node did not stop within {OPERATION_TIMEOUT:?}", running.len());
        }
        for process in running {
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
