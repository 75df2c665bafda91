//! Runs a route's middlewares on the request, and their response steps in reverse order on the response.

use crate::body::{Body, error, local_response};
use crate::exchange::{EarlyResponse, Exchange, ResponseStep};
use crate::{compress, cors, headers};
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, HeaderValue, LOCATION, RETRY_AFTER, SET_COOKIE, WWW_AUTHENTICATE,
};
use http::{Method, Response, StatusCode};
use hyper::body::Body as _;
use rswarm_routes::{BasicAuth, ClientKey, Limit, Maintenance, Middleware};
use std::net::IpAddr;
use std::time::Duration;

/// The default page for a route in maintenance mode.
const MAINTENANCE_PAGE: &str = "<!doctype html><meta name=viewport content=\"width=device-width\">\
    <title>Down for maintenance</title><h1>Down for maintenance</h1><p>Please try again later.</p>";

impl<'a> Exchange<'a> {
    /// Runs a middleware on the request. `Err` holds a response to send instead of forwarding the request.
    pub(crate) async fn run_middleware(&mut self, middleware: &'a Middleware) -> Result<(), EarlyResponse> {
        let reject = |status, detail| Err(Box::new(error(status, detail)));
        let status = |code| StatusCode::from_u16(code).unwrap_or(StatusCode::FORBIDDEN);
        match middleware {
            Middleware::BasicAuth(auth) => Box::pin(self.check_password(auth)).await?,
            Middleware::ForwardAuth(auth) => Box::pin(self.authorize(auth)).await?,
            Middleware::IpAllowList(list) => {
                let address = self.origin.select(&list.strategy);
                if !address.is_some_and(|address| list.ranges.iter().any(|range| range.contains(address))) {
                    return reject(status(list.reject_status), "");
                }
            }
            Middleware::AllowedHosts(hosts) => {
                if !hosts.iter().any(|host| host.eq_ignore_ascii_case(self.origin.host)) {
                    return reject(StatusCode::FORBIDDEN, "");
                }
            }
            Middleware::RateLimit { limit, interval } => Box::pin(self.limit_rate(limit, *interval)).await?,
            Middleware::InFlightLimit(limit) => {
                match self.gateway.limiters.try_acquire(self.limiter_key(limit), limit.amount) {
                    Some(in_flight) => self.in_flight.push(in_flight),
                    None => return reject(StatusCode::TOO_MANY_REQUESTS, ""),
                }
            }
            Middleware::BodyLimit(bytes) if self.request.body().size_hint().lower() > *bytes => {
                return reject(StatusCode::PAYLOAD_TOO_LARGE, "");
            }
            Middleware::BodyLimit(bytes) => self.upload.iter().for_each(|upload| upload.set_limit(*bytes)),
            Middleware::Redirect { to, is_permanent } => {
                let host = without_port(self.origin.host);
                if let Some(location) = to.location(self.origin.scheme(), host, self.target, &self.path) {
                    return Err(Box::new(redirect(self.request.method(), &location, *is_permanent)));
                }
            }
            Middleware::Headers(changes) => {
                headers::apply_header_changes(self.request.headers_mut(), &changes.request);
                self.host =
                    changes.request.get("host").filter(|it| !it.is_empty()).map_or(self.host, String::as_str);
                self.response_steps.push(ResponseStep::Headers(changes));
            }
            Middleware::Cors(policy) => match cors::preflight_response(policy, self.request) {
                Some(response) => return Err(Box::new(response)),
                None => {
                    self.response_steps.push(ResponseStep::Cors(policy, cors::origin(self.request).into()))
                }
            },
            Middleware::Rewrite(rewrite) => match rewrite.apply(&self.path) {
                Ok(None) => {}
                Ok(Some(rewritten)) => {
                    self.path = rewritten.path;
                    rewritten
                        .header
                        .inspect(|(name, value)| headers::set(self.request.headers_mut(), name, value));
                }
                Err(_) => return reject(StatusCode::BAD_REQUEST, "the path is not valid"),
            },
            Middleware::Compress if compress::accepts_gzip(self.request.headers()) => {
                self.response_steps.push(ResponseStep::Compress);
            }
            Middleware::Compress => {}
            Middleware::Maintenance(page) => return Err(Box::new(maintenance_response(page))),
            Middleware::Respond(code) => return reject(status(*code), ""),
            Middleware::Blocked(_) => {
                return reject(StatusCode::SERVICE_UNAVAILABLE, "the route is misconfigured");
            }
        }
        Ok(())
    }

    /// Lets the middlewares that have seen the request change its response.
    pub(crate) fn finish(&mut self, mut response: Response<Body>) -> Response<Body> {
        for cookie in self.cookies.drain(..) {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
        for step in self.response_steps.iter().rev() {
            match step {
                ResponseStep::Headers(changes) => {
                    headers::apply_header_changes(response.headers_mut(), &changes.response)
                }
                ResponseStep::Cors(policy, origin) => cors::add(policy, origin, response.headers_mut()),
                ResponseStep::Compress => response = compress::compress(response, &self.gateway.encoders),
            }
        }
        response
    }

    async fn check_password(&mut self, auth: &BasicAuth) -> Result<(), EarlyResponse> {
        let header_map = self.request.headers_mut();
        let Some(user) = self.gateway.passwords.authenticate(header_map, auth).await else {
            let mut response = error(StatusCode::UNAUTHORIZED, "");
            let challenge = format!("Basic realm=\"{}\"", auth.realm);
            headers::set(response.headers_mut(), WWW_AUTHENTICATE.as_str(), &challenge);
            return Err(Box::new(response));
        };
        if auth.removes_header {
            header_map.remove(AUTHORIZATION);
        }
        if !auth.user_header.is_empty() {
            headers::set(header_map, &auth.user_header, &user);
        }
        Ok(())
    }

    async fn limit_rate(&mut self, limit: &Limit, interval: Duration) -> Result<(), EarlyResponse> {
        let admitted = self.gateway.limiters.admit(self.limiter_key(limit), interval, limit.amount);
        match admitted {
            Ok(Duration::ZERO) => {}
            Ok(delay) => tokio::time::sleep(delay).await,
            Err(wait) => {
                let mut response = error(StatusCode::TOO_MANY_REQUESTS, "");
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(wait.as_secs() + 1));
                return Err(Box::new(response));
            }
        }
        Ok(())
    }

    /// The key of this client's counter for a limit.
    fn limiter_key<'k>(&'k self, limit: &'k Limit) -> (&'k str, &'k str, Option<IpAddr>, Vec<u8>) {
        let (address, text) = match &limit.key {
            ClientKey::Ip(strategy) => {
                (self.origin.select(strategy).map(crate::connection_limiter::client_key), Vec::new())
            }
            ClientKey::Header(name) => {
                (None, self.request.headers().get(name).map(|it| it.as_bytes().to_vec()).unwrap_or_default())
            }
            ClientKey::Host => {
                (None, rswarm_routes::address::parse_host(self.origin.host).unwrap_or_default().into())
            }
        };
        (&self.service.name, &limit.scope, address, text)
    }
}

/// Builds a redirect. Methods with a body get 307 or 308, which preserve the body.
pub(crate) fn redirect(method: &Method, location: &str, is_permanent: bool) -> Response<Body> {
    let status = match (is_permanent, [Method::GET, Method::HEAD].contains(method)) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::PERMANENT_REDIRECT,
        (false, true) => StatusCode::FOUND,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    };
    let mut response = error(status, "");
    headers::set(response.headers_mut(), LOCATION.as_str(), location);
    response
}

pub(crate) fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|c| c.is_ascii_digit()) => host,
        _ => authority,
    }
}

fn maintenance_response(page: &Maintenance) -> Response<Body> {
    let html = if page.html.is_empty() { MAINTENANCE_PAGE } else { &page.html };
    let mut response =
        local_response(StatusCode::SERVICE_UNAVAILABLE, "text/html; charset=utf-8", html.to_owned());
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(60));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
