//! Parses resource limits (device I/O, huge pages, swap, storage) and the maximum failure ratio of an update.

use super::parse_bytes;
use rswarm_control::model::Swap;

/// A rate for a device, in bytes per second: `/dev/sda:1m`.
pub fn parse_device_rate(text: &str) -> Result<(String, u64), String> {
    let (device, rate) = text
        .rsplit_once(':')
        .ok_or_else(|| format!("`{text}` is not DEVICE:RATE, for example /dev/sda:1m"))?;
    Ok((device.into(), parse_bytes(rate)?))
}

/// Parses a huge page limit, `2MB=64m` or `2MB=-1` for unlimited, into the page size and the limit in bytes.
pub fn parse_huge_pages(text: &str) -> Result<(u64, Option<u64>), String> {
    let (size, limit) =
        text.split_once('=').ok_or_else(|| format!("`{text}` is not PAGESIZE=BYTES, for example 2MB=64m"))?;
    let limit = if limit == "-1" { None } else { Some(parse_bytes(limit)?) };
    Ok((parse_bytes(size)?, limit))
}

/// An amount of swap space in bytes, or -1 for no limit.
pub fn parse_swap(text: &str) -> Result<Swap, String> {
    match text {
        "-1" => Ok(Swap::Unlimited),
        text => Ok(match parse_bytes(text)? {
            0 => Swap::None,
            bytes => Swap::Bytes(bytes),
        }),
    }
}

/// A size limit for the container's writable layer: `size=10g`; zero means unlimited.
pub fn parse_storage_size(text: &str) -> Result<u64, String> {
    match text.split_once('=') {
        Some(("size", bytes)) => parse_bytes(bytes),
        _ => Err(format!("`{text}` is not size=BYTES, for example size=10g")),
    }
}

/// A ratio from 0 to 1, in thousandths.
pub fn parse_permille(text: &str) -> Result<u16, String> {
    let invalid = || format!("`{text}` is not a ratio; use a number from 0 to 1, for example 0.25");
    let share: f64 = text.parse().map_err(|_| invalid())?;
    if !(0.0..=1.0).contains(&share) {
        return Err(invalid());
    }
    // Round down, so that the ratio never allows more failures than specified.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it lies between 0 and 1000")]
    Ok((share * 1000.0 + 1e-9).floor() as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_lies_between_0_and_1() {
        assert_eq!(parse_permille("0.25"), Ok(250));
        assert_eq!(parse_permille("1"), Ok(1000));
        assert_eq!(parse_permille("0.3"), Ok(300));
        for text in ["", "-0.1", "1.1", "25%", "NaN"] {
            assert!(parse_permille(text).is_err(), "{text}");
        }
    }

    #[test]
    fn limits_are_read() {
        assert_eq!(parse_device_rate("/dev/sda:1m"), Ok(("/dev/sda".into(), 1 << 20)));
        assert_eq!(parse_huge_pages("2MB=64m"), Ok((2 << 20, Some(64 << 20))));
        assert_eq!(parse_huge_pages("1g=-1"), Ok((1 << 30, None)));
        assert_eq!((parse_swap("-1"), parse_swap("0")), (Ok(Swap::Unlimited), Ok(Swap::None)));
        assert_eq!(parse_swap("1g"), Ok(Swap::Bytes(1 << 30)));
        assert_eq!(parse_storage_size("size=10g"), Ok(10 << 30));
    }

    #[test]
    fn malformed_limits_are_rejected() {
        assert!(parse_device_rate("/dev/sda").is_err() && parse_device_rate("/dev/sda:fast").is_err());
        assert!(
            parse_huge_pages("2MB").is_err()
                && parse_swap("-2").is_err()
                && parse_storage_size("10g").is_err()
        );
    }
}
