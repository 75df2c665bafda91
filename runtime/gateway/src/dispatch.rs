//! Validates a request, finds its route, and counts the outcome.

use crate::body::{Body, TEXT_PLAIN, empty, error, local_response};
use crate::client::Client;
use crate::counts::Counters;
use crate::exchange::{Aborted, EarlyResponse, Exchange};
use crate::gateway::Gateway;
use crate::log::Line;
use crate::origin::{self, Origin};
use crate::upgrade::{self, Upgrade};
use crate::upload::{ClientBody, Upload};
use crate::view::{RoutingView, Service};
use crate::{headers, middleware};
use http::header::{CONNECTION, EXPECT, HOST, HeaderValue, TRANSFER_ENCODING, UPGRADE};
use http::uri::{Authority, PathAndQuery};
use http::{Request, Response, StatusCode, Version};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use rswarm_routes::{Route, address};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

/// Counts a request as aborted if dropped before the response is ready, which happens when the client disconnects.
struct AbortGuard<'a>(Option<&'a Counters>);

impl Gateway {
    /// Responds to a request, counts it, and logs it if that is enabled.
    pub(crate) async fn handle_request(
        &self,
        client: &Client,
        request: Box<Request<Incoming>>,
    ) -> Response<Body> {
        let started = Instant::now();
        let view = self.view();
        let line = view.settings.log.then(|| {
            let address = origin::client(client.connection_info.peer, request.headers(), &view.settings);
            Line::new(address, &authority(&request).unwrap_or_default(), &request)
        });
        let mut counters = None;
        let response =
            self.respond(&view, client, request, &mut counters).await.unwrap_or_else(|early| *early);
        match &counters {
            Some(counters) if response.extensions().get::<Aborted>().is_some() => counters.add_aborted(),
            Some(counters) => counters.add(response.status(), started.elapsed()),
            None => {}
        }
        let Some(line) = line else { return response };
        let served_by = counters.as_ref().map(|counters| (counters.service.as_str(), counters.version));
        line.log_on_completion(response, served_by, started, self.log.clone()).map(|body| body.boxed_unsync())
    }

    /// Produces the response. For a routed request, sets `counters` to those of the service version that served it.
    async fn respond(
        &self,
        view: &RoutingView,
        client: &Client,
        mut request: Box<Request<Incoming>>,
        counters: &mut Option<Arc<Counters>>,
    ) -> Result<Response<Body>, EarlyResponse> {
        let (authority, host, path) = self.validate(client, &request)?;
        if let Some(text) = view.challenge_response(&host, &path) {
            return Ok(local_response(StatusCode::OK, TEXT_PLAIN, format!("{text}\n")));
        }
        let upgrade = Upgrade::take(&mut request);
        let (mut request, upload) = self.with_client_body(client, *request);
        if let Some(webhook) = view.webhooks.iter().find(|it| it.path == path && it.host == host) {
            return Box::pin(self.deliver_webhook(webhook, request)).await;
        }
        let target =
            request.uri().path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
        let connection_info = &client.connection_info;
        let origin = Origin::new(connection_info, &authority, request.headers(), &view.settings);
        let head = request.headers_mut();
        let hop_by_hop =
            [CONNECTION, UPGRADE].map(|name| head.get(&name).cloned().map(|value| (name, value)));
        headers::strip_hop_by_hop(head);
        headers::join_cookies(head);
        origin.set_forwarding_headers(head);
        if !view.ui_host.is_empty() && host == view.ui_host {
            return Ok(Box::pin(self.forward_to_ui(&origin, target, request)).await);
        }
        let (service, route) = {
            // Routing rules match on the forwarding headers that the gateway has just set, never on ones forged by a
            // client.
            let headers = |name: &str| {
                let stripped =
                    hop_by_hop.iter().flatten().filter(|(known, _)| known == name).map(|(_, value)| value);
                let values = request.headers().get_all(name).iter().chain(stripped);
                values.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).collect()
            };
            let method = request.method().as_str();
            let query = target.query().unwrap_or_default();
            let routed = rswarm_routes::Request::get(connection_info.is_tls, &host, &path);
            let routed = rswarm_routes::Request {
                query,
                method,
                peer: connection_info.peer,
                headers: &headers,
                ..routed
            };
            find_route(view, &routed, &origin, &request)?
        };
        client.activity.set_send_timeout(route.timeouts.idle);
        if let Some((upload, timeout)) = upload.as_ref().zip(route.timeouts.idle) {
            upload.idle_timeout.get_or_init(|| timeout);
        }
        let mut exchange = Exchange {
            gateway: self,
            view,
            client,
            origin,
            service,
            request: &mut request,
            upload,
            host: &authority,
            path,
            target: target.as_str(),
            response_steps: Vec::new(),
            cookies: Vec::new(),
            in_flight: Vec::new(),
            task_counters: None,
        };
        let mut pending = AbortGuard(Some(&service.counters));
        let response = exchange.run(route, upgrade).await;
        pending.0 = None;
        *counters = exchange.task_counters.take().or_else(|| Some(service.counters.clone()));
        Ok(response)
    }

    /// Validates a request. Returns its authority as sent, and its normalized host and path.
    fn validate(
        &self,
        client: &Client,
        request: &Request<Incoming>,
    ) -> Result<(String, String, String), EarlyResponse> {
        let invalid = |detail: &str| Box::new(error(StatusCode::BAD_REQUEST, detail));
        let authority = authority(request).filter(|_| !upgrade::is_proxy_connect(request));
        let authority = authority.ok_or_else(|| invalid("the request must have one Host header"))?;
        if request.headers().contains_key(TRANSFER_ENCODING) {
            // Reject ambiguous framing: servers that disagree about the body length allow request smuggling.
            if client.activity.has_content_length() {
                return Err(invalid("the request has both Content-Length and Transfer-Encoding"));
            }
            if !headers::is_only_chunked(request.headers()) {
                return Err(Box::new(error(StatusCode::NOT_IMPLEMENTED, "unsupported transfer coding")));
            }
        }
        let host = address::parse_host(&authority).map_err(|why| invalid(&why.to_string()))?;
        let path = address::path(request.uri().path()).map_err(|why| invalid(&why.to_string()))?;
        // Respond with 421 if the requested host uses a different certificate than this connection. Browsers reuse a
        // connection for all hosts in its certificate, although some may have their own.
        let is_misdirected = match &client.server_name {
            Some(name) => *name != host && !self.certificates.have_same_certificate(name, &host),
            None => {
                client.connection_info.is_tls
                    && host.parse::<IpAddr>().is_err()
                    && !self.certificates.have_same_certificate(&host, &host)
            }
        };
        if is_misdirected {
            return Err(Box::new(error(StatusCode::MISDIRECTED_REQUEST, "")));
        }
        Ok((authority, host, path))
    }

    fn with_client_body(
        &self,
        client: &Client,
        request: Request<Incoming>,
    ) -> (Request<Body>, Option<Arc<Upload>>) {
        let (mut head, body) = request.into_parts();
        let expects =
            head.headers.get(EXPECT).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        // Only HTTP/1.1 clients wait for 100 Continue, so do not hold back the body for other versions.
        let expects = expects && head.version == Version::HTTP_11 && !body.is_end_stream();
        if !expects {
            head.headers.remove(EXPECT);
        }
        if body.is_end_stream() {
            return (Request::from_parts(head, empty()), None);
        }
        let connection = (head.version < Version::HTTP_2).then(|| client.activity.clone());
        let (body, upload) = ClientBody::new(body, connection, self.timeouts.body, expects);
        (Request::from_parts(head, body.boxed_unsync()), Some(upload))
    }
}

/// Finds the route of a request. A plain HTTP request that matches only a TLS route is redirected to HTTPS.
fn find_route<'v>(
    view: &'v RoutingView,
    routed: &rswarm_routes::Request<'_>,
    origin: &Origin<'_>,
    request: &Request<Body>,
) -> Result<(&'v Service, &'v Route), EarlyResponse> {
    match view.find(routed) {
        Some(_) if view.is_ambiguous(routed) => {
            Err(Box::new(error(StatusCode::BAD_REQUEST, "the path is ambiguous")))
        }
        Some(found) => Ok(found),
        None if !origin.is_tls
            && view.find(&rswarm_routes::Request { is_tls: true, ..*routed }).is_some() =>
        {
            let target = request.uri().path_and_query().map_or("/", PathAndQuery::as_str);
            let location = format!("https://{}{target}", middleware::without_port(origin.host));
            Err(Box::new(middleware::redirect(request.method(), &location, true)))
        }
        None => Err(Box::new(error(StatusCode::NOT_FOUND, ""))),
    }
}

/// The authority of a request, as the client sent it.
fn authority(request: &Request<Incoming>) -> Option<String> {
    let mut hosts = request.headers().get_all(HOST).iter();
    let host = hosts.next().map(HeaderValue::to_str).transpose().ok()?;
    if hosts.next().is_some() {
        return None;
    }
    request.uri().authority().map(Authority::as_str).or(host).map(str::to_owned)
}

impl Drop for AbortGuard<'_> {
    fn drop(&mut self) {
        self.0.inspect(|counters| counters.add_aborted());
    }
}
