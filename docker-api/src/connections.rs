//! Client connections, each of which serves requests in sequence.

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

/// The time limit for receiving the request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of the request headers, which may include filters and registry credentials.
const HEADER_BYTES_MAX: usize = 128 << 10;
/// The delay after `accept` fails, for example because there are too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// All connections to one listener. They are closed on drop.
pub(crate) struct Connections {
    api: Arc<Api>,
    permits: Arc<Semaphore>,
    open: JoinSet<()>,
}

impl Connections {
    pub(crate) fn new(api: Api) -> Self {
        let permits = Arc::new(Semaphore::new(api.limits.connections));
        Self { api: Arc::new(api), permits, open: JoinSet::new() }
    }

    pub(crate) async fn permit(&mut self) -> Result<OwnedSemaphorePermit> {
        while self.open.try_join_next().is_some() {}
        self.permits.clone().acquire_owned().await.context("the semaphore is never closed")
    }

    /// Serves requests on a connection, if `opened` succeeds.
    pub(crate) fn serve_connection<S>(
        &mut self,
        permit: OwnedSemaphorePermit,
        opened: impl Future<Output = Option<S>> + Send + 'static,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let api = self.api.clone();
        self.open.spawn(async move {
            let _permit = permit;
            let Some(stream) = opened.await else { return };
            let response = |request| handle_request(api.clone(), request);
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .max_buf_size(HEADER_BYTES_MAX)
                .serve_connection(TokioIo::new(stream), service_fn(response))
                .with_upgrades();
            if let Err(error) = served.await {
                tracing::debug!(%error, "Docker API connection failed");
            }
        });
    }
}

/// Backs off after `accept` fails.
pub(crate) async fn pause(error: &io::Error) {
    tracing::warn!(%error, "cannot accept a Docker API connection");
    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
}

async fn handle_request(
    api: Arc<Api>,
    request: hyper::Request<Incoming>,
) -> Result<http::Response<Body>, Infallible> {
    let mut reply = match Call::new(request, &api.limits) {
        Ok(mut call) => {
            let is_head = call.method == http::Method::HEAD;
            let reply = routes::dispatch(&api, &mut call).await;
            call.discard_body().await;
            let reply = reply.unwrap_or_else(|failure| Reply::from_failure(&failure));
            if is_head { reply.without_body() } else { reply }
        }
        Err(failure) => Reply::from_failure(&failure),
    };
    reply.add_common_headers();
    Ok(reply.0)
}
