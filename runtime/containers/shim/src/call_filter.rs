//! Seccomp filters for rswarm's own processes.

use std::io;

/// Installs a seccomp filter for the whole process, or only for this thread and the threads that it starts. In both
/// cases `no_new_privs` must be set.
pub fn load(filter: &[libc::sock_filter], all_threads: bool) -> io::Result<()> {
    let len = u16::try_from(filter.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog { len, filter: filter.as_ptr().cast_mut() };
    let flags = if all_threads { libc::SECCOMP_FILTER_FLAG_TSYNC } else { 0 };
    // SAFETY: the kernel copies the program during the call and does not write to it.
    let result =
        unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    match result {
        0 => Ok(()),
        thread if thread > 0 => {
            Err(io::Error::other(format!("thread {thread} has a different seccomp filter")))
        }
        _ => Err(io::Error::last_os_error()),
    }
}
