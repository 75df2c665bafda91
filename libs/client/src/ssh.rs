//! Reaches a daemon on another machine by running `ssh HOST rswarm dial-stdio`.
//!
//! The user's own `ssh` applies their configuration, agent, jump hosts and host key checks. All requests of a command
//! share one SSH connection, which is reopened if it breaks.

use crate::{Connection, Error, Result, base_endpoint};
use hyper_util::rt::TokioIo;
use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, Command};
use tonic::Code;
use tonic::transport::{Channel, Uri};

/// What `rswarm dial-stdio` prints once it has reached the daemon. The client skips any output before it, such as that
/// of a shell's startup files.
pub const GREETING: &[u8] = b"rswarm-dial-stdio 1\n";

/// The limit on both the output skipped before [`GREETING`] and the stderr output kept for error messages.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// How long a failed `ssh` may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before reconnecting, so that retries do not trigger the server's rate limits.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// A daemon at `ssh://[USER@]HOST[:PORT][/SOCKET]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SshAddress {
    url: String,
    user: Option<String>,
    host: String,
    port: Option<u16>,
    socket: Option<String>,
}

impl FromStr for SshAddress {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self> {
        let invalid = |reason: &str| {
            Error::new(Code::InvalidArgument, format!("{reason}; expected ssh://[USER@]HOST[:PORT][/SOCKET]"))
        };
        let rest = url.strip_prefix("ssh://").ok_or_else(|| invalid("not an SSH address"))?;
        let (authority, socket) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (user, host) =
            authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        let (host, port) = match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| invalid("invalid port"))?)),
            None => (host, None),
        };
        let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        if !ipv6.map_or(is_shell_safe(host, ""), |address| is_shell_safe(address, ":%")) {
            return Err(invalid("invalid host"));
        }
        if user.is_some_and(|user| !is_shell_safe(user, "@")) {
            return Err(invalid("invalid user (passwords are not supported)"));
        }
        let socket = Some(socket).filter(|path| path.len() > 1);
        if socket.is_some_and(|path| !is_shell_safe(path, "/")) {
            return Err(invalid("the socket path may contain only letters, digits and `/._-+`"));
        }
        if socket.is_some_and(|path| path.ends_with("/docker.sock")) {
            return Err(invalid("docker.sock is for Docker's clients, so leave out the path"));
        }
        Ok(Self {
            url: url.into(),
            user: user.map(Into::into),
            host: ipv6.unwrap_or(host).into(),
            port,
            socket: socket.map(Into::into),
        })
    }
}

impl fmt::Display for SshAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

impl SshAddress {
    /// Logs in, and connects to the daemon. An error includes what `ssh` has printed.
    pub fn connect(&self) -> crate::ResponseFuture<'_, Connection> {
        Box::pin(async { open_channel(self.clone()).await.map(Connection::new) })
    }
}

async fn open_channel(address: SshAddress) -> Result<Channel> {
    // Connect first, because the channel's own error has little detail.
    let mut first = Some(dial(&address).await?);
    let connector = tower::service_fn(move |_: Uri| {
        let first = first.take();
        let address = address.clone();
        async move {
            if let Some(stream) = first {
                return Ok(TokioIo::new(stream));
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
            dial(&address).await.map(TokioIo::new).map_err(io::Error::other)
        }
    });
    Ok(base_endpoint().connect_with_connector_lazy(connector))
}

/// Starts `ssh` and waits for the greeting. `ssh` exits by itself after the returned stream is closed. It is not
/// killed, because it may be the control master of other sessions.
async fn dial(address: &SshAddress) -> Result<BufReader<UnixStream>> {
    let failed =
        |reason: &str| Error::new(Code::Unavailable, format!("cannot connect to {address}: {reason}"));
    let (mut ssh, stream) = spawn(address).map_err(|error| failed(&error.to_string()))?;
    let stderr = tokio::spawn(read_stderr(ssh.stderr.take().expect("stderr is piped")));
    let mut stream = BufReader::new(stream).take(OUTPUT_BYTES_MAX);
    let mut line = Vec::new();
    while stream.read_until(b'\n', &mut line).await.is_ok_and(|count| count > 0) {
        if line.ends_with(GREETING) {
            tokio::spawn(async move { ssh.wait().await });
            return Ok(stream.into_inner());
        }
        line.clear();
    }
    let code =
        tokio::time::timeout(EXIT_TIMEOUT, ssh.wait()).await.ok().and_then(|status| status.ok()?.code());
    // Ignore the error that occurs if `ssh` has already exited.
    let _ = ssh.start_kill();
    let output =
        tokio::time::timeout(EXIT_TIMEOUT, stderr).await.ok().and_then(Result::ok).unwrap_or_default();
    let lines: Vec<&str> = output
        .lines()
        .map(|line| line.trim().trim_start_matches("Error: "))
        .filter(|line| !line.is_empty())
        .collect();
    let error =
        failed(&if lines.is_empty() { "rswarm did not start there".into() } else { lines.join("\n  ") });
    Err(match code {
        Some(2) => error.with_help("the node needs rswarm 0.2.0 or newer"),
        Some(127) => error.with_help("this machine needs `ssh`, and the node needs `rswarm` on its PATH"),
        Some(255) => error.with_help("check that you can log in to the node with `ssh`"),
        _ => error,
    })
}

fn spawn(address: &SshAddress) -> io::Result<(Child, UnixStream)> {
    let (parent_end, child_end) = std::os::unix::net::UnixStream::pair()?;
    parent_end.set_nonblocking(true)?;
    // `ssh` needs the terminal for prompts, but must survive Ctrl-C, which some commands forward to a container.
    let mut ssh = Command::new("/bin/sh");
    ssh.args(["-c", r#"trap '' INT QUIT; exec ssh "$@""#, "sh"]).args(ssh_arguments(address));
    ssh.stdin(OwnedFd::from(child_end.try_clone()?)).stdout(OwnedFd::from(child_end)).stderr(Stdio::piped());
    Ok((ssh.spawn()?, UnixStream::from_std(parent_end)?))
}

fn ssh_arguments(address: &SshAddress) -> Vec<String> {
    let options =
        ["ConnectTimeout=30", "ServerAliveInterval=10", "RemoteCommand=none", "ClearAllForwardings=yes"];
    let mut args = Vec::from(options.map(|option| format!("-o{option}")));
    args.extend(address.user.iter().map(|user| format!("-l{user}")));
    args.extend(address.port.map(|port| format!("-p{port}")));
    args.extend(["-T", "--", &address.host, "rswarm", "dial-stdio"].map(String::from));
    args.extend(address.socket.iter().map(|socket| format!("--socket={socket}")));
    args
}

/// Reads the pipe to its end, so that `ssh` never blocks on it, and returns the first part.
async fn read_stderr(mut pipe: ChildStderr) -> String {
    let mut output = Vec::new();
    // After a read error, the output so far is still the best explanation.
    let _ = (&mut pipe).take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await;
    let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
    String::from_utf8_lossy(&output).into_owned()
}

/// Whether neither `ssh` nor a shell gives `text` a special meaning.
fn is_shell_safe(text: &str, also_allowed: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-+".contains(c) || also_allowed.contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_becomes_arguments_of_ssh() {
        for (url, expected) in [
            ("ssh://n1", "-T -- n1 rswarm dial-stdio"),
            ("ssh://ci@corp@n1.test:2222/", "-lci@corp -p2222 -T -- n1.test rswarm dial-stdio"),
            ("ssh://[::1]/run/a.sock", "-T -- ::1 rswarm dial-stdio --socket=/run/a.sock"),
            ("ssh://root@[::1]:22", "-lroot -p22 -T -- ::1 rswarm dial-stdio"),
        ] {
            let mut args = ssh_arguments(&url.parse().expect(url));
            args.retain(|arg| !arg.starts_with("-o"));
            assert_eq!(args.join(" "), expected);
        }
    }

    #[test]
    fn malformed_addresses_options_and_shell_syntax_are_rejected() {
        for rest in [
            "",
            "-v",
            "-v@n1",
            "a:b@n1",
            "n1:x",
            "n1:70000",
            "::1",
            "n1/a;b",
            "n1/$HOME",
            "a b",
            "n1/docker.sock",
            "@n1",
        ] {
            assert!(format!("ssh://{rest}").parse::<SshAddress>().is_err(), "{rest}");
        }
    }
}
