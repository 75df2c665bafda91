//! Open connections to tasks. A connection that is idle is used again; one that a task may close at this moment is not
//! used for requests that cannot be repeated.

use crate::body::Body;
use crate::upstream_tls;
use crate::ways::{Goal, Stream, Way, Ways};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rswarm_routes::Protocol;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long an idle connection is kept. Most servers close theirs after 65 s or more.
const KEPT: Duration = Duration::from_secs(60);
/// How long an idle connection is safe for requests that cannot be repeated. Some servers close theirs after 5 s.
const SAFE: Duration = Duration::from_secs(2);
/// How long a connection that passes through the daemon gets new requests. It ends with the daemon, and the next may be one
/// that does not.
const THROUGH_DAEMON: Duration = Duration::from_secs(10);
/// Idle connections to one place. A single client of HTTP/2 may need 128 at once, and again a moment later.
const IDLE_MAX: usize = 256;
/// How often a task that speaks HTTP/2 is asked whether it is still there.
const PING_EVERY: Duration = Duration::from_secs(30);

/// The most headers in a response.
const RESPONSE_HEADERS_MAX: usize = 500;

/// All idle connections.
#[derive(Default)]
pub(crate) struct Idle(Mutex<BTreeMap<Goal, Vec<(Instant, Open)>>>);

/// An open connection.
struct Open {
    sender: Sender,
    /// The end of its use, if it has one.
    until: Option<Instant>,
}

/// The way of requests into a connection.
enum Sender {
    One(http1::SendRequest<Body>),
    /// With HTTP/2, one connection carries many requests at once.
    Many(http2::SendRequest<Body>),
}

/// A connection for one request.
pub(crate) struct Connection {
    goal: Goal,
    open: Open,
    idle: Arc<Idle>,
}

impl Open {
    fn is_over(&self) -> bool {
        self.until.is_some_and(|until| until <= Instant::now())
    }
}

impl Idle {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Goal, Vec<(Instant, Open)>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An idle connection, or a new one.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        ways: &Ways,
        goal: Goal,
        is_repeatable: bool,
        within: Duration,
    ) -> io::Result<Connection> {
        let open = match self.take(goal, if is_repeatable { KEPT } else { SAFE }) {
            Some(open) => open,
            None => open(ways, goal, within).await?,
        };
        if let Sender::Many(shared) = &open.sender {
            self.put(goal, Open { sender: Sender::Many(shared.clone()), until: open.until });
        }
        Ok(Connection { goal, open, idle: self.clone() })
    }

    fn take(&self, goal: Goal, age_max: Duration) -> Option<Open> {
        let mut all = self.all();
        let idle = all.get_mut(&goal)?;
        // The youngest is the last.
        while let Some((since, open)) = idle.pop() {
            if open.is_over() {
                continue;
            }
            let (is_usable, age_max) = match &open.sender {
                Sender::One(sender) => (sender.is_ready(), age_max),
                Sender::Many(sender) => (sender.is_ready(), Duration::MAX),
            };
            if is_usable && since.elapsed() < age_max {
                return Some(open);
            }
            if is_usable && since.elapsed() < KEPT {
                idle.push((since, open));
                return None;
            }
        }
        all.remove(&goal);
        None
    }

    fn put(&self, goal: Goal, open: Open) {
        let mut all = self.all();
        let idle = all.entry(goal).or_default();
        idle.push((Instant::now(), open));
        if idle.len() > IDLE_MAX {
            idle.remove(0);
        }
    }

    /// Closes connections that are too old, and those to places that no longer count.
    pub(crate) fn sweep(&self, counts: impl Fn(&Goal) -> bool) {
        self.all().retain(|goal, idle| {
            idle.retain(|(since, open)| match &open.sender {
                _ if open.is_over() => false,
                Sender::One(sender) => !sender.is_closed() && since.elapsed() < KEPT,
                Sender::Many(sender) => !sender.is_closed(),
            });
            !idle.is_empty() && counts(goal)
        });
    }
}

async fn open(ways: &Ways, goal: Goal, within: Duration) -> io::Result<Open> {
    let Way { mut stream, passes_daemon } = ways.connect(goal, within).await?;
    if goal.protocol == Protocol::Https {
        stream = upstream_tls::connect(stream, goal.task.address).await?;
    }
    let until = passes_daemon.then(|| Instant::now() + THROUGH_DAEMON);
    let sender = begin(TokioIo::new(stream), goal).await?;
    Ok(Open { sender, until })
}

async fn begin(stream: TokioIo<Box<dyn Stream>>, goal: Goal) -> io::Result<Sender> {
    if goal.protocol == Protocol::Http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY);
        let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "a connection to a task broke");
            }
        });
        return Ok(Sender::Many(sender));
    }
    let mut builder = http1::Builder::new();
    builder
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true);
    let (sender, connection) =
        builder.max_headers(RESPONSE_HEADERS_MAX).handshake(stream).await.map_err(io::Error::other)?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "a connection to a task broke");
        }
    });
    Ok(Sender::One(sender))
}

impl Connection {
    /// Sends a request, and returns the head of the answer. If nothing of the request was sent, the error contains it.
    pub(crate) async fn send(
        self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, Box<TrySendError<Request<Body>>>> {
        let Self { goal, open: Open { sender, until }, idle } = self;
        match sender {
            Sender::Many(mut sender) => sender.try_send_request(request).await.map_err(Box::new),
            Sender::One(mut sender) => {
                let response = sender.try_send_request(request).await.map_err(Box::new)?;
                // The connection is free again once the answer has been read, as a short one is by now.
                if sender.is_ready() {
                    idle.put(goal, Open { sender: Sender::One(sender), until });
                } else {
                    tokio::spawn(async move {
                        if sender.ready().await.is_ok() {
                            idle.put(goal, Open { sender: Sender::One(sender), until });
                        }
                    });
                }
                Ok(response)
            }
        }
    }
}
