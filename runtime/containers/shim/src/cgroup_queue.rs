//! A queue of slow cgroup operations: freezing, and setting limits, which can reclaim memory. Forks of the shim run
//! them one at a time, so that the shim itself keeps serving.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use rswarm_shim::cgroup::{Cgroup, Limits};

use crate::sys::{self, ForkResult};

/// The maximum queue length; further operations are rejected.
const QUEUE_LEN_MAX: usize = 32;

/// A change to the container's cgroup.
pub enum CgroupOperation {
    Freeze(bool),
    Limit(Limits),
}

impl CgroupOperation {
    fn apply(&self, cgroup: &Cgroup) -> io::Result<()> {
        match self {
            Self::Freeze(frozen) => cgroup.set_frozen(*frozen),
            Self::Limit(limits) => {
                cgroup.apply_limits(limits)?;
                cgroup.clear_stale_huge_page_limits(limits);
                Ok(())
            }
        }
    }
}

/// The running operation and the client that requested it. The client is `None` once it has disconnected.
struct RunningOperation {
    client: Option<RawFd>,
    completion_fd: OwnedFd,
}

#[derive(Default)]
pub struct CgroupQueue {
    current: Option<RunningOperation>,
    waiting: VecDeque<(RawFd, CgroupOperation)>,
}

impl CgroupQueue {
    pub fn add(&mut self, client: RawFd, task: CgroupOperation) -> io::Result<()> {
        if self.waiting.len() >= QUEUE_LEN_MAX {
            return Err(io::Error::other("too many pending cgroup operations"));
        }
        self.waiting.push_back((client, task));
        Ok(())
    }

    /// The descriptor to poll for the completion of the current operation.
    pub fn completion_fd(&self) -> Option<RawFd> {
        self.current.as_ref().map(|current| current.completion_fd.as_raw_fd())
    }

    /// The result of the operation that has just completed, and the client to reply to.
    pub fn take_result(&mut self) -> Option<(Option<RawFd>, io::Result<()>)> {
        let RunningOperation { client, completion_fd: report } = self.current.take()?;
        let mut buffer = [0_u8; 4096];
        let outcome = match sys::receive_with_fds(report.as_raw_fd(), &mut buffer) {
            Ok((1, _)) if buffer[0] == b'K' => Ok(()),
            Ok((0, _)) => Err(io::Error::other("the process that ran the cgroup operation was killed")),
            Ok((length, _)) => {
                Err(io::Error::other(String::from_utf8_lossy(&buffer[1..length]).into_owned()))
            }
            Err(error) => Err(error),
        };
        Some((client, outcome))
    }

    /// Starts the next operation. If that fails, returns its client and the error.
    pub fn start_next(&mut self, cgroup: &Cgroup) -> Option<(RawFd, io::Error)> {
        if self.current.is_some() {
            return None;
        }
        let (client, task) = self.waiting.pop_front()?;
        match spawn_operation(&task, cgroup) {
            Ok(report) => {
                self.current = Some(RunningOperation { client: Some(client), completion_fd: report })
            }
            Err(error) => return Some((client, error)),
        }
        None
    }

    /// Forgets a client that has disconnected. Its queued operations are dropped.
    pub fn remove_client(&mut self, client: RawFd) {
        self.waiting.retain(|(other, _)| *other != client);
        if let Some(current) = &mut self.current {
            current.client = current.client.filter(|other| *other != client);
        }
    }
}

fn spawn_operation(task: &CgroupOperation, cgroup: &Cgroup) -> io::Result<OwnedFd> {
    let failed = |failure: sys::StartFailure| io::Error::other(failure.message);
    let (report, child_report) = sys::seqpacket_pair().map_err(failed)?;
    match sys::clone_process(0, None).map_err(failed)? {
        ForkResult::Child => {
            sys::tie_to_parent_and_close_all_but(&[child_report.as_raw_fd()]);
            let message = match task.apply(cgroup) {
                Ok(()) => b"K".to_vec(),
                Err(error) => [b"E", error.to_string().as_bytes()].concat(),
            };
            let _ = sys::send_with_fds(child_report.as_raw_fd(), &message, &[]);
            // SAFETY: exits without running the shim's exit handlers or destructors.
            unsafe { libc::_exit(0) }
        }
        // No need to wait here: the shim reaps this fork along with its other children.
        ForkResult::Parent(_) => Ok(report),
    }
}
