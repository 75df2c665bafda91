//! A running `rswarm ui`, and viewers that follow it as browsers do.

use crate::testbed::Testbed;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::header::{COOKIE, HOST, ORIGIN, SET_COOKIE};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rswarm_client::DEFAULT_SOCKET;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

/// The lists that viewers have open, and how often a browser refreshes one while the cluster changes.
const LISTS: [&str; 4] = ["service", "task", "node", "stack"];
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// A running `rswarm ui`, which is stopped on drop.
pub(super) struct Server {
    process: Child,
    /// The host and the port.
    host: String,
    /// The one-time token.
    token: String,
}

impl Server {
    /// Starts the command on this machine, connected to a node's daemon.
    pub(super) async fn start(testbed: &Testbed, node: &str) -> Result<Self> {
        let program = std::env::current_exe().context("cannot find the current executable")?;
        let socket = format!("/proc/{}/root{DEFAULT_SOCKET}", testbed.daemon_pid(node)?);
        let mut command = Command::new(program);
        command.args(["ui", "--no-open", "--socket", &socket]).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().context("cannot run `rswarm ui`")?;
        let output = process.stdout.take().context("the child process has no stdout pipe")?;
        let address = BufReader::new(output).lines().next_line().await.context("cannot read the address")?;
        let address = address.context("`rswarm ui` printed no address")?;
        let parts = address.strip_prefix("http://").and_then(|rest| rest.split_once("/#enter="));
        let (host, token) = parts.with_context(|| format!("{address} has no login token"))?;
        Ok(Self { host: host.to_owned(), token: token.to_owned(), process })
    }

    /// The address for a browser.
    pub(super) fn address(&self) -> String {
        format!("http://{}/#enter={}", self.host, self.token)
    }

    pub(super) fn pid(&self) -> Result<i32> {
        Ok(self.process.id().context("`rswarm ui` has exited")?.try_into()?)
    }

    /// Sends a request on a connection of its own, which lasts as long as the sender.
    async fn send(
        &self,
        method: Method,
        path: &str,
        cookie: &str,
        body: String,
    ) -> Result<(SendRequest<Full<Bytes>>, Response<Incoming>)> {
        let stream = TcpStream::connect(&self.host).await.context("cannot connect to `rswarm ui`")?;
        let (mut sender, connection) =
            handshake(TokioIo::new(stream)).await.context("the HTTP handshake failed")?;
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path).header(HOST, &self.host);
        let request = request.header(ORIGIN, format!("http://{}", self.host)).header(COOKIE, cookie);
        let response = sender.send_request(request.body(Full::from(body))?).await;
        let response = response.with_context(|| format!("no response to {path}"))?;
        ensure!(response.status().is_success(), "{path} returned {}", response.status());
        Ok((sender, response))
    }
}

/// Viewers that read all changes.
pub(super) struct Viewers {
    /// The bytes that each has read.
    read: Vec<Arc<AtomicUsize>>,
    cookie: String,
    _running: JoinSet<()>,
}

impl Viewers {
    /// Opens the web UI `count` times with the server's one-time token, which a browser can then no longer use.
    pub(super) async fn open(server: &Server, count: usize) -> Result<Self> {
        let (_, login) = server.send(Method::POST, "/enter", "", server.token.clone()).await?;
        let cookie = login.headers().get(SET_COOKIE).context("the login response has no cookie")?.to_str()?;
        let cookie = cookie.split(';').next().unwrap_or_default();
        let mut read = Vec::new();
        let mut running = JoinSet::new();
        for _ in 0..count {
            let (sender, mut changes) =
                server.send(Method::GET, "/changes?tasks=0", cookie, String::new()).await?;
            let bytes = Arc::new(AtomicUsize::new(0));
            read.push(bytes.clone());
            running.spawn(async move {
                let _connection = sender;
                while let Some(Ok(frame)) = changes.frame().await {
                    bytes.fetch_add(frame.data_ref().map_or(0, Bytes::len), Ordering::Relaxed);
                }
            });
        }
        Ok(Self { read, cookie: cookie.to_owned(), _running: running })
    }

    /// Has each viewer keep a list open for `duration`.
    pub(super) async fn browse(&self, server: &Server, duration: Duration) -> Result<()> {
        let deadline = Instant::now() + duration;
        while Instant::now() < deadline {
            for kind in LISTS.iter().cycle().take(self.read.len()) {
                let path = format!("/api/list?kind={kind}&limit=50");
                let (_connection, list) =
                    server.send(Method::GET, &path, &self.cookie, String::new()).await?;
                list.into_body().collect().await.with_context(|| format!("cannot read {path}"))?;
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
        Ok(())
    }

    /// Checks that all have read something.
    pub(super) fn check(&self) -> Result<()> {
        let idle = self.read.iter().filter(|bytes| bytes.load(Ordering::Relaxed) == 0).count();
        ensure!(idle == 0, "{idle} viewers received no updates");
        Ok(())
    }
}
