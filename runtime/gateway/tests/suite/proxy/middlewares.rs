//! The options of native routes, as a client sees them.

use super::{Proxy, head, rest};
use rswarm_gateway::ClientTimeouts;
use rswarm_routes::{ForwardAuth, Middleware, Route, options};
use tokio::io::AsyncWriteExt as _;

#[tokio::test]
async fn options_reject_redirect_or_change_requests() {
    for (options, expected) in [
        (&["allow=10.0.0.0/8"][..], "\r\n\r\n403 Forbidden\n"),
        (&["allow=10.0.0.0/8", "allow=127.0.0.1"], "HTTP/1.1 200 "),
        (&["maintenance"], "Down for maintenance"),
        (&["redirect=https://b.test"], "location: https://b.test/x?y=1\r\n"),
        (&["header=X-Added: 1", "allow=::1"], "x-added: 1\r\n"),
        (&["request-header=Host: b.test"], "host: b.test\r\n"),
        (&["forward-auth=http://auth/"], "HTTP/1.1 502 "),
    ] {
        let response = Proxy::echoing(options).await.get("/x?y=1").await;
        assert!(response.contains(expected), "{options:?}: {response}");
    }
}

#[tokio::test]
async fn a_client_over_its_rate_gets_retry_after() {
    let proxy = Proxy::echoing(&["rate-limit=2/h"]).await;
    let responses = [proxy.get("/").await, proxy.get("/").await, proxy.get("/").await];
    assert_eq!(responses.each_ref().map(|response| &response[9..12]), ["200", "200", "429"]);
    assert!(responses[2].contains("retry-after: 1"), "{}", responses[2]);
}

#[tokio::test]
async fn a_body_over_the_limit_is_rejected_in_any_framing() {
    let proxy = Proxy::start(&["max-body=1k"], ClientTimeouts::default(), rest).await;
    let body = "x".repeat(8 << 20);
    for framed in [
        format!("content-length: {}\r\n\r\n{body}", body.len()),
        format!("transfer-encoding: chunked\r\n\r\n800000\r\n{body}\r\n0\r\n\r\n"),
    ] {
        // The client reads only when it has sent everything.
        let mut stream = proxy.send(format!("POST / HTTP/1.1\r\nhost: a.test\r\n{framed}").as_bytes()).await;
        assert!(head(&mut stream).await.starts_with("HTTP/1.1 413 "));
    }
}

#[tokio::test]
async fn a_task_that_does_not_respond_in_time_is_a_gateway_timeout() {
    let proxy = Proxy::start(&["timeout=100ms"], ClientTimeouts::default(), rest).await;
    assert!(proxy.get("/").await.starts_with("HTTP/1.1 504 "));
}

#[tokio::test]
async fn forward_auth_is_asked_about_the_rewritten_path() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let mut route =
        Route::new("*/api".parse().expect("a rule"), listener.local_addr().expect("an address").port());
    options::apply(&["strip-prefix".into()], &mut route).expect("a valid option");
    let address = "http://web/".into();
    let upstream = Some(("web".into(), route.target));
    route.middlewares.push(Middleware::ForwardAuth(ForwardAuth {
        address,
        upstream,
        ..ForwardAuth::default()
    }));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let is_secret = head(&mut stream).await.contains("x-forwarded-uri: /secret?x");
            let status = if is_secret { "403 Forbidden" } else { "204 No Content" };
            let _ =
                stream.write_all(format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n").as_bytes()).await;
        }
    });
    let proxy = Proxy::for_route(route, ClientTimeouts::default()).await;
    assert!(proxy.get("/api/secret?x").await.starts_with("HTTP/1.1 403"));
    assert!(proxy.get("/api/public").await.starts_with("HTTP/1.1 204"));
}
