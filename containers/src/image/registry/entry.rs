//! Authenticates at a registry: with a user name and password, or with a token from the server that it names.

use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, USER_AGENT, WWW_AUTHENTICATE};
use http::{Method, Request, Response, Uri};
use hyper::body::Incoming;

use super::address::{location, one_host, origin, with_tls};
use super::http::whole;
use super::trouble::shown;
use super::{AGENT, REDIRECTS_MAX, Remote, Trouble, WORDS_MAX, auth, basic, secret, text};
use crate::image::credentials::Credentials;

impl Remote {
    /// Authenticates in a way that the registry offers. Returns the authorization header.
    pub(super) async fn authenticate(&self, response: Response<Incoming>) -> Result<HeaderValue, Trouble> {
        let headers = response.headers().get_all(WWW_AUTHENTICATE).iter();
        let offers: Vec<auth::Challenge> =
            headers.filter_map(|value| value.to_str().ok()).flat_map(auth::challenges).collect();
        let offer = |scheme: &str| offers.iter().find(|offer| offer.scheme == scheme);
        if let Some(bearer) = offer("bearer") {
            let token = self.token(bearer).await?;
            return Ok(secret(&format!("Bearer {token}")));
        }
        match (offer("basic"), self.credentials()) {
            (Some(_), Credentials::Basic { username, password }) => Ok(basic(username, password)),
            _ => Err(self.words(response, false).await),
        }
    }

    /// Requests a token from the token server that the registry names.
    async fn token(&self, challenge: &auth::Challenge) -> Result<String, Trouble> {
        let param = |name: &str| challenge.params.get(name).map_or("", String::as_str);
        let realm = param("realm");
        if realm.parse::<Uri>().is_err() || !(realm.starts_with("https://") || realm.starts_with("http://")) {
            return Err(Trouble::Nonsense(format!("its token server `{}` cannot be asked", shown(realm))));
        }
        let (realm, scope) = (self.guarded(realm), self.scope(param("scope")));
        let mut pairs = vec![("service", param("service"))];
        if !scope.is_empty() {
            pairs.push(("scope", &scope));
        }
        let mut headers = HeaderMap::new();
        headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let response = match self.credentials() {
            Credentials::Token(token) => {
                pairs.extend([
                    ("grant_type", "refresh_token"),
                    ("refresh_token", token),
                    ("client_id", "rswarm"),
                ]);
                headers.insert(CONTENT_TYPE, text("application/x-www-form-urlencoded"));
                self.ask(&Method::POST, realm, headers, auth::query(&pairs).into()).await?
            }
            others => {
                if let Credentials::Basic { username, password } = others {
                    headers.insert(AUTHORIZATION, basic(username, password));
                    pairs.push(("account", username));
                }
                let separator = if realm.contains('?') { '&' } else { '?' };
                let url = format!("{realm}{separator}{}", auth::query(&pairs));
                self.ask(&Method::GET, url, headers, Bytes::new()).await?
            }
        };
        if !response.status().is_success() {
            return Err(self.words(response, false).await);
        }
        let answer = self.http.read(response.into_body(), WORDS_MAX).await?;
        auth::token(&answer).ok_or_else(|| Trouble::Nonsense("its token server sends no token".into()))
    }

    /// The scope of a token. Some registries name a placeholder, or fewer rights than the request needs, so
    /// only scopes of another kind, like `aws`, are taken from them.
    fn scope(&self, said: &str) -> String {
        match (said.is_empty() || said.starts_with("repository:"), self.repository.is_empty()) {
            (false, _) => said.to_owned(),
            (true, true) => String::new(),
            (true, false) => format!("repository:{}:{}", self.repository, self.actions),
        }
    }

    /// The address of a token server. A registry with TLS has one with TLS too: behind a proxy, some only do
    /// not know it. So no password travels in the clear.
    fn guarded(&self, url: &str) -> String {
        if self.base.starts_with("http:") { url.to_owned() } else { with_tls(url) }
    }

    /// Sends a request to the token server, and follows its redirects. Credentials stay with its host.
    async fn ask(
        &self,
        method: &Method,
        url: String,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Incoming>, Trouble> {
        let (mut url, mut moves) = (url, 0);
        loop {
            let mut request = Request::new(whole(body.clone()));
            *request.method_mut() = method.clone();
            *request.uri_mut() =
                url.parse().map_err(|_| Trouble::Nonsense("its token server has no address".into()))?;
            *request.headers_mut() = headers.clone();
            let response = self.http.send(request, Duration::ZERO).await?;
            if !response.status().is_redirection() {
                return Ok(response);
            }
            moves += 1;
            let to = self.guarded(&location(&response, &url)?);
            let exposed = url.starts_with("https:") && !to.starts_with("https:");
            let leaves = !one_host(&url, &to);
            if moves > REDIRECTS_MAX || exposed || leaves && !body.is_empty() {
                return Err(Trouble::Nonsense(format!("its token server sends us on to {}", origin(&to))));
            }
            if leaves {
                headers.remove(AUTHORIZATION);
            }
            url = to;
        }
    }
}
