//! A small init, PID 1 of containers with `--init`. It forwards signals to the main process, which is its child, reaps
//! orphans, and exits with the main process's status. It runs with the same user, capabilities and seccomp filters.

use std::mem;
use std::ptr;

use crate::sys::{Result, check};

/// Forks. Returns only in the child, which becomes the main process; the parent stays PID 1.
pub fn fork_and_supervise() -> Result<()> {
    hide_arguments();
    // SAFETY: the calls affect only this single-threaded process; the sets and the status are valid for writing.
    unsafe {
        let mut all_signals: libc::sigset_t = mem::zeroed();
        let mut before: libc::sigset_t = mem::zeroed();
        libc::sigfillset(&raw mut all_signals);
        // Block all signals before forking, so that none sent to PID 1 is lost.
        check(libc::sigprocmask(libc::SIG_SETMASK, &raw const all_signals, &raw mut before), "sigprocmask")?;
        match check(libc::fork(), "fork from the init")? as i32 {
            0 => {
                // Become the foreground process group, so that terminal signals such as Ctrl-C go to the main process
                // instead of init.
                libc::setpgid(0, 0);
                if libc::isatty(0) == 1 {
                    libc::tcsetpgrp(0, libc::getpid());
                }
                libc::sigprocmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut());
                Ok(())
            }
            child_pid => supervise_child(child_pid, &all_signals),
        }
    }
}

/// Forwards signals and reaps children until the main process has exited.
fn supervise_child(child_pid: i32, signals: &libc::sigset_t) -> ! {
    // SAFETY: the calls affect only this process and its children, and the name and `signals` outlive them.
    unsafe {
        libc::prctl(libc::PR_SET_NAME, c"rswarm-init".as_ptr());
        // Close all inherited descriptors, or the pipes and the status socket to the shim would never reach EOF.
        libc::syscall(libc::SYS_close_range, 0_u32, u32::MAX, 0);
        loop {
            let signal = libc::sigwaitinfo(signals, ptr::null_mut());
            if signal == libc::SIGCHLD {
                reap_children(child_pid);
            } else if signal > 0 {
                libc::kill(child_pid, signal);
            }
        }
    }
}

/// Hides the shim's arguments from the container's process list, because they contain host paths.
pub fn hide_arguments() {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // See proc(5): field 3 follows the parenthesized name; fields 48 and 49 are `arg_start` and `arg_end`.
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(48 - 3);
    let mut address = || fields.next().and_then(|field| field.parse::<usize>().ok()).filter(|at| *at > 0);
    let (Some(start), Some(end)) = (address(), address()) else { return };
    let name = c"rswarm-init".to_bytes_with_nul();
    for (at, byte) in (start..end).zip(name.iter().chain(std::iter::repeat(&0))) {
        // SAFETY: `at` points into the argument area of this process's stack, which is writable and no longer read.
        unsafe { ptr::with_exposed_provenance_mut::<u8>(at).write_volatile(*byte) };
    }
}

/// Reaps all exited children. If the main process is among them, init exits, which stops the container.
fn reap_children(child_pid: i32) {
    loop {
        let mut status = 0;
        // SAFETY: the status is valid for writing.
        let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG | libc::__WALL) };
        if pid <= 0 {
            return;
        }
        if pid == child_pid {
            let code = if libc::WIFSIGNALED(status) {
                128 + libc::WTERMSIG(status)
            } else {
                libc::WEXITSTATUS(status)
            };
            // SAFETY: exits without running the shim's exit handlers or destructors.
            unsafe { libc::_exit(code) }
        }
    }
}
