//! The request counters of this node's HTTP gateway. They are served on separate sockets, so that queries never wait
//! for a routing table update.

use super::{frames, socket_directory};
use rswarm_control::rules::load::failures::RequestTally;
use rswarm_gateway::{Gateway, LATENCIES_MS, LoadCounts, RequestCounts};
use rswarm_proto::v1 as pb;
use rswarm_system::accept::next_connection;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener as StdListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

/// The name of the socket that serves the request counts, in the gateway's socket directory.
pub(super) const SOCKET: &str = "counts.sock";
/// The name of the socket that serves the load counters used by canaries and autoscaling.
pub(super) const LOAD_SOCKET: &str = "load.sock";
/// The timeout for a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Listens on a socket that only this process's current user and root may open.
pub(super) fn listen(path: &Path) -> io::Result<StdListener> {
    let _ = std::fs::remove_file(path);
    let listener = StdListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Serves the gateway's request counts until the process exits.
pub(super) async fn serve<T: Serialize>(
    gateway: Arc<Gateway>,
    listener: UnixListener,
    counts: fn(&Gateway) -> T,
) {
    loop {
        let (mut stream, _) = next_connection("the request counts socket", || listener.accept()).await;
        let sent = timeout(QUERY_TIMEOUT, frames::send(&mut stream, &counts(&gateway))).await;
        if !matches!(sent, Ok(Ok(()))) {
            tracing::debug!("cannot send request counts to a client");
        }
    }
}

/// Reads the request counts from the gateway in this run directory. Returns empty counts if no gateway is running.
pub async fn read_counts(run_dir: &Path) -> pb::HttpCounts {
    let counts: Vec<RequestCounts> = query(run_dir, SOCKET).await.unwrap_or_default();
    let count = |count: RequestCounts| pb::HttpCount {
        service: count.service,
        version: count.version,
        classes: count.classes.into(),
        latencies: count.latencies.into(),
        latency_us: count.latency_us,
        aborted: count.aborted,
        broken: count.broken,
    };
    pb::HttpCounts { latencies_ms: LATENCIES_MS.into(), counts: counts.into_iter().map(count).collect() }
}

/// Reads the counts for canaries and autoscaling; `None` if no gateway responds.
pub async fn read_load_counts(run_dir: &Path) -> Option<LoadCounts> {
    query(run_dir, LOAD_SOCKET).await
}

/// Reads the [`request_tallies`] of the gateway in this run directory. They are empty if no gateway is running.
pub async fn read_request_tallies(run_dir: &Path) -> BTreeMap<String, RequestTally> {
    request_tallies(query(run_dir, SOCKET).await.unwrap_or_default())
}

/// For each service, the requests to its tasks whose outcome is known.
pub fn request_tallies(counts: Vec<RequestCounts>) -> BTreeMap<String, RequestTally> {
    let mut tallies = BTreeMap::<String, RequestTally>::new();
    for count in counts {
        let [.., server_errors] = count.classes;
        // The gateway's own redirects and denials say nothing about the tasks.
        let responses: u64 = if count.version == 0 { server_errors } else { count.classes.iter().sum() };
        let tally = tallies.entry(count.service).or_default();
        tally.requests += responses.saturating_sub(count.unfinished) + count.aborted;
        tally.failures += server_errors + count.broken + count.aborted;
    }
    tallies
}

async fn query<T: DeserializeOwned>(run_dir: &Path, socket: &str) -> Option<T> {
    let response = async {
        let mut stream = UnixStream::connect(socket_directory(run_dir).join(socket)).await?;
        frames::receive(&mut stream).await
    };
    timeout(QUERY_TIMEOUT, response).await.ok()?.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_gateway::{ClientTimeouts, Connector};

    #[tokio::test]
    async fn a_gateway_reports_its_request_counts() {
        let run_dir = tempfile::tempdir().expect("a directory");
        let none = read_counts(run_dir.path()).await;
        assert!(none.counts.is_empty() && !none.latencies_ms.is_empty());
        std::fs::create_dir(socket_directory(run_dir.path())).expect("a directory");
        let listener = listen(&socket_directory(run_dir.path()).join(SOCKET)).expect("a socket");
        let listener = UnixListener::from_std(listener).expect("a socket");
        let gateway = Gateway::new(Connector::Direct, ClientTimeouts::default());
        let served = tokio::spawn(serve(gateway, listener, Gateway::counts));
        let stream = UnixStream::connect(socket_directory(run_dir.path()).join(SOCKET)).await;
        let sent = frames::receive::<Vec<RequestCounts>>(&mut stream.expect("it listens")).await;
        assert_eq!(sent.expect("an answer"), Some(Vec::new()));
        served.abort();
    }
}
