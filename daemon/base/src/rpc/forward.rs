//! Forwards leader-only calls to the leader. A call is forwarded at most once.
//!
//! Handlers therefore need not know whether they run on the leader, and commands work on every manager.

mod from_worker;
mod older_leader;
mod options;
mod retry;

use super::access::{IDENTITY_HEADER, Peer, encode_identity};
use super::rules::Rule;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::body::{Frame, SizeHint};
use retry::{Idempotency, RetryWindow};
use rswarm_control::level::Requirement;
use rswarm_control::model::IdentityKind;
use rswarm_control::rules::access::Caller;
use rswarm_proto::errors::Reason;
use rswarm_proto::headers::{
    MASKED, REQUEST_ID, STALE, is_open_to_workers, is_read, request_id, responds_with_stream,
};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::layer::{Layer, layer_fn};

/// Header that marks a call as forwarded, so that it is not forwarded again.
pub const HOP_HEADER: &str = "rswarm-hop";
/// Header with the client's address, as the first manager saw it. Trusted only together with [`HOP_HEADER`] from a
/// manager.
pub const CALLER_HEADER: &str = "rswarm-caller";

/// The largest message that is buffered, in bytes: more than any server accepts.
const BUFFERED_BYTES_MAX: usize = 5 << 20;

/// The leader, as seen from this manager.
#[derive(Clone)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum Leader {
    /// This manager is the leader.
    Me,
    /// Another manager is the leader.
    Other { node: String, channel: Channel },
}

/// The error for a stale read on a node that has no copy of the state.
const NO_STATE_MESSAGE: &str = "stale reads are served from a manager's local state, and this node has no copy of the \
    cluster state\nhelp: run the command on a manager; `rswarm status` lists the managers";

/// Finds the leader, waiting briefly for an election to finish.
pub trait FindLeader: Send + Sync + 'static {
    /// The leader, or the reason why there is none.
    fn leader(&self) -> BoxFuture<'_, Result<Leader, Status>>;

    /// Whether this node is a manager that can serve reads itself.
    fn can_serve_reads(&self) -> bool;

    /// Connections to the other managers that this node knows, the leader first.
    fn managers(&self) -> Vec<Channel>;

    /// Whether the cluster deduplicates requests by ID, so that a call whose response was lost can be retried.
    fn deduplicates_requests(&self) -> bool;

    /// Checks that all managers support this feature level.
    fn check_feature_level(&self, needed: Requirement) -> BoxFuture<'_, Result<(), Status>>;

    /// The latest Raft term that this node knows of.
    fn term(&self) -> u64;

    /// How long a call keeps looking for a leader after failing to reach one: an election, plus a margin.
    fn leader_search_timeout(&self) -> Duration;

    /// Completes once a node other than `node` is the leader, or `node` has been unresponsive for too long.
    fn wait_for_leader_change<'a>(&'a self, node: &'a str) -> BoxFuture<'a, ()>;
}

/// How long to wait for the former leader's response after a new leader has taken over.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(300);
/// The time between two searches for a leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A layer that forwards calls to the leader that `finder` finds.
pub fn layer<S>(finder: Arc<dyn FindLeader>) -> impl Layer<S, Service = Forwarding<S>> + Clone {
    layer_fn(move |inner| Forwarding { inner, finder: finder.clone() })
}

/// The Tower middleware created by [`layer`], which forwards leader-only calls to the leader.
#[derive(Clone)]
pub struct Forwarding<S> {
    inner: S,
    finder: Arc<dyn FindLeader>,
}

impl<S> tower::Service<http::Request<Body>> for Forwarding<S>
where
    S: tower::Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if let Some(Peer::Container { task, .. }) = request.extensions().get::<Peer>()
            && Rule::of(request.uri().path()).is_some_and(Rule::is_forwardable)
            && !self.finder.can_serve_reads()
        {
            let finder = self.finder.clone();
            let task = *task;
            return Box::pin(async move { Ok(from_worker::forward_for_task(&*finder, task, request).await) });
        }
        let caller = request.extensions().get::<Arc<Caller>>();
        let is_from_worker = caller.is_some_and(|caller| caller.identity.kind == IdentityKind::Node);
        // A worker forwards masked reads only for cluster admins, because managers serve them with the worker's
        // permissions, which a restricted client must not gain.
        let may_be_masked = request.headers().contains_key(MASKED)
            && is_open_to_workers(request.uri().path())
            && caller.is_some_and(|caller| caller.is_cluster_admin());
        if !retry::needs_leader(request.uri().path()) {
            if may_be_masked && !self.finder.can_serve_reads() {
                let finder = self.finder.clone();
                return Box::pin(async move {
                    Ok(from_worker::forward_to_managers(&*finder, &RetryableRequest::new(request)).await)
                });
            }
            return Box::pin(self.inner.call(request));
        }
        // Handle a worker's call here instead of forwarding it, because the handlers need the worker's own connection
        // to tell which tasks run on it.
        if is_from_worker {
            return Box::pin(self.inner.call(request));
        }
        let read = is_read(request.uri().path());
        let may_be_stale = request.headers().contains_key(STALE);
        if let Some(reason) = match (read, self.finder.can_serve_reads(), may_be_stale) {
            // Serve the read locally; the leader only confirms the read index.
            (true, true, _) => return Box::pin(self.inner.call(request)),
            (true, false, true) => Some(NO_STATE_MESSAGE),
            (false, _, true) => Some(
                "stale reads are only supported for lists of nodes, services, tasks, networks, secrets, configs and stacks",
            ),
            (_, _, false) => None,
        } {
            return Box::pin(async move { Ok(Status::failed_precondition(reason).into_http()) });
        }
        let is_forwarded = request.headers().contains_key(HOP_HEADER);
        let finder = self.finder.clone();
        let fresh = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, fresh);
        Box::pin(async move {
            if is_forwarded {
                return match finder.leader().await {
                    Ok(Leader::Me) => inner.call(request).await,
                    Ok(Leader::Other { .. }) => {
                        Ok(Status::unavailable("the leader has just changed, try again").into_http())
                    }
                    Err(status) => Ok(status.into_http()),
                };
            }
            let call = match Idempotency::of(request.uri().path()) {
                Some(idempotency) => match RetryableRequest::buffer(request, idempotency).await {
                    Ok(call) => call,
                    Err(status) => return Ok(status.into_http()),
                },
                None => RetryableRequest::new(request),
            };
            call.window().observe_term(finder.term(), Instant::now());
            loop {
                let result = match finder.leader().await {
                    Ok(Leader::Me) => ForwardResult::BecameLeader,
                    Ok(Leader::Other { node, channel }) => {
                        match options::check_supported(&*finder, &call).await {
                            Ok(()) => forward_to_leader(&*finder, &call, node, channel).await,
                            Err(status) => ForwardResult::Lost(status),
                        }
                    }
                    Err(status)
                        if may_be_masked && Reason::from_status(&status) == Some(Reason::NotManager) =>
                    {
                        ForwardResult::Responded(from_worker::forward_to_managers(&*finder, &call).await)
                    }
                    Err(status) => ForwardResult::Lost(status),
                };
                match result {
                    ForwardResult::Responded(response) => return Ok(response),
                    ForwardResult::Lost(status) => return Ok(status.into_http()),
                    ForwardResult::BecameLeader => {
                        let mut ready = inner.clone();
                        std::future::poll_fn(|cx| ready.poll_ready(cx)).await?;
                        let response = ready.call(call.to_request(false)).await?;
                        // `Unavailable` means that this manager may have lost leadership during the call. Retry if
                        // possible: the next leader knows from the request ID whether the call was applied.
                        if !call.can_retry(&*finder) || !is_unavailable(&response) {
                            return Ok(response);
                        }
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                }
            }
        })
    }
}

fn ensure_request_id(request: &mut http::Request<Body>) {
    if !request.headers().contains_key(REQUEST_ID) {
        let id = request_id(rswarm_proto::secret::random_bytes());
        let id = http::HeaderValue::from_bytes(id.as_encoded_bytes());
        request.headers_mut().insert(REQUEST_ID, id.expect("hex digits are a valid header value"));
    }
}

/// Whether a response has the gRPC status `Unavailable`: no leader was reached, or the call's outcome is unknown. Such
/// a response has no body, so the status is in its headers.
fn is_unavailable(response: &http::Response<Body>) -> bool {
    let status = response.headers().get("grpc-status");
    status.is_some_and(|code| code.as_bytes() == (tonic::Code::Unavailable as i32).to_string().as_bytes())
}

/// Marks a call as forwarded, with the client's identity and address.
fn mark_forwarded(head: &mut http::request::Parts) {
    let caller = match head.extensions.get::<Peer>() {
        Some(Peer::Remote { addr, .. }) => addr.ip().to_string().parse().ok(),
        _ => None,
    };
    let headers = &mut head.headers;
    headers.insert(HOP_HEADER, http::HeaderValue::from_static("1"));
    if let Some(client) = head.extensions.get::<Arc<Caller>>() {
        headers.insert(IDENTITY_HEADER, encode_identity(&client.identity));
    }
    if let Some(caller) = caller {
        headers.insert(CALLER_HEADER, caller);
    }
}

/// The result of forwarding a call.
enum ForwardResult {
    Responded(http::Response<Body>),
    /// There was no response; the status gives the reason.
    Lost(Status),
    /// Nothing was sent, and this manager has since become the leader.
    BecameLeader,
}

/// Forwards a call to the leader. On failure, retries with the next leader if nothing was sent yet or the cluster
/// deduplicates requests.
async fn forward_to_leader(
    finder: &dyn FindLeader,
    call: &RetryableRequest,
    mut node: String,
    mut channel: Channel,
) -> ForwardResult {
    loop {
        // A machine that loses power closes no connections, so stop waiting on a new leader or a timeout.
        let replaced = async {
            finder.wait_for_leader_change(&node).await;
            // If the call cannot be retried, give the former leader a little longer to respond.
            if !call.can_retry(finder) {
                tokio::time::sleep(FORMER_LEADER_GRACE).await;
            }
        };
        let failed = tokio::select! {
            reply = receive_response(channel, call) => match reply {
                Ok(response) if is_unavailable(&response) && call.can_retry(finder) => {
                    "leadership has just changed".into()
                }
                Ok(response) => return ForwardResult::Responded(older_leader::explain_unknown_method(response)),
                Err(cause) => cause,
            },
            () = replaced => "it is unresponsive".into(),
        };
        let _ = tokio::time::timeout(RETRY_INTERVAL, finder.wait_for_leader_change(&node)).await;
        let next = finder.leader().await;
        if call.was_sent() && !call.can_retry(finder) {
            let now = match &next {
                Ok(_) => "check the result before trying again",
                Err(status) => status.message(),
            };
            return ForwardResult::Lost(Status::unavailable(format!(
                "lost the connection to the leader before it responded ({failed}), so the request may or may not have \
                been applied: {now}",
            )));
        }
        (node, channel) = match next {
            Err(status) => return ForwardResult::Lost(status),
            Ok(Leader::Me) => return ForwardResult::BecameLeader,
            Ok(Leader::Other { .. }) if !call.has_time(finder) => {
                return ForwardResult::Lost(Status::unavailable(format!(
                    "the leader is unreachable ({failed}), and no new one has been elected yet: more than half of the \
                     managers must be online and reach each other (see `rswarm status`)"
                )));
            }
            Ok(Leader::Other { node, channel }) => (node, channel),
        };
    }
}

/// Sends a call to the leader. If it can be retried and has a single response, this waits for all of that, because the
/// leader may also fail after sending the headers.
async fn receive_response(channel: Channel, call: &RetryableRequest) -> Result<http::Response<Body>, String> {
    let response = send_request(channel, call.to_request(true)).await;
    let response = response.map_err(|error| super::dial::root_cause(&error))?;
    let has_status = response.headers().contains_key("grpc-status");
    if has_status || call.idempotency.is_none() || responds_with_stream(call.head.uri.path()) {
        return Ok(response);
    }

    let (head, body) = response.into_parts();
    let whole = body.collect().await.map_err(|status| status.message().to_owned())?;
    Ok(http::Response::from_parts(head, Body::new(whole)))
}

async fn send_request(
    mut channel: Channel,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, tonic::transport::Error> {
    use tower::Service;
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
    channel.call(request).await
}

/// A request that can be resent. Resending is safe if the body was never read, because no server executes a call
/// without a message, or if the call is idempotent.
struct RetryableRequest {
    head: http::request::Parts,
    body: Arc<Mutex<BufferedRequest>>,
    buffered: Option<Bytes>,
    idempotency: Option<Idempotency>,
    window: Mutex<RetryWindow>,
}

struct BufferedRequest {
    body: Body,
    is_started: bool,
}

impl RetryableRequest {
    fn new(request: http::Request<Body>) -> Self {
        let (head, body) = request.into_parts();
        let body = Arc::new(Mutex::new(BufferedRequest { body, is_started: false }));
        Self {
            head,
            body,
            buffered: None,
            idempotency: None,
            window: Mutex::new(RetryWindow::new(Instant::now())),
        }
    }

    /// Buffers the whole body.
    async fn buffer(mut request: http::Request<Body>, idempotency: Idempotency) -> Result<Self, Status> {
        if idempotency == Idempotency::RequestId {
            ensure_request_id(&mut request);
        }
        let (head, body) = request.into_parts();
        let buffered = http_body_util::Limited::new(body, BUFFERED_BYTES_MAX).collect().await;
        let buffered = buffered
            .map_err(|error| Status::resource_exhausted(format!("cannot read the request: {error}")))?;
        let without_body = Self::new(http::Request::from_parts(head, Body::empty()));
        Ok(Self { buffered: Some(buffered.to_bytes()), idempotency: Some(idempotency), ..without_body })
    }

    /// Rebuilds the request, marking it as forwarded if `marked` is set.
    fn to_request(&self, marked: bool) -> http::Request<Body> {
        let mut head = self.head.clone();
        if marked {
            mark_forwarded(&mut head);
        }
        let buffered = self.buffered.clone().map(Full::new);
        http::Request::from_parts(head, Body::new(SharedBody { body: self.body.clone(), buffered }))
    }

    fn was_sent(&self) -> bool {
        self.body.lock().unwrap_or_else(PoisonError::into_inner).is_started
    }

    /// Whether a retry is safe, and there is still time for one.
    fn can_retry(&self, finder: &dyn FindLeader) -> bool {
        let is_safe = match self.idempotency {
            Some(Idempotency::ReadOnly) => true,
            Some(Idempotency::RequestId) => finder.deduplicates_requests(),
            None => false,
        };
        is_safe && self.has_time(finder)
    }

    fn has_time(&self, finder: &dyn FindLeader) -> bool {
        let now = Instant::now();
        let mut window = self.window();
        window.observe_term(finder.term(), now);
        window.is_open(finder.leader_search_timeout(), now)
    }

    fn window(&self) -> MutexGuard<'_, RetryWindow> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The body of a [`RetryableRequest`] while it is being sent.
struct SharedBody {
    body: Arc<Mutex<BufferedRequest>>,
    buffered: Option<Full<Bytes>>,
}

impl hyper::body::Body for SharedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let this = &mut *self;
        let mut shared = this.body.lock().unwrap_or_else(PoisonError::into_inner);
        shared.is_started = true;
        match &mut this.buffered {
            Some(buffered) => Pin::new(buffered).poll_frame(cx).map_err(|never| match never {}),
            None => Pin::new(&mut shared.body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.buffered {
            Some(buffered) => buffered.is_end_stream(),
            None => self.body.lock().unwrap_or_else(PoisonError::into_inner).body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.buffered {
            Some(buffered) => buffered.size_hint(),
            None => self.body.lock().unwrap_or_else(PoisonError::into_inner).body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests;
