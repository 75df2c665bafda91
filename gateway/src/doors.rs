//! The ports of a gateway: connections of clients, with and without TLS, and the protocols on them.

use crate::body::Holding;
use crate::certificates::CHECK;
use crate::dispatch::Client;
use crate::gateway::Gateway;
use crate::guests::{self, Place};
use crate::opening::Opened;
use crate::silence::{Activity, HEAD_BYTES_MAX, Watched};
use anyhow::{Context as _, Result};
use http::header::UPGRADE;
use http::{Method, Request};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long a client may take for its TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The most requests at once on one connection.
const STREAMS_MAX: u32 = 128;
/// The most bytes of bodies that a client of HTTP/2 may send before a task takes them, and the most that wait for the client
/// in each answer. Together with the heads, they bound the memory for a connection.
const RECEIVED_MAX: u32 = 1 << 20;
const WAITING_MAX: usize = 64 << 10;
/// How long a gateway that closes waits for the first request of a connection, which may be on its way. Its table gets older.
const FIRST_REQUEST: Duration = Duration::from_secs(5);
/// How long the end of a silent client's connection may take.
const FAREWELL: Duration = Duration::from_secs(1);
/// The pause after a connection that could not be accepted, such as when there are too many open files.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// An accepted connection.
struct Accepted {
    address: SocketAddr,
    port: u16,
    is_tls: bool,
    /// The host that the client has named in its TLS handshake.
    server_name: Option<String>,
    place: Arc<Place>,
    closing: CancellationToken,
}

impl Gateway {
    /// Answers the clients of a port until `closing`. Returns when the last request is answered; tunnels go on by
    /// themselves.
    ///
    /// # Errors
    /// If the port has no address, or TLS is not available.
    pub async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        is_tls: bool,
        closing: CancellationToken,
    ) -> Result<()> {
        let port = listener.local_addr().context("the port has no address")?.port();
        let acceptor = if is_tls { Some(TlsAcceptor::from(self.certificates.config()?)) } else { None };
        let connections = TaskTracker::new();
        loop {
            let permit = self.places.clone().acquire_owned().await?;
            let accepted = tokio::select! {
                () = closing.cancelled() => break,
                accepted = listener.accept() => accepted,
            };
            let (stream, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(port, %error, "cannot accept a connection");
                    sleep(ACCEPT_AGAIN).await;
                    continue;
                }
            };
            let is_trusted = self.view().settings.trusts(address.ip());
            let Some(place) = self.guests.seat(address.ip(), is_trusted, permit) else {
                tracing::debug!(client = %address, "a client has too many connections");
                continue;
            };
            let (place, closing) = (Arc::new(place), closing.clone());
            let accepted = Accepted { address, port, is_tls, server_name: None, place, closing };
            connections.spawn(self.clone().welcome(stream, acceptor.clone(), accepted));
        }
        drop(listener);
        connections.close();
        connections.wait().await;
        Ok(())
    }

    async fn welcome(
        self: Arc<Self>,
        stream: TcpStream,
        acceptor: Option<TlsAcceptor>,
        mut accepted: Accepted,
    ) {
        if let Err(error) = guests::prepare(&stream) {
            tracing::debug!(client = %accepted.address, %error, "a client is gone already");
            return;
        }
        let mut stream = Opened::new(stream);
        let is_trusted = self.view().settings.trusts(accepted.address.ip());
        let opening = async {
            let client = if is_trusted { stream.introduction().await? } else { None };
            std::io::Result::Ok((client, acceptor.is_none() && stream.is_http2().await?))
        };
        // Proxies and browsers open connections before they need them.
        let opened = tokio::select! {
            biased;
            opened = timeout(self.patience.idle, opening) => opened,
            () = async {
                accepted.closing.cancelled().await;
                sleep(FIRST_REQUEST).await;
            } => return,
        };
        let (client, is_http2) = match opened {
            Ok(Ok(opened)) => opened,
            Ok(Err(error)) => {
                return tracing::debug!(peer = %accepted.address, %error, "a connection has no request");
            }
            Err(_) => return,
        };
        accepted.address = client.unwrap_or(accepted.address);
        let Some(acceptor) = acceptor else { return self.speak(stream, is_http2, accepted).await };
        match timeout(HANDSHAKE, acceptor.accept(stream)).await {
            // The handshake was all that an authority wanted.
            Ok(Ok(stream)) if stream.get_ref().1.alpn_protocol() == Some(CHECK) => {}
            Ok(Ok(stream)) => {
                let session = stream.get_ref().1;
                let is_http2 = session.alpn_protocol().is_some_and(|protocol| protocol == b"h2");
                accepted.server_name = session.server_name().map(str::to_ascii_lowercase);
                self.speak(stream, is_http2, accepted).await;
            }
            Ok(Err(error)) => tracing::debug!(client = %accepted.address, %error, "no TLS"),
            Err(_) => tracing::debug!(client = %accepted.address, "a client is silent in its handshake"),
        }
    }

    async fn speak<S>(self: Arc<Self>, stream: S, is_http2: bool, accepted: Accepted)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Accepted { address, port, is_tls, server_name, place, closing } = accepted;
        let activity = Activity::new(self.patience, is_http2);
        let stream = TokioIo::new(Watched::new(stream, activity.clone()));
        let client =
            Arc::new(Client { address, port, is_tls, server_name, activity: activity.clone(), place });
        let answer = service_fn(move |request: Request<Incoming>| {
            let (gateway, client) = (self.clone(), client.clone());
            // This must happen before hyper reads on.
            let busy = client.activity.begin();
            let may_upgrade = request.headers().contains_key(UPGRADE) || request.method() == Method::CONNECT;
            for _ in 0..usize::from(may_upgrade) + usize::from(!request.body().is_end_stream()) {
                client.activity.begin_body();
            }
            async move {
                let response = gateway.account(&client, request).await;
                Ok::<_, Infallible>(response.map(|body| Holding::new(body, busy).boxed_unsync()))
            }
        });
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            // TCP keepalive finds clients that are gone. A ping would time out behind a slow download.
            builder.timer(TokioTimer::new());
            builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEAD_BYTES_MAX as u32);
            builder.initial_connection_window_size(RECEIVED_MAX).initial_stream_window_size(RECEIVED_MAX);
            builder.max_send_buf_size(WAITING_MAX).enable_connect_protocol();
            let connection = builder.serve_connection(stream, answer);
            go_on(connection, |connection| connection.graceful_shutdown(), &activity, &closing).await;
        } else {
            let mut builder = http1::Builder::new();
            // Silence is watched here, for a whole connection.
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(None::<Duration>)
                .max_header_size(HEAD_BYTES_MAX);
            let connection =
                builder.max_buf_size(HEAD_BYTES_MAX).serve_connection(stream, answer).with_upgrades();
            go_on(connection, |connection| connection.graceful_shutdown(), &activity, &closing).await;
        }
    }
}

/// Lets a connection go on until it ends or its client is silent for too long. When the gateway closes, the requests that
/// have begun are still answered, and the first one of a connection that has just been made.
async fn go_on<C: Future<Output = hyper::Result<()>>>(
    connection: C,
    finish: fn(Pin<&mut C>),
    activity: &Activity,
    closing: &CancellationToken,
) {
    let (mut connection, mut silence) = (pin!(connection), pin!(activity.silence()));
    let mut last = pin!(async {
        closing.cancelled().await;
        let _ = timeout(FIRST_REQUEST, activity.has_served()).await;
    });
    let mut is_closing = false;
    loop {
        tokio::select! {
            biased;
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a client's connection broke");
                }
                return;
            }
            () = silence.as_mut() => {
                tracing::debug!("a client was silent for too long");
                // A client of HTTP/2 learns that no request of its own is lost.
                finish(connection.as_mut());
                let _ = timeout(FAREWELL, connection.as_mut()).await;
                return;
            }
            () = last.as_mut(), if !is_closing => {
                is_closing = true;
                finish(connection.as_mut());
            }
        }
    }
}
