//! An HTTPS client in the network of a test.

use crate::sandbox::{Sandbox, TIMEOUT};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, Stream};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

/// The response to a request.
pub struct Response {
    /// Its first line.
    pub status: String,
    /// The rest.
    #[allow(dead_code, reason = "not every test binary reads it")]
    pub rest: String,
    /// The server's certificate.
    pub certificate: Vec<u8>,
}

/// Requests `/` from the gateway; `None` unless it has a certificate for the host from this root.
pub fn get(sandbox: &Sandbox, root_pem: &str, host: &str) -> Option<Response> {
    request(sandbox, root_pem, (host, 443), "/")
}

/// Requests a path from a port of this machine.
pub fn request(sandbox: &Sandbox, root_pem: &str, (host, port): (&str, u16), path: &str) -> Option<Response> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    exchange(sandbox, root_pem, (host, port), &request, &|| ())
}

/// Sends a request, and calls `on_status` when the response has begun.
pub fn exchange(
    sandbox: &Sandbox,
    root_pem: &str,
    (host, port): (&str, u16),
    request: &str,
    on_status: &(dyn Fn() + Sync),
) -> Option<Response> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root_pem.as_bytes()).expect("a certificate")).expect("a root");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("TLS").with_root_certificates(roots).with_no_client_auth();
    let send = || -> io::Result<Response> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let mut connection = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        let mut socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut stream = BufReader::new(Stream::new(&mut connection, &mut socket));
        stream.get_mut().write_all(request.as_bytes())?;
        let mut status = String::new();
        let mut rest = String::new();
        stream.read_line(&mut status)?;
        on_status();
        // Some servers close without a TLS alert.
        let _ = stream.read_to_string(&mut rest);
        let certificate = connection.peer_certificates().map(|chain| chain[0].to_vec()).unwrap_or_default();
        Ok(Response { status: status.trim_end().to_owned(), rest, certificate })
    };
    sandbox.netns.run(send).expect("the namespace exists").ok()
}
