//! Authenticates web UI requests: only the browser of the user who ran `rswarm ui` is allowed.

use super::error::HttpError;
use super::{owner, page, reply};
use axum::extract::{Request, State};
use axum::middleware::{map_request, map_response};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use http::header::{COOKIE, HOST, ORIGIN, SET_COOKIE};
use http::{HeaderMap, HeaderName, Method, StatusCode};
use rswarm_proto::secret::{encode_base36, random_bytes};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// The number of base-36 digits in a 16-byte secret.
const SECRET_DIGITS: usize = 25;

/// The secrets of one web UI session.
#[derive(Debug)]
pub(super) struct Access {
    /// The cookie's name, which includes the port because browsers do not isolate cookies by port.
    cookie: String,
    /// The cookie's value.
    session_secret: String,
    /// The one-time token in the URL, until a browser redeems it.
    token: Mutex<Option<String>>,
}

impl Access {
    /// Creates the secrets for the web UI on this port, and returns the one-time token for its URL.
    pub(super) fn new(port: u16) -> (Self, String) {
        let secret = || encode_base36(&random_bytes::<16>(), SECRET_DIGITS);
        let token = secret();
        let access = Self {
            cookie: format!("rswarm-ui-{port}"),
            session_secret: secret(),
            token: Mutex::new(Some(token.clone())),
        };
        (access, token)
    }

    /// Builds the complete router. Static files are open to all local users, while the `private` routes require the
    /// session cookie. Requests must carry the peer's [`SocketAddr`] as an extension.
    pub(super) fn into_router(self, private: Router) -> Router {
        let access = Arc::new(self);
        let public = page::router().route("/enter", post(handle_sign_in).with_state(access.clone()));
        let authenticate = move |request: Request| {
            std::future::ready(access.check_cookie(request.headers()).map(|()| request))
        };
        let private = private.route("/session", get(async || StatusCode::NO_CONTENT).fallback(not_found));
        let same_site = async |request: Request| {
            check_host_and_origin(request.method(), request.headers()).map(|()| request)
        };
        public
            .method_not_allowed_fallback(not_found)
            .merge(private.layer(map_request(authenticate)))
            .layer(map_request(same_site))
            .layer(map_response(reply::add_security_headers))
    }

    /// Exchanges the one-time token for the cookie.
    pub(super) fn sign_in(&self, token: &str) -> Result<String, HttpError> {
        let mut expected = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if !expected.as_ref().is_some_and(|expected| constant_time_eq(expected, token)) {
            return Err(not_signed_in_error());
        }
        *expected = None;
        Ok(format!("{}={}; Path=/; HttpOnly; SameSite=Strict", self.cookie, self.session_secret))
    }

    /// Checks that the request carries a valid session cookie.
    pub(super) fn check_cookie(&self, headers: &HeaderMap) -> Result<(), HttpError> {
        if cookie_values(headers, &self.cookie).any(|value| constant_time_eq(value, &self.session_secret)) {
            return Ok(());
        }
        Err(not_signed_in_error())
    }
}

/// The values of a request's cookies with this name.
pub(super) fn cookie_values<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a str> {
    // Split the header as bytes, because a cookie that another site set for the parent domain may not be valid text.
    let pairs = headers.get_all(COOKIE).into_iter().flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
    pairs
        .filter_map(move |pair| str::from_utf8(pair.trim_ascii()).ok()?.strip_prefix(name)?.strip_prefix('='))
}

pub(super) async fn not_found() -> HttpError {
    HttpError::new(StatusCode::NOT_FOUND, "not found")
}

async fn handle_sign_in(
    State(access): State<Arc<Access>>,
    Extension(peer): Extension<SocketAddr>,
    token: String,
) -> Result<Response, HttpError> {
    // Accept only trusted IPv4 peers; the server does not listen on IPv6.
    if !matches!(peer, SocketAddr::V4(peer) if owner::is_trusted(peer).await) {
        let message = "Only the user who ran `rswarm ui` can open this page.";
        return Err(HttpError::new(StatusCode::FORBIDDEN, message));
    }
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, access.sign_in(&token)?)]).into_response())
}

/// Protects against DNS rebinding and cross-site request forgery by checking the `Host` and `Origin` headers.
pub(super) fn check_host_and_origin(method: &Method, headers: &HeaderMap) -> Result<(), HttpError> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let host = text(HOST);
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => host,
    };
    let rejected = |reason: &str| Err(HttpError::new(StatusCode::FORBIDDEN, reason));
    if !["127.0.0.1", "localhost", "[::1]"].contains(&name) {
        return rejected("the web UI is only served at 127.0.0.1 or localhost");
    }
    if *method != Method::GET && text(ORIGIN) != format!("http://{host}") {
        return rejected("cross-origin requests are not allowed");
    }
    Ok(())
}

fn not_signed_in_error() -> HttpError {
    let message = "This browser is not signed in, or the one-time URL was already used. \
    Run `rswarm ui` again and open the URL that it prints.";
    HttpError::new(StatusCode::UNAUTHORIZED, message)
}

/// Compares secrets in constant time.
pub(super) fn constant_time_eq(one: &str, other: &str) -> bool {
    let differences = one.bytes().zip(other.bytes()).fold(0, |bits, (a, b)| bits | (a ^ b));
    one.len() == other.len() && differences == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    fn headers(pairs: &[(HeaderName, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.clone(), HeaderValue::from_str(value).expect("text")))
            .collect()
    }

    #[test]
    fn a_token_works_once_and_yields_a_cookie() {
        let (access, token) = Access::new(8080);
        assert!(access.sign_in("").is_err() && access.sign_in(&token[1..]).is_err());
        let cookie = access.sign_in(&token).expect("the token is valid");
        let again = access.sign_in(&token).expect_err("it was used");
        assert_eq!(again.status, StatusCode::UNAUTHORIZED);
        assert!(again.message.contains("`rswarm ui`"), "{}", again.message);

        let pair = cookie.split(';').next().expect("a cookie");
        assert!(access.check_cookie(&headers(&[(COOKIE, format!("other=1; {pair}").as_str())])).is_ok());
        let (other, _) = Access::new(8080);
        assert!(other.check_cookie(&headers(&[(COOKIE, pair)])).is_err());
        assert!(access.check_cookie(&HeaderMap::new()).is_err());
    }

    #[test]
    fn other_sites_can_neither_read_nor_change() {
        let check = |method: Method, host: &str, origin: &str| {
            check_host_and_origin(&method, &headers(&[(HOST, host), (ORIGIN, origin)]))
                .map_err(|rejection| rejection.status)
        };
        let own_origin = "http://127.0.0.1:8080";
        assert_eq!(check(Method::GET, "127.0.0.1:8080", ""), Ok(()));
        assert_eq!(check(Method::GET, "[::1]:8080", ""), Ok(()));
        assert_eq!(check(Method::POST, "127.0.0.1:8080", own_origin), Ok(()));
        let rejected = Err(StatusCode::FORBIDDEN);
        assert_eq!(check(Method::GET, "rebound.example.com:8080", ""), rejected);
        assert_eq!(check(Method::GET, "", ""), rejected);
        assert_eq!(check(Method::POST, "127.0.0.1:8080", ""), rejected);
        assert_eq!(check(Method::POST, "127.0.0.1:8080", "http://127.0.0.1:3000"), rejected);
        assert_eq!(check(Method::POST, "127.0.0.1:8080", "https://example.com"), rejected);
    }
}
