//! The end of a child process.

use std::ptr;

use crate::sys::{self, Child};

/// The exit code for a wait status, and the signal that killed the process, if any.
pub fn decode_wait_status(status: i32) -> (i32, Option<i32>) {
    if libc::WIFSIGNALED(status) {
        let signal = libc::WTERMSIG(status);
        (128 + signal, Some(signal))
    } else {
        (libc::WEXITSTATUS(status), None)
    }
}

pub fn kill_and_reap(child: &Child) {
    let _ = sys::pidfd_signal(&child.pidfd, libc::SIGKILL);
    // SAFETY: waits for our own child; the status pointer may be null.
    unsafe { libc::waitpid(child.pid, ptr::null_mut(), 0) };
}
