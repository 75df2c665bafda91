//! The gateway's listeners: accepts client connections, terminates TLS, and serves HTTP/1 and HTTP/2.

use crate::body::GuardedBody;
use crate::certificates::ACME_TLS_ALPN;
use crate::client::Client;
use crate::coalesce::CorkedStream;
use crate::connection_limiter::{self, ConnectionPermit};
use crate::gateway::Gateway;
use crate::origin::ConnectionInfo;
use crate::proxy_protocol::PeekedStream;
use crate::stream::Stream;
use crate::timeouts::{ConnectionActivity, HEADER_BYTES_MAX, MonitoredStream, RECEIVE_WINDOW_BYTES};
use crate::tls::TlsAcceptor;
use crate::when_woken::poll_when_woken;
use crate::workers::Workers;
use anyhow::{Context as _, Result};
use http::header::UPGRADE;
use http::{Method, Request, Version};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// The timeout for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent requests on one connection.
const STREAMS_MAX: u32 = 128;
/// The receive window that all streams share. It is larger, so that a stalled upload leaves room for the others.
const CONNECTION_WINDOW_BYTES: u32 = 4 * RECEIVE_WINDOW_BYTES;
/// The send buffer of each response. With the windows and the header limit, it bounds the memory use of a connection.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// How long a gateway that is shutting down waits for a new connection's first request. Kept short, because the gateway
/// no longer receives routing table updates.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The grace period for closing a connection that has timed out.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The delay after `accept` fails, for example because there are too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// An accepted connection.
struct AcceptedConnection {
    address: SocketAddr,
    port: u16,
    is_tls: bool,
    /// The server name (SNI) from the TLS handshake.
    server_name: Option<String>,
    permit: Arc<ConnectionPermit>,
    closing: CancellationToken,
}

impl Gateway {
    /// Serves a port on the current runtime until `closing` is canceled. Returns after the last response; tunnels keep
    /// running in the background.
    ///
    /// # Errors
    /// If the listener is unusable, or TLS is not available.
    pub async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        is_tls: bool,
        closing: CancellationToken,
    ) -> Result<()> {
        self.accept(None, listener, is_tls, closing).await
    }

    /// As [`Self::serve`], on worker threads. Keep a clone of `workers` for as long as tunnels should run.
    ///
    /// # Errors
    /// If the listener is unusable, or TLS is not available.
    pub fn serve_on(
        self: Arc<Self>,
        workers: Workers,
        listener: std::net::TcpListener,
        is_tls: bool,
        closing: CancellationToken,
    ) -> Pin<Box<dyn Future<Output = Result<()>> + Send>> {
        // Boxed, so that the request path is compiled in this crate, which is optimized for speed.
        Box::pin(async move {
            listener.set_nonblocking(true)?;
            let runtime = workers.acceptor().clone();
            let accepting = runtime.spawn(async move {
                self.accept(Some(workers), TcpListener::from_std(listener)?, is_tls, closing).await
            });
            AbortOnDropHandle::new(accepting).await?
        })
    }

    async fn accept(
        self: Arc<Self>,
        workers: Option<Workers>,
        listener: TcpListener,
        is_tls: bool,
        closing: CancellationToken,
    ) -> Result<()> {
        let port = listener.local_addr().context("cannot get the listener's address")?.port();
        let acceptor = if is_tls { Some(TlsAcceptor::new(self.certificates.clone())?) } else { None };
        connection_limiter::set_socket_options(&listener).context("cannot set the listener's options")?;
        let connections = TaskTracker::new();
        loop {
            let global_permit = self.permits.clone().acquire_owned().await?;
            let accepted = tokio::select! {
                () = closing.cancelled() => break,
                accepted = listener.accept() => accepted,
            };
            let (stream, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(port, %error, "cannot accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let is_trusted = self.view().settings.trusts(address.ip());
            let Some(permit) = self.limiter.try_acquire(address.ip(), is_trusted, global_permit) else {
                tracing::debug!(client = %address, "client exceeded its connection limit");
                continue;
            };
            let (assignment, other_runtime) = workers.as_ref().map(Workers::assign).unzip();
            let permit = Arc::new(permit.with_assignment(assignment));
            let closing = closing.clone();
            let accepted = AcceptedConnection { address, port, is_tls, server_name: None, permit, closing };
            let gateway = self.clone();
            let acceptor = acceptor.clone();
            let Some(runtime) = other_runtime.flatten() else {
                connections.spawn(gateway.handle_connection(stream, acceptor, accepted));
                continue;
            };
            // Moves the socket to the other worker's epoll instance.
            let _entered = runtime.enter();
            match stream.into_std().and_then(TcpStream::from_std) {
                Ok(stream) => drop(connections.spawn(gateway.handle_connection(stream, acceptor, accepted))),
                Err(error) => tracing::warn!(port, %error, "cannot pass a connection to a worker"),
            }
        }
        drop(listener);
        connections.close();
        connections.wait().await;
        Ok(())
    }

    async fn handle_connection(
        self: Arc<Self>,
        stream: TcpStream,
        acceptor: Option<TlsAcceptor>,
        mut accepted: AcceptedConnection,
    ) {
        if let Err(error) = connection_limiter::ensure_socket_options(&stream) {
            tracing::debug!(client = %accepted.address, %error, "client has already disconnected");
            return;
        }
        let mut stream = PeekedStream::new(stream);
        let is_trusted = self.view().settings.trusts(accepted.address.ip());
        let handshake = async {
            let client = if is_trusted { stream.read_proxy_header().await? } else { None };
            std::io::Result::Ok((client, acceptor.is_none() && stream.is_http2().await?))
        };
        // Allow the full idle timeout for the first bytes, because proxies and browsers open connections before they
        // need them.
        let opened = tokio::select! {
            biased;
            opened = timeout(self.timeouts.idle_timeout, handshake) => opened,
            () = async {
                accepted.closing.cancelled().await;
                sleep(FIRST_REQUEST_TIMEOUT).await;
            } => return,
        };
        let (client, is_http2) = match opened {
            Ok(Ok(opened)) => opened,
            Ok(Err(error)) => {
                return tracing::debug!(peer = %accepted.address, %error, "connection failed before its first request");
            }
            Err(_) => return,
        };
        accepted.address = client.unwrap_or(accepted.address);
        let Some(acceptor) = acceptor else { return self.serve_http(stream, is_http2, accepted).await };
        match timeout(HANDSHAKE_TIMEOUT, Box::pin(acceptor.accept(stream))).await {
            // A TLS-ALPN-01 challenge needs only the handshake.
            Ok(Ok(stream)) if stream.get_ref().1.alpn_protocol() == Some(ACME_TLS_ALPN) => {}
            Ok(Ok(stream)) => {
                let session = stream.get_ref().1;
                let is_http2 = session.alpn_protocol().is_some_and(|protocol| protocol == b"h2");
                accepted.server_name = session.server_name().map(str::to_ascii_lowercase);
                self.serve_http(stream, is_http2, accepted).await;
            }
            Ok(Err(error)) => tracing::debug!(client = %accepted.address, %error, "TLS handshake failed"),
            Err(_) => tracing::debug!(client = %accepted.address, "TLS handshake timed out"),
        }
    }

    async fn serve_http<S>(self: Arc<Self>, stream: S, is_http2: bool, accepted: AcceptedConnection)
    where
        S: Stream + 'static,
    {
        let AcceptedConnection { address, port, is_tls, server_name, permit, closing } = accepted;
        let activity = ConnectionActivity::new(self.timeouts, is_http2);
        let stream = MonitoredStream::new(stream, activity.clone());
        let connection_info = ConnectionInfo::new(address.ip(), port, is_tls);
        let client = Arc::new(Client {
            gateway: self,
            connection_info,
            server_name,
            activity: activity.clone(),
            permit,
        });
        let service = service_fn(move |request: Request<Incoming>| {
            let client = client.clone();
            // Mark the request as in flight now, before hyper reads more data.
            let busy = client.activity.begin();
            let may_upgrade = request.headers().contains_key(UPGRADE) || request.method() == Method::CONNECT;
            for _ in 0..usize::from(may_upgrade) + usize::from(!request.body().is_end_stream()) {
                client.activity.begin_body();
            }
            // HTTP/1.0 has no chunked encoding, so abort with a TCP reset to let the client tell a truncated response
            // from a complete one.
            if request.version() == Version::HTTP_10 {
                client.activity.reset_unless_shut_down();
            }
            // Box the request and its future: both are large, and would otherwise be copied at each step of forwarding.
            let request = Box::new(request);
            Box::pin(async move {
                let response = client.gateway.handle_request(&client, request).await;
                Ok::<_, Infallible>(response.map(|body| GuardedBody::new(body, busy)))
            })
        });
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            // Leave HTTP/2 pings disabled: TCP keepalive detects dead clients, and a ping would time out behind a slow
            // download.
            builder.timer(TokioTimer::new());
            builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEADER_BYTES_MAX as u32);
            builder
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .initial_stream_window_size(RECEIVE_WINDOW_BYTES);
            builder.max_send_buf_size(SEND_BUFFER_BYTES).enable_connect_protocol();
            let stream = CorkedStream::new(stream);
            let connection = Box::pin(builder.serve_connection(TokioIo::new(stream.clone()), service));
            let uncork = |cx: &mut Context<'_>| stream.poll_uncork(cx);
            drive_connection(connection, |it| it.graceful_shutdown(), uncork, &activity, &closing).await;
        } else {
            let mut builder = http1::Builder::new();
            // Disable hyper's header timeout, because `ConnectionActivity` enforces the timeouts for the whole
            // connection.
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(None::<Duration>)
                .max_header_size(HEADER_BYTES_MAX);
            builder.max_buf_size(HEADER_BYTES_MAX);
            let connection =
                Box::pin(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
            let flush = |_: &mut Context<'_>| Poll::Ready(Ok(()));
            drive_connection(connection, |it| it.graceful_shutdown(), flush, &activity, &closing).await;
        }
    }
}

/// Drives a connection until it closes or its client times out. When the gateway shuts down, it still serves in-flight
/// requests, and the first request of a connection that was just accepted. `flush` follows each poll.
async fn drive_connection<C: Future<Output = hyper::Result<()>>>(
    mut connection: Pin<Box<C>>,
    finish: fn(Pin<&mut C>),
    flush: impl Fn(&mut Context<'_>) -> Poll<std::io::Result<()>>,
    activity: &ConnectionActivity,
    closing: &CancellationToken,
) {
    let poll = |connection: Pin<&mut C>, cx: &mut Context<'_>| {
        let polled = connection.poll(cx);
        // A pending flush can be ignored: it wakes this Tokio task when it can proceed, and the send timeout bounds the
        // wait.
        let _ = flush(cx)?;
        polled.map_err(std::io::Error::other)
    };
    let mut idle_timeout = pin!(activity.wait_for_timeout());
    let mut last = pin!(async {
        poll_when_woken(closing.cancelled()).await;
        let _ = timeout(FIRST_REQUEST_TIMEOUT, activity.wait_for_first_request()).await;
    });
    let mut is_closing = false;
    loop {
        tokio::select! {
            biased;
            result = poll_fn(|cx| poll(connection.as_mut(), cx)) => {
                if let Err(error) = result {
                    tracing::debug!(%error, "client connection failed");
                }
                return;
            }
            () = idle_timeout.as_mut() => {
                tracing::debug!("client connection timed out");
                // Shut down gracefully, so that GOAWAY tells an HTTP/2 client that none of its requests were lost.
                finish(connection.as_mut());
                let _ = timeout(SHUTDOWN_GRACE_PERIOD, poll_fn(|cx| poll(connection.as_mut(), cx))).await;
                return;
            }
            () = last.as_mut(), if !is_closing => {
                is_closing = true;
                finish(connection.as_mut());
            }
        }
    }
}
