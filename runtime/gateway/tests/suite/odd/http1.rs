//! HTTP/1.1: request smuggling, unbounded headers and truncated responses.

use super::fixture::{Fixture, exchange};
use rswarm_routes::GatewaySettings;

#[tokio::test]
async fn ambiguous_requests_reach_no_task() {
    let fixture = Fixture::new(GatewaySettings::default()).await;
    let smuggled = "0\r\n\r\nGET /smuggled HTTP/1.1\r\nhost: a.test\r\n\r\n";
    for fields in [
        "content-length: 5\r\ntransfer-encoding: chunked",
        "transfer-encoding: chunked\r\ncontent-length: 5",
        "Transfer-Encoding: chunked\r\nx-more: 1\r\nContent-Length: 0",
        "content-length: 5\r\ncontent-length: 6",
        "content-length: 5, 6",
        "content-length: +5",
        "content-length : 5",
        "transfer-encoding: chunked, identity",
        "transfer-encoding: xchunked",
        "x-folded: 1\r\n transfer-encoding: chunked",
    ] {
        let request = format!("POST / HTTP/1.1\r\nhost: a.test\r\n{fields}\r\n\r\n{smuggled}");
        let response = exchange(fixture.connect().await, request.as_bytes()).await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{fields}: {response}");
        assert_eq!(response.matches("HTTP/1.1 ").count(), 1, "the connection ends: {fields}: {response}");
    }
    assert_eq!(fixture.heads.get(), Vec::<String>::new());
}

#[tokio::test]
async fn unterminated_headers_reach_no_task() {
    let fixture = Fixture::new(GatewaySettings::default()).await;
    let begin = "GET / HTTP/1.1\r\nhost: a.test\r\n";
    let many = format!("{begin}{}\r\n", "x: 1\r\n".repeat(200));
    let response = exchange(fixture.connect().await, many.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
    // The gateway does not read the rest of the request, so its response may be lost.
    let long = format!("{begin}x: {}", "1".repeat(10 << 20));
    let response = exchange(fixture.connect().await, long.as_bytes()).await;
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 431 "), "{response}");
    assert_eq!(fixture.heads.get(), Vec::<String>::new());
}

#[tokio::test]
async fn tasks_receive_normalized_paths() {
    let fixture = Fixture::new(GatewaySettings::default()).await;
    for (path, seen) in
        [("//x/./y/../%7Ez", "/x/~z"), ("/a%2fb?c=%2f//", "/a%2Fb?c=%2f//"), ("/%2e%2e/x", "/x")]
    {
        let request = format!("GET {path} HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n");
        let response = exchange(fixture.connect().await, request.as_bytes()).await;
        assert!(response.contains(&format!("GET {seen} HTTP/1.1\r\n")), "{path}: {response}");
    }
}

#[tokio::test]
async fn a_truncated_response_does_not_appear_complete() {
    let fixture = Fixture::new(GatewaySettings::default()).await;
    let query = async |path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n");
        exchange(fixture.connect().await, request.as_bytes()).await
    };
    // A close-delimited body is forwarded with chunked encoding, and ends with an empty chunk.
    let whole = query("/open").await;
    assert!(whole.contains("all of it") && whole.ends_with("0\r\n\r\n"), "{whole}");
    let cut = query("/cut").await;
    let body = cut.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    assert!(body.len() < 100 && !cut.contains("chunked"), "it would be whole with 100 bytes: {cut}");
}

#[tokio::test]
async fn a_host_with_another_certificate_needs_another_connection() {
    let fixture = Fixture::new(GatewaySettings::default()).await;
    for (host, status) in [("a.test", 200), ("B.test:443", 200), ("c.test", 421), ("nobody.test", 421)] {
        let request = format!("GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        let stream = fixture.connect_tls("a.test", "http/1.1", b"").await;
        let response = exchange(stream, request.as_bytes()).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{host}: {response}");
    }
}
