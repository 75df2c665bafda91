//! API tokens and one-time login tokens: `RSWAPI-1-<CA hash>-<secret>-<name>` and `RSWUSR-1-…`. As in a join token,
//! the hash lets a client verify the server before it sends the secret.

use crate::secret::{encode_base36, random_bytes};
use ring::digest::{SHA256, digest};
use std::fmt;
use std::str::FromStr;

pub use rswarm_control::rules::accounts::API_PORT;

/// The TLS server name that clients verify when they connect to `api-addr`. No node or user certificate contains this
/// name.
pub const API_SERVER_NAME: &str = "api.rswarm";

/// The length of a token's CA hash: 256 bits in base 36.
const HASH_CHARS: usize = 50;
/// The length of a token's secret: 128 bits in base 36.
const SECRET_CHARS: usize = 25;
const NAME_BYTES_MAX: usize = 128;

/// What a token is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// An API token, which is sent with each call.
    Api,
    /// A one-time login token, which is exchanged for a user certificate.
    OneTime,
}

impl TokenKind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Api => "RSWAPI-1-",
            Self::OneTime => "RSWUSR-1-",
        }
    }
}

/// A parsed token. `Display` includes the secret, and `Debug` does not.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessToken {
    /// What the token is for.
    pub kind: TokenKind,
    /// The [`ca_hash`] of the cluster's root certificate.
    pub ca_hash: String,
    /// The name of the API token or user.
    pub name: String,
    secret: String,
}

impl AccessToken {
    /// A token with a new secret.
    pub fn generate(kind: TokenKind, ca_hash: &str, name: &str) -> Self {
        let secret = generate_secret();
        Self { kind, ca_hash: ca_hash.to_owned(), name: name.to_owned(), secret }
    }

    /// Returns the SHA-256 of the secret in hexadecimal. The cluster stores only this hash, never the secret.
    pub fn secret_hash(&self) -> String {
        hash_secret(&self.secret)
    }
}

/// The token in a login link or a session cookie: `RSWWEB-1-<secret>-<account>`. It holds a secret and does not
/// implement `Debug`.
pub struct BrowserToken<'a> {
    /// The token's random secret, from [`generate_secret`].
    pub secret: &'a str,
    /// The key that identifies the account, which is a user or an API token.
    pub account: &'a str,
}

impl<'a> BrowserToken<'a> {
    const PREFIX: &'static str = "RSWWEB-1-";
    /// The maximum token length, which leaves room for the longest name of an OIDC user.
    const BYTES_MAX: usize = 1024;

    /// Parses the output of `Display`.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (secret, account) = text.strip_prefix(Self::PREFIX)?.split_once('-')?;
        let is_valid = text.len() <= Self::BYTES_MAX && text.bytes().all(|b| b.is_ascii_graphic());
        (is_valid && secret.len() == SECRET_CHARS).then_some(Self { secret, account })
    }
}

impl fmt::Display for BrowserToken<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}-{}", Self::PREFIX, self.secret, self.account)
    }
}

/// Generates a token secret: 128 random bits in base 36.
pub fn generate_secret() -> String {
    encode_base36(&random_bytes::<16>(), SECRET_CHARS)
}

/// The SHA-256 of a secret in hexadecimal.
pub fn hash_secret(secret: &str) -> String {
    let hash = digest(&SHA256, secret.as_bytes());
    let nibbles = hash.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16)).collect()
}

/// Returns the SHA-256 of a root certificate in base 36, the form in which tokens embed it.
pub fn ca_hash(root_der: &[u8]) -> String {
    encode_base36(digest(&SHA256, root_der).as_ref(), HASH_CHARS)
}

impl fmt::Display for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}-{}-{}", self.kind.prefix(), self.ca_hash, self.secret, self.name)
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}-…-{}", self.kind.prefix(), self.ca_hash, self.name)
    }
}

/// The error for a string that is not a token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid token: expected RSWAPI-1-… from `rswarm token create`, or RSWUSR-1-… from `rswarm user add`"
)]
pub struct ParseTokenError;

impl FromStr for AccessToken {
    type Err = ParseTokenError;

    fn from_str(text: &str) -> Result<Self, ParseTokenError> {
        let is_base36 = |text: &str, len| {
            text.len() == len && text.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase())
        };
        let parse = |kind: TokenKind| {
            let (ca_hash, rest) = text.trim().strip_prefix(kind.prefix())?.split_once('-')?;
            let (secret, name) = rest.split_once('-')?;
            let is_name =
                (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_graphic());
            (is_name && is_base36(ca_hash, HASH_CHARS) && is_base36(secret, SECRET_CHARS)).then(|| Self {
                kind,
                ca_hash: ca_hash.into(),
                name: name.into(),
                secret: secret.into(),
            })
        };
        parse(TokenKind::Api).or_else(|| parse(TokenKind::OneTime)).ok_or(ParseTokenError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_round_trips_and_debug_output_omits_its_secret() {
        for kind in [TokenKind::Api, TokenKind::OneTime] {
            let token = AccessToken::generate(kind, &ca_hash(b"root"), "shop/ci-2");
            let text = token.to_string();
            assert!(!format!("{token:?}").contains(&token.secret));
            assert_eq!(text.parse(), Ok(token));
            for bad in ["", &text[1..], &text[..86], &text.to_uppercase(), &format!("{text}\x1b")] {
                assert_eq!(bad.parse::<AccessToken>(), Err(ParseTokenError), "{bad}");
            }
        }
    }
}
