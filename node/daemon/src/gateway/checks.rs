//! Certificates for the ACME TLS-ALPN-01 challenge (RFC 8737). They contain the challenge response that the CA
//! expects, and are never served to ordinary clients.

use anyhow::{Context as _, Result};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use ring::digest::{SHA256, digest};
use rswarm_control::model::ChallengeAnswer;
use rswarm_gateway::table::{Certificate, HttpChallenge};
use std::sync::LazyLock;

/// Splits challenge responses into HTTP-01 responses and TLS-ALPN-01 certificates.
pub fn split(answers: &[ChallengeAnswer]) -> (Vec<HttpChallenge>, Vec<Certificate>) {
    let (by_tls, by_http): (Vec<_>, Vec<_>) = answers.iter().partition(|answer| answer.by_tls);
    let answer = |answer: &ChallengeAnswer| HttpChallenge {
        host: answer.host.clone(),
        token: answer.token.clone(),
        text: answer.text.clone(),
    };
    let made = |answer: &ChallengeAnswer| match certificate(answer) {
        Ok(certificate) => Some(certificate),
        Err(error) => {
            tracing::warn!(
                host = answer.host,
                "cannot create the TLS-ALPN-01 challenge certificate: {error:#}"
            );
            None
        }
    };
    (by_http.into_iter().map(answer).collect(), by_tls.into_iter().filter_map(made).collect())
}

/// A self-signed certificate for clients that send no SNI.
pub fn default_certificate() -> Option<Certificate> {
    static DEFAULT: LazyLock<Option<Certificate>> = LazyLock::new(|| {
        let made = rcgen::generate_simple_self_signed(["rswarm.invalid".to_owned()]).ok()?;
        Some(Certificate {
            name: "default".into(),
            pem: format!("{}{}", made.cert.pem(), made.signing_key.serialize_pem()),
        })
    });
    DEFAULT.clone()
}

fn certificate(answer: &ChallengeAnswer) -> Result<Certificate> {
    let key = KeyPair::generate().context("cannot generate a key")?;
    let mut params = CertificateParams::new([answer.host.clone()]).context("invalid hostname")?;
    let expected = digest(&SHA256, answer.text.as_bytes());
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(expected.as_ref())];
    let made = params.self_signed(&key).context("cannot sign a certificate")?;
    Ok(Certificate { name: answer.host.clone(), pem: format!("{}{}", made.pem(), key.serialize_pem()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_answer_is_given_in_the_way_in_which_the_authority_asks() {
        let answer = |host: &str, by_tls| ChallengeAnswer {
            host: host.into(),
            token: "t".into(),
            text: "t.thumb".into(),
            by_tls,
        };
        let (answers, certificates) = split(&[answer("a.test", false), answer("b.test", true)]);
        assert_eq!(answers.iter().map(|answer| answer.host.as_str()).collect::<Vec<_>>(), ["a.test"]);
        let [certificate] = &certificates[..] else { panic!("{certificates:?}") };
        assert!(certificate.name == "b.test" && certificate.pem.contains("PRIVATE KEY"));
    }
}
