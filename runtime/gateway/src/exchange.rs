//! Handles a routed request: runs its middlewares, forwards it to a task, and builds an error response if no task
//! responds.

use crate::body::{Body, BodyError, GuardedBody, empty, error};
use crate::client::Client;
use crate::counts::Counters;
use crate::forward::{self, Failure, ForwardRequest, TaskResponse};
use crate::gateway::Gateway;
use crate::limits::InFlight;
use crate::origin::Origin;
use crate::response_watch::WatchedBody;
use crate::upgrade::Upgrade;
use crate::upload::{Upload, UploadError};
use crate::view::{RoutingView, Service};
use crate::{headers, tunnel};
use http::header::{CONTENT_LENGTH, EXPECT, HeaderValue, RETRY_AFTER, TRANSFER_ENCODING, UPGRADE};
use http::uri::PathAndQuery;
use http::{Request, Response, StatusCode, Version};
use http_body_util::BodyExt as _;
use rswarm_routes::{Cors, HeaderChanges, Protocol, Route};
use std::sync::Arc;

/// A response that the gateway generates itself instead of forwarding the request.
pub(crate) type EarlyResponse = Box<Response<Body>>;

/// Marks the response to a request whose client has given up.
#[derive(Clone, Copy)]
pub(crate) struct Aborted;

/// A request that is passing through its route's middlewares.
pub(crate) struct Exchange<'a> {
    pub(crate) gateway: &'a Gateway,
    pub(crate) view: &'a RoutingView,
    pub(crate) client: &'a Client,
    pub(crate) origin: Origin<'a>,
    pub(crate) service: &'a Service,
    pub(crate) request: &'a mut Request<Body>,
    /// The state of the body, if there is one.
    pub(crate) upload: Option<Arc<Upload>>,
    /// The host and path to send upstream, which middlewares may have rewritten.
    pub(crate) host: &'a str,
    pub(crate) path: String,
    /// The path and the query as the client sent them.
    pub(crate) target: &'a str,
    pub(crate) response_steps: Vec<ResponseStep<'a>>,
    /// Cookies for the client from the authentication service.
    pub(crate) cookies: Vec<HeaderValue>,
    pub(crate) in_flight: Vec<InFlight>,
    /// The counters of the task that has responded.
    pub(crate) task_counters: Option<Arc<Counters>>,
}

/// The part of a middleware that applies to the response.
pub(crate) enum ResponseStep<'a> {
    Headers(&'a HeaderChanges),
    /// Adds CORS headers for the request's origin.
    Cors(&'a Cors, String),
    Compress,
}

impl<'a> Exchange<'a> {
    /// Runs the route's middlewares, and sends the request to a task unless one of them responds.
    pub(crate) async fn run(&mut self, route: &'a Route, upgrade: Option<Upgrade>) -> Response<Body> {
        for middleware in &route.middlewares {
            if let Err(early) = self.run_middleware(middleware).await {
                return self.finish(*early);
            }
        }
        let response = self.proxy(route, upgrade).await.unwrap_or_else(|early| *early);
        self.finish(response)
    }

    async fn proxy(
        &mut self,
        route: &Route,
        upgrade: Option<Upgrade>,
    ) -> Result<Response<Body>, EarlyResponse> {
        let mut request = self.upstream_request(route)?;
        if let Some(upgrade) = &upgrade {
            upgrade.add_request_headers(
                request.headers_mut(),
                [self.gateway.random_number(), self.gateway.random_number()],
            );
        }
        let token = route.cookie.as_ref().and_then(|name| headers::cookie(request.headers(), name));
        let preferred = token.as_ref().and_then(|token| self.service.find_by_sticky_token(token));
        let mut delivery = ForwardRequest {
            request: Some(request),
            upload: self.upload.clone(),
            client: self.origin.client,
            target: route.target,
            route: Some(route),
            preferred,
        };
        let sent = self.gateway.forward(self.service, &mut delivery).await;
        let TaskResponse { mut response, task, watch, load } =
            sent.map_err(|failure| self.error_response(failure))?;
        let guard = (load, std::mem::take(&mut self.in_flight));
        let mut response = if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let protocol = response.headers().get(UPGRADE).cloned();
            let (upgrade, protocol) =
                upgrade.zip(protocol).ok_or_else(|| self.error_response(Failure::InvalidResponse))?;
            let task_side = hyper::upgrade::on(&mut response);
            let mut response = response.map(|_| empty());
            headers::strip_hop_by_hop(response.headers_mut());
            upgrade.accept(&mut response, protocol);
            // Keep an HTTP/2 connection from timing out as idle while one of its streams is a tunnel.
            let busy = upgrade.is_http2_stream.then(|| self.client.activity.begin());
            let connection = (!upgrade.is_http2_stream).then(|| self.client.activity.clone());
            tunnel::open(
                upgrade.client_side,
                task_side,
                connection,
                watch,
                (guard, self.client.permit.clone(), busy),
            );
            response
        } else {
            forward_response(response.map(|body| watch.wrap(body)), guard)
        };
        if let Some(name) =
            route.cookie.as_ref().filter(|_| token.is_none_or(|token| token != task.sticky_token()))
        {
            headers::set_session_cookie(
                response.headers_mut(),
                name,
                &task.sticky_token(),
                self.origin.is_tls,
            );
        }
        self.task_counters = Some(task.counters);
        Ok(response)
    }

    /// Takes the request and converts it into the upstream request for the task.
    fn upstream_request(&mut self, route: &Route) -> Result<Box<Request<Body>>, EarlyResponse> {
        let mut request = Box::new(std::mem::replace(self.request, Request::new(empty())));
        let uri = request.uri();
        let path = if self.path.is_empty() { "/" } else { &self.path };
        let target = match (uri.path_and_query(), uri.query()) {
            (Some(same), _) if same.as_str().starts_with('/') && same.path() == path => Ok(same.clone()),
            (_, Some(query)) => format!("{path}?{query}").parse::<PathAndQuery>(),
            (_, None) => path.parse(),
        };
        let target = target.map_err(|_| Box::new(error(StatusCode::BAD_REQUEST, "the path is not valid")))?;
        forward::set_upstream_target(&mut request, route.target, self.host, target);
        let Some(upload) = self.upload.clone() else { return Ok(request) };
        if route.target.protocol == Protocol::Http2 {
            request.headers_mut().remove(EXPECT);
            upload.body_requested.cancel();
            return Ok(request);
        }
        // Use chunked encoding if the length is unknown; otherwise hyper would send a GET request without its body.
        if !request.headers().contains_key(CONTENT_LENGTH) {
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        if request.headers().contains_key(EXPECT) {
            hyper::ext::on_informational(&mut *request, move |response| {
                (response.status() == StatusCode::CONTINUE).then(|| upload.body_requested.cancel());
            });
        }
        Ok(request)
    }

    /// The error response when no task has responded. It is a client error if the request body failed.
    fn error_response(&self, failure: Failure) -> EarlyResponse {
        Box::new(match (self.upload.as_ref().and_then(|upload| upload.error()), failure) {
            (Some(UploadError::TimedOut), _) => error(StatusCode::REQUEST_TIMEOUT, ""),
            (Some(UploadError::TooLarge), _) => error(StatusCode::PAYLOAD_TOO_LARGE, ""),
            (Some(UploadError::Aborted), _) => {
                let mut response = error(StatusCode::BAD_REQUEST, "the request body is incomplete");
                response.extensions_mut().insert(Aborted);
                response
            }
            (None, Failure::NoTask) => error(StatusCode::SERVICE_UNAVAILABLE, "no server is available"),
            (None, Failure::WakeFailed) => {
                let mut response = error(StatusCode::SERVICE_UNAVAILABLE, "the server is starting");
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("5"));
                response
            }
            (None, Failure::NoResponse) => error(StatusCode::BAD_GATEWAY, "the server closed the connection"),
            (None, Failure::InvalidResponse) => {
                error(StatusCode::BAD_GATEWAY, "the server sent an invalid response")
            }
            (None, Failure::Timeout) => error(StatusCode::GATEWAY_TIMEOUT, ""),
        })
    }
}

/// Forwards a task's response. `guard`, such as a load guard, is held until the client has received the whole body.
pub(crate) fn forward_response(
    mut response: Response<WatchedBody>,
    guard: impl Unpin + Send + 'static,
) -> Response<Body> {
    if response.headers().contains_key(TRANSFER_ENCODING) {
        if !headers::is_only_chunked(response.headers()) {
            return error(StatusCode::BAD_GATEWAY, "the server used an unsupported transfer coding");
        }
        // `Transfer-Encoding` overrides `Content-Length` (RFC 9112, section 6.3).
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    headers::strip_hop_by_hop(response.headers_mut());
    *response.version_mut() = Version::HTTP_11;
    response.map(|body| {
        GuardedBody::new(body.map_err(|error| -> BodyError { error.into() }), guard).boxed_unsync()
    })
}
