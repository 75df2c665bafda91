//! What the server decides without a daemon.

use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

#[tokio::test]
async fn only_static_files_are_open_and_other_origins_are_rejected() {
    let serve = super::server(Arc::new(|| Err(io::ErrorKind::NotFound.into())));
    let own = "Origin: https://ui.test\r\n";
    let began = "Origin: https://ui.test\r\nCookie: theme=é; __Host-rswarm-oidc=a.b.c\r\n";
    for (line, headers, body, status) in [
        ("GET /", "Sec-Fetch-Site: cross-site\r\n", "", 200),
        ("GET /login/callback?code=x", "Sec-Fetch-Site: cross-site\r\n", "", 200),
        ("GET /session", "", "", 401),
        ("GET /changes", "Cookie: __Host-rswarm=x\r\n", "", 401),
        ("GET /changes", "Sec-Fetch-Site: same-site\r\n", "", 403),
        ("GET /logout", "", "", 404),
        ("POST /enter", own, "", 401),
        ("POST /apply", own, "", 401),
        ("POST /apply", "", "", 403),
        ("POST /logout", "Origin: https://app.ui.test\r\n", "", 403),
        ("POST /login", "Origin: http://ui.test\r\n", "", 403),
        ("POST /login/oidc", "Origin: https://ui.test:8443\r\n", "", 403),
        ("POST /login", own, "[", 400),
        ("POST /login", own, r#"{"code": "x", "state": ""}"#, 400),
        ("POST /login", began, r#"{"code": "x", "state": "b"}"#, 400),
        ("POST /login", began, r#"{"code": "x", "state": "a"}"#, 503),
    ] {
        let (mut near, far) = UnixStream::pair().expect("a pair");
        let length = body.len();
        let request = format!(
            "{line} HTTP/1.1\r\nHost: ui.test\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        near.write_all(request.as_bytes()).await.expect("it is open");
        tokio::spawn(serve(far));
        let mut response = String::new();
        near.read_to_string(&mut response).await.expect("a response");
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {response}");
        for header in
            ["content-security-policy: default-src 'none'", "strict-transport-security", "rswarm-login"]
        {
            assert!(response.contains(header), "{request}: {response}");
        }
    }
}
