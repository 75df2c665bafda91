//! Steps a VM's clock, for clock skew tests.

use anyhow::{Result, ensure};
use nix::libc;

/// Steps this machine's clock by `by_secs`, and tells the kernel whether it is synchronized, as an NTP client does.
pub fn step(by_secs: i64, is_synchronized: bool) -> Result<()> {
    // SAFETY: the structure contains only integers.
    let mut clock: libc::timex = unsafe { std::mem::zeroed() };
    // Unless the error estimates are reset to zero, the kernel would soon mark the clock unsynchronized again.
    clock.modes = libc::ADJ_SETOFFSET | libc::ADJ_STATUS | libc::ADJ_MAXERROR | libc::ADJ_ESTERROR;
    clock.time.tv_sec = by_secs;
    clock.status = if is_synchronized { 0 } else { libc::STA_UNSYNC };
    // SAFETY: the kernel reads and writes this structure only.
    let state = unsafe { libc::adjtimex(&raw mut clock) };
    let error = std::io::Error::last_os_error();
    ensure!(state >= 0, "cannot set the clock: {error}");
    Ok(())
}
