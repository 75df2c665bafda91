//! The channel to the daemon. It gives each request to the cluster an id, and repeats the request with that id
//! if the connection breaks before the answer: a daemon may be restarted at any time, and the cluster carries
//! out a request once even if it arrives twice.

use crate::newer_options;
use bytes::Bytes;
use http::HeaderValue;
use http_body_util::{BodyExt, Full};
use rswarm_proto::headers::{Age, MASKED, REQUEST_ID, STALE, is_read, request_id};
use rswarm_proto::request_level::is_plan;
use rswarm_proto::secret::random;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::Service;

/// How long the channel waits for a daemon that is gone.
const BACK: Duration = Duration::from_secs(15);
/// The pause between two attempts to reach the daemon.
const ATTEMPT: Duration = Duration::from_millis(100);

/// The service whose calls are repeated: each is a single message.
const NAMED: &str = "/rswarm.v1.Control/";
/// The calls of that service that are answered by a stream.
const STREAMS: [&str; 3] =
    ["/rswarm.v1.Control/ExportVolume", "/rswarm.v1.Control/WatchService", "/rswarm.v1.Control/Logs"];

/// The age of the oldest answer, if answers may be old.
pub type Ages = Arc<Mutex<Option<Age>>>;

/// A channel to a daemon.
#[derive(Clone, Debug)]
pub struct RetryingChannel {
    channel: Channel,
    /// Set if answers may come from an old state.
    ages: Option<Ages>,
    /// Whether answers may have hidden values.
    may_be_masked: bool,
}

impl RetryingChannel {
    /// A channel over `channel`. With `ages`, reads may be answered from an old state.
    pub fn new(channel: Channel, ages: Option<Ages>) -> Self {
        Self { channel, ages, may_be_masked: false }
    }

    /// The same channel, over which a worker answers reads too. It hides values that look secret.
    pub fn or_masked(self) -> Self {
        Self { may_be_masked: true, ..self }
    }
}

type Answer = http::Response<Body>;

impl Service<http::Request<Body>> for RetryingChannel {
    type Response = Answer;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Answer, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let Self { channel, ages, may_be_masked } = self.clone();
        let path = request.uri().path();
        if is_plan(path) {
            return Box::pin(checked(channel, request));
        }
        if !path.starts_with(NAMED) {
            return Box::pin(once(channel, request));
        }
        let ages = ages.filter(|_| is_read(path));
        let may_be_masked = may_be_masked && is_read(path);
        let streams = STREAMS.contains(&path);
        let headers = request.headers_mut();
        if ages.is_some() {
            headers.insert(STALE, HeaderValue::from_static("1"));
        }
        if may_be_masked {
            headers.insert(MASKED, HeaderValue::from_static("1"));
        }
        if !headers.contains_key(REQUEST_ID) {
            let id = request_id(random());
            headers.insert(REQUEST_ID, HeaderValue::from_bytes(id.as_encoded_bytes()).expect("digits fit"));
        }
        Box::pin(async move {
            let answer = match streams {
                true => once(channel, request).await?,
                false => repeatedly(channel, request).await?,
            };
            if let (Some(ages), Some(age)) = (ages, Age::told(answer.headers())) {
                // Of several answers the oldest counts.
                let mut told = ages.lock().unwrap_or_else(PoisonError::into_inner);
                let older = told.is_none_or(|told| age.index < told.index);
                if older {
                    *told = Some(age);
                }
            }
            Ok(answer)
        })
    }
}

async fn once(mut channel: Channel, request: http::Request<Body>) -> Result<Answer, Status> {
    let ready = std::future::poll_fn(|cx| channel.poll_ready(cx)).await;
    ready.map_err(|error| Status::from_error(Box::new(error)))?;
    channel.call(request).await.map_err(|error| Status::from_error(Box::new(error)))
}

/// Sends a request whose options the daemon may not know.
async fn checked(channel: Channel, request: http::Request<Body>) -> Result<Answer, Status> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    newer_options::check(channel.clone(), head.uri.path(), &body).await?;
    once(channel, http::Request::from_parts(head, Body::new(Full::new(body)))).await
}

/// Repeats the request until there is a complete answer, or the daemon has been gone for too long.
async fn repeatedly(channel: Channel, request: http::Request<Body>) -> Result<Answer, Status> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    newer_options::check(channel.clone(), head.uri.path(), &body).await?;
    let again = || http::Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
    let mut lost: Option<Instant> = None;
    loop {
        match whole(channel.clone(), again()).await {
            Some(answer) => return Ok(answer),
            None if lost.is_some_and(|lost| lost.elapsed() > BACK) => {
                return Err(stays_away(head.uri.path()));
            }
            None => {
                lost.get_or_insert_with(Instant::now);
                tokio::time::sleep(ATTEMPT).await;
            }
        }
    }
}

/// The answer with its whole body; `None` if the connection broke before its end.
async fn whole(mut channel: Channel, request: http::Request<Body>) -> Option<Answer> {
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.ok()?;
    let (head, body) = channel.call(request).await.ok()?.into_parts();
    let body: http_body_util::Collected<Bytes> = body.collect().await.ok()?;
    // A complete answer has a `grpc-status`, in its headers or its trailers.
    let ended = head.headers.contains_key("grpc-status")
        || body.trailers().is_some_and(|trailers| trailers.contains_key("grpc-status"));
    ended.then(|| http::Response::from_parts(head, Body::new(body)))
}

fn stays_away(path: &str) -> Status {
    let words = match is_read(path) {
        true => String::new(),
        false => ", and it is not known whether it did what was asked".to_owned(),
    };
    Status::unavailable(format!(
        "the daemon was lost before it answered, and did not come back within {} s{words}\nhelp: see its log and \
         `rswarm status`, start it, look, and run the command again",
        BACK.as_secs()
    ))
}
