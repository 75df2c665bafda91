//! Connects to the first reachable address of a registry, with or without TLS, through the proxy that the
//! environment configures.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use rswarm_https::tcp::{connect, connect_for_tls};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens the connections of one HTTP client.
#[derive(Clone)]
pub struct Connector {
    /// The TLS configuration; `None` if this machine has no trusted CAs.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// Selects the proxy for a URL according to environment variables such as `HTTPS_PROXY` and `NO_PROXY`.
    pub proxy_matcher: Arc<Matcher>,
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Transport>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Transport>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            match tokio::time::timeout(CONNECT_TIMEOUT, connector.open(&to)).await {
                Ok(wire) => wire.map(TokioIo::new),
                Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out")),
            }
        })
    }
}

impl Connector {
    async fn open(&self, to: &Uri) -> io::Result<Transport> {
        let host = to.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let https = to.scheme() == Some(&Scheme::HTTPS);
        let port = to.port_u16().unwrap_or(if https { 443 } else { 80 });
        if !https {
            // Registries without TLS are in the local network, so no proxy is used.
            let stream = connect(&host, port).await?;
            stream.set_nodelay(true)?;
            return Ok(Transport(Box::new(stream)));
        }
        let Some(tls) = self.tls.clone() else {
            return Err(io::Error::other(
                "no root CA certificates found: install the ca-certificates package, or set SSL_CERT_FILE",
            ));
        };
        let stream = connect_for_tls(&self.proxy_matcher, to, &host, port).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let stream = tokio_rustls::TlsConnector::from(tls).connect(name, stream).await;
        Ok(Transport(Box::new(stream.map_err(|error| tls::explain_tls_error(error, to))?)))
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection with or without TLS.
pub struct Transport(Box<dyn Stream>);

impl Connection for Transport {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Transport {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
