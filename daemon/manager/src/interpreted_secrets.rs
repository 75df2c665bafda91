//! Parses the secrets that rswarm itself reads, with the same code that later uses them.

use super::certificates::decode_external_account_key;
use super::internal_ca::InternalRootCa;
use instant_acme::AccountCredentials;
use rswarm_base::host_certificates;
use rswarm_containers::image::Credentials;
use rswarm_control::admission::Rejection;
use rswarm_control::report::interpreted_secrets::{self, Format};
use rswarm_control::report::problems::Problem;
use rswarm_control::state::{Change, State};
use rswarm_control::time::Timestamp;

/// Rejects changes that would store a certificate or another secret that rswarm cannot use.
pub fn check(state: &State, changes: &[Change], now: Timestamp) -> Result<(), Rejection> {
    host_certificates::check(state, changes)?;
    interpreted_secrets::check_changes(state, changes, now, &validate)
}

/// Returns a problem for each stored secret that rswarm itself reads but cannot use.
pub fn problems(state: &State) -> Vec<Problem> {
    interpreted_secrets::problems(state, &validate)
}

/// Checks that a secret's data has the expected format. Parser errors are omitted from the message, because they may
/// quote the secret.
fn validate(format: Format, bytes: &[u8]) -> Result<(), String> {
    let (is_valid, expected) = match format {
        Format::InternalCa => return InternalRootCa::parse(bytes).map(drop).map_err(|it| it.to_string()),
        Format::AcmeAccount => {
            (serde_json::from_slice::<AccountCredentials>(bytes).is_ok(), "an account's URL and key, in JSON")
        }
        Format::ExternalAccountKey => (
            str::from_utf8(bytes).ok().and_then(decode_external_account_key).is_some(),
            "an HMAC key in base64",
        ),
        Format::RegistryLogin => {
            (Credentials::from_json(bytes).is_ok(), "a username and password, or a token")
        }
    };
    if is_valid { Ok(()) } else { Err(format!("the secret must hold {expected}")) }
}
