//! Times in the format of RFC 3339, in UTC, between 1970 and 9999.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// Parses a timestamp such as `2026-11-21T01:02:03.123456789Z` into nanoseconds since the epoch.
pub fn parse_nanos(timestamp: &str) -> Option<u64> {
    let time = DateTime::strptime("%Y-%m-%dT%H:%M:%S%.fZ", timestamp).ok()?;
    Offset::UTC.to_timestamp(time).ok()?.as_nanosecond().try_into().ok()
}

/// Formats milliseconds since the epoch as a timestamp that [`parse_nanos`] accepts.
pub fn format_millis(millis: u64) -> String {
    let time = Timestamp::from_nanosecond(i128::from(millis) * 1_000_000).unwrap_or(Timestamp::MAX);
    format!("{time:.9}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        for millis in [0, 951_782_399_999, 951_782_400_000, 1_795_222_923_123, 4_107_542_400_000] {
            assert_eq!(
                parse_nanos(&format_millis(millis)),
                Some(millis * 1_000_000),
                "{}",
                format_millis(millis)
            );
        }
        assert_eq!(format_millis(951_782_400_000), "2000-02-29T00:00:00.000000000Z");
        assert!(format_millis(u64::MAX).starts_with("9999-"));
        assert_eq!(parse_nanos("1970-01-01T00:00:01Z"), Some(1_000_000_000));
        assert_eq!(parse_nanos("1970-01-01T00:00:01.5Z"), Some(1_500_000_000));
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "Z",
            "0001-01-01T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "2026-11-21 01:02:03Z",
            "x-11-21T01:02:03.1Z",
            "2026-11-21T9000000000000000000:02:03Z",
        ] {
            assert_eq!(parse_nanos(text), None, "{text}");
        }
    }
}
