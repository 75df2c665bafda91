//! TLS handshakes with clients. Cipher suites are selected as in Go, and so in Traefik and Caddy: AES-128 first, unless
//! the client prefers ChaCha20, which means that it lacks AES instructions. AES-128 matches the strength of the key
//! exchange, and its key schedule uses SHA-256, which CPUs accelerate, instead of SHA-384.

use crate::certificates::{ACME_TLS_ALPN, Certificates};
use crate::proxy_protocol::PeekedStream;
use anyhow::{Context as _, Result};
use rustls::crypto::ring;
use rustls::{CipherSuite, ServerConfig};
use std::io;
use std::sync::Arc;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

const AES_128: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
];
const CHACHA20: [CipherSuite; 3] = [
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// Terminates TLS. The two configurations share a session cache, and differ only in whether the server's or the
/// client's cipher suite order applies.
#[derive(Clone)]
pub(crate) struct TlsAcceptor {
    server_order: Arc<ServerConfig>,
    client_order: Arc<ServerConfig>,
}

impl TlsAcceptor {
    pub(crate) fn new(certificates: Arc<Certificates>) -> Result<Self> {
        let mut provider = ring::default_provider();
        provider.cipher_suites.sort_by_key(|suite| !AES_128.contains(&suite.suite()));
        let config = ServerConfig::builder_with_provider(Arc::new(provider));
        let config = config.with_safe_default_protocol_versions().context("TLS is not available")?;
        let mut config = config.with_no_client_auth().with_cert_resolver(certificates);
        let protocols: [&[u8]; 3] = [b"h2", b"http/1.1", ACME_TLS_ALPN];
        config.alpn_protocols = protocols.map(<[u8]>::to_vec).into();
        // One session ticket per connection is enough, because each resumed connection gets a new one.
        config.send_tls13_tickets = 1;
        let client_order = Arc::new(config.clone());
        config.ignore_client_order = true;
        Ok(Self { server_order: Arc::new(config), client_order })
    }

    /// Performs a handshake. The stream is boxed because it is large, and is moved many times.
    pub(crate) async fn accept(self, stream: PeekedStream) -> io::Result<Box<TlsStream<PeekedStream>>> {
        let handshake = {
            let start = LazyConfigAcceptor::new(Default::default(), stream).await?;
            let prefers_chacha20 = prefers_chacha20(start.client_hello().cipher_suites());
            start.into_stream(if prefers_chacha20 { self.client_order } else { self.server_order })
        };
        handshake.await.map(Box::new)
    }
}

fn prefers_chacha20(offered: &[CipherSuite]) -> bool {
    // Skip unsupported suites, because browsers begin the list with a GREASE value (RFC 8701).
    let is_supported =
        |suite: &&CipherSuite| ring::DEFAULT_CIPHER_SUITES.iter().any(|it| it.suite() == **suite);
    offered.iter().find(is_supported).is_some_and(|suite| CHACHA20.contains(suite))
}
