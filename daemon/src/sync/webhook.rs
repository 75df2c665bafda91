//! Authenticates webhooks. A valid one only triggers a poll, so its content is ignored and a replay is harmless.

use ring::hmac;
use rswarm_manager::Manager;
use rswarm_proto::v1 as pb;
use std::borrow::Cow;

/// Verifies a webhook's token or signature and, if it is valid, triggers a poll. Returns whether it was valid.
pub fn handle(manager: &Manager, call: &pb::WebhookCall) -> bool {
    let state = manager.cluster().state();
    let secret = state.sync(&call.sync).and_then(|sync| sync.secrets.webhook.as_ref());
    let is_accepted = secret.is_some_and(|secret| is_authentic(&secret.0, call));
    // If this manager has lost leadership, do nothing, because a new leader polls immediately anyway.
    if let Some(leadership) = manager.leadership().filter(|_| is_accepted) {
        leadership.sync_polls.update(&call.sync, |status| status.has_webhook = true);
    }
    is_accepted
}

fn is_authentic(secret: &str, call: &pb::WebhookCall) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    // Compare the HMACs of the token and the secret, so that the comparison takes constant time.
    let has_token =
        hmac::verify(&key, call.token.as_bytes(), hmac::sign(&key, secret.as_bytes()).as_ref()).is_ok();
    let is_signed = parse_signature(&call.signature).is_some_and(|tag| {
        let signs = |bytes: &[u8]| hmac::verify(&key, bytes, &tag).is_ok();
        signs(&call.body) || form_payload(&call.body).is_some_and(|payload| signs(payload.as_bytes()))
    });
    !secret.is_empty() && (has_token || is_signed)
}

/// With the content type for forms, Gitea signs the JSON before it encodes it (`services/webhook/deliver.go`).
fn form_payload(body: &[u8]) -> Option<Cow<'_, str>> {
    let (name, value) = url::form_urlencoded::parse(body).next()?;
    (name == "payload").then_some(value)
}

fn parse_signature(header: &str) -> Option<Vec<u8>> {
    let hex = header.strip_prefix("sha256=").filter(|hex| hex.len() == 64)?;
    (0..64).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_signature_or_token_is_accepted() {
        let secret = "It's a Secret to Everybody";
        let valid = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
        let not_hex = format!("sha256=a{}", "€".repeat(21));
        for (secret, signature, token, body, expected) in [
            (secret, valid, "", "Hello, World!", true),
            (secret, valid, "", "payload=Hello%2C+World%21", true),
            (secret, valid, "", "payload=Hello%2C+World%3F", false),
            (secret, "", secret, "", true),
            (secret, valid, "", "Hello, World?", false),
            (secret, &valid[..69], "", "Hello, World!", false),
            (secret, not_hex.as_str(), "It's", "", false),
            (secret, "", "", "", false),
            ("", "", "", "", false),
        ] {
            let call = pb::WebhookCall {
                signature: signature.into(),
                token: token.into(),
                body: body.into(),
                ..Default::default()
            };
            assert_eq!(is_authentic(secret, &call), expected, "{signature} {token} {body}");
        }
    }
}
