//! Protocol upgrades, such as to WebSocket. Tasks always receive an HTTP/1.1 upgrade, even if the client used an
//! HTTP/2 extended CONNECT (RFC 8441).

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::{CONNECTION, HeaderMap, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE};
use http::{Method, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::ext::Protocol;
use hyper::upgrade::OnUpgrade;

/// A client's request to switch protocols.
pub(crate) struct Upgrade {
    protocol: HeaderValue,
    /// The client's side of the upgraded connection.
    pub(crate) client_side: OnUpgrade,
    /// Whether the client side is a stream of an HTTP/2 connection.
    pub(crate) is_http2_stream: bool,
}

/// Whether this is a forward-proxy CONNECT request, which the gateway never serves.
pub(crate) fn is_proxy_connect(request: &Request<Incoming>) -> bool {
    request.method() == Method::CONNECT && request.extensions().get::<Protocol>().is_none()
}

/// Whether the client offers an upgrade to h2c. The offer is ignored, which keeps the client on HTTP/1: after an
/// upgrade, requests would reach the task without passing routes and middlewares.
fn offers_h2c(protocols: &HeaderValue) -> bool {
    let is_http =
        |name: &[u8]| name.trim_ascii().get(..3).is_some_and(|name| name.eq_ignore_ascii_case(b"h2c"));
    protocols.as_bytes().split(|byte| *byte == b',').any(is_http)
}

impl Upgrade {
    /// Takes the upgrade out of a request.
    pub(crate) fn take(request: &mut Request<Incoming>) -> Option<Self> {
        if let Some(protocol) = request.extensions_mut().remove::<Protocol>() {
            // Turn an extended CONNECT into GET even if its protocol is not accepted, so that tasks never see CONNECT.
            *request.method_mut() = Method::GET;
            let protocol = HeaderValue::from_str(protocol.as_str()).ok().filter(|name| !offers_h2c(name))?;
            let client_side = hyper::upgrade::on(&mut *request);
            return Some(Self { protocol, client_side, is_http2_stream: true });
        }
        let protocol =
            request.headers().get(UPGRADE).filter(|_| request.version() == Version::HTTP_11)?.clone();
        (!offers_h2c(&protocol)).then(|| Self {
            protocol,
            client_side: hyper::upgrade::on(request),
            is_http2_stream: false,
        })
    }

    /// Adds the upgrade headers to the request for a task. `nonce` is random.
    pub(crate) fn add_request_headers(&self, header_map: &mut HeaderMap, nonce: [u64; 2]) {
        header_map.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        header_map.insert(UPGRADE, self.protocol.clone());
        if self.is_http2_stream {
            // Generate a `Sec-WebSocket-Key`: HTTP/2 clients send none, but HTTP/1.1 servers require one.
            let key = BASE64_STANDARD.encode(nonce.map(u64::to_be_bytes).concat());
            if let Ok(key) = HeaderValue::from_str(&key) {
                header_map.insert(SEC_WEBSOCKET_KEY, key);
            }
        }
    }

    /// Tells the client that a task has accepted `protocol`. Hop-by-hop headers must already be stripped.
    pub(crate) fn accept<B>(&self, response: &mut Response<B>, protocol: HeaderValue) {
        if self.is_http2_stream {
            *response.status_mut() = StatusCode::OK;
            response.headers_mut().remove(SEC_WEBSOCKET_ACCEPT);
        } else {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
            response.headers_mut().insert(UPGRADE, protocol);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_task_is_asked_to_speak_http_2_in_a_tunnel() {
        for (protocols, offers) in
            [("h2c", true), ("H2C", true), ("websocket, h2c", true), ("websocket", false), ("", false)]
        {
            assert_eq!(offers_h2c(&HeaderValue::from_static(protocols)), offers, "{protocols}");
        }
    }
}
