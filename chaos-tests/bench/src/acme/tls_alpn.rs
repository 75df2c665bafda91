//! Validation of the TLS-ALPN-01 challenge (RFC 8737).

use ring::digest::{SHA256, digest};
use rustls::pki_types::ServerName;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const ALPN_PROTOCOL: &[u8] = b"acme-tls/1";

/// Whether the certificate that a machine presents for a host contains the challenge response.
pub async fn validate(machine: Ipv4Addr, host: &str, response: &str) -> io::Result<bool> {
    // The challenge certificate is self-signed.
    let mut config = rswarm_https::unverified::client_config();
    config.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let stream = TcpStream::connect((machine, 443)).await?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    let (_, session) = stream.get_ref();
    let certificate =
        session.peer_certificates().and_then(|chain| chain.first()).map(|certificate| certificate.to_vec());
    let expected = digest(&SHA256, response.as_bytes());
    let expected: &[u8] = expected.as_ref();
    let has_digest = certificate.unwrap_or_default().windows(expected.len()).any(|part| part == expected);
    Ok(has_digest && session.alpn_protocol() == Some(ALPN_PROTOCOL))
}
