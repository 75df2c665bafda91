//! Downloads the URL of an `ADD` instruction to a file. Credentials in the URL are sent only to its own origin. Error
//! messages omit the credentials and the query string, which often holds a token.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::header::{self, HeaderName};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use jiff::fmt::rfc2822::DateTimeParser;
use rswarm_https::{HttpsClient, Incoming};
use tokio::io::AsyncWriteExt as _;
use url::{Position, Url};

const REDIRECTS_MAX: usize = 10;
/// How long a server may send nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum length of a stored `ETag`. Longer values are ignored.
const ETAG_BYTES_MAX: usize = 1024;
const USER_AGENT: &str = concat!("rswarm/", env!("CARGO_PKG_VERSION"));

/// The metadata of a downloaded file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Download {
    /// The `ETag` header.
    pub etag: Option<String>,
    /// The `Last-Modified` header, in seconds since the Unix epoch.
    pub modified_seconds: Option<i64>,
}

/// Downloads `url` to the file `to`, or returns `None` if it still has `known_etag`. `report` receives the bytes so
/// far and the total, which is 0 if it is unknown. A failure can leave a partial file.
pub async fn download(
    url: &str,
    to: &Path,
    known_etag: Option<&str>,
    bytes_max: u64,
    allows_host_addresses: bool,
    report: &(dyn Fn(u64, u64) + Send + Sync),
) -> Result<Option<Download>> {
    let url = Url::parse(url).context("invalid URL")?;
    let transfer = async {
        let response = follow_redirects(&url, known_etag, allows_host_addresses).await?;
        match response.status() {
            StatusCode::NOT_MODIFIED if known_etag.is_some() => Ok(None),
            status if status.is_success() && status != StatusCode::PARTIAL_CONTENT => {
                save(response, to, bytes_max, report).await.map(Some)
            }
            status => bail!("the server responded with {status}"),
        }
    };
    transfer.await.with_context(|| format!("cannot download {}", without_userinfo(&url, Position::AfterPath)))
}

fn reject_host_address(address: IpAddr) -> Result<()> {
    ensure!(
        !rswarm_control::admission::image_access::is_host_address(address),
        "{address} is a loopback or link-local address, which needs a cluster admin or the exception `host-address`"
    );
    Ok(())
}

async fn follow_redirects(
    first: &Url,
    known_etag: Option<&str>,
    allows_host_addresses: bool,
) -> Result<Response<Incoming>> {
    // Create the client on the blocking pool, because that reads the system's trust store.
    let client = tokio::task::spawn_blocking(HttpsClient::new).await??;
    let client =
        client.with_address_check(if allows_host_addresses { None } else { Some(reject_host_address) });
    let mut url = first.clone();
    for _ in 0..=REDIRECTS_MAX {
        let scheme = url.scheme();
        ensure!(matches!(scheme, "http" | "https"), "unsupported URL scheme `{scheme}`: use http or https");
        let mut request = Request::get(without_userinfo(&url, Position::AfterQuery))
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::ACCEPT, "*/*");
        let inherited = basic_auth(first).filter(|_| url.origin() == first.origin());
        if let Some(credentials) = basic_auth(&url).or(inherited) {
            request = request.header(header::AUTHORIZATION, credentials);
        }
        if let Some(etag) = known_etag {
            request = request.header(header::IF_NONE_MATCH, etag);
        }
        let response = with_idle_timeout(client.send_streaming(request.body(Bytes::new())?)).await??;
        if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
            return Ok(response);
        }
        let location =
            response.headers().get(header::LOCATION).context("a redirect has no Location header")?;
        url = url
            .join(&String::from_utf8_lossy(location.as_bytes()))
            .context("a redirect has an invalid URL")?;
    }
    bail!("the server redirected more than {REDIRECTS_MAX} times")
}

async fn save(
    mut response: Response<Incoming>,
    to: &Path,
    bytes_max: u64,
    report: &(dyn Fn(u64, u64) + Send + Sync),
) -> Result<Download> {
    let text = |name: HeaderName| response.headers().get(name)?.to_str().ok();
    let total = text(header::CONTENT_LENGTH).and_then(|length| length.parse().ok()).unwrap_or(0);
    let etag = text(header::ETAG).filter(|etag| etag.len() <= ETAG_BYTES_MAX).map(str::to_owned);
    let modified =
        text(header::LAST_MODIFIED).and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
    let too_large = || anyhow!("the file exceeds the limit of {bytes_max} bytes");
    ensure!(total <= bytes_max, too_large());
    let cannot_write = || format!("cannot write {}", to.display());
    let mut file = tokio::fs::File::create(to).await.with_context(cannot_write)?;
    let mut done_bytes = 0;
    while let Some(frame) = with_idle_timeout(response.body_mut().frame()).await? {
        let Ok(data) = frame.context("the transfer was interrupted")?.into_data() else { continue };
        done_bytes += data.len() as u64;
        ensure!(done_bytes <= bytes_max, too_large());
        file.write_all(&data).await.with_context(cannot_write)?;
        report(done_bytes, total);
    }
    file.flush().await.with_context(cannot_write)?;
    Ok(Download { etag, modified_seconds: modified.map(|time| time.as_second()) })
}

async fn with_idle_timeout<T>(work: impl Future<Output = T>) -> Result<T> {
    let result = tokio::time::timeout(IDLE_TIMEOUT, work).await;
    result.map_err(|_| anyhow!("the server sent nothing for {} s", IDLE_TIMEOUT.as_secs()))
}

fn without_userinfo(url: &Url, end: Position) -> String {
    format!("{}://{}", url.scheme(), &url[Position::BeforeHost..end])
}

/// The `Authorization` header for the URL's userinfo (RFC 7617).
fn basic_auth(url: &Url) -> Option<String> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    // Percent-decode the userinfo with the form decoder, after escaping `+` and `&`, which it would treat specially.
    let field = format!("={}:{}", url.username(), url.password().unwrap_or_default());
    let field = field.replace('+', "%2B").replace('&', "%26");
    let (_, userinfo) = url::form_urlencoded::parse(field.as_bytes()).next()?;
    Some(format!("Basic {}", BASE64_STANDARD.encode(userinfo.as_bytes())))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;

    /// Sends each response on one connection, and returns the requests.
    async fn serve(responses: &[&str]) -> (SocketAddr, JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let responses: Vec<_> =
            responses.iter().map(|text| format!("HTTP/1.1 {text}").replace('\n', "\r\n")).collect();
        let server = tokio::spawn(async move {
            let mut requests = Vec::new();
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    assert!(stream.read_buf(&mut request).await.unwrap() > 0);
                }
                stream.write_all(response.as_bytes()).await.unwrap();
                requests.push(String::from_utf8(request).unwrap());
            }
            requests
        });
        (address, server)
    }

    async fn fetch(server: SocketAddr, etag: Option<&str>) -> Result<Option<(Download, String)>> {
        let file = tempfile::NamedTempFile::new()?;
        let url = format!("http://ann:secret%40+&@{server}/file?token=secret");
        let found = download(&url, file.path(), etag, 5, true, &|_, _| ()).await?;
        Ok(found.zip(tokio::fs::read_to_string(file.path()).await.ok()))
    }

    #[tokio::test]
    async fn a_file_is_downloaded_again_only_if_it_has_changed() {
        let first = "200 OK\nETag: \"1\"\nLast-Modified: Thu, 01 Jan 1970 00:01:00 GMT\n\nhello";
        let (address, server) = serve(&[first, "304 Not Modified\n\n"]).await;
        let expected = Download { etag: Some("\"1\"".into()), modified_seconds: Some(60) };
        assert_eq!(fetch(address, None).await.unwrap(), Some((expected, "hello".into())));
        assert_eq!(fetch(address, Some("\"1\"")).await.unwrap(), None);
        let request = &server.await.unwrap()[1];
        assert!(
            request.contains("if-none-match: \"1\"") && request.contains("user-agent: rswarm/"),
            "{request}"
        );
    }

    #[tokio::test]
    async fn credentials_follow_redirects_only_within_their_origin() {
        let (other, other_server) = serve(&["200 OK\n\nhello"]).await;
        let away = format!("307 Temporary Redirect\nLocation: http://{other}/\n\n");
        let (address, server) = serve(&["302 Found\nLocation: /next\n\n", &away]).await;
        assert_eq!(fetch(address, None).await.unwrap().unwrap().1, "hello");
        let credentials = BASE64_STANDARD.encode("ann:secret@+&");
        assert!(server.await.unwrap().iter().all(|request| request.contains(&credentials)));
        assert!(!other_server.await.unwrap()[0].contains("authorization"));
    }

    #[tokio::test]
    async fn a_restricted_build_cannot_download_from_loopback() {
        let (address, server) = serve(&["200 OK\n\nhello"]).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"] {
            let url = format!("http://{host}:{}/", address.port());
            let error = download(&url, file.path(), None, 5, false, &|_, _| ()).await.unwrap_err();
            assert!(format!("{error:#}").contains("needs a cluster admin"), "{error:#}");
        }
        assert!(!server.is_finished());
    }

    #[tokio::test]
    async fn errors_name_the_cause_and_no_credentials() {
        for (responses, cause) in [
            (&["404 Not Found\n\n"][..], "404 Not Found"),
            (&["304 Not Modified\n\n"], "304"),
            (&["200 OK\nContent-Length: 6\n\n"], "limit of 5 bytes"),
            (&["200 OK\n\ntoo long"], "limit of 5 bytes"),
            (&["200 OK\nContent-Length: 5\n\nhel"], "interrupted"),
            (&["302 Found\nLocation: file:///missing\n\n"], "scheme `file`"),
            (&["302 Found\nLocation: /\n\n"; REDIRECTS_MAX + 1], "more than 10 times"),
        ] {
            let error = format!("{:#}", fetch(serve(responses).await.0, None).await.unwrap_err());
            assert!(error.contains(cause) && !error.contains("secret"), "{error}");
        }
    }
}
