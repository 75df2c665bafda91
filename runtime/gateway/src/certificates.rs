//! Selects the certificate for a TLS connection by its server name (SNI).

use crate::table::Certificate;
use anyhow::{Context as _, Result};
use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// The prefix of a wildcard name.
const WILDCARD: &str = "*.";
/// The ALPN protocol of the TLS-ALPN-01 challenge (RFC 8737).
pub(crate) const ACME_TLS_ALPN: &[u8] = b"acme-tls/1";

/// How far a CA's clock may be ahead.
const CLOCK_SKEW_SECONDS: i64 = 60;

/// Certificates by hostname or wildcard name, in the order in which they expire.
#[derive(Debug, Default)]
struct CertificateIndex(BTreeMap<String, Vec<Candidate>>);

#[derive(Clone, Debug)]
struct Candidate {
    /// In Unix seconds.
    validity: Range<i64>,
    key: Arc<CertifiedKey>,
}

impl Candidate {
    fn is_valid(&self) -> bool {
        (self.validity.start - CLOCK_SKEW_SECONDS..self.validity.end).contains(&now())
    }
}

/// The certificates that are currently served.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    /// The PEM certificates from which `hosts` was built, kept to skip reloading if they are unchanged.
    host_sources: Mutex<Vec<Certificate>>,
    hosts: ArcSwap<CertificateIndex>,
    /// The PEM certificates from which `user_supplied` was built, kept to skip reloading if they are unchanged.
    user_supplied_sources: Mutex<Vec<Certificate>>,
    user_supplied: ArcSwap<CertificateIndex>,
    challenges: ArcSwap<CertificateIndex>,
    default: ArcSwapOption<CertifiedKey>,
}

/// A function that combines a certificate chain with its key.
type KeyLoader = fn(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) -> Result<CertifiedKey>;

impl Certificates {
    /// Replaces all certificates. Unusable certificates are logged and skipped.
    pub(crate) fn replace(&self, certificates: &[Certificate]) {
        CertificateIndex::update(&self.hosts, &self.host_sources, certificates);
    }

    /// Replaces the certificates that users have added.
    pub(crate) fn replace_user_supplied(&self, certificates: &[Certificate]) {
        CertificateIndex::update(&self.user_supplied, &self.user_supplied_sources, certificates);
    }

    /// Replaces the TLS-ALPN-01 challenge certificates.
    pub(crate) fn replace_challenges(&self, certificates: &[Certificate]) {
        self.challenges.store(Arc::new(CertificateIndex::new(certificates, load_challenge_key)));
    }

    /// Sets the certificate for clients without SNI, unless there is one already.
    pub(crate) fn set_default(&self, certificate: Option<&Certificate>) {
        if self.default.load().is_none() {
            self.default
                .store(certificate.and_then(|it| parse_pem(&it.pem, load_key).ok()).map(|(_, key)| key));
        }
    }

    /// Whether two hosts have the same certificate.
    pub(crate) fn have_same_certificate(&self, host: &str, other: &str) -> bool {
        self.find(host).zip(self.find(other)).is_some_and(|(host, other)| Arc::ptr_eq(&host, &other))
    }

    /// The certificate for a host.
    fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let user_supplied = self.user_supplied.load().find(host);
        let found =
            user_supplied.clone().filter(Candidate::is_valid).or_else(|| self.hosts.load().find(host));
        found.or(user_supplied).map(|found| found.key)
    }
}

impl CertificateIndex {
    fn update(names: &ArcSwap<Self>, sources: &Mutex<Vec<Certificate>>, certificates: &[Certificate]) {
        let mut sources = sources.lock().unwrap_or_else(PoisonError::into_inner);
        // Reload only if the certificates have changed: most routing table updates change only tasks, and must not wait
        // for thousands of keys to be parsed.
        if *sources != certificates {
            names.store(Arc::new(Self::new(certificates, load_key)));
            *sources = certificates.to_vec();
        }
    }

    fn new(certificates: &[Certificate], load_key: KeyLoader) -> Self {
        let usable = certificates.iter().filter_map(|certificate| {
            let read = parse_pem(&certificate.pem, load_key);
            read.inspect_err(|error| {
                tracing::warn!(secret = certificate.name, "skipping unusable certificate: {error:#}");
            })
            .ok()
        });
        let mut usable: Vec<(Subject, Arc<CertifiedKey>)> = usable.collect();
        usable.sort_by_key(|(subject, _)| subject.validity.end);

        let mut names = BTreeMap::<String, Vec<Candidate>>::new();
        for (Subject { hosts, validity }, key) in usable {
            for host in hosts {
                names
                    .entry(host)
                    .or_default()
                    .push(Candidate { validity: validity.clone(), key: key.clone() });
            }
        }
        Self(names)
    }

    /// The valid certificate for a host that expires last. Falls back to a wildcard certificate, and then to an invalid one.
    fn find(&self, host: &str) -> Option<Candidate> {
        let best = |name: &str| {
            let candidates = self.0.get(name)?;
            candidates.iter().rfind(|candidate| candidate.is_valid()).or(candidates.last())
        };
        let host = host.to_ascii_lowercase();
        let wildcard = || best(&format!("{WILDCARD}{}", host.split_once('.')?.1));
        let exact = best(&host);
        exact.filter(|exact| exact.is_valid()).or_else(wildcard).or(exact).cloned()
    }
}

/// The current Unix timestamp, in seconds.
fn now() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_challenge =
            hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME_TLS_ALPN));
        match hello.server_name() {
            Some(host) if is_challenge => self.challenges.load().find(host).map(|found| found.key),
            Some(host) => self.find(host),
            None => self.default.load_full().filter(|_| !is_challenge),
        }
    }
}

/// The DNS names of a certificate, and its validity in Unix seconds.
struct Subject {
    hosts: Vec<String>,
    validity: Range<i64>,
}

/// Parses the certificate and the key in a PEM file.
fn parse_pem(pem: &str, load_key: KeyLoader) -> Result<(Subject, Arc<CertifiedKey>)> {
    let chain: Result<Vec<CertificateDer<'static>>, _> =
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|error| anyhow::anyhow!("invalid PEM: {error}"))?;
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .ok()
        .context("no unencrypted private key found in the PEM data")?;
    let subject = parse_subject(chain.first().context("no certificate found in the PEM data")?)?;
    Ok((subject, Arc::new(load_key(chain, key)?)))
}

fn load_key(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<CertifiedKey> {
    CertifiedKey::from_der(chain, key, &ring::default_provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            anyhow::anyhow!("the private key does not match the first certificate")
        }
        _ => anyhow::anyhow!("the private key is not RSA of 2048 bits or more, P-256, P-384 or Ed25519"),
    })
}

/// Like [`load_key`], but does not parse the certificate: a TLS-ALPN-01 certificate has a critical extension that only
/// ACME servers understand.
fn load_challenge_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey> {
    let key = ring::default_provider().key_provider.load_private_key(key).context("unusable private key")?;
    Ok(CertifiedKey::new(chain, key))
}

/// Checks that a PEM file contains a certificate with a DNS name, and its private key.
///
/// # Errors
/// If a gateway could not use the certificate or its key.
pub fn check_key_pair(pem: &str) -> Result<()> {
    parse_pem(pem, load_key).map(drop)
}

/// The DNS names of a PEM certificate, including wildcards.
///
/// # Errors
/// If the certificate cannot be parsed, or has no DNS name.
pub fn certificate_names(pem: &str) -> Result<Vec<String>> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes());
    let certificate =
        certificate.map_err(|error| anyhow::anyhow!("no certificate found in the PEM data: {error}"))?;
    Ok(parse_subject(&certificate)?.hosts)
}

fn parse_subject(certificate: &CertificateDer<'_>) -> Result<Subject> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok().context("cannot parse the certificate")?;
    let names =
        parsed.subject_alternative_name().ok().context("cannot parse the subject alternative names")?;
    let names = names.into_iter().flat_map(|names| &names.value.general_names);
    let hosts = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    let hosts: Vec<String> = hosts.collect();
    anyhow::ensure!(!hosts.is_empty(), "the first certificate has no DNS name");
    let usage = parsed.extended_key_usage().ok().flatten();
    let is_for_servers = usage.is_none_or(|usage| usage.value.any || usage.value.server_auth);
    anyhow::ensure!(is_for_servers, "the extended key usage of the first certificate lacks serverAuth");
    let validity = parsed.validity();
    Ok(Subject { hosts, validity: validity.not_before.timestamp()..validity.not_after.timestamp() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(hosts: &[&str]) -> Certificate {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let generated = rcgen::generate_simple_self_signed(hosts).expect("a certificate");
        let pem = format!("{}{}", generated.cert.pem(), generated.signing_key.serialize_pem());
        Certificate { name: "test".into(), pem }
    }

    #[test]
    fn a_host_gets_its_own_certificate_or_the_wildcard() {
        let certificates = Certificates::default();
        certificates.replace(&[certificate(&["a.test", "*.a.test"]), certificate(&["B.test", "b.a.test"])]);
        let of = |host: &str| certificates.find(host).map(|key| key.cert[0].to_vec());
        assert!(of("a.test").is_some() && of("c.a.test") == of("a.test"));
        assert_eq!(of("b.a.test"), of("b.test"));
        assert_ne!(of("b.a.test"), of("a.test"));
        for host in ["test", "d.c.a.test", "c.b.test", ""] {
            assert_eq!(of(host), None, "{host}");
        }
    }

    #[test]
    fn certificates_are_read_once() {
        let certificates = Certificates::default();
        let certificate = certificate(&["a.test"]);
        let read = |host_sources: &[Certificate]| {
            certificates.replace(host_sources);
            certificates.find("a.test")
        };
        let first = read(std::slice::from_ref(&certificate)).expect("a certificate");
        let second = read(std::slice::from_ref(&certificate)).expect("a certificate");
        assert!(Arc::ptr_eq(&first, &second));
        assert!(read(&[]).is_none());
    }

    #[test]
    fn a_corrupt_certificate_hides_no_other() {
        let good = certificate(&["a.test"]);
        let other = certificate(&["b.test"]);
        let begin = "-----BEGIN PRIVATE KEY-----";
        let (chain, _) = good.pem.split_once(begin).expect("a key");
        let (_, key) = other.pem.split_once(begin).expect("a key");
        let mixed = Certificate { name: "mixed".into(), pem: format!("{chain}{begin}{key}") };
        for pem in ["", "noise", chain, &mixed.pem] {
            assert!(parse_pem(pem, load_key).is_err(), "{pem}");
        }
        let certificates = Certificates::default();
        certificates.replace(&[mixed, good]);
        assert!(certificates.find("a.test").is_some());
    }

    #[test]
    fn a_certificate_for_clients_only_is_rejected() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(["a.test".to_owned()]).expect("a name");
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
        let pem = params.self_signed(&key).expect("a certificate").pem() + &key.serialize_pem();
        assert!(check_key_pair(&pem).expect_err("it is not for servers").to_string().contains("serverAuth"));
    }

    /// A certificate that expires in `year`, along with its DER encoding.
    fn valid_until(year: i32, host: &str) -> (Vec<u8>, Certificate) {
        valid_during(2000..year, host)
    }

    fn valid_during(years: Range<i32>, host: &str) -> (Vec<u8>, Certificate) {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new([host.to_owned()]).expect("a name");
        params.not_before = rcgen::date_time_ymd(years.start, 1, 1);
        params.not_after = rcgen::date_time_ymd(years.end, 1, 1);
        let generated = params.self_signed(&key).expect("a certificate");
        let pem = format!("{}{}", generated.pem(), key.serialize_pem());
        (generated.der().to_vec(), Certificate { name: "a".into(), pem })
    }

    #[test]
    fn an_expired_certificate_does_not_shadow_the_wildcard() {
        let ended = valid_until(2020, "a.test");
        let wildcard = valid_until(2200, "*.test");
        for (host_sources, expected) in
            [(vec![ended.1.clone()], &ended.0), (vec![ended.1.clone(), wildcard.1.clone()], &wildcard.0)]
        {
            let certificates = Certificates::default();
            certificates.replace(&host_sources);
            let found = certificates.find("a.test").expect("a certificate");
            assert_eq!(found.cert[0].to_vec(), *expected);
        }
    }

    #[test]
    fn the_certificate_that_expires_last_is_chosen() {
        let (_, short) = valid_until(2040, "a.test");
        let (expected, long) = valid_until(2041, "a.test");
        for both in [[short.clone(), long.clone()], [long, short]] {
            let certificates = Certificates::default();
            certificates.replace(&both);
            let found = certificates.find("a.test").expect("a certificate");
            assert_eq!(found.cert[0].to_vec(), expected);
        }
    }

    #[test]
    fn a_certificate_that_is_not_valid_yet_displaces_no_other() {
        let (expected, valid) = valid_until(2100, "a.test");
        let (_, future) = valid_during(2150..2200, "a.test");
        let certificates = Certificates::default();
        certificates.replace(&[valid, future.clone()]);
        certificates.replace_user_supplied(&[future]);
        assert_eq!(certificates.find("a.test").expect("a certificate").cert[0].to_vec(), expected);
    }

    #[test]
    fn a_users_certificate_takes_precedence_while_it_is_valid() {
        let managed = valid_until(2200, "a.test");
        for (own, is_served) in [(valid_until(2100, "*.test"), true), (valid_until(2020, "a.test"), false)] {
            let certificates = Certificates::default();
            certificates.replace(std::slice::from_ref(&managed.1));
            certificates.replace_user_supplied(&[own.1]);
            assert_eq!(
                certificates.find("a.test").expect("a certificate").cert[0].to_vec() == own.0,
                is_served
            );
        }
    }

    #[test]
    fn a_challenge_certificate_is_not_served_to_ordinary_clients() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(["a.test".to_owned()]).expect("a name");
        params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(&[7; 32])];
        let generated = params.self_signed(&key).expect("a certificate");
        let check =
            Certificate { name: "a".into(), pem: format!("{}{}", generated.pem(), key.serialize_pem()) };
        let certificates = Certificates::default();
        certificates.replace_challenges(&[check]);
        assert!(certificates.challenges.load().find("a.test").is_some());
        assert!(certificates.find("a.test").is_none());
    }
}
