//! Forward authentication: another service receives the headers of each request, and allows or denies it.

use crate::body::{empty, error};
use crate::exchange::{EarlyResponse, Exchange, forward_response};
use crate::forward::{self, ForwardRequest, TaskResponse};
use crate::headers;
use http::header::{CONTENT_LENGTH, EXPECT, HeaderMap, SET_COOKIE};
use http::{Request, StatusCode};
use rswarm_routes::ForwardAuth;
use std::time::Duration;

/// The timeout for the authentication service's response, as in Traefik.
const TIMEOUT: Duration = Duration::from_secs(30);

impl Exchange<'_> {
    /// Calls the authentication service. Any response other than a success goes to the client.
    pub(crate) async fn authorize(&mut self, auth: &ForwardAuth) -> Result<(), EarlyResponse> {
        let failed =
            || Box::new(error(StatusCode::BAD_GATEWAY, "the authentication service is not available"));
        let ((name, target), (authority, path)) =
            auth.upstream.as_ref().zip(auth.split()).ok_or_else(failed)?;
        let service = self.view.service_named(name).ok_or_else(failed)?;
        let mut check = Request::new(empty());
        if auth.keeps_method {
            check.method_mut().clone_from(self.request.method());
        }
        let header_map = check.headers_mut();
        for (name, value) in self.request.headers() {
            let is_listed = auth.request_headers.iter().any(|it| it.eq_ignore_ascii_case(name.as_str()));
            if is_listed || auth.request_headers.is_empty() || name.as_str().starts_with("x-forwarded-") {
                header_map.append(name, value.clone());
            }
        }
        header_map.remove(CONTENT_LENGTH);
        header_map.remove(EXPECT);
        headers::set(header_map, "x-forwarded-method", self.request.method().as_str());
        // Send the authentication service the same normalized path that the task will get.
        let query = self.target.find('?').map_or("", |at| &self.target[at..]);
        headers::set(header_map, "x-forwarded-uri", &format!("{}{query}", self.path));
        forward::set_upstream_target(&mut check, *target, authority, path.parse().map_err(|_| failed())?);
        let mut delivery = ForwardRequest {
            request: Some(Box::new(check)),
            upload: None,
            client: self.origin.client,
            target: *target,
            route: None,
            preferred: None,
        };
        let sent = tokio::time::timeout(TIMEOUT, self.gateway.forward(service, &mut delivery)).await;
        let TaskResponse { response, watch, load, .. } = sent.ok().and_then(Result::ok).ok_or_else(failed)?;
        let response = response.map(|body| watch.wrap(body));
        if !response.status().is_success() {
            return Err(Box::new(forward_response(response, load)));
        }
        copy_headers(auth, response.headers(), self.request.headers_mut());
        let is_listed =
            |cookie: &[u8]| auth.cookies.iter().any(|it| cookie.starts_with(format!("{it}=").as_bytes()));
        let cookies = response.headers().get_all(SET_COOKIE).iter().filter(|it| is_listed(it.as_bytes()));
        self.cookies.extend(cookies.cloned());
        Ok(())
    }
}

/// Copies the selected headers from the auth response. Client-supplied values are always removed, to prevent forgery.
fn copy_headers(auth: &ForwardAuth, from: &HeaderMap, into: &mut HeaderMap) {
    let is_selected = |name: &str| {
        let is_listed =
            auth.response_headers.iter().any(|it| it.replace('_', "-").eq_ignore_ascii_case(name));
        let matches = auth.response_headers_regex.as_ref().is_some_and(|it| it.is_match(name));
        (is_listed || matches) && !["content-length", "transfer-encoding", "host"].contains(&name)
    };
    headers::remove(into, is_selected);
    for (name, value) in from.iter().filter(|(name, _)| is_selected(&name.as_str().replace('_', "-"))) {
        into.append(name, value.clone());
    }
}
