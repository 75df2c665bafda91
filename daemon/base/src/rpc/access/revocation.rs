//! Terminates the in-flight calls of users and API tokens that have lost access.
//!
//! A response is not polled while its client is not reading, so the check cannot run there. Instead, one background
//! task checks all open calls and drops their bodies, which also stops the code that produces them.

use super::{Roles, freshness};
use crate::authentication::now;
use bytes::Bytes;
use futures_util::task::AtomicWaker;
use http::{Request, Response};
use hyper::body::{Body as _, Frame};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::rules::accounts;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// The time between two checks. A call ends one interval after it has failed a check, so that a client which revokes
/// its own access still gets the response.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The open calls of users and tokens on one server.
pub(super) struct OpenCalls {
    roles: Arc<dyn Roles>,
    /// The in-flight calls. A background task rechecks their permissions while this list is not empty.
    calls: Mutex<Vec<Weak<Call>>>,
}

struct Call {
    caller: Arc<Caller>,
    action: Action,
    revoked: OnceLock<Status>,
    /// The request and response bodies, and the wakers of the tasks that read them, indexed by [`Direction`].
    bodies: [Mutex<Option<Body>>; 2],
    readers: [AtomicWaker; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Response,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl OpenCalls {
    pub(super) fn new(roles: Arc<dyn Roles>) -> Arc<Self> {
        Arc::new(Self { roles, calls: Mutex::default() })
    }

    /// Runs a call, and terminates it if the caller loses a permission that the call may depend on.
    pub(super) async fn serve<E, F: Future<Output = Result<Response<Body>, E>>>(
        self: Arc<Self>,
        caller: Arc<Caller>,
        action: Action,
        request: Request<Body>,
        handle: impl FnOnce(Request<Body>) -> F,
    ) -> Result<Response<Body>, E> {
        let call = Call {
            caller,
            action,
            revoked: OnceLock::new(),
            bodies: Default::default(),
            readers: Default::default(),
        };
        let call = Arc::new(call);
        self.register(&call);
        let mut response = pin!(handle(request.map(|body| call.guard(Direction::Request, body))));
        let response = std::future::poll_fn(|cx| match call.poll_revoked(Direction::Response, cx) {
            Some(status) => Poll::Ready(Ok(status.into_http())),
            None => response.as_mut().poll(cx),
        });
        Ok(response.await?.map(|body| call.guard(Direction::Response, body)))
    }

    fn register(self: &Arc<Self>, call: &Arc<Call>) {
        let mut calls = lock(&self.calls);
        if calls.is_empty() {
            let this = self.clone();
            crate::background::spawn(async move {
                tokio::select! {
                    () = this.check_callers() => {}
                    () = this.check_quorum() => {}
                }
            });
        }
        calls.push(Arc::downgrade(call));
    }

    /// Periodically rechecks the permissions of all open calls, and revokes the calls that fail. Returns once no call
    /// is open.
    async fn check_callers(&self) {
        let mut failed: Vec<(Arc<Call>, Status)> = Vec::new();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            failed.into_iter().for_each(|(call, status)| call.revoke(status));
            let Some(open) = self.prune() else { return };
            failed = open
                .into_iter()
                .filter_map(|it| self.check(&it.caller, it.action).err().map(|reason| (it, reason)))
                .collect();
        }
    }

    /// Removes finished calls from the list. Returns the remaining calls, or `None` if there are none.
    fn prune(&self) -> Option<Vec<Arc<Call>>> {
        let mut calls = lock(&self.calls);
        calls.retain(|call| call.strong_count() > 0);
        (!calls.is_empty()).then(|| calls.iter().filter_map(Weak::upgrade).collect())
    }

    /// Terminates all open calls whenever this manager cannot confirm its state with a quorum, because it could then
    /// miss a revocation.
    async fn check_quorum(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(status) = freshness::ensure_current_state(&*self.roles).await {
                let open = lock(&self.calls).clone();
                open.iter().filter_map(Weak::upgrade).for_each(|call| call.revoke(status.clone()));
            }
        }
    }

    fn check(&self, caller: &Caller, action: Action) -> Result<(), Status> {
        let state = self.roles.cluster_state().ok_or_else(freshness::not_a_manager)?;
        let current = accounts::resolve(&state, &caller.identity, now()).map_err(Status::unauthenticated)?;
        if caller.may_continue(action, &current) {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "a role of {} was revoked during the request",
            caller.identity
        )))
    }
}

impl Call {
    fn guard(self: &Arc<Self>, direction: Direction, body: Body) -> Body {
        if body.is_end_stream() {
            return body;
        }
        *lock(&self.bodies[direction as usize]) = Some(body);
        Body::new(GuardedBody { call: self.clone(), direction, has_ended: false })
    }

    fn poll_revoked(&self, direction: Direction, cx: &Context<'_>) -> Option<Status> {
        self.readers[direction as usize].register(cx.waker());
        self.revoked.get().cloned()
    }

    fn revoke(&self, status: Status) {
        let _ = self.revoked.set(status);
        for direction in [Direction::Request, Direction::Response] {
            self.drop_body(direction);
            self.readers[direction as usize].wake();
        }
    }

    fn drop_body(&self, direction: Direction) {
        // Release the lock before dropping the body: a response may own the request's body, whose destructor also takes
        // a lock.
        let body = lock(&self.bodies[direction as usize]).take();
        drop(body);
    }
}

/// A body that ends with an error when its call is revoked.
struct GuardedBody {
    call: Arc<Call>,
    direction: Direction,
    has_ended: bool,
}

impl hyper::body::Body for GuardedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(status) = self.call.poll_revoked(self.direction, cx) else {
            // A missing body means that the call has just been revoked. `Pending` is safe, because the revocation wakes
            // this task.
            let mut body = lock(&self.call.bodies[self.direction as usize]);
            return body.as_mut().map_or(Poll::Pending, |body| Pin::new(body).poll_frame(cx));
        };
        // Keep returning the error, so that the handler never mistakes a revoked request stream for a complete one.
        if self.direction == Direction::Request {
            return Poll::Ready(Some(Err(status)));
        }
        if std::mem::replace(&mut self.has_ended, true) {
            return Poll::Ready(None);
        }
        let mut trailers = http::HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}

impl Drop for GuardedBody {
    fn drop(&mut self) {
        self.call.drop_body(self.direction);
    }
}
