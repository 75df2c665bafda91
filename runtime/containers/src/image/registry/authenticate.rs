//! Registry authentication: Basic, or Bearer with a token from the registry's token server.

use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, USER_AGENT, WWW_AUTHENTICATE};
use http::{Method, Request, Response, Uri};
use hyper::body::Incoming;

use super::address::{is_same_host, redirect_target, url_origin, with_tls};
use super::http::full_body;
use super::request_error::sanitize;
use super::{
    REDIRECTS_MAX, RepositoryClient, RequestError, SMALL_BODY_MAX, USER_AGENT_VALUE, auth, basic_auth_header,
    header_value, sensitive_header_value,
};
use crate::image::credentials::Credentials;

/// Who asks for authentication.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Challenger {
    Registry,
    /// A host that the registry has redirected to, which must not get the registry's credentials.
    RedirectTarget,
}

impl RepositoryClient {
    /// Responds to one of a response's challenges. Returns the `Authorization` header.
    pub(super) async fn authenticate(
        &self,
        response: Response<Incoming>,
        challenger: Challenger,
    ) -> Result<HeaderValue, RequestError> {
        let headers = response.headers().get_all(WWW_AUTHENTICATE).iter();
        let offers: Vec<auth::Challenge> =
            headers.filter_map(|value| value.to_str().ok()).flat_map(auth::parse_challenges).collect();
        let offer = |scheme: &str| offers.iter().find(|offer| offer.scheme == scheme);
        if let Some(bearer) = offer("bearer") {
            let token = self.fetch_token(bearer, challenger).await?;
            return Ok(sensitive_header_value(&format!("Bearer {token}")));
        }
        match (offer("basic"), self.credentials_for(challenger)) {
            (Some(_), Credentials::Basic { username, password }) => Ok(basic_auth_header(username, password)),
            _ => Err(self.response_error(response, false).await),
        }
    }

    fn credentials_for(&self, challenger: Challenger) -> &Credentials {
        match challenger {
            Challenger::Registry => self.current_credentials(),
            Challenger::RedirectTarget => &Credentials::None,
        }
    }

    /// Requests a token from the token server that the challenge names.
    async fn fetch_token(
        &self,
        challenge: &auth::Challenge,
        challenger: Challenger,
    ) -> Result<String, RequestError> {
        let param = |name: &str| challenge.params.get(name).map_or("", String::as_str);
        let realm = param("realm");
        if realm.parse::<Uri>().is_err() || !(realm.starts_with("https://") || realm.starts_with("http://")) {
            return Err(RequestError::Protocol(format!("invalid token server URL `{}`", sanitize(realm))));
        }
        let realm = self.with_registry_tls(realm);
        let scope = match param("scope") {
            // The repository may have another name there.
            scope if challenger == Challenger::RedirectTarget && !scope.is_empty() => scope.to_owned(),
            scope => self.token_scope(scope),
        };
        let mut pairs = vec![("service", param("service"))];
        if !scope.is_empty() {
            pairs.push(("scope", &scope));
        }
        let mut headers = HeaderMap::new();
        headers.insert(USER_AGENT, HeaderValue::from_static(USER_AGENT_VALUE));
        let response = match self.credentials_for(challenger) {
            Credentials::Token(token) => {
                pairs.extend([
                    ("grant_type", "refresh_token"),
                    ("refresh_token", token),
                    ("client_id", "rswarm"),
                ]);
                headers.insert(CONTENT_TYPE, header_value("application/x-www-form-urlencoded"));
                self.send_token_request(&Method::POST, realm, headers, auth::encode_query(&pairs).into())
                    .await?
            }
            others => {
                if let Credentials::Basic { username, password } = others {
                    headers.insert(AUTHORIZATION, basic_auth_header(username, password));
                    pairs.push(("account", username));
                }
                let separator = if realm.contains('?') { '&' } else { '?' };
                let url = format!("{realm}{separator}{}", auth::encode_query(&pairs));
                self.send_token_request(&Method::GET, url, headers, Bytes::new()).await?
            }
        };
        if !response.status().is_success() {
            return Err(self.response_error(response, false).await);
        }
        let reply = self.http.read(response.into_body(), SMALL_BODY_MAX).await?;
        auth::parse_token(&reply)
            .ok_or_else(|| RequestError::Protocol("the token server returned no token".into()))
    }

    /// The scope to request. Some registries suggest a placeholder, or fewer permissions than the request needs, so
    /// only non-repository scopes, like `aws`, are taken from the challenge.
    fn token_scope(&self, suggested: &str) -> String {
        match (suggested.is_empty() || suggested.starts_with("repository:"), self.repository.is_empty()) {
            (false, _) => suggested.to_owned(),
            (true, true) => String::new(),
            (true, false) => format!("repository:{}:{}", self.repository, self.scope_actions),
        }
    }

    /// The token server's URL, upgraded to HTTPS if the registry uses TLS: behind a proxy, some registries wrongly
    /// advertise HTTP. This keeps passwords from being sent in cleartext.
    fn with_registry_tls(&self, url: &str) -> String {
        if self.base_url.starts_with("http:") { url.to_owned() } else { with_tls(url) }
    }

    /// Sends a request to the token server, and follows redirects. Credentials are never sent to another host.
    async fn send_token_request(
        &self,
        method: &Method,
        url: String,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Incoming>, RequestError> {
        let (mut url, mut redirects) = (url, 0);
        loop {
            let mut request = Request::new(full_body(body.clone()));
            *request.method_mut() = method.clone();
            *request.uri_mut() =
                url.parse().map_err(|_| RequestError::Protocol("invalid token server URL".into()))?;
            *request.headers_mut() = headers.clone();
            let response = self.http.send(request, Duration::ZERO).await?;
            if !response.status().is_redirection() {
                return Ok(response);
            }
            redirects += 1;
            let to = self.with_registry_tls(&redirect_target(&response, &url)?);
            let is_downgrade = url.starts_with("https:") && !to.starts_with("https:");
            let is_cross_host = !is_same_host(&url, &to);
            if redirects > REDIRECTS_MAX || is_downgrade || is_cross_host && !body.is_empty() {
                return Err(RequestError::Protocol(format!(
                    "refusing to follow the token server's redirect to {}",
                    url_origin(&to)
                )));
            }
            if is_cross_host {
                headers.remove(AUTHORIZATION);
            }
            url = to;
        }
    }
}
