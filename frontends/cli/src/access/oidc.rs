//! The user's side of an OIDC login: a loopback redirect (RFC 8252) or a device code (RFC 8628). The manager makes all
//! requests to the provider.

use crate::{Client, Context, IntoMessage, browser, pb};
use anyhow::{Context as _, Result, anyhow};
use pb::log_in_request::Credential;
use rswarm_client::tls::ApiAddress;
use rswarm_control::rules::accounts::LoopbackRedirect;
use rswarm_proto::secret::random_bytes;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

const BROWSER_TIMEOUT: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_BYTES_MAX: u64 = 64 << 10;
const CONNECTIONS_MAX: usize = 32;
/// How much the polling interval grows after a `slow_down` response (RFC 8628, section 3.5).
const SLOW_DOWN_STEP: Duration = Duration::from_secs(5);

pub(super) struct OidcFlow<'a> {
    pub address: &'a ApiAddress,
    pub ca_hash: &'a str,
    pub request: pb::LogInRequest,
}

impl OidcFlow<'_> {
    pub async fn log_in_with_browser(
        mut self,
        cx: &mut Context,
        opens_browser: bool,
    ) -> Result<pb::LogInResponse> {
        let info =
            self.connect().await?.login.get_login_info(pb::GetLoginInfoRequest {}).await.into_message()?;
        let redirect = LoopbackRedirect::parse(&info.oidc_redirect_uri);
        let LoopbackRedirect { host, port } =
            redirect.context("the cluster's redirect URI is not on this machine")?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener
            .with_context(|| format!("cannot listen on 127.0.0.1:{port} for the provider's redirect"))?;
        self.request.redirect_uri = format!("http://{host}:{}/callback", listener.local_addr()?.port());
        let state = format!("{:032x}", u128::from_be_bytes(random_bytes()));
        let url = self.start(Some(&state)).await?.url;
        writeln!(cx.err, "To log in, open this URL in a browser on this machine:\n\n{url}\n")?;
        if opens_browser {
            browser::open(&url);
        }
        let code = timeout(BROWSER_TIMEOUT, receive_code(&listener, &state)).await.ok();
        let code = code
            .context("the browser login timed out after 10 minutes; without a local browser, use --device")?;
        self.log_in(Credential::AuthorizationCode(code?)).await
    }

    pub async fn log_in_with_device_code(mut self, cx: &mut Context) -> Result<pb::LogInResponse> {
        let started = self.start(None).await?;
        writeln!(
            cx.err,
            "To log in, open this URL and enter the code {}:\n\n{}\n",
            started.user_code, started.url
        )?;
        let mut interval = Duration::from_secs(started.interval_seconds.max(1).into());
        let since = Instant::now();
        while since.elapsed().as_secs() < u64::from(started.expires_in_seconds) {
            tokio::time::sleep(interval).await;
            let response = self.log_in(Credential::DeviceCode(started.device_code.clone())).await?;
            if response.certificate.is_some() {
                return Ok(response);
            }
            if response.slow_down {
                interval += SLOW_DOWN_STEP;
            }
        }
        anyhow::bail!("the code expired before it was approved; run the command again")
    }

    /// Starts an OIDC login on the manager: the browser flow if `state` is given, and otherwise the device flow.
    async fn start(&mut self, state: Option<&str>) -> Result<pb::StartOidcLoginResponse> {
        let request = pb::StartOidcLoginRequest {
            csr_pem: self.request.csr_pem.clone(),
            device: state.is_none(),
            redirect_uri: self.request.redirect_uri.clone(),
            state: state.unwrap_or_default().to_owned(),
        };
        let started = self.connect().await?.login.start_oidc_login(request).await.into_message()?;
        self.request.code_verifier.clone_from(&started.code_verifier);
        Ok(started)
    }

    async fn log_in(&self, credential: Credential) -> Result<pb::LogInResponse> {
        let request = pb::LogInRequest { credential: Some(credential), ..self.request.clone() };
        Ok(self.connect().await?.login.log_in(request).await.into_message()?)
    }

    /// Connects to the manager. Each login request uses a new connection, because the manager soon closes
    /// unauthenticated ones.
    async fn connect(&self) -> Result<Client> {
        Ok(self.address.connect(self.ca_hash, None).await?.client(None))
    }
}

/// Waits for the redirect. Connections are served concurrently, because browsers open some that they never use.
async fn receive_code(listener: &TcpListener, state: &str) -> Result<String> {
    let mut requests = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if requests.len() < CONNECTIONS_MAX => {
                requests.spawn(timeout(REQUEST_TIMEOUT, serve_redirect(accepted?.0, state.to_owned())));
            }
            Some(served) = requests.join_next() => if let Ok(Ok(Some(code))) = served {
                return code;
            },
        }
    }
}

async fn serve_redirect(mut stream: TcpStream, state: String) -> Option<Result<String>> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request_line = lines.next_line().await.ok()??;
    while !lines.next_line().await.ok()??.is_empty() {}
    let code = parse_redirect(&request_line, &state);
    let (status, text) = match code {
        Some(_) => ("200 OK", "You can close this page. The terminal shows the result of your login."),
        None => ("404 Not Found", "This request does not belong to the login in progress."),
    };
    let headers = format!("Content-Type: text/plain\r\nContent-Length: {}\r\nConnection: close", text.len());
    // Ignore write errors: the authorization code is valid even if the browser has disconnected.
    let _ = stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{text}").as_bytes()).await;
    code
}

/// The authorization code or the provider's error; `None` for a request without this login's `state`.
fn parse_redirect(request_line: &str, state: &str) -> Option<Result<String>> {
    let (query, _) = request_line.strip_prefix("GET /callback?")?.split_once(' ')?;
    let query: BTreeMap<String, String> =
        url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    let error =
        query.get("error_description").or(query.get("error")).map_or("no reason given", String::as_str);
    let code = query.get("code").cloned().ok_or_else(|| anyhow!("the provider rejected the login: {error}"));
    (query.get("state")? == state).then_some(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_redirect_with_the_right_state_completes_the_login() {
        let parse = |path: &str| parse_redirect(&format!("GET {path} HTTP/1.1"), "s").map(Result::ok);
        assert_eq!(parse("/callback?code=a%2Fb&state=s"), Some(Some("a/b".into())));
        assert_eq!(parse("/callback?error=access_denied&state=s"), Some(None));
        for path in ["/callback?code=a&state=t", "/callback?code=a", "/callback?error=x", "/favicon.ico"] {
            assert_eq!(parse(path), None, "{path}");
        }
    }
}
