//! Client connections, each of which serves requests in sequence.

use crate::clients::{Authenticator, HttpClient, Origin, RemoteClients};
use crate::reply::{Body, Reply};
use crate::{Api, Call, routes};
use anyhow::{Context, Result};
use http::HeaderValue;
use http::header::CONNECTION;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rswarm_proto::headers::CLIENT_ADDRESS;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

/// The time limit for receiving the request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of the request headers, which may include filters and registry credentials.
const HEADER_BYTES_MAX: usize = 128 << 10;

/// All connections to one listener. They are closed on drop.
pub(crate) struct Connections {
    api: Arc<Api>,
    permits: Arc<Semaphore>,
    open: JoinSet<()>,
}

impl Connections {
    pub(crate) fn new(api: Api) -> Self {
        let permits = Arc::new(Semaphore::new(api.shared.limits.connections));
        Self { api: Arc::new(api), permits, open: JoinSet::new() }
    }

    pub(crate) async fn acquire_permit(&mut self) -> Result<OwnedSemaphorePermit> {
        while self.open.try_join_next().is_some() {}
        self.permits.clone().acquire_owned().await.context("the semaphore is never closed")
    }

    /// Serves requests on the stream that `opened` yields, if any. `address` is the IP address of a remote client, for
    /// the audit log.
    pub(crate) fn serve_connection<S>(
        &mut self,
        permit: OwnedSemaphorePermit,
        address: Option<IpAddr>,
        opened: impl Future<Output = Option<S>> + Send + 'static,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let api = match address
            .and_then(|address| HeaderValue::try_from(address.to_canonical().to_string()).ok())
        {
            Some(address) => Arc::new(
                self.api.with_connection(self.api.connection.clone().with_header(CLIENT_ADDRESS, address)),
            ),
            None => self.api.clone(),
        };
        self.open.spawn(async move {
            let _permit = permit;
            let Some(stream) = opened.await else { return };
            serve(stream, Origin::Listener(api)).await;
        });
    }
}

impl RemoteClients {
    /// Serves a connection to `api-addr` in a new task. The daemon terminates TLS, limits the number of connections,
    /// and closes those whose credential is revoked.
    pub fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        daemon: Arc<dyn Authenticator>,
    ) {
        tokio::spawn(serve(stream, Origin::Remote(self.clone(), daemon)));
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, origin: Origin) {
    let client = Arc::new(HttpClient::new(origin));
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service_fn(|request| handle_request(client.clone(), request)))
        .with_upgrades();
    if let Err(error) = served.await {
        tracing::debug!(%error, "Docker API connection failed");
    }
}

async fn handle_request(
    client: Arc<HttpClient>,
    request: hyper::Request<Incoming>,
) -> Result<http::Response<Body>, Infallible> {
    let api = client.select_api(request.headers());
    let mut reply = match api.map(|api| (Call::new(request, &api.shared.limits), api)) {
        Ok((Ok(mut call), api)) => {
            let is_head = call.method == http::Method::HEAD;
            let reply = routes::dispatch(&api, &mut call).await;
            call.discard_body().await;
            let reply = reply.unwrap_or_else(|failure| Reply::from_failure(&failure));
            if is_head { reply.without_body() } else { reply }
        }
        Ok((Err(failure), _)) => Reply::from_failure(&failure),
        Err(failure) => Reply::from_failure(&failure).header(CONNECTION, HeaderValue::from_static("close")),
    };
    reply.add_common_headers();
    Ok(reply.0)
}
