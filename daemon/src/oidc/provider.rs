//! Requests to the OIDC provider, and the cache of its signing keys.

use super::strings;
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::Request;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use rswarm_base::background;
use rswarm_control::model::{OidcClient, OidcSettings, SecretString};
use rswarm_control::rules::accounts::is_secure_url;
use rswarm_control::util::spelling::sanitize_for_display;
use rswarm_https::HttpsClient;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Semaphore};
use url::{Url, form_urlencoded};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_REQUESTS_MAX: usize = 16;
const KEYS_TTL: Duration = Duration::from_secs(3600);
/// The minimum time between two JWKS refreshes triggered by tokens that no cached key verifies.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const KEYS_MAX: usize = 64;

/// An HTTP client for the cluster's OIDC provider.
pub struct Provider {
    pub(super) settings: OidcSettings,
    client: HttpsClient,
    requests: Semaphore,
    keys: Mutex<KeyCache>,
}

#[derive(Default)]
struct KeyCache {
    keys: Arc<Vec<Value>>,
    fetched_at: Option<Instant>,
    last_cache_miss_at: Option<Instant>,
}

/// Where a request with Basic authentication names the client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientId {
    /// Only in the header. Okta takes a second mention for a second credential (ueberauth/oauth2#175).
    Once,
    AlsoInForm,
}

impl Provider {
    /// The client for these settings, which is shared until they change.
    pub async fn shared(settings: &OidcSettings) -> Result<Arc<Self>> {
        static LATEST: Mutex<Option<Arc<Provider>>> = Mutex::const_new(None);
        let mut latest = LATEST.lock().await;
        if let Some(provider) = latest.as_ref().filter(|provider| provider.settings == *settings) {
            return Ok(provider.clone());
        }
        let roots = parse_roots(&settings.ca_pem)?;
        let client = background::spawn_blocking(|| HttpsClient::with_extra_roots(roots)).await??;
        let requests = Semaphore::new(CONCURRENT_REQUESTS_MAX);
        Ok(latest
            .insert(Arc::new(Self { settings: settings.clone(), client, requests, keys: Mutex::default() }))
            .clone())
    }

    /// The provider's metadata. It is not cached, so that a login fails at once while the provider is down.
    pub async fn discover(&self) -> Result<Value> {
        let issuer = &self.settings.issuer;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let metadata = self.get_json(&url, None).await?;
        let actual = metadata["issuer"].as_str().unwrap_or_default();
        ensure!(
            actual == issuer,
            "{url} names the issuer `{}`; --oidc-issuer must match it exactly",
            sanitize_for_display(actual)
        );
        Ok(metadata)
    }

    /// Returns the provider's signing keys (JWKS, RFC 7517). If `are_sufficient` rejects the cached keys, they are
    /// refreshed before they expire, subject to a rate limit.
    pub(super) async fn signing_keys(
        &self,
        are_sufficient: impl Fn(&[Value]) -> bool,
    ) -> Result<Arc<Vec<Value>>> {
        let cache = tokio::time::timeout(REQUEST_TIMEOUT * 2, self.keys.lock()).await;
        let mut cache = cache.with_context(|| format!("cannot get the keys of {}", self.settings.issuer))?;
        let is_within = |at: Option<Instant>, period| at.is_some_and(|at| at.elapsed() < period);
        if is_within(cache.fetched_at, KEYS_TTL) {
            if is_within(cache.last_cache_miss_at, REFRESH_INTERVAL) || are_sufficient(&cache.keys) {
                return Ok(cache.keys.clone());
            }
            cache.last_cache_miss_at = Some(Instant::now());
        }
        let url = endpoint(&self.discover().await?, "jwks_uri")?;
        let set = self.get_json(url.as_str(), None).await?;
        let keys = set["keys"].as_array().with_context(|| format!("{url} has no keys"))?;
        cache.keys = Arc::new(keys.iter().take(KEYS_MAX).cloned().collect());
        cache.fetched_at = Some(Instant::now());
        Ok(cache.keys.clone())
    }

    pub(super) async fn get_json(&self, url: &str, access_token: Option<&str>) -> Result<Value> {
        self.exchange(url, access_token.map(|token| format!("Bearer {token}")), None).await
    }

    /// Makes a token request. The result may be an OAuth error.
    pub(super) async fn request_tokens(
        &self,
        metadata: &Value,
        client: &OidcClient,
        form: &[(&str, &str)],
    ) -> Result<Value> {
        self.post_form(&endpoint(metadata, "token_endpoint")?, metadata, client, form, ClientId::Once).await
    }

    /// Makes a device authorization request (RFC 8628, section 3.1). The result may be an OAuth error.
    pub(super) async fn request_device_code(
        &self,
        metadata: &Value,
        client: &OidcClient,
        form: &[(&str, &str)],
    ) -> Result<Value> {
        let url = match self.settings.device_endpoint.as_str() {
            "" => endpoint(metadata, "device_authorization_endpoint")
                .map_err(|error| anyhow::anyhow!("{error}; if it has one, set --oidc-device-endpoint"))?,
            configured => Url::parse(configured).context("invalid --oidc-device-endpoint")?,
        };
        // Some providers look for the client only in the form, and others reject that beside a header.
        let response = self.post_form(&url, metadata, client, form, ClientId::AlsoInForm).await?;
        if response["error"].is_string() && uses_basic_auth(metadata, client) {
            return self.post_form(&url, metadata, client, form, ClientId::Once).await;
        }
        Ok(response)
    }

    /// Posts a form with the client's credentials (RFC 6749, section 2.3.1).
    async fn post_form(
        &self,
        url: &Url,
        metadata: &Value,
        client: &OidcClient,
        form: &[(&str, &str)],
        client_id: ClientId,
    ) -> Result<Value> {
        let OidcClient { id, secret: SecretString(secret) } = client;
        let mut form = form.to_vec();
        let mut authorization = None;
        if uses_basic_auth(metadata, client) {
            let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            let credentials = BASE64_STANDARD.encode(format!("{}:{}", encode(id), encode(secret)));
            authorization = Some(format!("Basic {credentials}"));
        } else if !secret.is_empty() {
            form.push(("client_secret", secret));
        }
        if authorization.is_none() || client_id == ClientId::AlsoInForm {
            form.push(("client_id", id));
        }
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        self.exchange(url.as_str(), authorization, Some(body)).await
    }

    async fn exchange(
        &self,
        url: &str,
        authorization: Option<String>,
        form: Option<String>,
    ) -> Result<Value> {
        let mut request = Request::get(url).header(ACCEPT, "application/json").header(USER_AGENT, "rswarm");
        let is_post = form.is_some();
        if is_post {
            request = request.method("POST").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let exchange = async {
            let _permit = self.requests.acquire().await?;
            let response =
                self.client.send_request(request.body(Bytes::from(form.unwrap_or_default()))?).await?;
            let status = response.status();
            let json = serde_json::from_slice::<Value>(response.body()).ok();
            let is_oauth_error = is_post && json.as_ref().is_some_and(|json| json["error"].is_string());
            ensure!(
                status.is_success() || status.is_client_error() && is_oauth_error,
                "unexpected HTTP status {status}"
            );
            json.context("the response is not JSON")
        };
        let result = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let result =
            result.unwrap_or_else(|_| Err(anyhow::anyhow!("no response within {REQUEST_TIMEOUT:?}")));
        result.with_context(|| format!("the request to the OIDC provider at {url} failed"))
    }
}

fn uses_basic_auth(metadata: &Value, client: &OidcClient) -> bool {
    let supports =
        |method| strings(&metadata["token_endpoint_auth_methods_supported"]).any(|offered| offered == method);
    !client.secret.0.is_empty() && (supports("client_secret_basic") || !supports("client_secret_post"))
}

/// Parses the provider's CA certificates, if there are any.
pub fn parse_roots(pem: &str) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
    let is_valid = pem.is_empty() || !roots.is_empty() && pem.matches("-----BEGIN").count() == roots.len();
    ensure!(is_valid, "--oidc-ca must contain only certificates, in PEM format");
    Ok(roots)
}

/// Reads the URL in field `name` of a JSON document from the provider, and rejects it if it is insecure.
pub(super) fn endpoint(document: &Value, name: &str) -> Result<Url> {
    let url = document[name].as_str().with_context(|| format!("the OIDC provider offers no {name}"))?;
    let url = Url::parse(url).ok().filter(|url| is_secure_url(url.as_str()));
    url.with_context(|| format!("the OIDC provider's {name} is not an https:// URL"))
}

/// The message for an OAuth error response (RFC 6749, section 5.2).
pub(super) fn provider_error(response: &Value) -> String {
    let text = |key: &str| response[key].as_str().map(sanitize_for_display);
    let detail = text("error_description").map(|it| format!(" ({it})")).unwrap_or_default();
    let error = text("error").unwrap_or_else(|| "its response is incomplete".into());
    format!("the OIDC provider rejected the login: {error}{detail}")
}
