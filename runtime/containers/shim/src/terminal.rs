//! Allocates a pseudoterminal in the container's mount namespace.

use std::fs::File;
use std::mem;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use rswarm_shim::protocol::WindowSize;

use crate::sys::{self, RESOLVE_IN_ROOT, RESOLVE_NO_SYMLINKS, Result, StartFailure, check};

/// Opens a pseudoterminal and makes it the controlling terminal of this session, which must not have one yet.
/// Returns the master and the slave.
pub fn open(size: WindowSize) -> Result<(OwnedFd, OwnedFd)> {
    const PTMX_PATH: &str = "/dev/pts/ptmx";
    const DEVPTS_MAGIC: i64 = 0x1cd1;
    let failed = |error| StartFailure::from_io(format_args!("open {PTMX_PATH}"), &error);
    let root = File::open(Path::new("/")).map_err(failed)?;
    let flags = libc::O_RDWR | libc::O_NOCTTY;
    let resolve = RESOLVE_IN_ROOT | RESOLVE_NO_SYMLINKS;
    let master = sys::open_beneath(root.as_fd(), PTMX_PATH, flags, resolve).map_err(failed)?;
    // SAFETY: all-zero `stat` and `statfs` buffers are valid; every pointer outlives its call; nothing else owns the
    // descriptor that `TIOCGPTPEER` returns; the calls affect only this process.
    unsafe {
        let mut status: libc::stat = mem::zeroed();
        let mut system: libc::statfs = mem::zeroed();
        check(libc::fstat(master.as_raw_fd(), &raw mut status), "fstat")?;
        check(libc::fstatfs(master.as_raw_fd(), &raw mut system), "fstatfs")?;
        if status.st_rdev != libc::makedev(5, 2) || system.f_type != DEVPTS_MAGIC {
            return Err(StartFailure::setup_error(format!("{PTMX_PATH} is not a devpts multiplexer")));
        }
        let locked: libc::c_int = 0;
        check(libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &raw const locked), "unlock the terminal")?;
        // Open the slave through the master, not by path, because the container controls where the path leads.
        let slave = libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags | libc::O_CLOEXEC);
        let slave = OwnedFd::from_raw_fd(check(slave, "open the terminal")? as i32);
        let window = libc::winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
        check(libc::ioctl(master.as_raw_fd(), libc::TIOCSWINSZ, &raw const window), "resize the terminal")?;
        check(libc::ioctl(slave.as_raw_fd(), libc::TIOCSCTTY, 0), "set the controlling terminal")?;
        Ok((master, slave))
    }
}
