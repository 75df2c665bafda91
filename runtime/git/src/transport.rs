//! Git's smart HTTP transport, as in gitprotocol-http(5).

use crate::limits::{Fix, REFS_BYTES_MAX, TooLarge};
use crate::remote::Remote;
use anyhow::{Context as _, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderName, LOCATION, USER_AGENT};
use http::{Request, Response, request};
use http_body_util::BodyExt as _;
use rswarm_https::{AddressCheck, HttpsClient, Incoming};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use url::{Origin, Url};

const DISCOVERY: &str = "/info/refs?service=git-upload-pack";
/// Some servers offer the smart protocol only to agents that begin with `git/`.
const AGENT: &str = concat!("git/2.0 (rswarm ", env!("CARGO_PKG_VERSION"), ")");
const DEFAULT_USERNAME: &str = "x-access-token";
/// Bitbucket Cloud takes its access tokens only under this name (sourcebot-dev/sourcebot#892).
const BITBUCKET_USERNAME: &str = "x-token-auth";
const REDIRECTS_MAX: usize = 5;
const ERROR_BYTES_MAX: usize = 8 << 10;

pub(crate) struct Transport {
    https: HttpsClient,
    remote: Remote,
    /// The only origin that receives the token.
    origin: Origin,
    /// The repository's URL, after any redirects.
    base: Url,
}

impl Transport {
    pub fn new(remote: Remote, reject_host_address: AddressCheck) -> Result<Self> {
        let base = remote.parse_url(&remote.url)?;
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(remote.ca_pem.as_bytes()) {
            roots.add(certificate.context("invalid CA file")?).context("invalid CA file")?;
        }
        ensure!(remote.ca_pem.is_empty() || !roots.is_empty(), "the CA file contains no PEM certificate");
        let check = (!remote.allows_host_addresses).then_some(reject_host_address);
        let https = HttpsClient::with_extra_roots(roots)?.with_address_check(check);
        Ok(Self { https, remote, origin: base.origin(), base })
    }

    /// Returns the server's advertisement. As in git, only this request follows redirects.
    pub async fn discover(&mut self) -> Result<Vec<u8>> {
        for _ in 0..=REDIRECTS_MAX {
            let url = self.url(DISCOVERY);
            let response = self.send(Request::get(&url).header(ACCEPT, "*/*"), String::new()).await?;
            if !response.status().is_redirection() {
                return self.read(response, REFS_BYTES_MAX).await;
            }
            let target = Url::parse(&url)?.join(header(&response, LOCATION)).context("invalid redirect")?;
            let base = target.as_str().strip_suffix(DISCOVERY).context(
                "the server redirects to a page that is not a git repository; check the URL and the token",
            )?;
            self.base = self.remote.parse_url(base).context("cannot follow the server's redirect")?;
        }
        bail!("the server redirects more than {REDIRECTS_MAX} times")
    }

    pub async fn upload_pack(&self, body: String, bytes_max: usize) -> Result<Vec<u8>> {
        let request = Request::post(self.url("/git-upload-pack"))
            .header(CONTENT_TYPE, "application/x-git-upload-pack-request")
            .header(ACCEPT, "application/x-git-upload-pack-result");
        self.read(self.send(request, body).await?, bytes_max).await
    }

    /// Shortens a message from the server, and removes the token from it.
    pub fn sanitize_message(&self, message: &[u8]) -> String {
        let mut text = String::from_utf8_lossy(message).into_owned();
        if !self.remote.token.is_empty() {
            text = text.replace(&self.credentials(), "***").replace(&self.remote.token, "***");
        }
        format!("{:.300}", text.trim().lines().next().unwrap_or_default())
    }

    fn url(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.base.as_str().trim_end_matches('/'))
    }

    fn credentials(&self) -> String {
        let Remote { username, token, .. } = &self.remote;
        let username = match username.as_str() {
            "" if self.base.host_str() == Some("bitbucket.org") => BITBUCKET_USERNAME,
            "" => DEFAULT_USERNAME,
            username => username,
        };
        BASE64_STANDARD.encode(format!("{username}:{token}"))
    }

    async fn send(&self, mut request: request::Builder, body: String) -> Result<Response<Incoming>> {
        if !self.remote.token.is_empty() && self.base.origin() == self.origin {
            request = request.header(AUTHORIZATION, format!("Basic {}", self.credentials()));
        }
        let request = request.header(USER_AGENT, AGENT).header(CACHE_CONTROL, "no-cache");
        let sent = self.https.send_streaming(request.header("git-protocol", "version=2").body(body.into())?);
        sent.await.map_err(|error| {
            match error.downcast_ref::<std::io::Error>().and_then(|it| it.get_ref()?.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
                    anyhow::anyhow!("{error:#}; if the server uses a private CA, add --ca-file")
                }
                _ => error,
            }
        })
    }

    async fn read(&self, response: Response<Incoming>, bytes_max: usize) -> Result<Vec<u8>> {
        let status = response.status();
        let content_type = header(&response, CONTENT_TYPE);
        if status.is_success() {
            ensure!(
                content_type.starts_with("application/x-git-upload-pack-"),
                "the server does not use git's smart HTTP protocol at this URL; check the URL and the token"
            );
            return read_body(response.into_body(), bytes_max).await;
        }
        let message = if content_type.starts_with("text/plain") {
            self.sanitize_message(&read_body(response.into_body(), ERROR_BYTES_MAX).await.unwrap_or_default())
        } else {
            String::new()
        };
        let fix = match status.as_u16() {
            401 | 403 | 404 if self.base.origin() != self.origin => {
                let base = self.sanitize_message(self.base.as_str().as_bytes());
                &format!("; a token is not sent to another host after a redirect, so use the URL {base}")
            }
            401 | 403 if self.remote.token.is_empty() => "; a private repository needs --token-file",
            401 => {
                "; check that the token has not expired and can read the repository, and which --username it needs"
            }
            403 => "; check that the token has not expired and can read the repository",
            404 => "; check the URL, and that the token can read the repository",
            _ => "",
        };
        bail!(
            "the server responded with {status}{}{message}{fix}",
            if message.is_empty() { "" } else { ": " }
        )
    }
}

fn header(response: &Response<Incoming>, name: HeaderName) -> &str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

async fn read_body(mut body: Incoming, bytes_max: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let data = frame.context("the download was interrupted")?.into_data().unwrap_or_default();
        ensure!(
            bytes.len() + data.len() <= bytes_max,
            TooLarge::bytes("the download", bytes_max, Fix::ShrinkRepository)
        );
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}
