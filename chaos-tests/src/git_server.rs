//! A git server for tests and drills: one temporary repository, served over HTTP by `git http-backend`.

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, thread};

const ACCEPT_INTERVAL: Duration = Duration::from_millis(5);

/// Serves the repository `stacks.git`, whose default branch is `main`, until it is dropped.
pub struct GitServer {
    address: SocketAddr,
    work_tree: PathBuf,
    state: Arc<Mutex<ServerState>>,
    _root: tempfile::TempDir,
}

#[derive(Default)]
struct ServerState {
    token: Option<String>,
    /// The connections that get no response, while the server hangs.
    stalled: Option<Vec<TcpStream>>,
    redirect: Option<String>,
    lacks_version_2: bool,
    fails_filtered_requests: bool,
    poll_count: u64,
    sent_bytes: u64,
}

impl GitServer {
    /// Whether git is installed.
    pub fn is_available() -> bool {
        git_command().arg("version").output().is_ok()
    }

    /// Starts a server on a free loopback port.
    pub fn start() -> Result<Self> {
        Self::serve(TcpListener::bind("127.0.0.1:0")?)
    }

    /// Starts a server on a listener, which may be in another network namespace.
    pub fn serve(listener: TcpListener) -> Result<Self> {
        let temporary = tempfile::tempdir()?;
        let address = listener.local_addr()?;
        let root = temporary.path().to_owned();
        let server =
            Self { address, work_tree: root.join("stacks.git"), state: Arc::default(), _root: temporary };
        fs::create_dir(&server.work_tree)?;
        server.git(&["init", "--initial-branch=main", "--template="])?;
        listener.set_nonblocking(true)?;
        let state = Arc::downgrade(&server.state);
        thread::spawn(move || {
            while let Some((state, root)) = state.upgrade().map(|state| (state, root.clone())) {
                match listener.accept() {
                    Ok((stream, _)) => drop(thread::spawn(move || respond(stream, &root, &state))),
                    Err(_) => thread::sleep(ACCEPT_INTERVAL),
                }
            }
        });
        Ok(server)
    }

    /// The clone URL.
    pub fn url(&self) -> String {
        format!("http://{}/stacks.git", self.address)
    }

    /// The repository's work tree.
    pub fn directory(&self) -> &Path {
        &self.work_tree
    }

    /// Writes files by path and text, commits the whole work tree, and returns the commit's ID.
    pub fn commit(&self, files: &[(&str, &str)]) -> Result<String> {
        for (name, text) in files {
            let path = self.work_tree.join(name);
            path.parent().map(fs::create_dir_all).transpose()?;
            fs::write(path, text)?;
        }
        self.git(&["add", "--all"])?;
        self.git(&["commit", "--quiet", "--allow-empty", "--message=Update the stacks"])?;
        self.git(&["rev-parse", "HEAD"])
    }

    /// Commits the removal of files or directories.
    pub fn remove(&self, paths: &[&str]) -> Result<String> {
        self.git(&[&["rm", "-r", "--"], paths].concat())?;
        self.commit(&[])
    }

    /// Runs git in the repository, and returns its trimmed output.
    pub fn git(&self, args: &[&str]) -> Result<String> {
        let output =
            git_command().current_dir(&self.work_tree).args(args).output().context("cannot run git")?;
        ensure!(output.status.success(), "git {args:?} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Requires this password, with any username.
    pub fn require_token(&self, token: Option<&str>) {
        lock(&self.state).token = token.map(str::to_owned);
    }

    /// While the server hangs, it accepts connections and never responds. Afterwards, it closes them.
    pub fn set_hanging(&self, is_hanging: bool) {
        lock(&self.state).stalled = is_hanging.then(Vec::new);
    }

    /// Redirects clients to another clone URL.
    pub fn redirect_to(&self, url: &str) {
        lock(&self.state).redirect = Some(url.to_owned());
    }

    /// Makes the server use only git's original protocol.
    pub fn disable_version_2(&self) {
        lock(&self.state).lacks_version_2 = true;
    }

    /// Makes the server filter packs and send any object, as the large hosts do.
    pub fn allow_partial_clones(&self) -> Result<()> {
        self.git(&["config", "uploadpack.allowFilter", "true"])?;
        self.git(&["config", "uploadpack.allowAnySHA1InWant", "true"]).map(drop)
    }

    /// Makes the server answer each request that has a filter with an internal error.
    pub fn set_failing_filters(&self, is_failing: bool) {
        lock(&self.state).fails_filtered_requests = is_failing;
    }

    /// The number of polls and fetches that clients have begun.
    pub fn poll_count(&self) -> u64 {
        lock(&self.state).poll_count
    }

    /// The total size of git's responses.
    pub fn sent_bytes(&self) -> u64 {
        lock(&self.state).sent_bytes
    }
}

fn lock(state: &Mutex<ServerState>) -> MutexGuard<'_, ServerState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Git, without this machine's configuration.
pub fn git_command() -> Command {
    let mut git = Command::new("git");
    git.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).env("GIT_CONFIG_NOSYSTEM", "1");
    for setting in ["user.name=Ann", "user.email=ann@example.org", "maintenance.auto=false"] {
        git.args(["-c", setting]);
    }
    git
}

/// Serves one request through CGI (RFC 3875).
fn respond(mut stream: TcpStream, root: &Path, shared: &Mutex<ServerState>) -> Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut reader = BufReader::new(stream.try_clone()?.take(1 << 20));
    let mut lines = reader.by_ref().lines().map_while(|line| line.ok().filter(|line| !line.is_empty()));
    let request = lines.next().context("no request")?;
    let headers: BTreeMap<_, _> = lines
        .filter_map(|line| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned())))
        .collect();
    let header = |name: &str| headers.get(name).map_or("", String::as_str);
    let (method, target) = request.trim_end_matches(" HTTP/1.1").split_once(' ').context("no target")?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let login = BASE64_STANDARD.decode(header("authorization").trim_start_matches("Basic "))?;

    let mut state = lock(shared);
    state.poll_count += u64::from(method == "GET");
    if let Some(stalled) = &mut state.stalled {
        stalled.push(stream);
        return Ok(());
    }
    if let Some(url) = &state.redirect {
        return Ok(write!(stream, "HTTP/1.0 302 Found\r\nLocation: {url}/info/refs?{query}\r\n\r\n")?);
    }
    if state.token.as_ref().is_some_and(|token| !login.ends_with(format!(":{token}").as_bytes())) {
        // The response repeats the credentials, which clients must not print.
        let headers = "HTTP/1.0 401 Unauthorized\r\nContent-Type: text/plain\r\n\r\n";
        return Ok(write!(stream, "{headers}invalid credentials {}", login.escape_ascii())?);
    }
    let protocol = if state.lacks_version_2 { "" } else { header("git-protocol") };
    let fails_filtered_requests = state.fails_filtered_requests;
    drop(state);

    let mut body = Vec::new();
    reader.take(header("content-length").parse().unwrap_or(0)).read_to_end(&mut body)?;
    if fails_filtered_requests && String::from_utf8_lossy(&body).contains("filter blob:") {
        return Ok(write!(stream, "HTTP/1.0 500 Internal Server Error\r\n\r\n")?);
    }

    let mut backend = git_command()
        .arg("http-backend")
        .env("GIT_PROJECT_ROOT", root)
        .envs([("GIT_HTTP_EXPORT_ALL", "1"), ("GIT_PROTOCOL", protocol), ("REQUEST_METHOD", method)])
        .envs([("PATH_INFO", path), ("QUERY_STRING", query), ("CONTENT_TYPE", header("content-type"))])
        .env("HTTP_CONTENT_ENCODING", header("content-encoding"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    // If this fails, the backend's output says why.
    let _ = backend.stdin.take().map(|mut input| input.write_all(&body));
    let output = backend.wait_with_output()?.stdout;
    lock(shared).sent_bytes += output.len() as u64;
    let (status, rest) =
        output.strip_prefix(b"Status: ").map_or(("200 OK\r\n", &output[..]), |rest| ("", rest));
    write!(stream, "HTTP/1.0 {status}")?;
    Ok(stream.write_all(rest)?)
}
