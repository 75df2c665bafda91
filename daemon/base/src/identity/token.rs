//! Join tokens: `RSWTKN-1-<digest of the root certificate>-<secret>`.
//!
//! The digest lets a joining node detect a wrong cluster before it sends the secret. There is a secret for
//! workers and one for managers.

pub use rswarm_proto::access_token::ca_hash as digest;
use rswarm_proto::secret::encode_base36;
use std::fmt;
use std::str::FromStr;

const PREFIX: &str = "RSWTKN-1-";
/// The length of a digest: 256 bits in base 36.
const DIGEST_CHARS: usize = 50;
/// The length of a secret: 128 bits in base 36.
const SECRET_CHARS: usize = 25;

/// A parsed join token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the root certificate (DER) in base 36.
    pub digest: String,
    /// The secret that authorizes the join.
    pub secret: String,
}

impl JoinToken {
    /// The token for a cluster with this root certificate.
    pub fn new(root_der: &[u8], secret: &str) -> Self {
        Self { digest: digest(root_der), secret: secret.to_owned() }
    }
}

/// A new secret of 128 random bits.
pub fn generate_secret(random: [u8; 16]) -> String {
    encode_base36(&random, SECRET_CHARS)
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}-{}", self.digest, self.secret)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}-…", self.digest)
    }
}

/// The error for a string that is not a join token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid join token: expected {PREFIX}<{DIGEST_CHARS} characters>-<{SECRET_CHARS} characters>; \
     run `rswarm join-token worker` (or `manager`) on a manager to see it"
)]
pub struct InvalidJoinToken;

impl FromStr for JoinToken {
    type Err = InvalidJoinToken;

    fn from_str(text: &str) -> Result<Self, InvalidJoinToken> {
        let (digest, secret) =
            text.trim().strip_prefix(PREFIX).and_then(|rest| rest.split_once('-')).ok_or(InvalidJoinToken)?;
        let base36 = |text: &str, len: usize| {
            text.len() == len && text.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase())
        };
        if !base36(digest, DIGEST_CHARS) || !base36(secret, SECRET_CHARS) {
            return Err(InvalidJoinToken);
        }
        Ok(Self { digest: digest.into(), secret: secret.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_round_trips_through_its_text_form() {
        let token = JoinToken::new(b"root", &generate_secret([7; 16]));
        assert_eq!(token.to_string().parse(), Ok(token));
    }

    #[test]
    fn the_largest_numbers_fit() {
        assert!(!encode_base36(&[0xff; 32], DIGEST_CHARS).starts_with('0'));
        assert!(!encode_base36(&[0xff; 16], SECRET_CHARS).starts_with('0'));
        assert_eq!(encode_base36(&[1, 0], 3), "074");
    }

    #[test]
    fn malformed_tokens_are_refused() {
        let good = JoinToken::new(b"root", &generate_secret([7; 16])).to_string();
        for bad in
            ["", "SWMTKN-1-a-b", &good[1..], &good[..good.len() - 1], &good.to_uppercase(), "RSWTKN-1--"]
        {
            assert_eq!(bad.parse::<JoinToken>(), Err(InvalidJoinToken), "{bad}");
        }
    }
}
