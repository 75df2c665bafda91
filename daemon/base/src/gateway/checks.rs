//! Certificates for the ACME TLS-ALPN-01 challenge (RFC 8737). They contain the challenge response that the CA
//! expects, and are never served to ordinary clients.

use anyhow::{Context as _, Result};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use ring::digest::{SHA256, digest};
use rswarm_control::model::ChallengeResponse;
use rswarm_gateway::table::{Certificate, HttpChallenge};
use std::sync::LazyLock;

/// Splits challenge responses into HTTP-01 responses and TLS-ALPN-01 certificates.
pub fn split_by_challenge_type(
    challenge_responses: &[ChallengeResponse],
) -> (Vec<HttpChallenge>, Vec<Certificate>) {
    let (by_tls, by_http): (Vec<_>, Vec<_>) =
        challenge_responses.iter().partition(|response| response.by_tls);
    let response = |response: &ChallengeResponse| HttpChallenge {
        host: response.host.clone(),
        token: response.token.clone(),
        text: response.text.clone(),
    };
    let generated = |response: &ChallengeResponse| match challenge_certificate(response) {
        Ok(certificate) => Some(certificate),
        Err(error) => {
            tracing::warn!(
                host = response.host,
                "cannot create the TLS-ALPN-01 challenge certificate: {error:#}"
            );
            None
        }
    };
    (by_http.into_iter().map(response).collect(), by_tls.into_iter().filter_map(generated).collect())
}

/// A self-signed certificate for clients that send no SNI.
pub fn default_certificate() -> Option<Certificate> {
    static DEFAULT: LazyLock<Option<Certificate>> = LazyLock::new(|| {
        let generated = rcgen::generate_simple_self_signed(["rswarm.invalid".to_owned()]).ok()?;
        Some(Certificate {
            name: "default".into(),
            pem: format!("{}{}", generated.cert.pem(), generated.signing_key.serialize_pem()),
        })
    });
    DEFAULT.clone()
}

fn challenge_certificate(response: &ChallengeResponse) -> Result<Certificate> {
    let key = KeyPair::generate().context("cannot generate a key")?;
    let mut params = CertificateParams::new([response.host.clone()]).context("invalid hostname")?;
    let expected = digest(&SHA256, response.text.as_bytes());
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(expected.as_ref())];
    let generated = params.self_signed(&key).context("cannot sign the challenge certificate")?;
    Ok(Certificate {
        name: response.host.clone(),
        pem: format!("{}{}", generated.pem(), key.serialize_pem()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_challenge_is_served_by_its_validation_method() {
        let response = |host: &str, by_tls| ChallengeResponse {
            host: host.into(),
            token: "t".into(),
            text: "t.thumb".into(),
            by_tls,
        };
        let (challenge_responses, certificates) =
            split_by_challenge_type(&[response("a.test", false), response("b.test", true)]);
        assert_eq!(
            challenge_responses.iter().map(|response| response.host.as_str()).collect::<Vec<_>>(),
            ["a.test"]
        );
        let [certificate] = &certificates[..] else { panic!("{certificates:?}") };
        assert!(certificate.name == "b.test" && certificate.pem.contains("PRIVATE KEY"));
    }
}
