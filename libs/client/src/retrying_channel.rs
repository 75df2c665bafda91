//! The channel to the daemon. It gives each cluster request an ID, and retries with that ID if the connection breaks
//! before the response: a daemon may be restarted at any time, and the cluster executes a request only once even if
//! it arrives twice.

use crate::Connection;
use crate::newer_options;
use bytes::Bytes;
use http::HeaderValue;
use http_body_util::{BodyExt, Full};
use rswarm_proto::headers::{Age, MASKED, REQUEST_ID, STALE, is_read, request_id};
use rswarm_proto::request_level::is_plan;
use rswarm_proto::secret::random_bytes;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

/// How long the channel waits for the daemon to come back.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause between two attempts to reach the daemon.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The gRPC services whose calls are retried. Each of their requests is a single message.
const RETRIED_SERVICES: &[&str] = &[
    "/rswarm.v1.Autolock/",
    "/rswarm.v1.Autoscaling/",
    "/rswarm.v1.Accounts/",
    "/rswarm.v1.Alerts/",
    "/rswarm.v1.Namespaces/",
    "/rswarm.v1.Kubernetes/WriteObjects",
    "/rswarm.v1.NetworkShares/",
    "/rswarm.v1.Control/",
    "/rswarm.v1.Canaries/",
    "/rswarm.v1.Syncs/",
    "/rswarm.v1.CronJobs/",
    "/rswarm.v1.Backups/",
];
/// The methods of [`RETRIED_SERVICES`] that have a streaming response.
const STREAMING_METHODS: [&str; 7] = [
    "/rswarm.v1.Control/SearchLogs",
    "/rswarm.v1.Control/ExportVolume",
    "/rswarm.v1.Control/WatchService",
    "/rswarm.v1.Control/Logs",
    "/rswarm.v1.Backups/WatchBackup",
    "/rswarm.v1.Backups/RestoreVolumeBackup",
    "/rswarm.v1.Backups/VerifyVolumeBackup",
];

/// The age of the stalest response, if stale reads are allowed.
pub type SharedResponseAge = Arc<Mutex<Option<Age>>>;

/// A channel to the daemon that retries cluster requests if the connection breaks.
#[derive(Clone, Debug)]
pub struct RetryingChannel {
    channel: Connection,
    /// Set if stale reads are allowed.
    stale_read_age: Option<SharedResponseAge>,
    /// Whether responses may contain masked values.
    may_be_masked: bool,
}

impl RetryingChannel {
    pub(crate) fn new(channel: Connection, ages: Option<SharedResponseAge>, may_be_masked: bool) -> Self {
        Self { channel, stale_read_age: ages, may_be_masked }
    }
}

type HttpResponse = http::Response<Body>;

impl Service<http::Request<Body>> for RetryingChannel {
    type Response = HttpResponse;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let Self { channel, stale_read_age: ages, may_be_masked } = self.clone();
        let path = request.uri().path();
        if is_plan(path) {
            return Box::pin(send_checked(channel, request));
        }
        if !RETRIED_SERVICES.iter().any(|service| path.starts_with(service)) {
            return Box::pin(send_once(channel, request));
        }
        let ages = ages.filter(|_| is_read(path));
        let may_be_masked = may_be_masked && is_read(path);
        let streams = STREAMING_METHODS.contains(&path);
        let headers = request.headers_mut();
        if ages.is_some() {
            headers.insert(STALE, HeaderValue::from_static("1"));
        }
        if may_be_masked {
            headers.insert(MASKED, HeaderValue::from_static("1"));
        }
        if !headers.contains_key(REQUEST_ID) {
            let id = request_id(random_bytes());
            headers.insert(
                REQUEST_ID,
                HeaderValue::from_bytes(id.as_encoded_bytes()).expect("hex digits are a valid header value"),
            );
        }
        Box::pin(async move {
            let response = if streams {
                send_once(channel, request).await?
            } else {
                send_with_retries(channel, request).await?
            };
            if let (Some(ages), Some(age)) = (ages, Age::from_headers(response.headers())) {
                // Keep the age of the stalest response.
                let mut stalest = ages.lock().unwrap_or_else(PoisonError::into_inner);
                let older = stalest.is_none_or(|stalest| age.index < stalest.index);
                if older {
                    *stalest = Some(age);
                }
            }
            Ok(response)
        })
    }
}

async fn send_once(mut channel: Connection, request: http::Request<Body>) -> Result<HttpResponse, Status> {
    channel.call(request).await
}

/// Sends a request after checking that the daemon supports its options.
async fn send_checked(channel: Connection, request: http::Request<Body>) -> Result<HttpResponse, Status> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    newer_options::check_daemon_support(channel.clone(), head.uri.path(), &body).await?;
    send_once(channel, http::Request::from_parts(head, Body::new(Full::new(body)))).await
}

/// Retries the request until there is a complete response, or the daemon has been down for too long.
async fn send_with_retries(
    channel: Connection,
    request: http::Request<Body>,
) -> Result<HttpResponse, Status> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    newer_options::check_daemon_support(channel.clone(), head.uri.path(), &body).await?;
    let build_request = || http::Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
    let mut disconnected_at: Option<Instant> = None;
    loop {
        match send_buffered(channel.clone(), build_request()).await {
            Some(response) => return Ok(response),
            None if disconnected_at
                .is_some_and(|disconnected_at| disconnected_at.elapsed() > RECONNECT_TIMEOUT) =>
            {
                return Err(disconnected_error(head.uri.path()));
            }
            None => {
                disconnected_at.get_or_insert_with(Instant::now);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// The response with its body buffered; `None` if the connection broke before its end.
async fn send_buffered(mut channel: Connection, request: http::Request<Body>) -> Option<HttpResponse> {
    let (head, body) = channel.call(request).await.ok()?.into_parts();
    let body: http_body_util::Collected<Bytes> = body.collect().await.ok()?;
    // A complete response has a `grpc-status`, in its headers or its trailers.
    let has_status = head.headers.contains_key("grpc-status")
        || body.trailers().is_some_and(|trailers| trailers.contains_key("grpc-status"));
    has_status.then(|| http::Response::from_parts(head, Body::new(body)))
}

fn disconnected_error(path: &str) -> Status {
    let message = if is_read(path) {
        String::new()
    } else {
        ", so the request may or may not have been applied".to_owned()
    };
    Status::unavailable(format!(
        "the daemon disconnected before it responded, and did not come back within {} s{message}\nhelp: check the \
        daemon log and `rswarm status`, start the daemon, and check the result before running the command again",
        RECONNECT_TIMEOUT.as_secs()
    ))
}
