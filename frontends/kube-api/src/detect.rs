//! Tells Kubernetes clients from Docker clients by a connection's first request, since they share a port.

use std::io::{self, Cursor};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::UnixStream;

const INSPECTED_BYTES_MAX: usize = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the first request's headers. Returns whether the client wants the Kubernetes API, and a stream that replays
/// the bytes already read.
pub async fn detect_client(
    mut reader: UnixStream,
    writer: impl AsyncWrite + Unpin + Send + 'static,
) -> io::Result<(bool, impl AsyncRead + AsyncWrite + Unpin + Send + 'static)> {
    let mut start = Vec::with_capacity(1_024);
    let is_complete = |start: &[u8]| {
        start.len() >= INSPECTED_BYTES_MAX
            || start.split_inclusive(|it| *it == b'\n').any(|it| it == b"\r\n" || it == b"\n")
    };
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !is_complete(&start) && tokio::time::timeout_at(deadline, reader.read_buf(&mut start)).await?? > 0 {
    }
    let request = String::from_utf8_lossy(&start).to_ascii_lowercase();
    let is_kubernetes = is_kubernetes(&request);
    // The guess may be wrong, so have the client's next request arrive on a new connection.
    if !is_kubernetes
        && request.starts_with("get /version ")
        && let Some(end) = start.iter().position(|byte| *byte == b'\n')
    {
        start.splice(end + 1..end + 1, *b"Connection: close\r\n");
    }
    Ok((is_kubernetes, tokio::io::join(Cursor::new(start).chain(reader), writer)))
}

fn is_kubernetes(request: &str) -> bool {
    let target = request.split(' ').nth(1).unwrap_or_default();
    match target.split(['/', '?']).nth(1).unwrap_or_default() {
        "api" | "apis" | "openapi" | "healthz" | "livez" | "readyz" => true,
        // Both Docker and Kubernetes serve `/version`, so decide by the rest of the URL and the user agent.
        "version" => {
            let agent = request.lines().find_map(|line| line.strip_prefix("user-agent:")).unwrap_or_default();
            target.starts_with("/version/")
                || target.contains("?timeout=")
                || ["kubernetes", "kubectl", "helm/", "k9s", "openapi-generator", "swagger-codegen"]
                    .iter()
                    .any(|name| agent.contains(name))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test]
    async fn each_client_reaches_its_api_with_its_whole_request() {
        for (target, agent, expected) in [
            ("/api?timeout=32s", "curl", true),
            ("/version", "Helm/3.19", true),
            ("/version/", "OpenAPI-Generator", true),
            ("/version", "OpenAPI-Generator/37.0.3/python", true),
            ("/version", "docker-sdk-python", false),
            ("/v1.44/services/api", "kubectl", false),
        ] {
            let request = format!("GET {target} HTTP/1.1\r\nUser-Agent: {agent}\r\n\r\n");
            let (mut client, server) = UnixStream::pair().expect("a pair");
            client.write_all(request.as_bytes()).await.expect("it is open");
            let (is_kubernetes, mut stream) =
                detect_client(server, tokio::io::sink()).await.expect("a request");
            drop(client);
            let mut received = String::new();
            stream.read_to_string(&mut received).await.expect("it is readable");
            let closes = received.contains("Connection: close\r\n");
            assert_eq!(closes, target == "/version" && !expected, "{agent}");
            assert_eq!((is_kubernetes, received.replace("Connection: close\r\n", "")), (expected, request));
        }
    }
}
