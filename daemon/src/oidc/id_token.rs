//! Validates ID tokens (OpenID Connect Core, section 3.1.3.7). Each error completes the sentence "the ID token …".

use super::strings;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use rswarm_control::WallTime;
use serde_json::Value;

const TOKEN_BYTES_MAX: usize = 48 << 10;
const LEEWAY_SECONDS: f64 = 60.0;
/// The maximum age of an ID token, so that a user cannot keep logging in with the group memberships in an old one.
const AGE_SECONDS_MAX: f64 = 600.0;

/// The nonce that a token must have.
#[derive(Clone, Copy)]
pub(super) enum Nonce<'a> {
    Required(&'a str),
    /// The nonce is checked only if present. Many providers omit it in the device flow, where the token is fetched
    /// directly from the provider with a single-use code.
    Optional(&'a str),
}

/// An unverified token in the compact serialization of RFC 7515.
pub(super) struct IdToken<'a> {
    header: Value,
    claims: Value,
    signing_input: &'a str,
    signature: Vec<u8>,
}

impl<'a> IdToken<'a> {
    pub fn decode(text: &'a str) -> Result<Self, &'static str> {
        require(text.len() <= TOKEN_BYTES_MAX, "is too large (maximum 48 KiB)")?;
        let json = |part: &str| serde_json::from_slice::<Value>(&BASE64.decode(part).ok()?).ok();
        let token = text.rsplit_once('.').and_then(|(signing_input, signature)| {
            let (header, claims) = signing_input.split_once('.')?;
            Some(Self {
                header: json(header)?,
                claims: json(claims)?,
                signing_input,
                signature: BASE64.decode(signature).ok()?,
            })
        });
        let token = token.ok_or("is malformed")?;
        let is_supported =
            matches!(token.header["alg"].as_str(), Some("RS256" | "PS256" | "ES256" | "EdDSA"));
        require(is_supported, "has an unsupported algorithm; use RS256, PS256, ES256 or EdDSA")?;
        require(token.header["crit"].is_null(), "has an unsupported critical header")?;
        Ok(token)
    }

    pub fn check_signature(&self, keys: &[Value]) -> Result<(), &'static str> {
        let kid = &self.header["kid"];
        let mut matching_keys = keys.iter().filter(|key| kid.is_null() || key["kid"] == *kid).peekable();
        require(matching_keys.peek().is_some(), "is signed with an unknown key")?;
        require(matching_keys.any(|key| self.verify_with(key).is_some()), "has an invalid signature")
    }

    pub fn into_verified_claims(
        self,
        keys: &[Value],
        issuer: &str,
        client: &str,
        nonce: Nonce<'_>,
        now: WallTime,
    ) -> Result<Value, &'static str> {
        self.check_signature(keys)?;
        let claims = self.claims;
        require(claims["iss"] == issuer, "is from another issuer")?;
        let is_authorized_party =
            claims.get("azp").map_or(strings(&claims["aud"]).count() == 1, |party| party == client);
        require(
            is_authorized_party && strings(&claims["aud"]).any(|it| it == client),
            "is for another audience",
        )?;
        let age =
            |key: &str| claims[key].as_f64().map(|at| now.0 as f64 / 1000.0 - at).ok_or("lacks a valid time");
        require(age("exp")? <= LEEWAY_SECONDS, "has expired")?;
        let has_begun =
            age("iat")? >= -LEEWAY_SECONDS && (claims["nbf"].is_null() || age("nbf")? >= -LEEWAY_SECONDS);
        require(has_begun, "is not valid yet; check the managers' clocks")?;
        require(age("iat")? <= AGE_SECONDS_MAX, "was issued more than ten minutes ago")?;
        let has_nonce = match nonce {
            Nonce::Optional(_) if claims["nonce"].is_null() => true,
            Nonce::Optional(nonce) | Nonce::Required(nonce) => claims["nonce"] == nonce,
        };
        require(has_nonce, "has the nonce of another login")?;
        require(has_subject(&claims), "has no valid subject")?;
        Ok(claims)
    }

    /// Verifies the signature with one JSON Web Key (RFC 7518, section 6, and RFC 8037).
    fn verify_with(&self, key: &Value) -> Option<()> {
        let algorithm = self.header["alg"].as_str()?;
        if key.get("alg").is_some_and(|it| it != algorithm) || key.get("use").is_some_and(|it| it != "sig") {
            return None;
        }
        let bytes = |name: &str| BASE64.decode(key[name].as_str()?.trim_end_matches('=')).ok();
        let integer =
            |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
        let rsa = || Some(RsaPublicKeyComponents { n: integer("n")?, e: integer("e")? });
        let message = self.signing_input.as_bytes();
        let claimed = &self.signature;
        let result = match (algorithm, key["kty"].as_str()?, key["crv"].as_str()) {
            ("RS256", "RSA", _) => rsa()?.verify(&signature::RSA_PKCS1_2048_8192_SHA256, message, claimed),
            ("PS256", "RSA", _) => rsa()?.verify(&signature::RSA_PSS_2048_8192_SHA256, message, claimed),
            ("ES256", "EC", Some("P-256")) => {
                let uncompressed = [vec![4], bytes("x")?, bytes("y")?].concat();
                UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, uncompressed)
                    .verify(message, claimed)
            }
            ("EdDSA", "OKP", Some("Ed25519")) => {
                UnparsedPublicKey::new(&signature::ED25519, bytes("x")?).verify(message, claimed)
            }
            _ => return None,
        };
        result.ok()
    }
}

pub(super) fn has_subject(claims: &Value) -> bool {
    claims["sub"].as_str().is_some_and(|subject| (1..=255).contains(&subject.len()))
}

fn require(is_valid: bool, problem: &'static str) -> Result<(), &'static str> {
    if is_valid { Ok(()) } else { Err(problem) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tokens were signed by the npm package `jose`.
    #[test]
    fn each_algorithm_verifies_only_with_its_key_and_message() {
        let cases: Vec<(String, Value)> =
            serde_json::from_str(include_str!("../../tests/data/id_tokens.json")).unwrap();
        assert_eq!(cases.len(), 4);
        for (text, own) in &cases {
            let token = IdToken::decode(text).unwrap();
            assert!(cases.iter().all(|(_, key)| token.verify_with(key).is_some() == (key == own)), "{text}");
            assert!(IdToken { signing_input: "other", ..token }.verify_with(own).is_none());
        }
    }
}
