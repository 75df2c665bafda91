//! The way of a request to a task of its service. A request is sent again only if no task can have seen it, or if seeing it
//! twice makes no difference.

use crate::body::{Body, empty};
use crate::gateway::Gateway;
use crate::view::{Load, Service, Task};
use crate::ways::{Goal, is_no_way};
use http::header::{HOST, HeaderValue};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Method, Request, Response, Uri, Version};
use hyper::body::{Body as _, Incoming};
use rswarm_routes::{Protocol, Target};
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How many tasks may refuse a request, or end without an answer.
const TRIES: usize = 3;
/// How long a request goes on looking for a way to a task, after the first attempt without one.
const WAY_WITHIN: Duration = Duration::from_secs(5);
/// The same while connections time out, which also happens when a machine is only overloaded. Traefik waits as long.
const CONNECT_WITHIN: Duration = Duration::from_secs(30);
/// The connect timeout while there are other tasks to try. It doubles with each further attempt, up to the second value.
const CONNECT_TIMEOUT: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(8)];
/// The pause once all tasks have been tried and there was no way to the last.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// The head of an answer, and the task that gives it.
pub(crate) struct Answered {
    pub(crate) response: Response<Incoming>,
    pub(crate) task: Task,
    pub(crate) load: Load,
}

/// The reason why no task answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The service has no task that takes connections.
    NoTask,
    /// A task got the request, and closed the connection without a response.
    NoResponse,
    /// A task's response is not HTTP.
    InvalidResponse,
    /// A task took too long.
    Timeout,
}

impl Gateway {
    /// Sends a request to a task of the service, first to the `usual` one. The request counts as the task's load until the
    /// result is dropped.
    pub(crate) async fn forward(
        &self,
        service: &Service,
        target: Target,
        mut usual: Option<&Task>,
        mut request: Request<Body>,
    ) -> Result<Answered, Failure> {
        let is_repeatable = request.body().is_end_stream() && can_be_seen_twice(request.method());
        let (mut tried, mut failures, mut no_way_since) = (Vec::new(), 0, None);
        let (mut connect_timeout, mut last) = (CONNECT_TIMEOUT[0], Failure::NoTask);
        self.count();
        while failures < TRIES {
            // Tasks may have been replaced while the request waited.
            let newest = (!tried.is_empty()).then(|| self.view());
            let service = newest.as_ref().map_or(Some(service), |view| view.named(&service.name));
            let service = service.filter(|_| target.port != 0).ok_or(Failure::NoTask)?;
            let number = self.number();
            let untried = usual.take().or_else(|| service.choose(number, &tried));
            // With a single task, only another connection is left to try.
            let task = untried.or_else(|| service.choose(number, &[])).ok_or(Failure::NoTask)?;
            if untried.is_some() {
                tried.push(task.place);
                if task.is_avoided() && service.choose(number, &tried).is_some() {
                    continue;
                }
            }
            let goal = Goal::new(task.place, target);
            let within = if untried.is_some() { CONNECT_TIMEOUT[0] } else { connect_timeout };
            let connection = match self.idle.connect(&self.ways, goal, is_repeatable, within).await {
                Ok(connection) => connection,
                Err(error) => {
                    tracing::debug!(service = service.name, address = %task.place.address, %error, "no connection");
                    let limit;
                    (last, limit) = match error.kind() {
                        io::ErrorKind::TimedOut => (Failure::Timeout, CONNECT_WITHIN),
                        io::ErrorKind::InvalidData => (Failure::InvalidResponse, WAY_WITHIN),
                        _ => (Failure::NoTask, WAY_WITHIN),
                    };
                    if last == Failure::Timeout {
                        connect_timeout = (within * 2).min(CONNECT_TIMEOUT[1]);
                    }
                    is_no_way(&error).then(|| task.note_unreachable());
                    if !is_no_way(&error) {
                        failures += 1;
                    } else if no_way_since.get_or_insert_with(Instant::now).elapsed() >= limit {
                        break;
                    } else if untried.is_none() {
                        sleep(LOOK_AGAIN).await;
                    }
                    continue;
                }
            };
            let load = task.begin();
            let spare = is_repeatable.then(|| copy(&request));
            let mut error = match connection.send(request).await {
                Ok(response) => return Ok(Answered { response, task: task.clone(), load }),
                Err(error) => error,
            };
            tracing::debug!(service = service.name, address = %task.place.address, error = %error.error(), "no answer");
            if error.error().is_parse() {
                return Err(Failure::InvalidResponse);
            }
            (failures, last) = (failures + 1, Failure::NoResponse);
            request = match error.take_message() {
                Some(unsent) => unsent,
                None => spare.filter(|_| self.may_repeat()).ok_or(Failure::NoResponse)?,
            };
        }
        Err(last)
    }
}

/// Whether a task may get the same request twice.
fn can_be_seen_twice(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::OPTIONS, Method::PUT, Method::DELETE].contains(method)
}

/// A copy of a request without a body.
fn copy(request: &Request<Body>) -> Request<Body> {
    let mut copy = Request::new(empty());
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    *copy.version_mut() = request.version();
    copy.headers_mut().clone_from(request.headers());
    copy
}

/// Addresses a request to a service in the words of its protocol. `rest` is the path with the query.
pub(crate) fn address(request: &mut Request<Body>, target: Target, host: &str, rest: PathAndQuery) {
    let host = if target.keeps_host { host } else { "localhost" };
    let mut parts = http::uri::Parts::default();
    parts.path_and_query = Some(rest);
    request.headers_mut().remove(HOST);
    match target.protocol {
        Protocol::Http1 | Protocol::Https => {
            *request.version_mut() = Version::HTTP_11;
            if let Ok(host) = HeaderValue::from_str(host) {
                request.headers_mut().insert(HOST, host);
            }
        }
        Protocol::Http2 => {
            *request.version_mut() = Version::HTTP_2;
            parts.authority = host.parse::<Authority>().ok();
            parts.scheme = parts.authority.is_some().then_some(Scheme::HTTP);
        }
    }
    // All parts are valid by themselves, and complete.
    *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
}
