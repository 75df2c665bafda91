//! Human-readable sizes and ages.

pub use rswarm_formats::short::{cpus, duration, long_time, memory, rfc3339, rough, size};
pub use rswarm_formats::short::{parse_bytes, parse_cpus, parse_duration};

/// Parses a time or a duration before `now_ms`, into milliseconds since the Unix epoch. A time without a zone is local.
///
/// # Errors
/// If the text is neither.
pub fn parse_moment(text: &str, now_ms: u64) -> Result<u64, String> {
    use chrono::{DateTime, Local, TimeZone as _};
    rswarm_formats::short::parse_moment_in(text, now_ms, |wall_ms| {
        let wall = i64::try_from(wall_ms)
            .ok()
            .and_then(DateTime::from_timestamp_millis)
            .unwrap_or_default()
            .naive_utc();
        // A local time that a daylight saving transition skips has no offset of its own.
        let offset = Local.offset_from_local_datetime(&wall).earliest();
        offset.unwrap_or_else(|| Local.offset_from_utc_datetime(&wall)).local_minus_utc()
    })
}

use std::time::Duration;

/// A rough age, such as `3 minutes ago`, from two times in milliseconds since the Unix epoch.
pub fn ago(at_ms: u64, now_ms: u64) -> String {
    format!("{} ago", rough(Duration::from_millis(now_ms.saturating_sub(at_ms))))
}

/// Milliseconds since the Unix epoch, by this machine's clock.
pub fn now_ms() -> u64 {
    let since = rswarm_system::wall_clock::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_three_or_four_digits() {
        for (bytes, text) in
            [(0, "0B"), (999, "999B"), (13_256, "13.3kB"), (187_000_000, "187MB"), (1_100_000_000, "1.1GB")]
        {
            assert_eq!(size(bytes), text);
        }
        for (bytes, text) in [(64 << 20, "64MiB"), (1536 << 20, "1.5GiB"), (25_276_502_016, "23.54GiB")] {
            assert_eq!(memory(bytes), text);
        }
    }

    #[test]
    fn ages_are_rounded() {
        for (seconds, text) in [
            (0, "Less than a second"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (200, "3 minutes"),
            (3700, "About an hour"),
            (7200, "2 hours"),
            (3 * 86_400, "3 days"),
            (20 * 86_400, "2 weeks"),
            (100 * 86_400, "3 months"),
            (800 * 86_400, "2 years"),
        ] {
            assert_eq!(rough(Duration::from_secs(seconds)), text);
        }
    }
}
