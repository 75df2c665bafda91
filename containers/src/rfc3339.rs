//! Times in the format of RFC 3339, in UTC, between 1970 and 9999.

use rswarm_control::calendar::{date, days};

const DAY: u64 = 86_400;

/// Parses a timestamp such as `2026-11-21T01:02:03.123456789Z` into nanoseconds since the epoch.
pub fn nanos(stamp: &str) -> Option<u64> {
    let (date, time) = stamp.strip_suffix('Z')?.split_once('T')?;
    let mut date = date.splitn(3, '-').map(|part| part.parse::<u64>().ok());
    let (year, month, day) = (date.next()??, date.next()??, date.next()??);
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let mut time = time.splitn(3, ':').map(|part| part.parse::<u64>().ok());
    let (hour, minute, second) = (time.next()??, time.next()??, time.next()??);
    let fraction: u64 = format!("{fraction:0<9}").get(..9)?.parse().ok()?;
    let is_date = (1970..10_000).contains(&year) && (1..=12).contains(&month) && (1..=31).contains(&day);
    if !is_date || hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    let seconds = days(year, month, day) * DAY + hour * 3600 + minute * 60 + second;
    seconds.checked_mul(1_000_000_000)?.checked_add(fraction)
}

/// The inverse of [`nanos`], from milliseconds.
pub fn stamp(millis: u64) -> String {
    let seconds = (millis / 1000).min(253_402_300_799);
    let ((year, month, day), of_day) = (date(seconds / DAY), seconds % DAY);
    let (hour, minute, second) = (of_day / 3600, of_day / 60 % 60, of_day % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}000000Z", millis % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_and_numbers_are_the_same_moments() {
        for millis in [0, 951_782_399_999, 951_782_400_000, 1_795_222_923_123, 4_107_542_400_000] {
            assert_eq!(nanos(&stamp(millis)), Some(millis * 1_000_000), "{}", stamp(millis));
        }
        assert_eq!(stamp(951_782_400_000), "2000-02-29T00:00:00.000000000Z");
    }

    #[test]
    fn rubbish_is_no_moment() {
        for text in [
            "",
            "Z",
            "2026-13-01T00:00:00Z",
            "2026-11-21 01:02:03Z",
            "x-11-21T01:02:03.1Z",
            "2026-11-21T9000000000000000000:02:03Z",
        ] {
            assert_eq!(nanos(text), None, "{text}");
        }
    }
}
