//! The connections of clients: each carries one request after the other.

use crate::reply::{Body, Reply};
use crate::{Api, Call, routes};
use anyhow::{Context, Result};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

/// The time in which a client must have sent the head of a request.
const HEAD_WITHIN: Duration = Duration::from_secs(30);
/// The most bytes in the head of a request: an address with filters, and credentials for a registry.
const HEAD_BYTES_MAX: usize = 128 << 10;
/// The pause after a connection that could not be accepted, such as when there are too many open files.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// All connections to one listener. They end when this is dropped.
pub(crate) struct Connections {
    api: Arc<Api>,
    places: Arc<Semaphore>,
    open: JoinSet<()>,
}

impl Connections {
    pub(crate) fn new(api: Api) -> Self {
        let places = Arc::new(Semaphore::new(api.share.connections));
        Self { api: Arc::new(api), places, open: JoinSet::new() }
    }

    pub(crate) async fn place(&mut self) -> Result<OwnedSemaphorePermit> {
        while self.open.try_join_next().is_some() {}
        self.places.clone().acquire_owned().await.context("the semaphore is never closed")
    }

    /// Answers the requests on a connection once it is open, if it ever is.
    pub(crate) fn answer<S>(
        &mut self,
        place: OwnedSemaphorePermit,
        opened: impl Future<Output = Option<S>> + Send + 'static,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let api = self.api.clone();
        self.open.spawn(async move {
            let _place = place;
            let Some(stream) = opened.await else { return };
            let answer = |request| answer(api.clone(), request);
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_WITHIN)
                .max_buf_size(HEAD_BYTES_MAX)
                .serve_connection(TokioIo::new(stream), service_fn(answer))
                .with_upgrades();
            if let Err(error) = served.await {
                tracing::debug!(%error, "a connection of a Docker client broke");
            }
        });
    }
}

/// Waits a little after a connection that could not be accepted.
pub(crate) async fn pause(error: &io::Error) {
    tracing::warn!(%error, "cannot accept a connection of a Docker client");
    tokio::time::sleep(ACCEPT_AGAIN).await;
}

async fn answer(
    api: Arc<Api>,
    request: hyper::Request<Incoming>,
) -> Result<http::Response<Body>, Infallible> {
    let mut reply = match Call::new(request, &api.share) {
        Ok(mut call) => {
            let is_head = call.method == http::Method::HEAD;
            let reply = routes::answer(&api, &mut call).await;
            call.discard_body().await;
            let reply = reply.unwrap_or_else(|failure| Reply::failed(&failure));
            if is_head { reply.without_body() } else { reply }
        }
        Err(failure) => Reply::failed(&failure),
    };
    reply.sign();
    Ok(reply.0)
}
