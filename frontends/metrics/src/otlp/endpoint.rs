//! The OTLP endpoint that receives all exports, over HTTP or HTTPS.

use super::messages::{ErrorResponse, ExportResponse, PartialSuccess};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri};
use prost::Message as _;
use rswarm_https::HttpsClient;
use std::collections::BTreeMap;

/// An OTLP/HTTP endpoint.
#[derive(Clone, Debug)]
pub struct OtlpEndpoint {
    https: HttpsClient,
    url: Uri,
    headers: HeaderMap,
}

impl OtlpEndpoint {
    /// Creates an endpoint for `url`, such as `http://collector:4318`. `headers` are sent with every request.
    ///
    /// # Errors
    /// If the address or a header is malformed.
    pub fn new(url: &str, headers: &BTreeMap<String, String>) -> Result<Self> {
        let uri: Uri = url.parse().with_context(|| format!("`{url}` is not a valid URL"))?;
        ensure!(
            matches!(uri.scheme_str(), Some("http" | "https")),
            "`{url}` does not begin with http:// or https://"
        );
        let mut header_map = HeaderMap::new();
        for (name, value) in headers {
            let header: HeaderName =
                name.parse().with_context(|| format!("`{name}` is not a valid header name"))?;
            let mut value: HeaderValue =
                value.parse().with_context(|| format!("the value of the header {name} is malformed"))?;
            value.set_sensitive(true);
            header_map.insert(header, value);
        }
        Ok(Self { https: HttpsClient::new()?, url: uri, headers: header_map })
    }

    /// Sends an OTLP message; `kind` is `metrics`, `logs` or `traces`. Errors are retryable. Returns
    /// `Some(description)` if the server rejected the data itself, in which case retrying is pointless.
    pub(super) async fn send(&self, kind: &str, message: Vec<u8>) -> Result<Option<String>> {
        let server = self.url.host().unwrap_or_default();
        let posted = self.post_message(kind, message).await;
        let Some(rejection) = posted.with_context(|| format!("cannot export {kind} to {server}"))? else {
            return Ok(None);
        };
        tracing::warn!(
            kind,
            reason = rejection.reason,
            "the OTLP endpoint reported a problem with the exported data"
        );
        Ok(rejection
            .is_loss
            .then(|| format!("{server} has rejected {kind} as invalid, so they were dropped")))
    }

    async fn post_message(&self, kind: &str, message: Vec<u8>) -> Result<Option<DataRejection>> {
        let mut url = self.url.clone().into_parts();
        let path = self.url.path().trim_end_matches('/');
        url.path_and_query = Some(format!("{path}/v1/{kind}").parse()?);
        let mut request = Request::post(Uri::from_parts(url)?).body(Bytes::from(message))?;
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let response = self.https.send_request(request).await?;
        check_response(response.status(), response.body())
    }
}

/// A collector's rejection of, or warning about, the exported data.
struct DataRejection {
    reason: String,
    /// Whether data was dropped; false if the collector only warned.
    is_loss: bool,
}

/// Classifies a response as success, a problem with the data, or a retryable error. Unlike in the OTLP specification,
/// statuses such as 401 and 404 are retryable, so that audit records survive a misconfiguration.
fn check_response(status: StatusCode, body: &[u8]) -> Result<Option<DataRejection>> {
    if matches!(status.as_u16(), 400 | 413 | 422) {
        let ErrorResponse { message } = ErrorResponse::decode(body).unwrap_or_default();
        return Ok(Some(DataRejection { reason: format!("{status}: {message:.500}"), is_loss: true }));
    }
    ensure!(status.is_success(), "the server responded with {status}");
    let partial = ExportResponse::decode(body).unwrap_or_default().partial_success;
    let partial = partial.filter(|partial| *partial != PartialSuccess::default());
    Ok(partial.map(|PartialSuccess { rejected, message }| DataRejection {
        reason: format!("{rejected} items rejected: {message:.500}"),
        is_loss: rejected > 0,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    #[test]
    fn a_malformed_endpoint_is_rejected_with_a_reason() {
        let new = |url: &str| OtlpEndpoint::new(url, &BTreeMap::new());
        new("https://otlp.example.com/team/").expect("it is sound");
        for (url, why) in [
            ("collector:4318", "http://"),
            ("ftp://collector", "http://"),
            ("/v1", "http://"),
            ("a b", "not a valid URL"),
        ] {
            let error = format!("{:#}", new(url).expect_err(url));
            assert!(error.contains(why), "{url}: {error}");
        }
        let headers = BTreeMap::from([("a b".to_owned(), String::new())]);
        assert!(OtlpEndpoint::new("http://collector", &headers).is_err());
    }

    #[test]
    fn only_data_that_is_itself_rejected_is_dropped() {
        let check = |status, body: &[u8]| check_response(StatusCode::from_u16(status).unwrap(), body);
        assert!([302, 401, 403, 404, 429, 500, 503].into_iter().all(|status| check(status, b"").is_err()));
        for (status, body, rejection) in [
            (200, "", None),
            (200, "\x0a\x00", None),
            (200, "\x0a\x07\x08\x02\x12\x03old", Some("2 items rejected: old")),
            (400, "\x08\x03\x12\x03bad", Some("400 Bad Request: bad")),
            (413, "<html>", Some("413 Payload Too Large: ")),
        ] {
            assert_eq!(check(status, body.as_bytes()).unwrap().map(|it| it.reason).as_deref(), rejection);
        }
    }

    #[tokio::test]
    async fn messages_are_sent_with_the_users_headers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}/team/", listener.local_addr().expect("an address"));
        let headers = BTreeMap::from([("Authorization".to_owned(), "Bearer x".to_owned())]);
        let endpoint = OtlpEndpoint::new(&url, &headers).expect("it is sound");
        let collector = tokio::spawn(async move {
            let mut requests = Vec::new();
            for status in ["200 OK", "429 Too Many Requests"] {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\nabc") {
                    assert!(stream.read_buf(&mut request).await.expect("a request") > 0);
                }
                let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).await.expect("it reads");
                requests.push(String::from_utf8(request).expect("text").to_lowercase());
            }
            requests
        });
        endpoint.send("metrics", b"abc".to_vec()).await.expect("they are taken");
        let error = endpoint.send("logs", b"abc".to_vec()).await.expect_err("they are refused");
        assert!(format!("{error:#}").contains("429"), "{error:#}");
        let requests = collector.await.expect("it has ended");
        assert!(requests[0].starts_with("post /team/v1/metrics http/1.1\r\n"), "{}", requests[0]);
        assert!(requests[0].contains("\r\nauthorization: bearer x\r\n"), "{}", requests[0]);
        assert!(requests[0].contains("\r\ncontent-type: application/x-protobuf\r\n"), "{}", requests[0]);
        assert!(requests[1].starts_with("post /team/v1/logs "), "{}", requests[1]);
    }
}
