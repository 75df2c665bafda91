//! The pool of connections to tasks. A non-retryable request only reuses a connection that has been idle briefly,
//! because the task might be about to close an older connection.

use crate::body::Body;
use crate::connector::{Connector, UpstreamStream, UpstreamTarget};
use crate::lock::lock;
use crate::stream::Stream;
use crate::{upstream_tls, workers};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rswarm_routes::Protocol;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// How long an idle connection is kept. Most servers close idle connections after 65 s or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The idle time up to which a non-retryable request can reuse a connection. Some servers close it after 5 s.
const NON_RETRYABLE_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a connection relayed by the daemon is reused. Kept short, because a relayed connection closes when the
/// daemon exits, and a new connection might be direct.
const RELAYED_LIFETIME: Duration = Duration::from_secs(10);
/// The maximum number of idle connections per target and worker. One HTTP/2 client may need 128 at once, repeatedly.
const IDLE_CONNECTIONS_MAX: usize = 256;
/// The interval between keepalive pings to HTTP/2 tasks.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// The maximum number of headers in a response.
const RESPONSE_HEADERS_MAX: usize = 500;

/// The number of connection pool shards. Each worker thread has its own shard, unless there are more threads than
/// shards.
const SHARDS: usize = 256;

/// The idle upstream connections, sharded by worker thread so that a request never waits for another thread.
pub(crate) struct ConnectionPool([Arc<Shard>; SHARDS]);

/// The idle connections of one worker thread, aligned to a cache line to avoid false sharing.
#[derive(Default)]
#[repr(align(64))]
struct Shard(Mutex<BTreeMap<UpstreamTarget, Vec<(Instant, PooledConnection)>>>);

/// An open connection.
struct PooledConnection {
    sender: RequestSender,
    /// When the connection stops being reused; `None` for no limit.
    reusable_until: Option<Instant>,
}

/// The handle that sends requests on a connection.
enum RequestSender {
    Http1(http1::SendRequest<Body>),
    /// With HTTP/2, one connection carries many requests at once.
    Http2(http2::SendRequest<Body>),
}

/// An upstream connection that is checked out of the pool for one request.
pub(crate) struct Connection {
    upstream: UpstreamTarget,
    open: PooledConnection,
    pool: Arc<Shard>,
}

impl PooledConnection {
    fn is_expired(&self) -> bool {
        self.reusable_until.is_some_and(|until| until <= Instant::now())
    }
}

impl Default for ConnectionPool {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }
}

impl ConnectionPool {
    /// Returns an idle connection, or opens a new connection.
    pub(crate) async fn connect(
        &self,
        connector: &Connector,
        upstream: UpstreamTarget,
        is_retryable: bool,
        time_limit: Duration,
    ) -> io::Result<Connection> {
        let shard = &self.0[workers::current_index() % SHARDS];
        let open = match shard
            .take(upstream, if is_retryable { IDLE_TIMEOUT } else { NON_RETRYABLE_IDLE_TIMEOUT })
        {
            Some(open) => open,
            // Boxed, because the state of a handshake would multiply the size of every request's future.
            None => Box::pin(open(connector, upstream, time_limit)).await?,
        };
        if let RequestSender::Http2(shared) = &open.sender {
            shard.put(
                upstream,
                PooledConnection {
                    sender: RequestSender::Http2(shared.clone()),
                    reusable_until: open.reusable_until,
                },
            );
        }
        Ok(Connection { upstream, open, pool: shard.clone() })
    }

    /// Closes expired connections, and connections to targets for which `is_active` returns `false`.
    pub(crate) fn sweep(&self, is_active: impl Fn(&UpstreamTarget) -> bool) {
        self.0.iter().for_each(|shard| shard.sweep(&is_active));
    }
}

impl Shard {
    fn take(&self, upstream: UpstreamTarget, age_max: Duration) -> Option<PooledConnection> {
        let mut connections = lock(&self.0);
        let idle = connections.get_mut(&upstream)?;
        // The most recently used connection is last.
        while let Some((since, open)) = idle.pop() {
            if open.is_expired() {
                continue;
            }
            let (is_usable, age_max) = match &open.sender {
                RequestSender::Http1(sender) => (sender.is_ready(), age_max),
                RequestSender::Http2(sender) => (sender.is_ready(), Duration::MAX),
            };
            if is_usable && since.elapsed() < age_max {
                return Some(open);
            }
            if is_usable && since.elapsed() < IDLE_TIMEOUT {
                idle.push((since, open));
                return None;
            }
        }
        connections.remove(&upstream);
        None
    }

    fn put(&self, upstream: UpstreamTarget, open: PooledConnection) {
        let mut connections = lock(&self.0);
        let idle = connections.entry(upstream).or_default();
        idle.push((Instant::now(), open));
        if idle.len() > IDLE_CONNECTIONS_MAX {
            idle.remove(0);
        }
    }

    fn sweep(&self, is_active: impl Fn(&UpstreamTarget) -> bool) {
        lock(&self.0).retain(|upstream, idle| {
            idle.retain(|(since, open)| match &open.sender {
                _ if open.is_expired() => false,
                RequestSender::Http1(sender) => !sender.is_closed() && since.elapsed() < IDLE_TIMEOUT,
                RequestSender::Http2(sender) => !sender.is_closed(),
            });
            !idle.is_empty() && is_active(upstream)
        });
    }
}

async fn open(
    connector: &Connector,
    upstream: UpstreamTarget,
    time_limit: Duration,
) -> io::Result<PooledConnection> {
    let UpstreamStream { mut stream, is_relayed } = connector.connect(upstream, time_limit).await?;
    if upstream.protocol == Protocol::Https {
        stream = upstream_tls::connect(stream, upstream.task.address).await?;
    }
    let until = is_relayed.then(|| Instant::now() + RELAYED_LIFETIME);
    let sender = start_http(TokioIo::new(stream), upstream).await?;
    Ok(PooledConnection { sender, reusable_until: until })
}

async fn start_http(stream: TokioIo<Box<dyn Stream>>, upstream: UpstreamTarget) -> io::Result<RequestSender> {
    if upstream.protocol == Protocol::Http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL);
        let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection to task failed");
            }
        });
        return Ok(RequestSender::Http2(sender));
    }
    let mut builder = http1::Builder::new();
    builder
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true);
    let (sender, connection) =
        builder.max_headers(RESPONSE_HEADERS_MAX).handshake(stream).await.map_err(io::Error::other)?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "connection to task failed");
        }
    });
    Ok(RequestSender::Http1(sender))
}

impl Connection {
    /// Sends a request, and returns when the response headers arrive. The error contains the request if it is unsent.
    pub(crate) async fn send(
        self,
        request: Box<Request<Body>>,
    ) -> Result<Response<Incoming>, Box<TrySendError<Request<Body>>>> {
        let Self { upstream, open: PooledConnection { sender, reusable_until: until }, pool: idle } = self;
        match sender {
            RequestSender::Http2(mut sender) => {
                Box::pin(sender.try_send_request(*request)).await.map_err(Box::new)
            }
            RequestSender::Http1(mut sender) => {
                let response = sender.try_send_request(*request).await.map_err(Box::new)?;
                // The connection is reusable once the response has been read, which may already be true.
                if sender.is_ready() {
                    idle.put(
                        upstream,
                        PooledConnection { sender: RequestSender::Http1(sender), reusable_until: until },
                    );
                } else {
                    tokio::spawn(async move {
                        if sender.ready().await.is_ok() {
                            idle.put(
                                upstream,
                                PooledConnection {
                                    sender: RequestSender::Http1(sender),
                                    reusable_until: until,
                                },
                            );
                        }
                    });
                }
                Ok(response)
            }
        }
    }
}
