//! Verifies registry certificates against the system's trust store and the CAs configured for the registry.

use std::io;
use std::sync::{Arc, OnceLock};

use http::Uri;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::image::{RegistrySettings, Result, rejected_error};

/// The TLS configuration for one registry; `None` if no CA is trusted.
pub fn client_config(host: &str, registries: &RegistrySettings) -> Result<Option<Arc<ClientConfig>>> {
    let mut roots = native_roots().clone();
    if let Some(path) = registries.ca_files.get(host) {
        let subject = || format!("the certificate {} of registry {host}", path.display());
        let Ok(pem) = std::fs::read(path) else { return rejected_error(subject(), "cannot read the file") };
        let custom_ca: Vec<_> = CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok).collect();
        if custom_ca.is_empty() || custom_ca.into_iter().any(|custom_ca| roots.add(custom_ca).is_err()) {
            return rejected_error(subject(), "not a PEM certificate");
        }
    }
    let roots = Arc::new(roots);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let Ok(webpki) = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build()
    else {
        return Ok(None);
    };
    let settings = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default TLS versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(CertVerifier { webpki, roots }))
        .with_no_client_auth();
    Ok(Some(Arc::new(settings)))
}

/// The root certificates that this machine trusts, read once.
fn native_roots() -> &'static RootCertStore {
    static ROOTS: OnceLock<RootCertStore> = OnceLock::new();
    ROOTS.get_or_init(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots
    })
}

/// Accepts a certificate that is signed by a trusted CA or is itself in the trust store. The latter supports
/// self-signed registry certificates, which the WebPKI verifier rejects because OpenSSL marks them as CA certificates.
#[derive(Debug)]
struct CertVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    roots: Arc<RootCertStore>,
}

impl CertVerifier {
    /// Whether a certificate has the same name and public key as a trusted certificate. The server must still prove
    /// that it holds the private key.
    fn is_trusted(&self, certificate: &CertificateDer<'_>) -> bool {
        let mut single_root = RootCertStore::empty();
        single_root.add(certificate.clone()).is_ok()
            && single_root.roots.iter().all(|root| self.roots.roots.contains(root))
    }
}

impl ServerCertVerifier for CertVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let webpki = self.webpki.verify_server_cert(certificate, intermediates, name, ocsp, now);
        // The WebPKI verifier checks the validity period first, so these errors concern only the issuer.
        let is_ca_error = matches!(
            webpki,
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::Other(_)))
        );
        if !is_ca_error || !self.is_trusted(certificate) {
            return webpki;
        }
        rustls::client::verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

/// Explains the errors caused by a registry that uses plain HTTP or a private CA, and suggests the fix.
pub fn explain_tls_error(error: io::Error, to: &Uri) -> io::Error {
    let host = to.authority().map_or("", http::uri::Authority::as_str);
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => io::Error::other(format!(
            "the registry does not use TLS; if that is intended, set `insecure-registries = [\"{host}\"]` in \
             rswarm.toml on each node and restart its daemon{}",
            rswarm_https::lab::config_hint()
        )),
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::Other(_))) => {
            io::Error::other(format!(
                "certificate signed by unknown authority; set the path of the CA \
                 certificate as `ca` under `[registry.\"{host}\"]` in rswarm.toml and restart the daemon{}",
                rswarm_https::lab::config_hint()
            ))
        }
        _ => error,
    }
}
