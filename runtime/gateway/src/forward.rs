//! Forwards a request to a task of its service. A request is retried only if it is idempotent or never reached a task.

use crate::body::{Body, empty};
use crate::canary::{Attempt, Outcome};
use crate::connector::{UpstreamTarget, is_unreachable};
use crate::gateway::Gateway;
use crate::headers;
use crate::meter::OpenRequest;
use crate::response_watch::{Expectation, ResponseWatch};
use crate::task_load::{LoadGuard, Task};
use crate::upload::Upload;
use crate::view::Service;
use http::header::HOST;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Method, Request, Response, Uri, Version};
use hyper::body::{Body as _, Incoming};
use rswarm_routes::{Protocol, Route, Target};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum number of attempts that are refused, or closed without a response.
const ATTEMPTS_MAX: usize = 3;
/// How long a request is retried while tasks are unreachable, measured from the first such failure.
const UNREACHABLE_RETRY_PERIOD: Duration = Duration::from_secs(5);
/// How long a request is retried while connections time out, as they can on an overloaded machine. Matches Traefik.
const TIMEOUT_RETRY_PERIOD: Duration = Duration::from_secs(30);
/// The initial and maximum connect timeout while there are other tasks to try. It doubles with each attempt.
const CONNECT_TIMEOUT: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(8)];
/// The delay before a retry, once all tasks have been tried and the last one was unreachable.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A request to forward to a service, with the state needed to select a task and to retry.
pub(crate) struct ForwardRequest<'a> {
    /// The request; `None` once it has been sent and cannot be retried.
    pub(crate) request: Option<Box<Request<Body>>>,
    pub(crate) upload: Option<Arc<Upload>>,
    pub(crate) client: IpAddr,
    pub(crate) target: Target,
    /// The route; `None` for forward authentication.
    pub(crate) route: Option<&'a Route>,
    /// The task to try first.
    pub(crate) preferred: Option<&'a Task>,
}

/// A response, and the task that sent it.
pub(crate) struct TaskResponse {
    pub(crate) response: Response<Incoming>,
    pub(crate) task: Task,
    pub(crate) watch: ResponseWatch,
    pub(crate) load: (LoadGuard, Option<OpenRequest>),
}

/// Why no task responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The service has no task that accepts connections.
    NoTask,
    /// A task got the request, and closed the connection without a response.
    NoResponse,
    /// A task's response is not HTTP.
    InvalidResponse,
    /// A task took too long.
    Timeout,
    /// A service that had scaled to zero did not start in time, or too many requests are waiting for it.
    WakeFailed,
}

impl Gateway {
    /// Sends a request to a task of the service, waking the service if necessary. The request counts toward the load
    /// until the result is dropped.
    pub(crate) async fn forward(
        &self,
        service: &Service,
        delivery: &mut ForwardRequest<'_>,
    ) -> Result<TaskResponse, Failure> {
        let open = service.demand.as_ref().map(|meter| meter.begin(delivery.client));
        // If the service was reported as idle, send a wake request, so that the leader does not scale it to zero based
        // on that stale report.
        if service.wake_timeout.is_some() && open.as_ref().is_some_and(|open| open.is_first_after_idle) {
            self.queues.request_wake(service.id, delivery.client);
        }
        let mut result = self.forward_with_timeout(service, delivery).await;
        if let Some(limit) = service.wake_timeout.filter(|_| matches!(result, Err(Failure::NoTask))) {
            result = Box::pin(self.forward_when_awake(service, limit, delivery)).await;
        }
        if let Some(open) = &open
            && !result.as_ref().is_ok_and(|it| !it.response.status().is_server_error())
            && delivery.upload.as_ref().is_none_or(|upload| upload.error().is_none())
        {
            open.record_error();
        }
        if let Ok(response) = &mut result {
            response.load.1 = open;
        }
        result
    }

    /// Tries the current tasks within the route's response timeout. After [`Failure::NoTask`], the request can still be
    /// sent.
    pub(crate) async fn forward_with_timeout(
        &self,
        service: &Service,
        delivery: &mut ForwardRequest<'_>,
    ) -> Result<TaskResponse, Failure> {
        let mut attempt = None;
        let Some(timeout) = delivery.route.and_then(|route| route.timeouts.response) else {
            return self.try_tasks(service, delivery, &mut attempt).await;
        };
        let upload = delivery.upload.clone();
        let expired = async move {
            if let Some(upload) = upload {
                upload.body_finished.cancelled().await;
            }
            sleep(timeout).await;
        };
        let result = tokio::select! {
            result = self.try_tasks(service, delivery, &mut attempt) => result,
            () = expired => Err(Failure::Timeout),
        };
        finish_attempt(&mut attempt, Outcome::TimedOut);
        result
    }

    /// Tries the service's tasks until one responds or the retries are exhausted. During a canary rollout, `attempt`
    /// holds the attempt in progress.
    async fn try_tasks(
        &self,
        service: &Service,
        delivery: &mut ForwardRequest<'_>,
        attempt: &mut Option<Attempt>,
    ) -> Result<TaskResponse, Failure> {
        let target = delivery.target;
        let mut preferred = delivery.preferred.take();
        let is_retryable = delivery
            .request
            .as_ref()
            .is_some_and(|it| it.body().is_end_stream() && is_idempotent(it.method()));
        let mut tried = Vec::new();
        let mut failures = 0;
        let mut unreachable_since = None;
        let mut connect_timeout = CONNECT_TIMEOUT[0];
        let mut last = Failure::NoTask;
        self.credit_retry_budget();
        while failures < ATTEMPTS_MAX {
            // Use the latest routing table for retries, because tasks may have been replaced while the request waited.
            let newest = (!tried.is_empty()).then(|| self.view());
            let found = newest.as_ref().map_or(Some((service, target)), |view| {
                view.retry_target(&service.name, delivery.route, target)
            });
            let (service, target) = found.filter(|(_, target)| target.port != 0).ok_or(Failure::NoTask)?;
            let number = self.random_number();
            let untried = preferred
                .take()
                .filter(|task| service.target_for_task(task, target).port != 0)
                .or_else(|| service.choose_task_for_target(target, number, &tried));
            // If every task has been tried, retry one of them on another connection.
            let task = untried
                .or_else(|| service.choose_task_for_target(target, number, &[]))
                .ok_or(Failure::NoTask)?;
            if untried.is_some() {
                tried.push(task.endpoint);
                if task.was_recently_unreachable()
                    && service.choose_task_for_target(target, number, &tried).is_some()
                {
                    continue;
                }
            }
            *attempt = service.canary.as_ref().map(|meter| meter.begin(task, delivery.upload.clone()));
            let upstream = UpstreamTarget::new(task.endpoint, service.target_for_task(task, target));
            let time_limit = if untried.is_some() { CONNECT_TIMEOUT[0] } else { connect_timeout };
            let connection = match self
                .idle_connections
                .connect(&self.connector, upstream, is_retryable, time_limit)
                .await
            {
                Ok(connection) => connection,
                Err(error) => {
                    tracing::debug!(service = service.name, address = %task.endpoint.address, %error, "cannot connect to task");
                    finish_attempt(attempt, Outcome::from_connect_error(task, &error));
                    let limit;
                    (last, limit) = match error.kind() {
                        io::ErrorKind::TimedOut => (Failure::Timeout, TIMEOUT_RETRY_PERIOD),
                        io::ErrorKind::InvalidData => (Failure::InvalidResponse, UNREACHABLE_RETRY_PERIOD),
                        _ => (Failure::NoTask, UNREACHABLE_RETRY_PERIOD),
                    };
                    if last == Failure::Timeout {
                        connect_timeout = (time_limit * 2).min(CONNECT_TIMEOUT[1]);
                    }
                    is_unreachable(&error).then(|| task.note_unreachable());
                    if !is_unreachable(&error) {
                        failures += 1;
                    } else if unreachable_since.get_or_insert_with(Instant::now).elapsed() >= limit {
                        break;
                    } else if untried.is_none() {
                        sleep(RETRY_DELAY).await;
                    }
                    continue;
                }
            };
            let load = (task.begin(), None);
            let request = delivery.request.take().ok_or(Failure::NoResponse)?;
            let expectation = Expectation::of(request.headers());
            let spare = is_retryable.then(|| clone_without_body(&request));
            let mut error = match connection.send(request).await {
                Ok(response) => {
                    let watch = ResponseWatch::begin(
                        &response,
                        expectation,
                        task.counters.clone(),
                        attempt.take(),
                        delivery.upload.clone(),
                    );
                    return Ok(TaskResponse { response, task: task.clone(), watch, load });
                }
                Err(error) => error,
            };
            tracing::debug!(service = service.name, address = %task.endpoint.address, error = %error.error(), "no response from task");
            finish_attempt(attempt, Outcome::Failed);
            if error.error().is_parse() {
                return Err(Failure::InvalidResponse);
            }
            failures += 1;
            last = Failure::NoResponse;
            // Do not charge the retry budget if the service has just scaled to zero, because the failure is not due to
            // overload.
            let is_idle = || {
                service.wake_timeout.is_some()
                    && self.view().service_named(&service.name).is_some_and(|it| it.tasks.is_empty())
            };
            delivery.request = Some(match error.take_message() {
                Some(unsent) => Box::new(unsent),
                None => {
                    spare.filter(|_| is_idle() || self.try_withdraw_retry()).ok_or(Failure::NoResponse)?
                }
            });
        }
        Err(last)
    }
}

fn finish_attempt(attempt: &mut Option<Attempt>, outcome: Outcome) {
    if let Some(attempt) = attempt.take() {
        attempt.finish(outcome);
    }
}

/// Whether a method is idempotent, so that a task may receive the request twice.
fn is_idempotent(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::OPTIONS, Method::PUT, Method::DELETE].contains(method)
}

/// A copy of a request without a body.
fn clone_without_body(request: &Request<Body>) -> Box<Request<Body>> {
    let mut copy = Box::new(Request::new(empty()));
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    *copy.version_mut() = request.version();
    copy.headers_mut().clone_from(request.headers());
    copy
}

/// Sets the version, host and URI of a request as the target's protocol requires. `path_and_query` is the path and the query.
pub(crate) fn set_upstream_target(
    request: &mut Request<Body>,
    target: Target,
    host: &str,
    path_and_query: PathAndQuery,
) {
    let host = if target.keeps_host { host } else { "localhost" };
    let mut parts = http::uri::Parts::default();
    parts.path_and_query = Some(path_and_query);
    match target.protocol {
        Protocol::Http1 | Protocol::Https => {
            *request.version_mut() = Version::HTTP_11;
            match headers::host_value(request.headers(), host) {
                Some(host) => request.headers_mut().insert(HOST, host),
                None => request.headers_mut().remove(HOST),
            };
        }
        Protocol::Http2 => {
            request.headers_mut().remove(HOST);
            *request.version_mut() = Version::HTTP_2;
            parts.authority = host.parse::<Authority>().ok();
            parts.scheme = parts.authority.is_some().then_some(Scheme::HTTP);
        }
    }
    // This cannot fail: the parts are valid and complete.
    *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
}
