//! Cross-origin resource sharing, with the behavior of Traefik's `headers` middleware.

use crate::body::{Body, empty};
use crate::headers;
use http::header::{ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderValue, ORIGIN, VARY};
use http::{Method, Request, Response};
use rswarm_routes::Cors;

/// The origin of a request; empty if it has none.
pub(crate) fn origin(request: &Request<Body>) -> &str {
    request.headers().get(ORIGIN).and_then(|origin| origin.to_str().ok()).unwrap_or_default()
}

/// The response to a preflight request; `None` for other requests.
pub(crate) fn preflight_response(cors: &Cors, request: &Request<Body>) -> Option<Response<Body>> {
    let origin = origin(request);
    let names_method = request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    if request.method() != Method::OPTIONS || origin.is_empty() || !names_method {
        return None;
    }
    let mut response = Response::new(empty());
    let header_map = response.headers_mut();
    add_allow_headers(cors, origin, header_map);
    headers::set(header_map, "access-control-allow-headers", &cors.allow_headers);
    headers::set(header_map, "access-control-allow-methods", &cors.allow_methods);
    headers::set(header_map, "access-control-max-age", &cors.max_age.to_string());
    Some(response)
}

/// Adds the headers for an origin to a task's response.
pub(crate) fn add(cors: &Cors, origin: &str, header_map: &mut HeaderMap) {
    add_allow_headers(cors, origin, header_map);
    if !cors.expose_headers.is_empty() {
        headers::set(header_map, "access-control-expose-headers", &cors.expose_headers);
    }
    if cors.adds_vary {
        header_map.append(VARY, HeaderValue::from_static("Origin"));
    }
}

fn add_allow_headers(cors: &Cors, origin: &str, header_map: &mut HeaderMap) {
    if let Some(allowed) = cors.allowed_origin(origin).filter(|allowed| !allowed.is_empty()) {
        headers::set(header_map, "access-control-allow-origin", allowed);
    }
    if cors.allow_credentials {
        headers::set(header_map, "access-control-allow-credentials", "true");
    }
}
