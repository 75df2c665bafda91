//! Webhook requests go to the daemon.

use super::{Proxy, head};
use rswarm_gateway::table::{Table, Webhook};
use rswarm_gateway::{
    ClientTimeouts, Connector, DaemonClient, Gateway, RESPONSE_OK, Request, WEBHOOK_BYTES_MAX,
};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixListener;

#[tokio::test]
async fn only_a_signed_post_of_limited_size_reaches_the_daemon() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("tasks.sock");
    let listener = UnixListener::bind(&socket).expect("a socket");
    // This daemon exits after one request.
    tokio::spawn(async move {
        let mut stream = BufReader::new(listener.accept().await?.0);
        let mut line = String::new();
        let mut body = [0; 2];
        stream.read_line(&mut line).await?;
        let Request::Webhook(call) = serde_json::from_str(&line)? else { panic!("{line}") };
        stream.write_u8(RESPONSE_OK).await?;
        stream.read_exact(&mut body).await?;
        assert_eq!((&*call.sync, &*call.signature, call.body_bytes, &body), ("shop", "s", 2, b"xx"));
        stream.write_u16(202).await
    });
    let connector = Connector::Daemon(DaemonClient::new(socket));
    let proxy = Proxy::serve(Gateway::new(connector, ClientTimeouts::default())).await;
    let webhooks = vec![Webhook { host: "a".into(), path: "/hook".into(), sync: "shop".into() }];
    proxy.gateway.apply(&Table { webhooks, ..Table::default() });
    for (line, host, header, bytes, status) in [
        ("GET /hook", "a", "x-gitlab-token", 0, 405),
        ("POST /hook/x", "a", "x-gitlab-token", 2, 404),
        ("POST /hook", "b", "x-gitlab-token", 2, 404),
        ("POST /hook", "a", "x-other", 2, 401),
        ("POST /hook", "a", "x-gitlab-token", WEBHOOK_BYTES_MAX + 1, 413),
        ("POST /hook", "a", "x-hub-signature", 2, 202),
        ("POST /hook", "a", "x-hub-signature-256", 2, 503),
    ] {
        let body = "x".repeat(bytes);
        let request = format!(
            "{line} HTTP/1.1\r\nhost: {host}\r\n{header}: s\r\ncontent-length: {bytes}\r\n\r\n{body}"
        );
        let response = head(&mut proxy.send(request.as_bytes()).await).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "expected {status}: {response}");
    }
}
