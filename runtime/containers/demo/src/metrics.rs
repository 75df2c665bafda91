//! `/rswarm metrics`: exposes this node's metrics to a Prometheus in the cluster's networks, on the ports where it
//! expects cAdvisor and node_exporter.
//!
//! The daemon collects the metrics and serves them on this container's Docker socket. It also lists the tasks that
//! expose metrics. Nothing else on that socket is reachable through the ports.

use crate::{accept, listen, log_line};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The ports, each with the subset of metrics that it serves. The last port serves all metrics.
const METRICS_PORTS: [(u16, &str); 3] = [(8080, "containers"), (9100, "node"), (9323, "")];
/// The timeout for a request, including its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of the request headers, in bytes.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// Expose this node's metrics to Prometheus
///
/// GET /metrics serves container metrics on port 8080, node metrics on port 9100, and both on port 9323. GET
/// /v1/sd/tasks lists the tasks that have metrics of their own.
#[derive(Clone, Debug, clap::Args)]
pub struct Metrics {
    /// Docker's socket in this container
    #[arg(long, value_name = "PATH", default_value = "/var/run/docker.sock")]
    socket: PathBuf,
}

impl Metrics {
    /// Runs until a signal stops the process.
    pub fn run(self) -> ExitCode {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime.and_then(|runtime| runtime.block_on(serve(self.socket.into()))) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("metrics: {error}");
                ExitCode::FAILURE
            }
        }
    }
}

async fn serve(socket: Arc<Path>) -> io::Result<()> {
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = CancellationToken::new();
    let mut servers = JoinSet::new();
    for (port, part) in METRICS_PORTS {
        let listener = listen(port).await?;
        log_line(&format!("metrics on port {port}"));
        let socket = socket.clone();
        servers.spawn(accept(listener, stop.clone(), move |client, _| handle(client, socket.clone(), part)));
    }
    tokio::select! {
        _ = term.recv() => {}
        _ = interrupt.recv() => {}
    }
    stop.cancel();
    while servers.join_next().await.is_some() {}
    Ok(())
}

/// Serves a single request, then closes the connection.
async fn handle(mut client: TcpStream, socket: Arc<Path>, part: &'static str) {
    match timeout(REQUEST_TIMEOUT, proxy_request(&mut client, &socket, part)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => log_line(&format!("a request for metrics failed: {error}")),
        Err(_) => log_line("a request for metrics timed out"),
    }
}

async fn proxy_request(client: &mut TcpStream, socket: &Path, part: &str) -> io::Result<()> {
    let Some(head) = read_headers(client).await? else { return Ok(()) };
    let from = client.peer_addr()?.ip().to_canonical();
    let Some(target) = upstream_path(&head, part, from) else {
        let message = "only GET /metrics and GET /v1/sd/tasks are supported\n";
        return write_response(client, "404 Not Found", message).await;
    };
    let accept = accept_header(&head);
    let mut node = match UnixStream::connect(socket).await {
        Ok(node) => node,
        Err(error) => {
            let message = format!("cannot reach the node at {}: {error}\n", socket.display());
            return write_response(client, "503 Service Unavailable", &message).await;
        }
    };
    let request =
        format!("GET {target} HTTP/1.1\r\nHost: rswarm\r\nConnection: close\r\nAccept: {accept}\r\n\r\n");
    node.write_all(request.as_bytes()).await?;
    tokio::io::copy(&mut node, client).await?;
    client.shutdown().await
}

/// Reads the request headers; `None` if the client only checked whether the port is open.
async fn read_headers(client: &mut TcpStream) -> io::Result<Option<String>> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() > HEADER_BYTES_MAX {
            return Err(io::Error::other("the request headers are too large"));
        }
        if client.read_buf(&mut head).await? == 0 {
            return Ok(None);
        }
    }
    String::from_utf8(head).map(Some).map_err(io::Error::other)
}

/// Maps a client's request to a URL path on the node's socket. Only metrics and task discovery are forwarded.
fn upstream_path(head: &str, part: &str, client: IpAddr) -> Option<String> {
    let target = head.lines().next()?.strip_prefix("GET ")?.split(' ').next()?;
    match target.split('?').next()? {
        "/metrics" if ["/metrics?part=local", "/metrics?part=cluster"].contains(&target) => {
            Some(target.into())
        }
        "/metrics" => Some(format!("/metrics?part={part}")),
        // Pass the client's address to the daemon, because the client scrapes tasks on the network that it shares with
        // this container.
        "/v1/sd/tasks" => Some(format!("/v1/sd/tasks?client={client}")),
        _ => None,
    }
}

/// The client's `Accept` header.
fn accept_header(head: &str) -> &str {
    let mut headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let accept = headers.find(|(name, _)| name.eq_ignore_ascii_case("accept"));
    accept.map_or("*/*", |(_, value)| value.trim())
}

async fn write_response(client: &mut TcpStream, status: &str, text: &str) -> io::Result<()> {
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        text.len()
    );
    client.write_all(format!("{head}{text}").as_bytes()).await?;
    client.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use tokio::net::{TcpListener, UnixListener};

    /// Sends a request through the proxy to `socket`, and returns the response.
    async fn asked(socket: &Path, request: &str) -> String {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        let answered = tokio::spawn(handle(server, socket.into(), "node"));
        client.write_all(request.as_bytes()).await.unwrap();
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        answered.await.unwrap();
        text
    }

    #[tokio::test]
    async fn only_metrics_are_reached_through_the_ports() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("docker.sock");
        let get = "GET /metrics HTTP/1.1\r\nHost: a\r\nACCEPT: text/plain\r\n\r\n";
        assert!(asked(&socket, get).await.starts_with("HTTP/1.1 503 "), "the node does not answer yet");

        let node = UnixListener::bind(&socket).unwrap();
        let serving = tokio::spawn(async move {
            let mut requests = Vec::new();
            for handle in ["node_load1 1\n", "[]"] {
                let (mut stream, _) = node.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    assert!(stream.read_buf(&mut request).await.unwrap() > 0);
                }
                stream.write_all(format!("HTTP/1.1 200 OK\r\n\r\n{handle}").as_bytes()).await.unwrap();
                requests.push(String::from_utf8(request).unwrap());
            }
            requests
        });
        for other in ["GET /services", "POST /metrics", "GET /v1.41/metrics", "GET /v1/sd/tasks/../../info"] {
            let handle = asked(&socket, &format!("{other} HTTP/1.1\r\n\r\n")).await;
            assert!(handle.starts_with("HTTP/1.1 404 "), "{other}: {handle}");
        }
        assert_eq!(asked(&socket, get).await, "HTTP/1.1 200 OK\r\n\r\nnode_load1 1\n");
        let find = "GET /v1/sd/tasks?client=192.0.2.1 HTTP/1.1\r\nHost: a\r\n\r\n";
        assert_eq!(asked(&socket, find).await, "HTTP/1.1 200 OK\r\n\r\n[]");
        let requests = serving.await.unwrap();
        assert!(requests[0].starts_with("GET /metrics?part=node HTTP/1.1\r\n"), "{requests:?}");
        assert!(requests[0].contains("\r\nAccept: text/plain\r\n"), "{requests:?}");
        assert!(requests[1].starts_with("GET /v1/sd/tasks?client=127.0.0.1 HTTP/1.1\r\n"), "{requests:?}");
    }
}
