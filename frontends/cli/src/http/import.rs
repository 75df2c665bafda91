//! `rswarm http import acme.json`: imports Traefik's certificates, so that a migration need not obtain new ones.

use crate::{Context, Failure, pb};
use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rswarm_control::model::{ACME_LABEL, CERTIFICATE_LABEL};
use rswarm_control::rules::certificates::secret_name;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use tonic::Code;
use x509_parser::time::ASN1Time;

/// Import certificates from Traefik
///
/// The cluster renews them once automatic certificates are enabled; see `rswarm http enable`.
#[derive(Debug, clap::Args)]
pub struct Import {
    /// Traefik's certificate storage file, usually acme.json
    file: PathBuf,
}

/// The section of `acme.json` for one Traefik certificate resolver.
#[derive(Deserialize)]
struct TraefikResolver {
    #[serde(rename = "Certificates")]
    certificates: Option<Vec<StoredCertificate>>,
}

/// A certificate and its key, both Base64-encoded PEM.
#[derive(Deserialize)]
struct StoredCertificate {
    domain: Domain,
    #[serde(default)]
    certificate: String,
    #[serde(default)]
    key: String,
}

#[derive(Deserialize)]
struct Domain {
    main: String,
}

impl Import {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let text =
            std::fs::read(&self.file).with_context(|| format!("cannot read {}", self.file.display()))?;
        let certificates = read(&text).map_err(|reason| {
            Failure::general(format!("{} is not a Traefik certificate file: {reason}", self.file.display()))
        })?;
        let mut client = cx.client().await?;
        let mut rejected = Vec::new();
        for (host, pem) in certificates {
            let Some(pem) = pem else {
                writeln!(cx.out, "{host}: rejected: the certificate or key is not Base64-encoded PEM")?;
                rejected.push(host);
                continue;
            };
            let is_expired = is_expired(&pem);
            let request = pb::CreateFileObjectRequest {
                kind: pb::FileObjectKind::Secret.into(),
                name: secret_name(&host),
                labels: labels(&host),
                template: false,
                payload: client.add_payload(pem.into()).await?,
            };
            match client.control.create_file_object(request).await {
                Ok(_) if is_expired => {
                    writeln!(
                        cx.out,
                        "{host}: imported, but expired; clients reject it until the cluster has renewed it"
                    )?;
                }
                Ok(_) if host.starts_with("*.") => {
                    writeln!(cx.out, "{host}: imported; renewal requires the DNS-01 challenge")?;
                }
                Ok(_) => writeln!(cx.out, "{host}: imported")?,
                Err(status) if status.code() == Code::AlreadyExists => {
                    writeln!(cx.out, "{host}: already has a certificate")?;
                }
                Err(status) if status.code() == Code::InvalidArgument => {
                    writeln!(cx.out, "{host}: rejected: {}", status.message())?;
                    rejected.push(host);
                }
                Err(status) => {
                    return Err(crate::failure_from_status(&status))
                        .context(format!("cannot store the certificate for {host}"));
                }
            }
        }
        if rejected.is_empty() {
            return Ok(());
        }
        Err(Failure::general(format!("these certificates were not imported: {}", rejected.join(", "))).into())
    }
}

fn is_expired(pem: &str) -> bool {
    let Ok((_, first)) = x509_parser::pem::parse_x509_pem(pem.as_bytes()) else { return false };
    first.parse_x509().is_ok_and(|certificate| certificate.validity().not_after < ASN1Time::now())
}

/// The labels that make gateways use a certificate and the cluster renew it.
fn labels(host: &str) -> BTreeMap<String, String> {
    [(CERTIFICATE_LABEL, ""), (ACME_LABEL, host)]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

/// The certificates with their keys in PEM, by host; `None` for a damaged entry.
fn read(text: &[u8]) -> Result<BTreeMap<String, Option<String>>, serde_json::Error> {
    let resolvers: BTreeMap<String, TraefikResolver> = serde_json::from_slice(text)?;
    let stored = resolvers.into_values().filter_map(|resolver| resolver.certificates).flatten();
    let decode = |text: &str| String::from_utf8(STANDARD.decode(text).ok()?).ok();
    let entries = stored.map(|stored| {
        let parts = decode(&stored.certificate).zip(decode(&stored.key));
        (stored.domain.main, parts.map(|(chain, key)| format!("{}\n{key}", chain.trim_end())))
    });
    Ok(entries.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_certificate_is_recognized() {
        for (year, expected) in [(2020, true), (2200, false)] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate =
                params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("a certificate");
            assert_eq!(is_expired(&certificate.pem()), expected);
        }
    }

    #[test]
    fn traefiks_file_is_read() {
        let chain = STANDARD.encode("chain\n");
        let key = STANDARD.encode("key\n");
        let text = format!(
            r#"{{
                "idle": {{ "Account": null, "Certificates": null }},
                "le": {{
                    "Account": {{ "Email": "ann@a.test" }},
                    "Certificates": [
                        {{ "domain": {{ "main": "a.test", "sans": ["b.test"] }}, "certificate": "{chain}",
                           "key": "{key}", "Store": "default" }}
                    ]
                }}
            }}"#
        );
        let found = read(text.as_bytes()).expect("it is valid");
        assert_eq!(found, [("a.test".to_owned(), Some("chain\nkey\n".to_owned()))].into());
        assert!(read(b"[]").is_err());
        assert_eq!(
            read(text.replace(&key, "?").as_bytes()).expect("only the entry is damaged")["a.test"],
            None
        );
    }
}
