//! The gateway process, from its start by the daemon to its exit.

use super::{counts, frames, ports, sandbox};
use crate::handover;
use crate::sandbox::unprivileged_uid;
use anyhow::{Context as _, Result};
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use rswarm_control::rules::http::TLS_PORT;
use rswarm_gateway::table::Table;
use rswarm_gateway::{ClientTimeouts, Connector, DaemonClient, Gateway, Workers};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::net::SocketAddr;
use std::num::NonZero;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The subcommand that makes this binary run as the gateway process.
pub const COMMAND: &str = "serve-http";
/// The socket at which the daemon finds its gateway, in the gateway's directory.
pub const CONTROL_SOCKET: &str = "control.sock";
/// The socket on which the gateway requests connections to tasks from the daemon.
pub const TASKS_SOCKET: &str = "tasks.sock";
/// The byte that tells a gateway, after it has returned its listeners, to close its connections instead of draining
/// them.
pub const STOP_MESSAGE: u8 = 1;
/// The UID and GID of gateways, which belong to no account.
const GATEWAY_UID: u32 = 64_937;
/// How long a replaced gateway may drain its connections.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3600);

/// The first message of a gateway to its daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Identifies the binary: its version, and the file that it was started from, since builds may share a version.
    pub program: String,
    /// The ports on which the gateway listens for IPv4.
    pub ports: BTreeSet<u16>,
    /// The ports on which the gateway listens for IPv6.
    #[serde(default)]
    pub ipv6_ports: BTreeSet<u16>,
}

impl Hello {
    /// The hello message of a gateway that runs this binary and listens on these addresses.
    pub fn new(addrs: &BTreeSet<SocketAddr>) -> Self {
        let ports =
            |is_ipv4| addrs.iter().filter(|at| at.is_ipv4() == is_ipv4).map(SocketAddr::port).collect();
        Self { program: BINARY_ID.clone(), ports: ports(true), ipv6_ports: ports(false) }
    }

    /// The addresses on which the gateway listens.
    pub fn addresses(&self) -> BTreeSet<SocketAddr> {
        let ipv4 = self.ports.iter().map(|port| ports::listen_addresses(*port)[0]);
        ipv4.chain(self.ipv6_ports.iter().map(|port| ports::listen_addresses(*port)[1])).collect()
    }
}

/// Identifies this binary, which an upgrade replaces with another file.
static BINARY_ID: LazyLock<String> = LazyLock::new(|| {
    let file = std::fs::metadata("/proc/self/exe");
    let file = file.map(|file| format!("{}.{}.{}", file.ino(), file.mtime(), file.mtime_nsec()));
    format!("{} {}", env!("CARGO_PKG_VERSION"), file.unwrap_or_default())
});

/// Runs a gateway, if this process was started for that purpose.
pub fn dispatch() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let directory =
        arguments.next().filter(|first| first == OsStr::new(COMMAND)).and_then(|_| arguments.next())?;
    let group = arguments.next().unwrap_or_default();
    crate::telemetry::init();
    Some(match run(Path::new(&directory), &group.to_string_lossy()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("the gateway failed: {error:#}");
            ExitCode::FAILURE
        }
    })
}

fn run(directory: &Path, group: &str) -> Result<()> {
    // Change to the socket directory now, because the process may be unable to traverse its parents after dropping
    // privileges.
    std::env::set_current_dir(directory).context("cannot enter the gateway directory")?;
    let (names, sockets) =
        handover::receive_with_fds(io::stdin().as_fd()).context("the daemon did not send any sockets")?;
    let counts =
        counts::listen(Path::new(counts::SOCKET)).context("cannot listen on the request counts socket")?;
    let load = counts::listen(Path::new(counts::LOAD_SOCKET)).context("cannot listen on the load socket")?;
    LazyLock::force(&BINARY_ID);
    reset_oom_and_core_limits();
    if let Err(error) = sandbox::enter_cgroup(group) {
        tracing::debug!("the gateway stays in the daemon's cgroup: {error:#}");
    }
    // This reads cgroup limits from files, so it must precede the chroot.
    let threads = std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
    drop_privileges().context("cannot drop privileges")?;
    let sockets = names.split('\n').map(str::to_owned).zip(sockets).collect();
    let workers = Workers::start(threads).context("cannot start the worker threads")?;
    // Routing tables are applied on this thread rather than on the workers, so that a large table does not delay
    // requests.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if let Err(error) = sandbox::apply_seccomp(true) {
        tracing::warn!("the gateway runs without a seccomp filter: {error:#}");
    }
    runtime.block_on(serve(workers, sockets, [counts, load]))
}

/// The UID that gateways run as; `None` if they keep the daemon's.
pub fn gateway_uid() -> Option<u32> {
    unprivileged_uid(GATEWAY_UID)
}

/// Resets the protective OOM score inherited from the daemon, because clients control how much memory a gateway uses.
/// Also disables core dumps, which would contain private keys.
fn reset_oom_and_core_limits() {
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "0") {
        tracing::debug!(%error, "cannot reset the gateway's OOM score adjustment");
    }
    // A limit of 1 also disables a piped `core_pattern` handler.
    if let Err(error) = setrlimit(Resource::RLIMIT_CORE, 1, 1) {
        tracing::debug!(%error, "cannot disable core dumps of the gateway");
    }
}

/// Permanently switches to an unprivileged user. This must happen before the process starts threads.
fn drop_privileges() -> Result<()> {
    // Look up the UID first, because `/proc/self/uid_map` is inaccessible after the chroot.
    let user = gateway_uid();
    if let Err(error) = sandbox::isolate() {
        tracing::warn!("cannot isolate the gateway from other local processes: {error:#}");
    }
    if let Some(user) = user {
        let (user, group) = (Uid::from_raw(user), Gid::from_raw(user));
        setgroups(&[group])?;
        setgid(group)?;
        setuid(user)?;
    }
    rustix::thread::set_no_new_privs(true)?;
    Ok(())
}

async fn serve(
    workers: Workers,
    sockets: Vec<(String, OwnedFd)>,
    [counts, load]: [std::os::unix::net::UnixListener; 2],
) -> Result<()> {
    let gateway = Gateway::new(Connector::Daemon(DaemonClient::new(TASKS_SOCKET)), ClientTimeouts::default());
    let supplied = gateway.clone();
    tokio::spawn(async move { tokio::join!(supplied.refill_sockets(), supplied.send_wake_calls()) });
    let configured = CancellationToken::new();
    let closing = CancellationToken::new();
    tokio::spawn(counts::serve(gateway.clone(), UnixListener::from_std(counts)?, Gateway::counts));
    tokio::spawn(counts::serve(gateway.clone(), UnixListener::from_std(load)?, Gateway::load_counts));
    let mut control = None;
    let mut listeners = Vec::new();
    for (name, socket) in sockets {
        if name == CONTROL_SOCKET {
            control = Some(std::os::unix::net::UnixListener::from(socket));
            continue;
        }
        let port: u16 = name.parse().context("the name of an inherited socket is not a port number")?;
        let listener = std::net::TcpListener::from(socket);
        listeners.push((listener.local_addr()?, OwnedFd::from(listener.try_clone()?)));
        let served = gateway.clone().serve_on(workers.clone(), listener, port == TLS_PORT, closing.clone());
        let configured = configured.clone();
        let closing = closing.clone();
        tokio::spawn(async move {
            // Do not accept connections until the first routing table has provided the services and certificates.
            // Clients wait in the listen backlog.
            tokio::select! {
                biased;
                () = closing.cancelled() => return,
                () = configured.cancelled() => {}
            }
            if let Err(error) = served.await {
                tracing::error!(port, "the gateway listener failed: {error:#}");
            }
        });
    }
    let control = control.context("the daemon did not send a control socket")?;
    control.set_nonblocking(true)?;
    let control = UnixListener::from_std(control)?;
    let mut daemon = loop {
        let (mut stream, _) = control.accept().await?;
        match apply_tables(&gateway, &mut stream, &listeners, &configured).await {
            Ok(()) => break stream,
            // Wait for the next daemon.
            Err(error) => tracing::debug!("lost the connection to the daemon: {error:#}"),
        }
    };
    drop((control, listeners));
    closing.cancel();
    let stopped = async {
        // Without a stop message, the daemon has only reclaimed the listeners, so keep draining connections.
        if daemon.read_u8().await.ok() != Some(STOP_MESSAGE) {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = stopped => {}
        () = gateway.keep_services_awake() => {}
        finished = timeout(DRAIN_TIMEOUT, gateway.wait_until_closed()) => if finished.is_err() {
            tracing::info!("closing the replaced gateway's remaining connections after {} s", DRAIN_TIMEOUT.as_secs());
        },
    }
    Ok(())
}

/// Applies routing tables from the daemon until the daemon reclaims the listeners. Cancels the `configured` token to
/// signal that the first table has been applied.
async fn apply_tables(
    gateway: &Arc<Gateway>,
    stream: &mut UnixStream,
    listeners: &[(SocketAddr, OwnedFd)],
    configured: &CancellationToken,
) -> Result<()> {
    frames::send(stream, &Hello::new(&listeners.iter().map(|(addr, _)| *addr).collect())).await?;
    while let Some(table) = frames::receive::<Table>(stream).await? {
        gateway.apply(&table);
        configured.cancel();
        stream.write_u8(1).await?;
    }
    let names: Vec<String> = listeners.iter().map(|(addr, _)| addr.port().to_string()).collect();
    let sockets: Vec<_> = listeners.iter().map(|(_, socket)| socket.as_fd()).collect();
    handover::send(stream.as_fd(), names.join("\n").as_bytes(), &sockets)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_gateway::table::HttpChallenge;
    use tokio::net::TcpStream;

    #[tokio::test]
    async fn clients_wait_for_the_first_table() {
        let directory = tempfile::tempdir().expect("a directory");
        let control = directory.path().join(CONTROL_SOCKET);
        let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = port.local_addr().expect("it has an address");
        let listener = std::os::unix::net::UnixListener::bind(&control).expect("a socket");
        let [counts, load] = [counts::SOCKET, counts::LOAD_SOCKET]
            .map(|name| counts::listen(&directory.path().join(name)).expect("a socket"));
        let sockets = vec![("80".to_owned(), port.into()), (CONTROL_SOCKET.to_owned(), listener.into())];
        let workers = Workers::start(NonZero::<usize>::MIN).expect("a thread");
        let gateway = tokio::spawn(serve(workers, sockets, [counts, load]));

        let mut client = TcpStream::connect(address).await.expect("it listens");
        let request =
            b"GET /.well-known/acme-challenge/t HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n";
        client.write_all(request).await.expect("it is open");
        let early = timeout(Duration::from_millis(100), client.readable()).await;
        assert!(early.is_err(), "there is an answer without a table");

        let mut daemon = UnixStream::connect(&control).await.expect("it listens");
        let hello = frames::receive::<Hello>(&mut daemon).await.expect("a message");
        assert_eq!(hello, Some(Hello::new(&[address].into())));
        let response = HttpChallenge { host: "a.test".into(), token: "t".into(), text: "t.thumb".into() };
        let table = Table { challenge_responses: vec![response], ..Table::default() };
        frames::send(&mut daemon, &table).await.expect("it listens");
        let mut response = String::new();
        let result = timeout(Duration::from_secs(10), client.read_to_string(&mut response)).await;
        result.expect("in time").expect("an answer");
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        gateway.abort();
    }
}
