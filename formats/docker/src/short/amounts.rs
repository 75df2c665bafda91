//! Durations, byte sizes and CPU counts.

use std::time::Duration;

/// Formats a duration such as `1h2m3s`, `1m30s`, `1.5s`, `250ms` or `0s`. Hours are the largest unit. Leading units
/// that are zero are omitted.
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    if nanos == 0 {
        return "0s".into();
    }
    if nanos < 1_000_000_000 {
        let (unit, scale) = match nanos {
            0..1_000 => ("ns", 1),
            1_000..1_000_000 => ("µs", 1_000),
            _ => ("ms", 1_000_000),
        };
        return format!("{}{unit}", format_decimal(nanos, scale));
    }
    let minutes = nanos / 60_000_000_000;
    let remainder = nanos % 60_000_000_000;
    let seconds = format_decimal(remainder, 1_000_000_000);
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// `value / scale`, exactly, without trailing zeros; `scale` is a power of ten.
fn format_decimal(value: u128, scale: u128) -> String {
    let whole = value / scale;
    let remainder = value % scale;
    if remainder == 0 {
        return whole.to_string();
    }
    let digits = format!("{:01$}", remainder, scale.ilog10() as usize);
    format!("{whole}.{}", digits.trim_end_matches('0'))
}

/// Parses the output of [`format_duration`], and any other sequence of numbers with units.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let error = || format!("`{text}` is not a duration; use a value such as 10s, 1m30s or 250ms");
    let mut rest = text;
    let mut nanos: u128 = 0;
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(error)?;
        let (number, tail) = rest.split_at(end);
        let end = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        let scale: u128 = match unit {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return Err(error()),
        };
        nanos =
            parse_fixed_point(number, scale).and_then(|part| nanos.checked_add(part)).ok_or_else(error)?;
        rest = tail;
    }
    let nanos = i64::try_from(nanos).ok().and_then(|nanos| u64::try_from(nanos).ok());
    nanos.filter(|_| !text.is_empty()).map(Duration::from_nanos).ok_or_else(error)
}

/// Parses a decimal `number` and multiplies it by `scale`, rounding down.
pub(super) fn parse_fixed_point(number: &str, scale: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || fraction.contains('.') || fraction.len() > 18 {
        return None;
    }
    let whole: u128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let part: u128 = if fraction.is_empty() { 0 } else { fraction.parse().ok()? };
    let part = part.checked_mul(scale)? / 10u128.pow(u32::try_from(fraction.len()).ok()?);
    whole.checked_mul(scale)?.checked_add(part)
}

/// A rough duration: `3 minutes`, `About an hour`.
pub fn humanize_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let hours = (seconds + 1800) / 3600;
    match seconds {
        0 => "Less than a second".into(),
        1 => "1 second".into(),
        2..60 => format!("{seconds} seconds"),
        60..120 => "About a minute".into(),
        120..3600 => format!("{} minutes", seconds / 60),
        _ => match hours {
            0..=1 => "About an hour".into(),
            2..48 => format!("{hours} hours"),
            48..336 => format!("{} days", hours / 24),
            336..1440 => format!("{} weeks", hours / 168),
            1440..17520 => format!("{} months", hours / 720),
            _ => format!("{} years", hours / 8760),
        },
    }
}

/// Parses a size in bytes: `64m`, `1g`, `512k`, `1.5GiB`, `100`. Units are powers of 1024.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let error = || format!("`{text}` is not a size; use a value such as 64m, 1g or 1048576");
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let exponent = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 1,
        "m" | "mb" | "mib" => 2,
        "g" | "gb" | "gib" => 3,
        "t" | "tb" | "tib" => 4,
        "p" | "pb" | "pib" => 5,
        _ => return Err(error()),
    };
    let bytes = parse_fixed_point(number, 1 << (10 * exponent)).ok_or_else(error)?;
    i64::try_from(bytes).ok().and_then(|bytes| u64::try_from(bytes).ok()).ok_or_else(error)
}

/// Parses a CPU count such as `0.5` or `2` into nano-CPUs.
pub fn parse_cpus(text: &str) -> Result<u64, String> {
    let error = || format!("`{text}` is not a number of CPUs; use a value such as 0.5 or 2");
    if text.split_once('.').is_some_and(|(_, fraction)| fraction.len() > 9) {
        return Err(format!("`{text}` has more than nine decimals"));
    }
    let nanos = parse_fixed_point(text, 1_000_000_000).ok_or_else(error)?;
    u64::try_from(nanos).ok().filter(|nanos| *nanos <= 1 << 60).ok_or_else(error)
}

/// Formats nano-CPUs as a CPU count such as `0.5`.
pub fn format_cpus(nanos: u64) -> String {
    format_decimal(u128::from(nanos), 1_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_print_and_parse() {
        for (text, nanos) in [
            ("0s", 0),
            ("1ns", 1),
            ("1.5µs", 1_500),
            ("250ms", 250_000_000),
            ("1.5s", 1_500_000_000),
            ("1m30s", 90_000_000_000),
            ("2160h0m0s", 7_776_000_000_000_000),
            ("1h0m0.5s", 3_600_500_000_000),
        ] {
            assert_eq!(format_duration(Duration::from_nanos(nanos)), text);
            assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
        }
        assert_eq!(parse_duration("1.5h"), Ok(Duration::from_secs(5400)));
        for text in ["", "5", "s", "1x", "-1s", "1.2.3s", "9999999999h", "1s5", ".s"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_are_read() {
        for (text, bytes) in [
            ("64m", 64 << 20),
            ("1g", 1 << 30),
            ("1.5GiB", 3 << 29),
            ("100", 100),
            ("7B", 7),
            ("512KB", 512 << 10),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in ["", "m", "64x", "1.2.3m", "-1", "99999999999999t"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn cpu_counts_print_and_parse() {
        for (text, nanos) in
            [("0.5", 500_000_000), ("2", 2_000_000_000), ("0.000000001", 1), (".25", 250_000_000)]
        {
            assert_eq!(parse_cpus(text), Ok(nanos), "{text}");
        }
        assert_eq!(format_cpus(1_500_000_000), "1.5");
        for text in ["", "x", "-1", "0.0000000001", "1e9"] {
            assert!(parse_cpus(text).is_err(), "{text}");
        }
    }
}
