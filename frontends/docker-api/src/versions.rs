//! Optimistic concurrency control: with each update, a client sends the object version that it read.

use crate::{Call, Failure};
use http::StatusCode;

/// The object version on which the client based its update.
pub(crate) fn read(call: &Call) -> Result<u64, Failure> {
    parse_version(call.query("version"))
}

fn parse_version(text: &str) -> Result<u64, Failure> {
    match text.parse() {
        // Reject version 0: no object has it, and the daemon would treat it as "any version".
        Ok(0) => Err(out_of_sequence("the object")),
        Ok(version) => Ok(version),
        Err(_) => Err(Failure::invalid(format!("invalid version: '{text}'"))),
    }
}

/// The error for a conflicting concurrent update. Clients match on the start of the message and retry.
pub(crate) fn out_of_sequence(object: &str) -> Failure {
    let message = format!("update out of sequence: {object} has changed since it was read");
    Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message)
}

#[cfg(test)]
mod tests {
    use super::parse_version;

    #[test]
    fn a_version_must_be_given() {
        let parsed = |text| parse_version(text).map_err(|failure| failure.status.as_u16());
        assert_eq!(
            [parsed("7"), parsed(""), parsed("0"), parsed("-1")],
            [Ok(7), Err(400), Err(500), Err(400)]
        );
    }
}
