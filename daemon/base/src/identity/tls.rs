//! Mutual TLS 1.3 between nodes.

use super::trust::{ExpiryPolicy, TrustStore};
use super::{Identity, ca};
use anyhow::{Context, Result, anyhow};
use arc_swap::ArcSwap;
use rswarm_containers::wall_clock::WallClock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use std::sync::Arc;

/// The crypto provider for all connections. It prefers AES-128, which is cheaper.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// A node's certificate and key, and the roots it trusts. They can be replaced at any time, and apply to new
/// handshakes.
#[derive(Debug)]
pub struct Credentials {
    certified_key: ArcSwap<CertifiedKey>,
    trust: Arc<TrustStore>,
}

impl Credentials {
    /// Credentials from a certificate, its root and its key, all in PEM.
    pub fn new(cert_pem: &str, ca_pem: &str, key_pem: &str) -> Result<Arc<Self>> {
        let certified_key = ArcSwap::new(load_certified_key(cert_pem, key_pem, &[ca_pem])?);
        let trust = TrustStore::new(std::iter::once(ca_pem))?;
        Ok(Arc::new(Self { certified_key, trust }))
    }

    /// Builds TLS credentials from a node's identity.
    pub fn from_identity(identity: &Identity) -> Result<Arc<Self>> {
        let certified_key = ArcSwap::new(certified_key_of(identity)?);
        Ok(Arc::new(Self { certified_key, trust: TrustStore::new(identity.roots())? }))
    }

    /// Switches to the certificate and trusted roots of this identity.
    pub fn replace(&self, identity: &Identity) -> Result<()> {
        let certified_key = certified_key_of(identity)?;
        self.trust.replace(identity.roots())?;
        self.certified_key.store(certified_key);
        Ok(())
    }

    /// Whether the presented certificate has expired.
    pub fn is_expired(&self) -> bool {
        self.certified_key.load().cert.first().is_none_or(ca::has_expired)
    }

    /// Checks that nodes with the same trusted roots will accept the presented certificate.
    pub fn check(&self) -> Result<()> {
        self.trust
            .check(&self.certified_key.load().cert)
            .context("no trusted root has issued the certificate")
    }
}

fn certified_key_of(identity: &Identity) -> Result<Arc<CertifiedKey>> {
    let chain: Vec<&str> =
        identity.cross_pem.as_deref().into_iter().chain([identity.ca_pem.as_str()]).collect();
    load_certified_key(&identity.cert_pem, &identity.key_pem, &chain)
}

impl ResolvesServerCert for Credentials {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.certified_key.load_full())
    }
}

impl ResolvesClientCert for Credentials {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified_key.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A certificate with its key and full chain. The chain includes the root, so that a joining node can check the root
/// against the digest in its join token.
fn load_certified_key(cert_pem: &str, key_pem: &str, issuer_pems: &[&str]) -> Result<Arc<CertifiedKey>> {
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .map_err(|error| anyhow!("the node's key cannot be read: {error}"))?;
    let chain: Result<Vec<_>> =
        std::iter::once(&cert_pem).chain(issuer_pems).map(|pem| ca::pem_to_der(pem)).collect();
    let key = CertifiedKey::from_der(chain?, key, &crypto_provider())
        .context("the certificate and key do not match")?;
    Ok(Arc::new(key))
}

/// A configuration for listeners that require a valid certificate of the cluster.
pub fn mutual_tls_server(credentials: Arc<Credentials>, alpn: &[u8]) -> Result<Arc<ServerConfig>> {
    server_config(credentials, false, ExpiryPolicy::Rejected, alpn)
}

/// The TLS configuration for the control port. A client without a certificate can only join. A client with an expired
/// certificate can only renew it and use Raft ([`crate::rpc::access`]).
pub fn control_server(credentials: Arc<Credentials>, alpn: &[u8]) -> Result<Arc<ServerConfig>> {
    server_config(credentials, true, ExpiryPolicy::Ignored, alpn)
}

fn server_config(
    credentials: Arc<Credentials>,
    allows_anonymous: bool,
    expiry: ExpiryPolicy,
    alpn: &[u8],
) -> Result<Arc<ServerConfig>> {
    let mut config = ServerConfig::builder_with_details(crypto_provider(), Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .context("TLS 1.3 is not available")?
        .with_client_cert_verifier(credentials.trust.client_verifier(allows_anonymous, expiry))
        .with_cert_resolver(credentials);
    // Disable session resumption, because a resumed session would keep the certificate of its first handshake.
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(Arc::new(config))
}

/// Builds the TLS configuration for connecting to another node, whose certificate must match the requested server name.
pub fn client(credentials: Arc<Credentials>, alpn: &[u8]) -> Result<Arc<ClientConfig>> {
    client_config(credentials, ExpiryPolicy::Rejected, alpn)
}

/// The TLS configuration for certificate renewal and Raft connections, which accepts a manager's expired certificate.
pub fn manager_client_config(credentials: Arc<Credentials>, alpn: &[u8]) -> Result<Arc<ClientConfig>> {
    client_config(credentials, ExpiryPolicy::Ignored, alpn)
}

fn client_config(
    credentials: Arc<Credentials>,
    expiry: ExpiryPolicy,
    alpn: &[u8],
) -> Result<Arc<ClientConfig>> {
    let mut config = ClientConfig::builder_with_details(crypto_provider(), Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .context("TLS 1.3 is not available")?
        .dangerous()
        .with_custom_certificate_verifier(credentials.trust.server_verifier(expiry))
        .with_client_cert_resolver(credentials);
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(Arc::new(config))
}

/// The configuration for joining. The client has no certificate yet, and accepts any node of the cluster
/// whose root has this digest.
pub fn join_client_config(digest: &str, alpn: &[u8]) -> Result<Arc<ClientConfig>> {
    let mut config = ClientConfig::builder_with_details(crypto_provider(), Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .context("TLS 1.3 is not available")?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(RootDigestVerifier(digest.to_owned())))
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(Arc::new(config))
}

/// A verifier that trusts the root with this digest if the chain contains it, and then checks the chain as
/// usual.
#[derive(Debug)]
struct RootDigestVerifier(String);

impl ServerCertVerifier for RootDigestVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let foreign = || rustls::Error::Other(rustls::OtherError(Arc::new(ForeignCa)));
        let is_pinned = |cert: &&CertificateDer<'_>| super::token::digest(cert) == self.0;
        let root = intermediates.iter().find(is_pinned).ok_or_else(foreign)?;
        let mut roots = RootCertStore::empty();
        roots.add(root.clone().into_owned())?;
        let (cluster, node) = ca::parse_subject(end_entity).ok_or_else(foreign)?;
        let name = ServerName::try_from(ca::server_name(&node, &cluster)).map_err(|_| foreign())?;
        let now = ca::verification_time(std::iter::once(end_entity).chain(intermediates), now);
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto_provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_server_cert(end_entity, intermediates, &name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &crypto_provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}

/// The error when a join token belongs to another cluster.
#[derive(Debug, thiserror::Error)]
#[error(
    "the join token is not for the cluster at this address: the root certificate differs (if it was rotated, run \
    `rswarm join-token` on a manager to get the new token)"
)]
pub struct ForeignCa;

/// The TLS error among the causes of a connection error.
pub fn find_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    std::iter::successors(Some(error), |cause| cause.source())
        .find_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref())
}
