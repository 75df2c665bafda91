//! Parses the `Retry-After` header.

use std::time::{SystemTime, UNIX_EPOCH};

use ::http::header::{DATE, HeaderMap, HeaderName, RETRY_AFTER};
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// The delay in `Retry-After`, in seconds. The header is a number or a date. A date is compared with the server's own
/// clock, if the response has a `Date` header.
pub fn parse_retry_after(headers: &HeaderMap) -> Option<u64> {
    let text = |name: HeaderName| headers.get(name)?.to_str().ok().map(str::trim);
    let after = text(RETRY_AFTER)?;
    if let Ok(seconds) = after.parse() {
        return Some(seconds);
    }
    let local_now = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
    let now = text(DATE).and_then(parse_http_date).unwrap_or_else(local_now);
    Some(parse_http_date(after)?.saturating_sub(now))
}

/// Parses an HTTP date such as `Sun, 06 Nov 1994 08:49:37 GMT` into seconds since the epoch.
fn parse_http_date(date: &str) -> Option<u64> {
    let (_weekday, date) = date.split_once(' ')?;
    let time = DateTime::strptime("%d %b %Y %H:%M:%S GMT", date).ok()?;
    Offset::UTC.to_timestamp(time).ok()?.as_second().try_into().ok()
}

#[cfg(test)]
mod tests {
    use ::http::HeaderValue;

    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        assert_eq!(parse_http_date("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777));
        for (after, expected) in [
            ("120", Some(120)),
            ("Sun, 06 Nov 1994 08:50:37 GMT", Some(60)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(0)),
            ("Sun, 06 Nov 1994", None),
            ("Sun, 99 Foo 1994 08:50:37 GMT", None),
            ("soon", None),
        ] {
            let date = HeaderValue::from_static("Sun, 06 Nov 1994 08:49:37 GMT");
            let headers = [(DATE, date), (RETRY_AFTER, HeaderValue::from_static(after))];
            assert_eq!(parse_retry_after(&HeaderMap::from_iter(headers)), expected, "{after}");
        }
        let headers = [(RETRY_AFTER, HeaderValue::from_static("Sat, 01 Jan 2400 00:00:00 GMT"))];
        assert!(
            parse_retry_after(&HeaderMap::from_iter(headers)).is_some_and(|seconds| seconds > 0),
            "by this clock"
        );
    }
}
