//! A guard process that kills an external runtime's container when the shim exits. `PR_SET_PDEATHSIG` cannot do this,
//! because the shim is not the container's parent.

use std::os::fd::{AsRawFd, OwnedFd};

use rswarm_shim::cgroup::Cgroup;

use crate::child::kill_and_reap;
use crate::sys::{self, Child, ForkResult, Result};

/// Kills the container when the shim exits, unless the guard is dropped first.
pub struct KillGuard {
    child: Child,
    /// A descriptor that closes when the shim exits for any reason, which triggers the guard.
    _liveness_pipe: OwnedFd,
}

impl KillGuard {
    /// Starts the guard process for a container. It inherits the shim's stdin, which is the lock file, so the lock
    /// stays held until the container is dead.
    pub fn spawn(container: &Child, cgroup: Option<&Cgroup>) -> Result<Self> {
        let (read_end, write_end) = sys::pipe()?;
        match sys::clone_process(0, None)? {
            ForkResult::Child => {
                sys::close_all_but(&[0, read_end.as_raw_fd(), container.pidfd.as_raw_fd()]);
                let mut byte = [0_u8; 1];
                // SAFETY: the name outlives the call; the buffer holds the one requested byte, which is never sent.
                unsafe {
                    libc::prctl(libc::PR_SET_NAME, c"rswarm-guard".as_ptr());
                    while libc::read(read_end.as_raw_fd(), byte.as_mut_ptr().cast(), 1) < 0 {}
                }
                let _ = sys::pidfd_signal(&container.pidfd, libc::SIGKILL);
                if let Some(cgroup) = cgroup {
                    cgroup.kill();
                }
                // SAFETY: exits without running the shim's exit handlers or destructors.
                unsafe { libc::_exit(0) }
            }
            ForkResult::Parent(child) => Ok(Self { child, _liveness_pipe: write_end }),
        }
    }
}

impl Drop for KillGuard {
    fn drop(&mut self) {
        kill_and_reap(&self.child);
    }
}
