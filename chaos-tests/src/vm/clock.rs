//! Steps a VM's clock, for clock skew tests.

use anyhow::{Result, ensure};
use nix::libc;

/// Moves this machine's clock by so many seconds, and tells the kernel whether it is right now, as the programs do that
/// ask a time server.
pub fn step(by_secs: i64, is_right: bool) -> Result<()> {
    // SAFETY: the structure consists of numbers.
    let mut clock: libc::timex = unsafe { std::mem::zeroed() };
    // Without the estimates of its error, which are zero, the kernel would soon distrust the clock again.
    clock.modes = libc::ADJ_SETOFFSET | libc::ADJ_STATUS | libc::ADJ_MAXERROR | libc::ADJ_ESTERROR;
    clock.time.tv_sec = by_secs;
    clock.status = if is_right { 0 } else { libc::STA_UNSYNC };
    // SAFETY: the kernel reads and writes this structure only.
    let state = unsafe { libc::adjtimex(&raw mut clock) };
    let error = std::io::Error::last_os_error();
    ensure!(state >= 0, "cannot set the clock: {error}");
    Ok(())
}
