//! Manages DNS records through Cloudflare's API. The token needs the permissions `Zone:Read` and `DNS:Edit`.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Method, Request, StatusCode};
use rswarm_control::rules::certificates;
use rswarm_https::HttpsClient;
use serde::Deserialize;
use serde_json::{Value, json};

/// The URL of Cloudflare's public API.
const DEFAULT_API_URL: &str = "https://api.cloudflare.com/client/v4";
/// The TTL of a record, in seconds.
const TTL_SECS: u32 = 120;

pub(super) struct Cloudflare {
    https: HttpsClient,
    server: String,
    token: String,
}

#[derive(Deserialize)]
struct ApiResponse {
    /// Optional, because responses to deletions can omit it.
    success: Option<bool>,
    #[serde(default)]
    errors: Vec<ApiError>,
    #[serde(default)]
    result: Value,
}

#[derive(Deserialize)]
struct ApiError {
    #[serde(default)]
    message: String,
}

/// A zone or DNS record, as returned by the Cloudflare API.
#[derive(Deserialize)]
struct ApiObject {
    id: String,
    #[serde(default)]
    content: String,
    #[serde(default)]
    name_servers: Vec<String>,
}

impl Cloudflare {
    /// A client for the API at `server`, or at the default URL.
    pub(super) fn new(token: &str, server: Option<&str>) -> Result<Self> {
        let server = server.unwrap_or(DEFAULT_API_URL).trim_end_matches('/');
        ensure!(
            certificates::is_secure_url(server),
            "invalid rswarm.dns.server label `{server}`: must start with https://"
        );
        Ok(Self { https: HttpsClient::new()?, server: server.to_owned(), token: token.trim().to_owned() })
    }

    /// The authoritative DNS servers of the zone that contains `name`.
    pub(super) async fn name_servers(&self, name: &str) -> Result<Vec<String>> {
        Ok(self.find_zone(name).await?.name_servers)
    }

    /// Adds a TXT record, unless it already exists.
    pub(super) async fn write(&self, name: &str, text: &str) -> Result<()> {
        let zone = self.find_zone(name).await?.id;
        if self.txt_records(&zone, name, text).await?.is_empty() {
            let record =
                json!({ "type": "TXT", "name": name, "content": format!("\"{text}\""), "ttl": TTL_SECS });
            self.request(Method::POST, &format!("/zones/{zone}/dns_records"), Some(&record)).await?;
        }
        Ok(())
    }

    /// Removes a TXT record.
    pub(super) async fn remove(&self, name: &str, text: &str) -> Result<()> {
        let zone = self.find_zone(name).await?.id;
        for record in self.txt_records(&zone, name, text).await? {
            let path = format!("/zones/{zone}/dns_records/{}", record.id);
            self.request(Method::DELETE, &path, None).await?;
        }
        Ok(())
    }

    /// The TXT records of `name` with this value.
    async fn txt_records(&self, zone: &str, name: &str, text: &str) -> Result<Vec<ApiObject>> {
        let path = format!("/zones/{zone}/dns_records?type=TXT&name={name}&per_page=100");
        let mut records = self.list(&path).await?;
        records.retain(|record| record.content.trim_matches('"') == text);
        Ok(records)
    }

    /// The most specific zone that contains `name`. A subdomain can have its own zone.
    async fn find_zone(&self, name: &str) -> Result<ApiObject> {
        for domain in candidate_zones(name) {
            if let Some(zone) = self.list(&format!("/zones?name={domain}&status=active")).await?.pop() {
                return Ok(zone);
            }
        }
        bail!("the Cloudflare API token has no access to an active zone that contains {name}")
    }

    async fn list(&self, path: &str) -> Result<Vec<ApiObject>> {
        let response = self.request(Method::GET, path, None).await?;
        serde_json::from_value(response)
            .context("unexpected response from the Cloudflare API: expected a list")
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value> {
        let body = body.map(ToString::to_string).unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.server))
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, "rswarm")
            .body(Bytes::from(body))
            .context("invalid Cloudflare API token")?;
        let response = self.https.send_request(request).await?;
        parse_response(response.status(), response.body())
    }
}

/// Extracts the result from an API response.
fn parse_response(status: StatusCode, body: &[u8]) -> Result<Value> {
    let response: ApiResponse = serde_json::from_slice(body)
        .with_context(|| format!("the Cloudflare API returned {status} with no error details"))?;
    if !response.success.unwrap_or(status.is_success()) {
        let reasons: Vec<String> = response.errors.into_iter().map(|error| error.message).collect();
        bail!("Cloudflare API error: {}", reasons.join("; "));
    }
    Ok(response.result)
}

/// The parent domains of a name, closest first. Single labels are skipped, since they cannot be zones.
fn candidate_zones(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |domain| parent_domain(domain))
        .filter(|domain| !domain.starts_with('_'))
        .filter(|domain| domain.contains('.'))
}

fn parent_domain(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, domain)| domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_zone_is_looked_for_first() {
        assert_eq!(candidate_zones("_acme-challenge.b.a.test").collect::<Vec<_>>(), ["b.a.test", "a.test"]);
    }

    #[test]
    fn a_response_without_a_success_field_is_judged_by_its_status() {
        let read =
            |status, body: &str| parse_response(status, body.as_bytes()).map_err(|error| error.to_string());
        assert_eq!(read(StatusCode::OK, r#"{"result":{"id":"r1"}}"#), Ok(json!({ "id": "r1" })));
        let rejected = r#"{"success":false,"errors":[{"code":9109,"message":"no such zone"}],"result":null}"#;
        assert_eq!(read(StatusCode::FORBIDDEN, rejected), Err("Cloudflare API error: no such zone".into()));
        assert!(read(StatusCode::BAD_GATEWAY, "<html>").is_err_and(|why| why.contains("502")));
    }

    #[test]
    fn the_token_is_only_sent_over_a_secure_connection() {
        assert!(Cloudflare::new("token", Some("http://a.test/client/v4")).is_err());
        assert!(Cloudflare::new("token", Some("http://127.0.0.1:14000/client/v4/")).is_ok());
        assert!(Cloudflare::new("token", None).is_ok());
    }
}
