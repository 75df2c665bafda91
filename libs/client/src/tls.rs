//! Reaches a manager at its `api-addr`. The cluster's root certificate is pinned by its hash, so the handshake fails
//! before a token or a client certificate can reach any other server.

use crate::{Connection, Error, ResponseFuture, Result, base_endpoint};
use hyper_util::rt::TokioIo;
use rswarm_proto::access_token::{API_PORT, API_SERVER_NAME, ca_hash};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::net::Ipv6Addr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Code;
use tonic::transport::Uri;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Pings detect a dead manager, and keep NAT mappings alive while a stream is idle.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// A manager at `[tcp://]HOST[:PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiAddress {
    host: String,
    port: u16,
}

impl FromStr for ApiAddress {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self> {
        let invalid =
            |reason: &str| Error::new(Code::InvalidArgument, format!("{reason}; expected tcp://HOST[:PORT]"));
        let rest = url.strip_prefix("tcp://").or_else(|| url.strip_prefix("https://")).unwrap_or(url);
        let rest = rest.trim_end_matches('/');
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid("invalid port"))?),
            None => (rest, API_PORT),
        };
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(ip) if ip.parse::<Ipv6Addr>().is_ok() => ip,
            None if !host.contains(':') && ServerName::try_from(host).is_ok() => host,
            _ => return Err(invalid("invalid host")),
        };
        Ok(Self { host: host.to_ascii_lowercase(), port })
    }
}

impl fmt::Display for ApiAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "tcp://[{}]:{}", self.host, self.port)
        } else {
            write!(f, "tcp://{}:{}", self.host, self.port)
        }
    }
}

/// A user's certificate and its private key.
#[derive(Clone, Copy)]
pub struct ClientCertificate<'a> {
    /// The certificate, in PEM.
    pub cert_pem: &'a str,
    /// The private key, in PEM.
    pub key_pem: &'a str,
}

impl ApiAddress {
    /// The hostname or IP address.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Connects to the manager, whose root certificate must have the hash `ca_hash`.
    pub fn connect(
        &self,
        ca_hash: &str,
        user: Option<ClientCertificate<'_>>,
    ) -> ResponseFuture<'static, Connection> {
        let address = self.clone();
        let config = client_config(ca_hash, user);
        Box::pin(async move {
            let tls = TlsConnector::from(Arc::new(config?));
            // Connect first, because the channel's own error has little detail.
            let mut first = Some(address.dial(&tls).await?);
            let connector = tower::service_fn(move |_: Uri| {
                let first = first.take();
                let address = address.clone();
                let tls = tls.clone();
                async move {
                    match first {
                        Some(stream) => Ok(TokioIo::new(stream)),
                        None => address.dial(&tls).await.map(TokioIo::new),
                    }
                }
            });
            let endpoint = base_endpoint().http2_keep_alive_interval(PING_INTERVAL);
            let channel = endpoint.connect_with_connector(connector).await;
            channel.map(Connection::new).map_err(|error| tonic::Status::from_error(Box::new(error)).into())
        })
    }

    async fn dial(&self, tls: &TlsConnector) -> Result<TlsStream<TcpStream>> {
        let handshake = async {
            let stream = rswarm_https::tcp::connect(&self.host, self.port).await?;
            stream.set_nodelay(true)?;
            tls.connect(ServerName::try_from(API_SERVER_NAME).map_err(io::Error::other)?, stream).await
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, handshake).await;
        connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| self.connect_error(&error))
    }

    fn connect_error(&self, error: &io::Error) -> Error {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Error::new(
                Code::Unauthenticated,
                format!("the root certificate of {self} does not have the expected hash"),
            )
            .with_help("check the address; after `rswarm ca --rotate`, you need a new token or login"),
            _ => Error::new(Code::Unavailable, format!("cannot connect to {self}: {error}"))
                .with_help("check that this is a manager's api-addr, which `rswarm update --api-addr` opens"),
        }
    }
}

fn client_config(ca_hash: &str, user: Option<ClientCertificate<'_>>) -> Result<ClientConfig> {
    let provider = Arc::new(crypto::ring::default_provider());
    let verifier =
        PinnedRoot { hash: ca_hash.to_owned(), algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match user {
        None => builder.with_no_client_auth(),
        Some(user) => {
            let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(user.cert_pem.as_bytes()).collect();
            let pair = chain.ok().zip(PrivateKeyDer::from_pem_slice(user.key_pem.as_bytes()).ok());
            pair.and_then(|(chain, key)| builder.with_client_auth_cert(chain, key).ok()).ok_or_else(|| {
                Error::new(Code::Unauthenticated, "the stored certificate or its key is invalid")
                    .with_help("run `rswarm auth login` again")
            })?
        }
    };
    // Offer only HTTP/2, because the manager serves the Docker API for any other ALPN protocol.
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Trusts the certificate in the server's chain that has the expected hash.
#[derive(Debug)]
struct PinnedRoot {
    hash: String,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedRoot {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let root = chain.iter().find(|it| ca_hash(it) == self.hash).ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        let leaf = ParsedCertificate::try_from(leaf)?;
        roots.add(root.clone())?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, chain, now, self.algorithms.all)?;
        // Check the name as well: worker and user certificates have the same root, but lack the API server's name.
        verify_server_name(&leaf, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_with_an_optional_scheme_and_port() {
        for (text, url) in [
            ("N1", "tcp://n1:2378"),
            ("https://192.0.2.1:443/", "tcp://192.0.2.1:443"),
            ("tcp://[::1]", "tcp://[::1]:2378"),
        ] {
            assert_eq!(text.parse::<ApiAddress>().expect(text).to_string(), url);
        }
        for text in ["", "tcp://", "http://n1", "n1:70000", "::1", "[n1]", "ann@n1", "n1/api"] {
            assert!(text.parse::<ApiAddress>().is_err(), "{text}");
        }
    }
}
