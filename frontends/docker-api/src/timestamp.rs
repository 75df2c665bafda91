//! Parses timestamps in client requests.

use crate::Failure;
use rswarm_formats::short::parse_time_ms;
pub(crate) use rswarm_system::wall_clock::now_ms;

/// Parses a timestamp parameter into milliseconds since the Unix epoch; 0 if it is empty.
pub(crate) fn parse_timestamp(text: &str) -> Result<u64, Failure> {
    match text {
        "" | "0" => Ok(0),
        text => parse_time_ms(text, now_ms()).map_err(Failure::invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_parsed_as_seconds() {
        assert_eq!(parse_timestamp("1795216027.500000000").ok(), Some(1_795_216_027_500));
        assert_eq!((parse_timestamp("").ok(), parse_timestamp("0").ok()), (Some(0), Some(0)));
        assert!(parse_timestamp("yesterday").is_err());
    }
}
