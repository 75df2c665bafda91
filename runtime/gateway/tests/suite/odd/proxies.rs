//! Trusted proxies in front of the gateway, and their clients' addresses in the access log.

use super::fixture::{Fixture, exchange, soon};
use rswarm_routes::GatewaySettings;
use std::time::Duration;

fn trusting(is_trusting: bool, log: bool) -> GatewaySettings {
    let trusted = if is_trusting { vec!["127.0.0.0/8".parse().expect("a block")] } else { Vec::new() };
    GatewaySettings { trusted, log }
}

const REQUEST: &str = "GET /x?secret=1 HTTP/1.1\r\nhost: a.test\r\nuser-agent: \"odd\"\r\n\
    x-forwarded-for: 192.0.2.1\r\nx-forwarded-proto: https\r\nconnection: close\r\n\r\n";

#[tokio::test]
async fn only_a_trusted_proxy_names_another_client() {
    for (is_trusting, forwarded_for, scheme) in
        [(false, "127.0.0.1", "http"), (true, "192.0.2.1, 127.0.0.1", "https")]
    {
        let fixture = Fixture::new(trusting(is_trusting, false)).await;
        let response = exchange(fixture.connect().await, REQUEST.as_bytes()).await;
        for line in
            [format!("x-forwarded-for: {forwarded_for}\r\n"), format!("x-forwarded-proto: {scheme}\r\n")]
        {
            assert!(response.contains(&line), "{line} in {response}");
        }
    }
}

#[tokio::test]
async fn the_proxy_protocol_names_the_client_before_http_and_tls() {
    let fixture = Fixture::new(trusting(true, false)).await;
    let text = &b"PROXY TCP4 192.0.2.9 10.0.0.1 4000 80\r\n"[..];
    let request = "GET / HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n".as_bytes();
    let response = exchange(fixture.connect().await, &[text, request].concat()).await;
    assert!(response.contains("x-real-ip: 192.0.2.9\r\n"), "{response}");
    let binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x08\x0a\0\0\x01\x0f\xa0\x01\xbb";
    let response = exchange(fixture.connect_tls("a.test", "http/1.1", binary).await, request).await;
    assert!(response.contains("x-real-ip: 192.0.2.8\r\n"), "{response}");
    let response = exchange(fixture.connect().await, request).await;
    assert!(response.contains("x-real-ip: 127.0.0.1\r\n"), "a proxy need not use it: {response}");

    let fixture = Fixture::new(trusting(false, false)).await;
    let response = exchange(fixture.connect().await, &[text, request].concat()).await;
    assert!(!response.contains("192.0.2.9") && fixture.heads.get().is_empty(), "{response}");
}

#[tokio::test]
async fn the_access_log_has_a_line_about_each_request() {
    let fixture = Fixture::new(trusting(true, true)).await;
    exchange(fixture.connect().await, REQUEST.as_bytes()).await;
    exchange(fixture.connect().await, b"GET / HTTP/1.1\r\nhost: nobody.test\r\nconnection: close\r\n\r\n")
        .await;
    let lines = async {
        loop {
            let log = String::from_utf8(fixture.log.get()).expect("a text");
            if log.lines().count() == 2 && log.ends_with('\n') {
                return log;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let log = soon(lines).await;
    let lines: Vec<serde_json::Value> =
        log.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    for (key, value) in [("client", "192.0.2.1"), ("path", "/x"), ("agent", "\"odd\""), ("service", "web")] {
        assert_eq!(lines[0][key], value, "{log}");
    }
    assert_eq!((lines[0]["status"].as_u64(), lines[0]["version"].as_u64()), (Some(200), Some(7)));
    assert!(lines[0]["bytes"].as_u64() > Some(100) && !log.contains("secret"), "{log}");
    assert_eq!((lines[1]["host"].as_str(), lines[1]["status"].as_u64()), (Some("nobody.test"), Some(404)));
}
