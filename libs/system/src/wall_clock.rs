//! This node's wall clock: the system clock, plus an offset from a file if the node belongs to a lab (a local test
//! cluster).
//!
//! The nodes of a lab share one machine's clock. `RSWARM_LAB_CLOCK` names a file with an offset in milliseconds, which
//! is read on every call, so that the clock can jump while the daemon runs. This adds no risk: a user who can set a
//! daemon's environment controls the daemon anyway.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;

/// The environment variable that names the clock offset file.
const CLOCK_VARIABLE: &str = "RSWARM_LAB_CLOCK";

/// The time of this node's clock.
pub fn now() -> SystemTime {
    static FILE: OnceLock<Option<File>> = OnceLock::new();
    let file = FILE.get_or_init(|| File::open(std::env::var_os(CLOCK_VARIABLE)?).ok());
    add_millis(SystemTime::now(), file.as_ref().and_then(offset_ms).unwrap_or(0))
}

/// [`now`] in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Whether the kernel reports the clock as synchronized with a time server. Always `false` on a lab node that uses a
/// clock offset file.
#[cfg(target_os = "linux")]
pub fn is_synchronized() -> bool {
    use nix::libc;
    if std::env::var_os(CLOCK_VARIABLE).is_some() {
        return false;
    }
    // SAFETY: `timex` contains only integers, so all-zero is a valid value.
    let mut clock: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `clock` is a valid `timex` for the kernel to fill in. Its `modes` is zero, so the call does not adjust
    // the clock.
    let state = unsafe { libc::adjtimex(&raw mut clock) };
    state >= 0 && clock.status & libc::STA_UNSYNC == 0
}

/// The clock's offset; none if the file holds no number.
fn offset_ms(file: &File) -> Option<i64> {
    let mut bytes = [0; 24];
    let length = file.read_at(&mut bytes, 0).ok()?;
    str::from_utf8(&bytes[..length]).ok()?.trim().parse().ok()
}

fn add_millis(time: SystemTime, ms: i64) -> SystemTime {
    let offset = Duration::from_millis(ms.unsigned_abs());
    let result = if ms < 0 { time.checked_sub(offset) } else { time.checked_add(offset) };
    result.filter(|result| *result >= UNIX_EPOCH).unwrap_or(time)
}

/// This node's wall clock, as the time source for TLS certificate validation.
#[derive(Debug)]
pub struct WallClock;

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        now().duration_since(UNIX_EPOCH).ok().map(UnixTime::since_unix_epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_has_the_offset_of_the_file_or_none() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let offset_for = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            offset_ms(&File::open(file.path()).unwrap())
        };
        assert_eq!(offset_for("-2700000             \n"), Some(-2_700_000));
        assert_eq!(offset_for("60000"), Some(60_000));
        for nonsense in ["", "an hour", "99999999999999999999999"] {
            assert_eq!(offset_for(nonsense), None, "{nonsense}");
        }
        let time = UNIX_EPOCH + Duration::from_secs(100);
        assert_eq!(add_millis(time, -1_000), UNIX_EPOCH + Duration::from_secs(99));
        assert_eq!(add_millis(time, i64::MIN), time, "there is no time before the epoch");
    }
}
