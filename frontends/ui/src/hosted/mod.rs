//! The web UI that the cluster serves behind its gateways. This server has no permissions of its own and stores no
//! sessions: it sends each browser's cookie with the API calls, and the managers decide what it allows.

pub(crate) mod link;
mod login;
mod sessions;
#[cfg(test)]
mod tests;

use crate::access::{cookie_values, not_found};
use crate::error::HttpError;
use crate::{page, reply};
use axum::extract::{Request, State};
use axum::middleware::{map_request, map_response};
use axum::response::Response;
use axum::routing::get;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use rswarm_client::Connection;
use rswarm_proto::access_token::BrowserToken;
use rswarm_proto::headers::CLIENT_ADDRESS;
use sessions::Sessions;
use std::io;
use std::sync::Arc;
use tokio::net::UnixStream;
use tonic::{Code, Status};

/// The session cookie's name. Its `__Host-` prefix makes browsers accept it only from this exact host, not from
/// services on sibling domains.
const SESSION_COOKIE: &str = "__Host-rswarm";
const NO_QUORUM_MESSAGE: &str = "No manager with a quorum is reachable, so your access cannot be checked. Containers keep \
    running. If this lasts, run `rswarm status` as root on a manager to see which managers to bring back.";

/// Opens an anonymous connection to the daemon.
pub type ConnectToApi = Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;
/// Serves one HTTP connection from a gateway.
pub type ServeConnection = Box<dyn Fn(UnixStream) -> BoxFuture<'static, ()>>;

/// Creates the hosted web UI's server, as a function that serves one connection.
pub fn server(connect: ConnectToApi) -> ServeConnection {
    let router = page::router().merge(
        login::router()
            .route("/session", get(check_session))
            .fallback(serve_private)
            .with_state(Arc::new(Sessions::new(connect))),
    );
    let router = router
        .method_not_allowed_fallback(not_found)
        .layer(map_request(reject_other_origins))
        .layer(map_response(add_headers));
    Box::new(move |stream| Box::pin(crate::server::serve_connection(router.clone(), stream)))
}

/// The credentials and client address that are attached to a browser's API calls. It does not implement `Debug`,
/// because the session cookie is a secret.
#[derive(Clone, PartialEq, Eq)]
struct Browser {
    authorization: Option<HeaderValue>,
    address: Option<HeaderValue>,
}

impl Browser {
    fn anonymous(headers: &HeaderMap) -> Self {
        // `X-Real-IP` can be trusted, because the gateway overwrites any value that the client sent.
        Self { authorization: None, address: headers.get("x-real-ip").cloned() }
    }

    fn with_cookie(headers: &HeaderMap) -> Result<Self, HttpError> {
        let token = cookie_values(headers, SESSION_COOKIE).find_map(BrowserToken::parse);
        let bearer =
            token.and_then(|token| format!("Bearer {token}").try_into().ok()).ok_or_else(signed_out_error)?;
        Ok(Self { authorization: Some(bearer), ..Self::anonymous(headers) })
    }

    fn add_to(&self, connection: Connection) -> Connection {
        let headers = [("authorization", &self.authorization), (CLIENT_ADDRESS, &self.address)];
        let present = headers.into_iter().filter_map(|(name, value)| Some((name, value.clone()?)));
        present.fold(connection, |connection, (name, value)| connection.with_header(name, value))
    }
}

async fn check_session(
    State(sessions): State<Arc<Sessions>>,
    headers: HeaderMap,
) -> Result<StatusCode, HttpError> {
    sessions.authenticate(&Browser::with_cookie(&headers)?).await.map(|_| StatusCode::NO_CONTENT)
}

async fn serve_private(
    State(sessions): State<Arc<Sessions>>,
    request: Request,
) -> Result<Response, HttpError> {
    // Check `Sec-Fetch-Site`, because `SameSite` still lets services on sibling domains send requests with the cookie.
    if !matches!(header(request.headers(), "sec-fetch-site"), "" | "none" | "same-origin") {
        return Err(cross_origin_error());
    }
    let browser = Browser::with_cookie(request.headers())?;
    sessions.serve_request(browser, request).await
}

/// Checks the `Origin` header to prevent cross-site request forgery, including login CSRF. The gateway has already
/// checked `Host`.
async fn reject_other_origins(request: Request) -> Result<Request, HttpError> {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    if is_read || header(request.headers(), "origin") == own_origin(request.headers()) {
        Ok(request)
    } else {
        Err(cross_origin_error())
    }
}

async fn add_headers(mut response: Response) -> Response {
    for (name, value) in [
        // Tells the front end the path of the login page.
        ("rswarm-login", "/login"),
        ("strict-transport-security", "max-age=31536000"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    reply::add_security_headers(response).await
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn own_origin(headers: &HeaderMap) -> String {
    format!("https://{}", header(headers, "host").trim_end_matches(":443"))
}

fn cross_origin_error() -> HttpError {
    HttpError::new(StatusCode::FORBIDDEN, "cross-origin requests are not allowed")
}

fn signed_out_error() -> HttpError {
    HttpError::new(StatusCode::UNAUTHORIZED, "This browser is not signed in, or its session has ended.")
}

/// Converts a gRPC error to an HTTP error that is safe to show to an unauthenticated browser.
fn public_error(status: Status) -> HttpError {
    let code = match status.code() {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::InvalidArgument | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        // Use generic messages for the remaining errors, whose text may reveal node names.
        Code::Unavailable => return HttpError::new(StatusCode::SERVICE_UNAVAILABLE, NO_QUORUM_MESSAGE),
        _ => {
            let message =
                "The cluster cannot check your access now. Try again, or run `rswarm status` on a manager.";
            return HttpError::new(StatusCode::SERVICE_UNAVAILABLE, message);
        }
    };
    HttpError::new(code, status.message())
}
