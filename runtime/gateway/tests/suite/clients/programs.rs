//! The real curl and h2load. Tests are skipped where these are not installed.

use super::fixture::{Fixture, soon};
use rswarm_gateway::ClientTimeouts;
use std::time::Duration;
use tokio::process::Command;

/// Runs a command, which must succeed, and returns its output; `None` if it is not installed.
async fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let ran = soon(Command::new(program).args(arguments).kill_on_drop(true).output()).await;
    let Ok(output) = ran else {
        rswarm_testing::skip_missing_program!("{program} is not installed");
        return None;
    };
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{program}: {report}{}", String::from_utf8_lossy(&output.stderr));
    Some(report)
}

#[tokio::test]
async fn curl_gets_a_response_by_each_protocol() {
    let fixture = Fixture::new(ClientTimeouts::default()).await;
    let directory = tempfile::tempdir().expect("a directory");
    let certificate = directory.path().join("certificate.pem");
    std::fs::write(&certificate, &fixture.certificate).expect("a file");
    let certificate = certificate.to_str().expect("a readable path");
    for (scheme, port, option, version) in [
        ("http", fixture.plain.port(), "--http1.1", "1.1"),
        ("https", fixture.tls.port(), "--http1.1", "1.1"),
        ("https", fixture.tls.port(), "--http2", "2"),
    ] {
        let url = format!("{scheme}://a.test:{port}/");
        let resolve = format!("a.test:{port}:127.0.0.1");
        let arguments = ["-sS", option, "--noproxy", "*", "--cacert", certificate, "--resolve", &resolve];
        let more = ["-w", "%{http_version} %{http_code}", "-d", "12345", &url];
        let Some(report) = output("curl", &[&arguments[..], &more].concat()).await else { return };
        assert_eq!(report, format!("5 bytes\n{version} 200"), "{url} {option}");
    }
}

#[tokio::test]
async fn an_upload_may_outlast_the_idle_timeout() {
    let timeouts = ClientTimeouts { body: Duration::from_secs(2), ..ClientTimeouts::default() };
    let fixture = Fixture::new(timeouts).await;
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("file");
    std::fs::write(&file, vec![7; 400_000]).expect("a file");
    let file = file.to_str().expect("a readable path");
    let port = fixture.plain.port();
    let rate = "100k";
    let url = format!("http://a.test:{port}/");
    let resolve = format!("a.test:{port}:127.0.0.1");
    let message =
        ["-sS", "--noproxy", "*", "--resolve", &resolve, "--limit-rate", rate, "--upload-file", file, &url];
    let Some(report) = output("curl", &message).await else { return };
    assert_eq!(report, "400000 bytes\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_requests_of_h2load_succeed() {
    let fixture = Fixture::new(ClientTimeouts::default()).await;
    let at = format!("127.0.0.1:{}", fixture.tls.port());
    let to = format!("--connect-to={at}");
    let arguments = ["-n", "20000", "-c", "10", "-m", "100", &to, "https://a.test/"];
    let Some(report) = output("h2load", &arguments).await else { return };
    assert!(report.contains("20000 succeeded, 0 failed") && report.contains("20000 2xx"), "{report}");
}
