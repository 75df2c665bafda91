//! The parent process of a health check, inside the container. PID 1 in most images does not reap orphans, so every
//! killed or orphaned child of a check would remain a zombie and count against the PID limit.

use std::mem;
use std::ptr;
use std::time::{Duration, Instant};

use crate::child::decode_wait_status;

/// How long killed processes get to exit. The shim kills what is left after that.
pub const REAP_TIMEOUT: Duration = Duration::from_millis(500);

/// Forks, and returns in the child, which goes on to execute the command. If the fork fails, for example at the PID
/// limit, returns in the caller instead.
pub fn fork_and_supervise() {
    crate::init::hide_arguments();
    // SAFETY: the calls affect only this single-threaded process; the sets are valid for writing.
    unsafe {
        let mut all_signals: libc::sigset_t = mem::zeroed();
        let mut before: libc::sigset_t = mem::zeroed();
        libc::sigfillset(&raw mut all_signals);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const all_signals, &raw mut before);
        libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1);
        let child_pid = libc::fork();
        if child_pid > 0 {
            // Both parent and child set the process group, so that it exists no matter which runs first.
            libc::setpgid(child_pid, child_pid);
            supervise(child_pid, &all_signals);
        }
        libc::setpgid(0, 0);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut());
    }
}

/// Waits for the child to exit or for SIGTERM, kills and reaps its process group, and exits with the child's status.
fn supervise(child_pid: i32, signals: &libc::sigset_t) -> ! {
    let mut code = None;
    let mut deadline = None;
    // SAFETY: the calls affect only this process and its children, and `status` is valid for writing.
    unsafe {
        libc::prctl(libc::PR_SET_NAME, c"rswarm-reaper".as_ptr());
        // Close all inherited descriptors, or the pipes and the status socket to the shim would never reach EOF.
        libc::syscall(libc::SYS_close_range, 0_u32, u32::MAX, 0);
        let mut has_children = true;
        while has_children && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            let timeout = libc::timespec { tv_sec: 0, tv_nsec: 100_000_000 };
            let signal = libc::sigtimedwait(signals, ptr::null_mut(), &raw const timeout);
            loop {
                let mut status = 0;
                match libc::waitpid(-1, &raw mut status, libc::WNOHANG | libc::__WALL) {
                    pid if pid == child_pid => code = Some(decode_wait_status(status).0),
                    pid if pid > 0 => {}
                    pid => {
                        has_children = pid == 0;
                        break;
                    }
                }
            }
            if has_children && deadline.is_none() && (code.is_some() || signal == libc::SIGTERM) {
                libc::kill(-child_pid, libc::SIGKILL);
                deadline = Some(Instant::now() + REAP_TIMEOUT);
            }
            if has_children && deadline.is_some() {
                kill_children();
            }
        }
        libc::_exit(code.unwrap_or(128 + libc::SIGKILL))
    }
}

/// Kills the adopted orphans, which may have left the child's process group. It must not allocate, because the
/// container's seccomp filter applies.
fn kill_children() {
    let mut list = [0_u8; 4096];
    // SAFETY: the path is a C string literal, and `list` has the given length and outlives the calls.
    let length = unsafe {
        let file = libc::open(c"/proc/thread-self/children".as_ptr(), libc::O_RDONLY);
        let length = libc::read(file, list.as_mut_ptr().cast(), list.len());
        libc::close(file);
        usize::try_from(length).unwrap_or(0)
    };
    // Accept only PIDs that are followed by a space, because the read may have cut off the last one.
    let pids = str::from_utf8(&list[..length]).unwrap_or_default().split_inclusive(' ');
    for pid in pids.filter_map(|number| number.strip_suffix(' ')?.parse::<i32>().ok()).filter(|pid| *pid > 1)
    {
        // SAFETY: signals a child that has not been reaped, so its PID cannot have been reused.
        unsafe { libc::kill(pid, libc::SIGKILL) };
    }
}
