//! Authenticates requests: only the browser of the user who started the command is allowed.

use super::error::HttpError;
use http::header::{COOKIE, HOST, ORIGIN};
use http::{HeaderMap, HeaderName, Method, StatusCode};
use rswarm_proto::secret::{encode_base36, random_bytes};
use std::sync::{Mutex, PoisonError};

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

    /// Exchanges the one-time token for the cookie.
    pub(super) fn sign_in(&self, token: &str) -> Result<String, HttpError> {
        let mut expected = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if !expected.as_ref().is_some_and(|expected| constant_time_eq(expected, token)) {
            return Err(not_signed_in_error());
        }
        *expected = None;
        Ok(format!("{}={}; Path=/; HttpOnly; SameSite=Strict", self.cookie, self.session_secret))
    }

    /// Checks that the request has the cookie.
    pub(super) fn check_cookie(&self, headers: &HeaderMap) -> Result<(), HttpError> {
        let cookies = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
        let mut pairs =
            cookies.flat_map(|cookies| cookies.split(';')).filter_map(|one| one.trim().split_once('='));
        if pairs.any(|(name, value)| name == self.cookie && constant_time_eq(value, &self.session_secret)) {
            return Ok(());
        }
        Err(not_signed_in_error())
    }
}

/// Protects against DNS rebinding and cross-site request forgery by checking the `Host` and `Origin` headers.
pub(super) fn check_host_and_origin(method: &Method, headers: &HeaderMap) -> Result<(), HttpError> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let host = text(HOST);
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => host,
    };
    let rejected = |why: &str| Err(HttpError::new(StatusCode::FORBIDDEN, why));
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
fn constant_time_eq(one: &str, other: &str) -> bool {
    let differences = one.bytes().zip(other.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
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
