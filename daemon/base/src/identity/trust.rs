//! The trusted root certificates. They can be replaced at any time; each handshake uses the current ones.

use super::{ca, tls::crypto_provider};
use anyhow::{Context, Result, anyhow};
use arc_swap::ArcSwap;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// How expired certificates are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryPolicy {
    /// Expired certificates are rejected.
    Rejected,
    /// An expired certificate still identifies a node. The listener must restrict that node's permissions.
    Ignored,
}

/// The currently trusted roots.
#[derive(Debug)]
pub struct TrustStore(ArcSwap<Verifiers>);

#[derive(Debug)]
struct Verifiers {
    roots: Vec<String>,
    server_verifier: Arc<WebPkiServerVerifier>,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

impl Verifiers {
    fn new<'a>(roots: impl Iterator<Item = &'a str>) -> Result<Self> {
        let roots: Vec<String> = roots.map(str::to_owned).collect();
        let mut store = RootCertStore::empty();
        for root in &roots {
            store.add(ca::pem_to_der(root)?).context("invalid cluster root certificate")?;
        }
        let store = Arc::new(store);
        let unusable = |error| anyhow!("cannot verify certificates with these roots: {error}");
        let servers = WebPkiServerVerifier::builder_with_provider(store.clone(), crypto_provider());
        let callers = WebPkiClientVerifier::builder_with_provider(store, crypto_provider());
        Ok(Self {
            roots,
            server_verifier: servers.build().map_err(unusable)?,
            client_verifier: callers.build().map_err(unusable)?,
        })
    }
}

impl TrustStore {
    /// Trusts these roots (PEM).
    pub fn new<'a>(roots: impl Iterator<Item = &'a str>) -> Result<Arc<Self>> {
        Ok(Arc::new(Self(ArcSwap::from_pointee(Verifiers::new(roots)?))))
    }

    /// Replaces the trusted roots.
    pub fn replace<'a>(&self, roots: impl Iterator<Item = &'a str>) -> Result<()> {
        let next = Verifiers::new(roots)?;
        if next.roots != self.0.load().roots {
            self.0.store(Arc::new(next));
        }
        Ok(())
    }

    /// A verifier for clients that connect to a listener. With `allows_anonymous`, a certificate is optional.
    pub fn client_verifier(
        self: &Arc<Self>,
        allows_anonymous: bool,
        expiry: ExpiryPolicy,
    ) -> Arc<dyn ClientCertVerifier> {
        Arc::new(ClientVerifier { trust: self.clone(), allows_anonymous, expiry })
    }

    /// A verifier for the server certificates of other nodes.
    pub fn server_verifier(self: &Arc<Self>, expiry: ExpiryPolicy) -> Arc<dyn ServerCertVerifier> {
        Arc::new(ServerVerifier { trust: self.clone(), expiry })
    }

    /// Checks that other nodes will trust a certificate that this node has just received.
    pub fn check(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let (end_entity, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let now = verification_time(end_entity, intermediates, UnixTime::now(), ExpiryPolicy::Ignored);
        self.0.load().client_verifier.verify_client_cert(end_entity, intermediates, now).map(drop)
    }
}

fn verification_time(
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
    expiry: ExpiryPolicy,
) -> UnixTime {
    let now = ca::verification_time(std::iter::once(end_entity).chain(intermediates), now);
    match (expiry, ca::expires_at(end_entity)) {
        (ExpiryPolicy::Ignored, Some(end)) if end < now.as_secs() => {
            UnixTime::since_unix_epoch(std::time::Duration::from_secs(end))
        }
        _ => now,
    }
}

#[derive(Debug)]
struct ServerVerifier {
    trust: Arc<TrustStore>,
    expiry: ExpiryPolicy,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let now = verification_time(end_entity, intermediates, now, self.expiry);
        self.trust.0.load().server_verifier.verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.0.load().server_verifier.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.0.load().server_verifier.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.0.load().server_verifier.supported_verify_schemes()
    }
}

#[derive(Debug)]
struct ClientVerifier {
    trust: Arc<TrustStore>,
    allows_anonymous: bool,
    expiry: ExpiryPolicy,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.allows_anonymous
    }

    /// Sends no CA hints, because a client has only one certificate to present.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let now = verification_time(end_entity, intermediates, now, self.expiry);
        self.trust.0.load().client_verifier.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.0.load().client_verifier.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.0.load().client_verifier.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.0.load().client_verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests;
