//! The certificate for each host, found by the name that a client asks for.

use crate::table::Certificate;
use anyhow::{Context as _, Result};
use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// The names of a certificate that hold for all hosts of a domain begin so.
const WILDCARD: &str = "*.";
/// The protocol in which an authority checks whether a host leads here (RFC 8737, TLS-ALPN-01).
pub(crate) const CHECK: &[u8] = b"acme-tls/1";

/// The certificates by the names of hosts, and of domains behind `*.`, each with its end in seconds since the epoch.
#[derive(Debug, Default)]
struct Names(BTreeMap<String, (i64, Arc<CertifiedKey>)>);

/// The certificates that count now.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    /// Those from which `hosts` was made.
    told: Mutex<Vec<Certificate>>,
    hosts: ArcSwap<Names>,
    /// The same for the certificates that users have added.
    own_sources: Mutex<Vec<Certificate>>,
    own: ArcSwap<Names>,
    checks: ArcSwap<Names>,
    default: ArcSwapOption<CertifiedKey>,
}

/// A way to put a certificate and its key together.
type Join = fn(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) -> Result<CertifiedKey>;

impl Certificates {
    /// Replaces all certificates. One that cannot be used is reported and left out.
    pub(crate) fn replace(&self, certificates: &[Certificate]) {
        Names::update(&self.hosts, &self.told, certificates);
    }

    /// Replaces the certificates that users have added.
    pub(crate) fn replace_own(&self, certificates: &[Certificate]) {
        Names::update(&self.own, &self.own_sources, certificates);
    }

    /// Replaces the certificates for authorities that check a host.
    pub(crate) fn replace_checks(&self, certificates: &[Certificate]) {
        self.checks.store(Arc::new(Names::new(certificates, join_unread)));
    }

    /// Sets the certificate for clients without SNI, unless there is one already.
    pub(crate) fn set_default(&self, certificate: Option<&Certificate>) {
        if self.default.load().is_none() {
            self.default.store(certificate.and_then(|it| read(&it.pem, join).ok()).map(|(_, key)| key));
        }
    }

    /// Whether two hosts have the same certificate.
    pub(crate) fn are_shared(&self, one: &str, other: &str) -> bool {
        self.find(one).zip(self.find(other)).is_some_and(|(one, other)| Arc::ptr_eq(&one, &other))
    }

    /// The certificate for a host.
    fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let own = self.own.load().find(host);
        let found = own.clone().filter(|(until, _)| *until > now()).or_else(|| self.hosts.load().find(host));
        found.or(own).map(|(_, key)| key)
    }

    /// The settings for clients' connections.
    ///
    /// # Errors
    /// If TLS is not available.
    pub(crate) fn config(self: &Arc<Self>) -> Result<Arc<ServerConfig>> {
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().context("TLS is not available")?;
        let mut config = config.with_no_client_auth().with_cert_resolver(self.clone());
        let protocols: [&[u8]; 3] = [b"h2", b"http/1.1", CHECK];
        config.alpn_protocols = protocols.map(<[u8]>::to_vec).into();
        Ok(Arc::new(config))
    }
}

impl Names {
    fn update(names: &ArcSwap<Self>, sources: &Mutex<Vec<Certificate>>, certificates: &[Certificate]) {
        let mut sources = sources.lock().unwrap_or_else(PoisonError::into_inner);
        // Most tables only change tasks, which must not wait for thousands of keys.
        if *sources != certificates {
            names.store(Arc::new(Self::new(certificates, join)));
            *sources = certificates.to_vec();
        }
    }

    /// Of several certificates for a host, the one that is valid for longest counts.
    fn new(certificates: &[Certificate], join: Join) -> Self {
        let usable = certificates.iter().filter_map(|certificate| {
            let read = read(&certificate.pem, join);
            read.inspect_err(|error| {
                tracing::warn!(secret = certificate.name, "a certificate cannot be used: {error:#}");
            })
            .ok()
        });
        let mut usable: Vec<(Subject, Arc<CertifiedKey>)> = usable.collect();
        usable.sort_by_key(|(subject, _)| subject.until);
        let names = usable.into_iter().flat_map(|(subject, key)| {
            let Subject { hosts, until } = subject;
            hosts.into_iter().map(move |host| (host, (until, key.clone())))
        });
        Self(names.collect())
    }

    /// The certificate for a host. That of its domain may outlive its own.
    fn find(&self, host: &str) -> Option<(i64, Arc<CertifiedKey>)> {
        let Self(names) = self;
        let host = host.to_ascii_lowercase();
        let of_domain = || names.get(&format!("{WILDCARD}{}", host.split_once('.')?.1));
        let own = names.get(&host);
        own.filter(|(until, _)| *until > now()).or_else(of_domain).or(own).cloned()
    }
}

/// In seconds since the epoch.
fn now() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_check = hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == CHECK));
        match hello.server_name() {
            Some(host) if is_check => self.checks.load().find(host).map(|(_, key)| key),
            Some(host) => self.find(host),
            None => self.default.load_full().filter(|_| !is_check),
        }
    }
}

/// The hosts of a certificate, and until when it is valid, in seconds since the epoch.
struct Subject {
    hosts: Vec<String>,
    until: i64,
}

/// The certificate and the key in a PEM file.
fn read(pem: &str, join: Join) -> Result<(Subject, Arc<CertifiedKey>)> {
    let chain: Result<Vec<CertificateDer<'static>>, _> =
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|error| anyhow::anyhow!("it is not valid PEM: {error}"))?;
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .ok()
        .context("it has no unencrypted private key in PEM")?;
    let subject = subject(chain.first().context("it has no certificate in PEM")?)?;
    Ok((subject, Arc::new(join(chain, key)?)))
}

fn join(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<CertifiedKey> {
    CertifiedKey::from_der(chain, key, &ring::default_provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            anyhow::anyhow!("the private key does not match the first certificate")
        }
        _ => anyhow::anyhow!("its key is not RSA of 2048 bits or more, P-256, P-384 or Ed25519"),
    })
}

/// Joins a certificate for authorities, which has a critical part that no other program understands.
fn join_unread(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<CertifiedKey> {
    let key =
        ring::default_provider().key_provider.load_private_key(key).context("the key cannot be used")?;
    Ok(CertifiedKey::new(chain, key))
}

/// Checks that a PEM file has a certificate for some host, and its private key.
///
/// # Errors
/// If gateways could not use it.
pub fn check_key_pair(pem: &str) -> Result<()> {
    read(pem, join).map(drop)
}

/// The hosts and the domains, behind `*.`, of a certificate in PEM.
///
/// # Errors
/// If it cannot be read, or is for no host.
pub fn certificate_names(pem: &str) -> Result<Vec<String>> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes());
    let certificate =
        certificate.map_err(|error| anyhow::anyhow!("it has no certificate in PEM: {error}"))?;
    Ok(subject(&certificate)?.hosts)
}

fn subject(certificate: &CertificateDer<'_>) -> Result<Subject> {
    let (_, parsed) =
        X509Certificate::from_der(certificate).ok().context("the certificate cannot be read")?;
    let names = parsed.subject_alternative_name().ok().context("the certificate's names cannot be read")?;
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
    Ok(Subject { hosts, until: parsed.validity().not_after.timestamp() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(hosts: &[&str]) -> Certificate {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let made = rcgen::generate_simple_self_signed(hosts).expect("a certificate");
        let pem = format!("{}{}", made.cert.pem(), made.signing_key.serialize_pem());
        Certificate { name: "test".into(), pem }
    }

    #[test]
    fn a_host_has_its_own_certificate_or_that_of_its_domain() {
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
        let (certificates, certificate) = (Certificates::default(), certificate(&["a.test"]));
        let read = |told: &[Certificate]| {
            certificates.replace(told);
            certificates.find("a.test")
        };
        let first = read(std::slice::from_ref(&certificate)).expect("a certificate");
        let second = read(std::slice::from_ref(&certificate)).expect("a certificate");
        assert!(Arc::ptr_eq(&first, &second));
        assert!(read(&[]).is_none());
    }

    #[test]
    fn a_damaged_certificate_hides_no_other() {
        let (good, other) = (certificate(&["a.test"]), certificate(&["b.test"]));
        let begin = "-----BEGIN PRIVATE KEY-----";
        let (chain, _) = good.pem.split_once(begin).expect("a key");
        let (_, key) = other.pem.split_once(begin).expect("a key");
        let mixed = Certificate { name: "mixed".into(), pem: format!("{chain}{begin}{key}") };
        for pem in ["", "noise", chain, &mixed.pem] {
            assert!(read(pem, join).is_err(), "{pem}");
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

    /// A certificate until this year, also in DER.
    fn valid_until(year: i32, host: &str) -> (Vec<u8>, Certificate) {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new([host.to_owned()]).expect("a name");
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let made = params.self_signed(&key).expect("a certificate");
        let pem = format!("{}{}", made.pem(), key.serialize_pem());
        (made.der().to_vec(), Certificate { name: "a".into(), pem })
    }

    #[test]
    fn a_certificate_that_has_ended_does_not_hide_that_of_the_domain() {
        let (ended, of_domain) = (valid_until(2020, "a.test"), valid_until(2200, "*.test"));
        for (told, expected) in
            [(vec![ended.1.clone()], &ended.0), (vec![ended.1.clone(), of_domain.1.clone()], &of_domain.0)]
        {
            let certificates = Certificates::default();
            certificates.replace(&told);
            let found = certificates.find("a.test").expect("a certificate");
            assert_eq!(found.cert[0].to_vec(), *expected);
        }
    }

    #[test]
    fn of_several_certificates_the_one_that_is_valid_for_longest_counts() {
        let ((_, short), (expected, long)) = (valid_until(2040, "a.test"), valid_until(2041, "a.test"));
        for both in [[short.clone(), long.clone()], [long, short]] {
            let certificates = Certificates::default();
            certificates.replace(&both);
            let found = certificates.find("a.test").expect("a certificate");
            assert_eq!(found.cert[0].to_vec(), expected);
        }
    }

    #[test]
    fn a_users_certificate_takes_precedence_while_it_is_valid() {
        let managed = valid_until(2200, "a.test");
        for (own, is_served) in [(valid_until(2100, "*.test"), true), (valid_until(2020, "a.test"), false)] {
            let certificates = Certificates::default();
            certificates.replace(std::slice::from_ref(&managed.1));
            certificates.replace_own(&[own.1]);
            assert_eq!(
                certificates.find("a.test").expect("a certificate").cert[0].to_vec() == own.0,
                is_served
            );
        }
    }

    #[test]
    fn a_certificate_for_authorities_is_no_certificate_for_clients() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(["a.test".to_owned()]).expect("a name");
        params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(&[7; 32])];
        let made = params.self_signed(&key).expect("a certificate");
        let check = Certificate { name: "a".into(), pem: format!("{}{}", made.pem(), key.serialize_pem()) };
        let certificates = Certificates::default();
        certificates.replace_checks(&[check]);
        assert!(certificates.checks.load().find("a.test").is_some());
        assert!(certificates.find("a.test").is_none());
    }
}
