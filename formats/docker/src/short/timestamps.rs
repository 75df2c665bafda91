//! Parses and formats timestamps.

use super::amounts::{parse_duration, parse_fixed_point};
use jiff::Timestamp;
use jiff::civil::{Date, date};

/// A time such as `2026-11-20T23:07:07.564Z`, from nanoseconds since the Unix epoch.
pub fn format_rfc3339(nanos: u64) -> String {
    // The conversion cannot fail: `u64` nanoseconds reach only the year 2554, which `Timestamp` supports.
    Timestamp::from_nanosecond(nanos.into()).unwrap_or(Timestamp::MAX).to_string()
}

/// A time such as `2026-11-20 23:07:07.564 +0000 UTC`, from nanoseconds since the Unix epoch.
pub fn format_go_time(nanos: u64) -> String {
    format_rfc3339(nanos).replace('T', " ").replace('Z', " +0000 UTC")
}

/// Parses a time: `2026-11-20T23:07:07.5+01:00`, a number of seconds since the Unix epoch, or a duration before
/// `now_ms`. The result is in milliseconds since the Unix epoch. A time without a zone is in UTC.
pub fn parse_time_ms(text: &str, now_ms: u64) -> Result<u64, String> {
    parse_time_ms_in(text, now_ms, |_| 0)
}

/// Like [`parse_time_ms`], but a time without a zone is local. `offset` receives that time read as UTC, and returns the
/// local zone's offset from UTC in seconds.
pub fn parse_time_ms_in(text: &str, now_ms: u64, offset: impl Fn(u64) -> i32) -> Result<u64, String> {
    let error = || {
        format!("`{text}` is not a time; use a value such as 10m, 2026-11-20T23:07:07+01:00 or 1795215600")
    };
    if let Ok(duration) = parse_duration(text) {
        let ago_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        return Ok(now_ms.saturating_sub(ago_ms));
    }
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return parse_fixed_point(text, 1000).and_then(|ms| u64::try_from(ms).ok()).ok_or_else(error);
    }
    let (wall, zone) = split_zone(text).ok_or_else(error)?;
    let wall = parse_wall_time(wall).ok_or_else(error)?;
    Ok(wall.saturating_add_signed(-1000 * i64::from(zone.unwrap_or_else(|| offset(wall)))))
}

/// The text before the zone, and the zone's offset in seconds if there is one.
fn split_zone(text: &str) -> Option<(&str, Option<i32>)> {
    if let Some(wall) = text.strip_suffix(['Z', 'z']) {
        return Some((wall, Some(0)));
    }
    let Some(at) = text.rfind(['+', '-']).filter(|at| *at >= "2026-11-20".len()) else {
        return Some((text, None));
    };
    let digits = text[at + 1..].replacen(':', "", 1);
    let (hours, minutes) = digits.split_at_checked(2)?;
    let hours = hours.parse::<u8>().ok()?;
    let minutes = if minutes.is_empty() { 0 } else { minutes.parse::<u8>().ok()? };
    let seconds = (i32::from(hours) * 60 + i32::from(minutes)) * 60;
    let signed = if text[at..].starts_with('-') { -seconds } else { seconds };
    (hours < 24 && minutes < 60).then_some((text[..at].trim_end(), Some(signed)))
}

/// Parses a date and time more leniently than RFC 3339: padding and the time are optional.
fn parse_wall_time(text: &str) -> Option<u64> {
    let (day, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "0"));
    let mut parts = day.split('-');
    let day =
        Date::new(parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?)
            .ok()?;
    let day_ms = u64::try_from(day.duration_since(date(1970, 1, 1)).as_millis()).ok()?;
    let mut time = time.split(':');
    let hour = time.next()?.parse::<u64>().ok()?;
    let minute = time.next().unwrap_or("0").parse::<u64>().ok()?;
    let millis = u64::try_from(parse_fixed_point(time.next().unwrap_or("0"), 1000)?).ok()?;
    (hour < 24 && minute < 60 && millis < 61_000).then(|| day_ms + (hour * 60 + minute) * 60_000 + millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_print_and_parse() {
        for (text, nanos) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T23:59:59Z", 951_868_799_000_000_000),
            ("2026-11-20T23:07:07.564894497Z", 1_795_216_027_564_894_497),
            ("2026-11-20T03:07:07.05Z", 1_795_144_027_050_000_000),
            ("2554-07-21T23:34:33.709551615Z", u64::MAX),
        ] {
            assert_eq!(format_rfc3339(nanos), text);
            assert_eq!(format_go_time(nanos), text.replace('T', " ").replace('Z', " +0000 UTC"));
            assert_eq!(parse_time_ms(text, 0), Ok(nanos / 1_000_000), "{text}");
        }
        assert_eq!(parse_time_ms("10m", 700_000), Ok(100_000));
        assert_eq!(parse_time_ms("1795216027.5", 0), Ok(1_795_216_027_500));
        assert!(parse_time_ms("2026-02-30", 0).is_err());
        assert_eq!(parse_time_ms("2026-3-2", 0), parse_time_ms("2026-03-02T00:00:00Z", 0));
        assert!(parse_time_ms("1969-12-31", 0).is_err());
        assert!(parse_time_ms("yesterday", 0).is_err());
        assert!(parse_time_ms("2026-13-01T00:00:00Z", 0).is_err());
    }

    #[test]
    fn a_time_is_local_unless_it_has_a_zone() {
        let noon = parse_time_ms("2026-12-26T12:00:00Z", 0);
        for text in [
            "2026-12-26T13:00:00",
            "2026-12-26 13:00",
            "2026-12-26T13",
            "2026-12-26T12:00:00Z",
            "2026-12-26T14:00:00+02:00",
            "2026-12-26 17:30:00 +0530",
            "2026-12-26T07:00:00.0-05",
            "2026-12-26-12:00",
        ] {
            assert_eq!(parse_time_ms_in(text, 0, |_| 3600), noon, "{text}");
        }
        for text in ["2026-12-26T12:00+", "2026-12-26T12:00+25:00", "2026-12-26T12:00+é"] {
            assert!(parse_time_ms(text, 0).is_err(), "{text}");
        }
    }
}
