//! A TCP listener for metrics, for a Prometheus outside the cluster. It exposes no other part of the daemon's API.

use crate::{Metrics, discovery};
use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::future::LocalBoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, StatusCode, Uri};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rswarm_client::Error;
use rswarm_formats::docker::value::Value;
use rswarm_proto::v1::status_response::State as Membership;
use rswarm_system::accept::next_connection;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 32;
/// The timeout for a request and its response. Each request uses its own connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failure to listen or to accept a connection.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Serves metrics on `addr`, backed by the daemon at `daemon`, until the future is dropped.
pub fn serve_metrics(addr: SocketAddr, daemon: PathBuf) -> LocalBoxFuture<'static, ()> {
    // The future is boxed, so that it is compiled here and not in the crate that awaits it.
    Box::pin(accept(addr, daemon))
}

async fn accept(addr: SocketAddr, daemon: PathBuf) {
    let listener = listen(addr).await;
    let metrics = Arc::new(Metrics::new(daemon));
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok(slot) = slots.clone().acquire_owned().await else { return };
        let (stream, client) = next_connection("the metrics port", || listener.accept()).await;
        let metrics = metrics.clone();
        connections.spawn(async move {
            let _slot = slot;
            serve(metrics, stream, client.ip().to_canonical(), addr.port()).await;
        });
    }
}

/// Binds `addr`, retrying on failure, because the address may be assigned to the host only after the daemon starts.
async fn listen(addr: SocketAddr) -> TcpListener {
    let mut is_reported = false;
    loop {
        match TcpListener::bind(addr).await {
            Ok(listener) => return listener,
            Err(error) if !is_reported => {
                tracing::warn!(%error, "cannot serve metrics at {addr} yet");
                is_reported = true;
            }
            Err(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Serves one request from a client connected to `port`.
async fn serve(metrics: Arc<Metrics>, stream: TcpStream, client: IpAddr, port: u16) {
    let service = TowerToHyperService::new(router(client, port).with_state(metrics));
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    match timeout(RESPONSE_TIMEOUT, served).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "metrics connection failed"),
        Err(_) => tracing::debug!("a client did not read the metrics in time"),
    }
}

type SharedMetrics = State<Arc<Metrics>>;

fn router(client: IpAddr, port: u16) -> Router<Arc<Metrics>> {
    let tasks = async move |State(metrics): SharedMetrics| {
        targets_response(discovery::tasks(&metrics, Some(client)).await)
    };
    // Assume that the other nodes serve metrics on the same port as this one.
    let nodes =
        async move |State(metrics): SharedMetrics| targets_response(discovery::nodes(&metrics, port).await);
    let not_found = async || {
        error(
            StatusCode::NOT_FOUND,
            "only GET /metrics, /v1/sd/tasks, /v1/sd/nodes and /health are served here",
        )
    };
    Router::new()
        .route("/metrics", get(scrape))
        .route("/health", get(health))
        .route("/v1/sd/tasks", get(tasks))
        .route("/v1/sd/nodes", get(nodes))
        .fallback(not_found)
        .method_not_allowed_fallback(not_found)
}

async fn scrape(State(metrics): SharedMetrics, uri: Uri, headers: HeaderMap) -> Response {
    let part = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("part="));
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    match metrics.scrape(accept.unwrap_or_default(), part.unwrap_or_default()).await {
        Ok((content_type, chunks)) => ([(CONTENT_TYPE, content_type)], chunks.concat()).into_response(),
        Err(cause) => error_response(&cause),
    }
}

/// Reports whether the node is an active member of a cluster.
async fn health(State(metrics): SharedMetrics) -> Response {
    match async { metrics.client().await?.brief_status().await }.await {
        Ok(status) if status.state() == Membership::Active => "OK\n".into_response(),
        Ok(_) => error(StatusCode::SERVICE_UNAVAILABLE, "this node is not an active member of a cluster"),
        Err(cause) => error_response(&cause),
    }
}

fn targets_response(groups: Result<impl Iterator<Item = Value>, Error>) -> Response {
    let groups = match groups {
        Ok(groups) => groups.map(|group| group.to_json()).collect::<Vec<_>>(),
        Err(cause) => return error_response(&cause),
    };
    ([(CONTENT_TYPE, "application/json")], format!("[{}]", groups.join(","))).into_response()
}

fn error_response(cause: &Error) -> Response {
    let is_invalid = cause.code == tonic::Code::InvalidArgument;
    error(if is_invalid { StatusCode::BAD_REQUEST } else { StatusCode::SERVICE_UNAVAILABLE }, &cause.message)
}

fn error(status: StatusCode, message: &str) -> Response {
    let body = serde_json::json!({ "message": message }).to_string();
    (status, [(CONTENT_TYPE, "application/json")], body).into_response()
}
