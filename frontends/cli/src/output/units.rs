//! Human-readable sizes and ages.

pub use rswarm_formats::short::{
    format_cpus, format_duration, format_go_time, format_memory, format_rfc3339, humanize_duration, size,
};
pub use rswarm_formats::short::{parse_bytes, parse_cpus, parse_duration};
pub use rswarm_system::wall_clock::now_ms;

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use rswarm_control::model::Schedule;
use rswarm_control::time::WallTime;
use rswarm_formats::docker::schedules::timezone;
use std::time::Duration;

/// Parses a time or a duration before `now_ms`, into milliseconds since the Unix epoch. A time without a zone is local.
///
/// # Errors
/// If the text is neither.
pub fn parse_time_ms(text: &str, now_ms: u64) -> Result<u64, String> {
    rswarm_formats::short::parse_time_ms_in(text, now_ms, |wall_ms| {
        utc_offset_seconds(&TimeZone::system(), wall_ms)
    })
}

/// The zone's UTC offset at a local time. `wall_ms` is that local time, encoded as if it were UTC.
fn utc_offset_seconds(zone: &TimeZone, wall_ms: u64) -> i32 {
    let wall = Timestamp::from_nanosecond(i128::from(wall_ms) * 1_000_000).unwrap_or(Timestamp::MAX);
    match zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(wall)).offset() {
        AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Fold { before: offset, .. } => offset,
        // A daylight saving transition skips this local time, so use the offset in effect at the same time in UTC.
        AmbiguousOffset::Gap { .. } => zone.to_offset(wall),
    }
    .seconds()
}

/// A rough age, such as `3 minutes ago`, from two times in milliseconds since the Unix epoch.
pub fn format_time_ago(at_ms: u64, now_ms: u64) -> String {
    format!("{} ago", humanize_duration(Duration::from_millis(now_ms.saturating_sub(at_ms))))
}

/// A rough age in lowercase, for use within a sentence, such as `about an hour ago`.
pub fn format_age(at: WallTime, now_ms: u64) -> String {
    format_time_ago(at.0, now_ms).to_lowercase()
}

/// A schedule with its zone, such as `30 2 * * * (Europe/Berlin)`.
pub fn format_schedule(schedule: &Schedule) -> String {
    match schedule.expressions.as_slice() {
        [] => "only on request".into(),
        all => format!("{} ({})", all.join("; "), timezone(schedule)),
    }
}

/// A time in the zone of a schedule, such as `Sat 2027-03-27 02:30:00 CET`.
pub fn format_scheduled(schedule: &Schedule, at: WallTime) -> String {
    rswarm_control::schedule::format_in_zone(schedule, at, "%a %Y-%m-%d %H:%M:%S %Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_times_follow_daylight_saving_time() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a zone");
        for (text, hours) in
            [("2026-01-01", 1), ("2026-07-01", 2), ("2026-03-29T02:30", 2), ("2026-10-25T02:30", 2)]
        {
            let wall_ms = rswarm_formats::short::parse_time_ms(text, 0).expect("a time");
            assert_eq!(utc_offset_seconds(&berlin, wall_ms), hours * 3600, "{text}");
        }
    }

    #[test]
    fn sizes_have_three_or_four_digits() {
        for (bytes, text) in
            [(0, "0B"), (999, "999B"), (13_256, "13.3kB"), (187_000_000, "187MB"), (1_100_000_000, "1.1GB")]
        {
            assert_eq!(size(bytes), text);
        }
        for (bytes, text) in [(64 << 20, "64MiB"), (1536 << 20, "1.5GiB"), (25_276_502_016, "23.54GiB")] {
            assert_eq!(format_memory(bytes), text);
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
            assert_eq!(humanize_duration(Duration::from_secs(seconds)), text);
        }
    }
}
