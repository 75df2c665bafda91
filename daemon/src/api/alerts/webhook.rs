//! Sends one HTTP request to an alert receiver. Errors never include any part of the URL, because even the host may be
//! secret.

use super::payload::Payload;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::header::{AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use rswarm_control::model::{SecretString, WebhookFormat};
use rswarm_control::report::alerts::{DeliveryError, truncate};
use rswarm_https::HttpsClient;
use std::time::Duration;
use url::Url;

const URL_BYTES_MAX: usize = 2048;
/// The domains of Teams workflows, old and new, and of the connectors that they replace.
const TEAMS_DOMAINS: [&str; 3] = [".logic.azure.com", ".api.powerplatform.com", ".webhook.office.com"];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Parses and validates a webhook URL. The error text is meant to follow the words "the URL".
pub(super) fn parse_url(text: &str) -> Result<Url, String> {
    if text.len() > URL_BYTES_MAX || text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(format!("must have at most {URL_BYTES_MAX} bytes and no whitespace"));
    }
    if !text.starts_with("https://") && !text.starts_with("http://") {
        return Err("must begin with https:// or http://".into());
    }
    let url = Url::parse(text).map_err(|error| format!("is invalid: {error}"))?;
    build_request(url.clone(), None).map_err(|error| format!("is invalid: {error}"))?;
    Ok(url)
}

/// The format that a well-known host expects.
pub(super) fn detect_format(url: &Url) -> WebhookFormat {
    match url.host_str().unwrap_or_default() {
        "hooks.slack.com" | "hooks.slack-gov.com" => WebhookFormat::Slack,
        "discord.com" | "discordapp.com" | "ptb.discord.com" | "canary.discord.com" => WebhookFormat::Discord,
        "ntfy.sh" => WebhookFormat::Ntfy,
        host if TEAMS_DOMAINS.iter().any(|domain| host.ends_with(domain)) => WebhookFormat::Teams,
        _ => WebhookFormat::Json,
    }
}

/// Posts the payload; without one, sends a GET request.
pub(super) async fn send(url: &SecretString, payload: Option<Payload>) -> Result<(), DeliveryError> {
    let failure = |message| DeliveryError { message, retry_after: Duration::ZERO };
    let url = parse_url(&url.0).map_err(|reason| failure(format!("the URL {reason}")))?;
    let exchange = async {
        // Create the client on a blocking thread, because it reads the trust store from disk.
        let client = tokio::task::spawn_blocking(HttpsClient::new).await??;
        client.send_streaming(build_request(url.clone(), payload)?).await
    };
    let response = tokio::time::timeout(REQUEST_TIMEOUT, exchange)
        .await
        .map_err(|_| failure(format!("no response within {} s", REQUEST_TIMEOUT.as_secs())))?
        .map_err(|error| failure(redacted_error_message(&error, &url)))?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    // Leave the response body out of the error, because error pages often echo the secret URL path.
    let seconds = response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
    let note = if status.is_redirection() { ", and redirects are not followed" } else { "" };
    Err(DeliveryError {
        message: format!("the server responded with {status}{note}"),
        retry_after: seconds.and_then(|it| Duration::try_from_secs_f64(it).ok()).unwrap_or_default(),
    })
}

fn build_request(mut url: Url, payload: Option<Payload>) -> http::Result<http::Request<Bytes>> {
    let mut request =
        http::Request::builder().header(USER_AGENT, concat!("rswarm/", env!("CARGO_PKG_VERSION")));
    if !url.username().is_empty() || url.password().is_some() {
        let credentials =
            percent_decode(&format!("{}:{}", url.username(), url.password().unwrap_or_default()));
        request = request.header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(credentials)));
        // Strip the credentials from the URL. The setters fail only for a URL without a host.
        let _ = (url.set_password(None), url.set_username(""));
    }
    let Some(Payload { format, headers, body }) = payload else {
        return request.uri(url.as_str()).body(Bytes::new());
    };
    // Without `wait=true`, Discord reports success even for a message that it does not save.
    if format == WebhookFormat::Discord && !url.query_pairs().any(|(name, _)| name == "wait") {
        url.query_pairs_mut().append_pair("wait", "true");
    }
    let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
    request.method(http::Method::POST).uri(url.as_str()).body(body.into())
}

fn percent_decode(text: &str) -> String {
    let field = format!("={}", text.replace('+', "%2B").replace('&', "%26"));
    url::form_urlencoded::parse(field.as_bytes()).map(|(_, value)| value).collect()
}

fn redacted_error_message(error: &anyhow::Error, url: &Url) -> String {
    let tls = error
        .chain()
        .find_map(|it| it.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref::<rustls::Error>());
    // Use a fixed message, because the details of a certificate error include hostnames and the current time.
    if let Some(rustls::Error::InvalidCertificate(_)) = tls {
        return "the server's certificate is untrusted, expired or for another host".into();
    }
    let cause = error.root_cause().to_string();
    let host = url.host_str().unwrap_or_default();
    truncate(&cause.replace(host.trim_matches(['[', ']']), "HOST"), 200)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// The request that a server receives, and the result of its response.
    async fn exchange(response: &str) -> (String, Result<(), DeliveryError>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url =
            SecretString(format!("http://ann:p%40+&@{}/hunter2?thread_id=1", listener.local_addr().unwrap()));
        let serve = async {
            let mut stream = listener.accept().await.unwrap().0;
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n{}") {
                assert!(stream.read_buf(&mut request).await.unwrap() > 0);
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        };
        let payload = Payload { format: WebhookFormat::Discord, headers: Vec::new(), body: "{}".into() };
        tokio::join!(serve, send(&url, Some(payload)))
    }

    #[tokio::test]
    async fn credentials_become_a_header_and_discord_confirms_its_messages() {
        let (request, result) = exchange("HTTP/1.1 204 No Content\r\n\r\n").await;
        assert!(request.starts_with("POST /hunter2?thread_id=1&wait=true "), "{request}");
        assert!(request.contains(&format!("Basic {}", BASE64_STANDARD.encode("ann:p@+&"))), "{request}");
        assert_eq!(result, Ok(()));
    }

    #[tokio::test]
    async fn any_other_response_is_an_error_without_the_url() {
        for (response, retry_after_ms) in [
            ("HTTP/1.1 429 Slow\r\nRetry-After: 1.5\r\n\r\n", 1500),
            ("HTTP/1.1 404 hunter2\r\nRetry-After: -1\r\n\r\nCannot POST /hunter2", 0),
            ("HTTP/1.1 302 Found\r\nLocation: /hunter2/\r\n\r\n", 0),
            ("hunter2", 0),
            ("", 0),
        ] {
            let error = exchange(response).await.1.unwrap_err();
            assert!(!error.message.contains("hunter2") && !error.message.contains("127."), "{error:?}");
            assert_eq!(error.retry_after.as_millis(), retry_after_ms);
        }
    }

    #[test]
    fn the_hosts_of_teams_select_its_format() {
        for (host, expected) in [
            ("prod-12.westeurope.logic.azure.com:443", WebhookFormat::Teams),
            ("default1.2.environment.api.powerplatform.com", WebhookFormat::Teams),
            ("logic.azure.com.test", WebhookFormat::Json),
        ] {
            assert_eq!(detect_format(&parse_url(&format!("https://{host}/workflows/1")).unwrap()), expected);
        }
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_repeated() {
        for url in [
            "",
            "a.test/hunter2",
            "ftp://a.test/hunter2",
            "http://a.test:hunter2",
            "http://a.test/hunter2\nb",
            "https://",
        ] {
            assert!(!parse_url(url).unwrap_err().contains("hunter2"), "{url}");
        }
    }
}
