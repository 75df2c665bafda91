//! Durations and sizes in labels and route options.

use std::time::Duration;

/// The longest accepted duration, which keeps deadline calculations from overflowing.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Parses `500ms`, `30s` or `1h30m`. A plain number is seconds, as in Traefik.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let parse = || {
        let mut rest = text;
        let mut total = Duration::ZERO;
        while !rest.is_empty() {
            let (number, tail) = split_number(rest)?;
            let (unit, tail) = tail.split_at(tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len()));
            let seconds = match unit {
                "ms" => 0.001,
                "s" | "" => 1.0,
                "m" => 60.0,
                "h" => 3600.0,
                _ => return None,
            };
            total = total.checked_add(Duration::try_from_secs_f64(number * seconds).ok()?)?;
            rest = tail;
        }
        Some(total).filter(|total| !total.is_zero() && *total <= DURATION_MAX)
    };
    parse().ok_or_else(|| format!("`{text}` is not a duration, such as 30s or 5m"))
}

/// Parses `512k`, `10M` or `1GiB`. All units are powers of 1,024, as in Docker.
pub(crate) fn parse_bytes(text: &str) -> Result<u64, String> {
    let parse = || {
        let (number, unit) = split_number(text)?;
        let unit = unit.to_ascii_lowercase();
        let unit = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(&unit);
        let exponent = ["", "k", "m", "g", "t"].iter().position(|candidate| *candidate == unit)?;
        Some((number * (1_u64 << (10 * exponent)) as f64) as u64).filter(|bytes| *bytes > 0)
    };
    parse().ok_or_else(|| format!("`{text}` is not a size, such as 512k or 10M"))
}

fn split_number(text: &str) -> Option<(f64, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    Some((text[..end].parse().ok()?, &text[end..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_are_parsed() {
        let millis =
            ["500ms", "2", "1.5s", "1h30m"].map(|text| parse_duration(text).map(|it| it.as_millis()));
        assert_eq!(millis, [Ok(500), Ok(2_000), Ok(1_500), Ok(5_400_000)]);
        assert_eq!(["7", "2k", "1MB", "1GiB"].map(parse_bytes), [Ok(7), Ok(2_048), Ok(1 << 20), Ok(1 << 30)]);
        for text in ["", "0", "-1", "x", "1x", "1.2.3"] {
            assert!(parse_duration(text).is_err() && parse_bytes(text).is_err(), "{text}");
        }
        assert!(parse_duration("99999999999999999999h").is_err());
    }
}
