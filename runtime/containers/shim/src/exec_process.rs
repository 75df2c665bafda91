//! Starts an exec process in a running container. A forked child of the shim enters the container and starts the
//! process, so that a slow start blocks neither the shim nor other clients.

use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

use rswarm_shim::cgroup::Cgroup;

use crate::process::{self, ProcessLaunch};
use crate::sys::{self, Child, ForkResult, Result, StartFailure, check};

/// An exec process that is being started.
pub struct PendingExec {
    status_fd: OwnedFd,
    /// The intermediate process that enters the container; it exits once it has started the exec process.
    intermediate_pidfd: OwnedFd,
    child: Option<Child>,
    pty_master: Option<OwnedFd>,
    failure: Option<StartFailure>,
}

/// A running exec process, and the master side of its terminal if it has one.
pub struct ExecProcess {
    pub child: Child,
    pub pty_master: Option<OwnedFd>,
}

impl PendingExec {
    /// Starts a process in the container whose main process is `target`, and places it in all of `cgroups`.
    pub fn spawn(target: &OwnedFd, cgroups: &[&Cgroup], program: &ProcessLaunch<'_>) -> Result<Self> {
        let (reports, child_reports) = sys::seqpacket_pair()?;
        sys::set_nonblocking(&reports)
            .map_err(|error| StartFailure::from_io("set non-blocking mode", &error))?;
        let innermost = cgroups.iter().rev().find_map(|cgroup| cgroup.open_unified());
        match sys::clone_process(0, innermost.as_ref().map(AsFd::as_fd))? {
            ForkResult::Child => {
                // Close the shim's end of the socket pair, or this child would not notice if the shim died.
                drop(reports);
                let cloned = innermost.is_some();
                process::report_and_exit(&child_reports, || {
                    let enter_cgroup = |cgroup: &&Cgroup| cgroup.add_current_process(cloned);
                    let cgroup_result =
                        exit_with_shim().map(|()| cgroups.iter().try_for_each(enter_cgroup))?;
                    cgroup_result.map_err(|error| StartFailure::setup_error(error.to_string()))?;
                    enter_container(target, program, &child_reports)
                })
            }
            ForkResult::Parent(middle) => Ok(Self {
                status_fd: reports,
                intermediate_pidfd: middle.pidfd,
                child: None,
                pty_master: None,
                failure: None,
            }),
        }
    }

    /// The descriptor to poll before calling [`PendingExec::receive`].
    pub fn status_fd(&self) -> RawFd {
        self.status_fd.as_raw_fd()
    }

    /// Reads the pending messages. Returns `None` while the process has neither started nor failed.
    pub fn receive(&mut self) -> Option<Result<ExecProcess>> {
        let mut buffer = [0_u8; 4096];
        loop {
            match sys::receive_with_fds(self.status_fd.as_raw_fd(), &mut buffer) {
                Ok((0, _)) => break,
                Ok((5, mut fds)) if buffer[0] == b'P' => {
                    let pid = i32::from_le_bytes([buffer[1], buffer[2], buffer[3], buffer[4]]);
                    self.child = fds.pop().map(|pidfd| Child { pid, pidfd });
                }
                Ok((1, mut fds)) if buffer[0] == b'T' => self.pty_master = fds.pop(),
                Ok((length, _)) => self.failure = Some(process::decode_failure(&buffer[..length])),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return None,
                Err(error) => {
                    self.failure = Some(StartFailure::from_io("read from the child process", &error));
                    break;
                }
            }
        }
        Some(match (self.child.take(), self.failure.take()) {
            (Some(child), None) => Ok(ExecProcess { child, pty_master: self.pty_master.take() }),
            (child, failed) => {
                self.child = child;
                self.abort();
                Err(failed.unwrap_or_else(|| {
                    StartFailure::setup_error("the child process exited without reporting a status")
                }))
            }
        })
    }

    /// Aborts a pending start by killing its processes. The shim reaps them like any other child.
    pub fn abort(&self) {
        for pidfd in
            [&self.intermediate_pidfd].into_iter().chain(self.child.as_ref().map(|child| &child.pidfd))
        {
            let _ = sys::pidfd_signal(pidfd, libc::SIGKILL);
        }
    }
}

fn enter_container(target: &OwnedFd, program: &ProcessLaunch<'_>, reports: &OwnedFd) -> Result<()> {
    let mut namespaces = libc::CLONE_NEWNS | libc::CLONE_NEWPID | libc::CLONE_NEWUTS;
    namespaces |= libc::CLONE_NEWIPC | libc::CLONE_NEWNET | libc::CLONE_NEWCGROUP;
    // SAFETY: `target` is an open pidfd, and the calls affect only this single-threaded process.
    unsafe {
        check(libc::prctl(libc::PR_SET_DUMPABLE, 0), "PR_SET_DUMPABLE")?;
        check(libc::setns(target.as_raw_fd(), namespaces), "enter the container")?;
    }
    // Fork again, because `setns` moves only future children into the PID namespace, not the caller.
    match sys::clone_process(libc::CLONE_PARENT, None)? {
        ForkResult::Child => process::report_and_exit(reports, || {
            exit_with_shim()?;
            // SAFETY: `setsid` takes no arguments and affects only this process.
            check(unsafe { libc::setsid() }, "setsid")?;
            match program.tty_size {
                None => process::exec_program(program),
                Some(size) => process::exec_on_terminal(program, size, reports),
            }
        }),
        ForkResult::Parent(child) => {
            let mut message = vec![b'P'];
            message.extend_from_slice(&child.pid.to_le_bytes());
            sys::send_with_fds(reports.as_raw_fd(), &message, &[child.pidfd.as_raw_fd()])
                .map_err(|error| StartFailure::from_io("send the exec process's PID to the shim", &error))?;
            // SAFETY: exits without running the shim's exit handlers or destructors.
            unsafe { libc::_exit(0) }
        }
    }
}

/// Makes the kernel kill this process when the shim exits. Otherwise a hung process would keep holding the shim's lock.
fn exit_with_shim() -> Result<()> {
    // SAFETY: the call takes only integers and affects only this process.
    check(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) }, "PR_SET_PDEATHSIG").map(drop)
}
