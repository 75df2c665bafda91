//! TLS: cipher suite selection and session resumption.

use super::fixture::{Fixture, exchange, soon};
use rswarm_routes::GatewaySettings;
use rustls::crypto::ring::cipher_suite::{
    TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 as TLS12, TLS13_AES_128_GCM_SHA256 as AES_128,
    TLS13_AES_256_GCM_SHA384 as AES_256, TLS13_CHACHA20_POLY1305_SHA256 as CHACHA20,
};
use rustls::crypto::{CryptoProvider, ring};
use rustls::{ClientConfig, HandshakeKind};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

#[tokio::test]
async fn a_client_gets_its_cheapest_cipher_suite_and_resumes_repeatedly() {
    let fixture = Fixture::new(GatewaySettings::default()).await;
    for (cipher_suites, selected) in [
        (vec![AES_256, CHACHA20, AES_128], AES_128),
        (vec![CHACHA20, AES_128], CHACHA20),
        (vec![AES_256], AES_256),
        (vec![TLS12], TLS12),
    ] {
        let provider = Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() });
        let config =
            ClientConfig::builder_with_provider(provider).with_protocol_versions(&[selected.version()]);
        let config = config.expect("TLS").with_root_certificates(fixture.roots.clone());
        let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        for kind in [HandshakeKind::Full, HandshakeKind::Resumed, HandshakeKind::Resumed] {
            let stream = TcpStream::connect(fixture.tls).await.expect("the gateway listens");
            let name = "a.test".try_into().expect("a name");
            let stream = soon(connector.connect(name, stream)).await.expect("a handshake");
            let session = stream.get_ref().1;
            assert_eq!(session.negotiated_cipher_suite(), Some(selected));
            assert_eq!(session.handshake_kind(), Some(kind));
            let response =
                exchange(stream, b"GET / HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n").await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        }
    }
}
