//! The decision whether a request comes from the browser of the user who started the command.

use super::refusal::Refusal;
use http::header::{COOKIE, HOST, ORIGIN};
use http::{HeaderMap, HeaderName, Method, StatusCode};
use rswarm_proto::secret::{base36, random};
use std::sync::{Mutex, PoisonError};

/// The digits of a secret of 16 bytes.
const DIGITS: usize = 25;

/// The secrets of one page.
#[derive(Debug)]
pub(super) struct Access {
    /// The name of the cookie. Browsers do not keep cookies apart by port.
    cookie: String,
    /// Its value.
    pass: String,
    /// The word in the address, until a browser has brought it.
    word: Mutex<Option<String>>,
}

impl Access {
    /// The access to the page at this port, with the word for its address.
    pub(super) fn new(port: u16) -> (Self, String) {
        let secret = || base36(&random::<16>(), DIGITS);
        let word = secret();
        let access = Self {
            cookie: format!("rswarm-ui-{port}"),
            pass: secret(),
            word: Mutex::new(Some(word.clone())),
        };
        (access, word)
    }

    /// Exchanges the word for the cookie, once.
    pub(super) fn enter(&self, word: &str) -> Result<String, Refusal> {
        let mut expected = self.word.lock().unwrap_or_else(PoisonError::into_inner);
        if !expected.as_ref().is_some_and(|expected| is_same(expected, word)) {
            return Err(unknown());
        }
        *expected = None;
        Ok(format!("{}={}; Path=/; HttpOnly; SameSite=Strict", self.cookie, self.pass))
    }

    /// Checks that the request has the cookie.
    pub(super) fn check_cookie(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let cookies = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
        let mut pairs =
            cookies.flat_map(|cookies| cookies.split(';')).filter_map(|one| one.trim().split_once('='));
        if pairs.any(|(name, value)| name == self.cookie && is_same(value, &self.pass)) {
            return Ok(());
        }
        Err(unknown())
    }
}

/// Checks that no other site is behind the request: neither a name that someone else made lead to this machine, nor a
/// page that was opened beside ours.
pub(super) fn check_site(method: &Method, headers: &HeaderMap) -> Result<(), Refusal> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let host = text(HOST);
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => host,
    };
    let refused = |why: &str| Err(Refusal::new(StatusCode::FORBIDDEN, why));
    if !["127.0.0.1", "localhost", "[::1]"].contains(&name) {
        return refused("this page answers only under the name 127.0.0.1 or localhost");
    }
    if *method != Method::GET && text(ORIGIN) != format!("http://{host}") {
        return refused("another page may not change anything here");
    }
    Ok(())
}

fn unknown() -> Refusal {
    let words = "This browser is not known here, or the address was used before: each works once. \
                 Run `rswarm ui` again, and open the address that it prints.";
    Refusal::new(StatusCode::UNAUTHORIZED, words)
}

/// Compares secrets in a time that does not depend on the place of the first difference.
fn is_same(one: &str, other: &str) -> bool {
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
    fn a_word_works_once_and_gives_a_cookie() {
        let (access, word) = Access::new(8080);
        assert!(access.enter("").is_err() && access.enter(&word[1..]).is_err());
        let cookie = access.enter(&word).expect("it is the word");
        let again = access.enter(&word).expect_err("it was used");
        assert_eq!(again.status, StatusCode::UNAUTHORIZED);
        assert!(again.words.contains("`rswarm ui`"), "{}", again.words);

        let pair = cookie.split(';').next().expect("a cookie");
        assert!(access.check_cookie(&headers(&[(COOKIE, format!("other=1; {pair}").as_str())])).is_ok());
        let (other, _) = Access::new(8080);
        assert!(other.check_cookie(&headers(&[(COOKIE, pair)])).is_err());
        assert!(access.check_cookie(&HeaderMap::new()).is_err());
    }

    #[test]
    fn other_sites_can_neither_read_nor_change() {
        let check = |method: Method, host: &str, origin: &str| {
            check_site(&method, &headers(&[(HOST, host), (ORIGIN, origin)])).map_err(|refusal| refusal.status)
        };
        let ours = "http://127.0.0.1:8080";
        assert_eq!(check(Method::GET, "127.0.0.1:8080", ""), Ok(()));
        assert_eq!(check(Method::GET, "[::1]:8080", ""), Ok(()));
        assert_eq!(check(Method::POST, "127.0.0.1:8080", ours), Ok(()));
        let refused = Err(StatusCode::FORBIDDEN);
        assert_eq!(check(Method::GET, "rebound.example.com:8080", ""), refused);
        assert_eq!(check(Method::GET, "", ""), refused);
        assert_eq!(check(Method::POST, "127.0.0.1:8080", ""), refused);
        assert_eq!(check(Method::POST, "127.0.0.1:8080", "http://127.0.0.1:3000"), refused);
        assert_eq!(check(Method::POST, "127.0.0.1:8080", "https://example.com"), refused);
    }
}
