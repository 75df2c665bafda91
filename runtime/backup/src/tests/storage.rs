//! Directories, and S3 servers that misbehave.

use super::*;
use crate::{DirectoryStorage, S3Config, S3Storage};
use rswarm_https::HttpsClient;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

pub static CLIENT: LazyLock<HttpsClient> = LazyLock::new(|| HttpsClient::new().unwrap());
const OK: &str = "HTTP/1.1 200 OK\r\nETag: \"1\"\r\n\r\n";

pub fn s3_config(endpoint: &str, prefix: &str) -> S3Config {
    S3Config {
        endpoint: Some(endpoint.into()),
        bucket: "bucket".into(),
        prefix: prefix.into(),
        access_key_id: "test-key-id".into(),
        secret_access_key: "test-secret".into(),
        ..S3Config::default()
    }
}

/// Runs `client` against a server that calls `respond` after the first bytes of each request.
fn with_server<T>(
    scheme: &str,
    mut respond: impl FnMut(&mut TcpStream) -> io::Result<()> + Send,
    client: impl FnOnce(S3Storage) -> T,
) -> T {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let is_done = AtomicBool::new(false);
    let config = s3_config(&format!("{scheme}://{address}"), "p");
    let storage = S3Storage::with_stall_timeout(CLIENT.clone(), config, Duration::from_secs(2)).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            for mut stream in listener.incoming().flatten().take_while(|_| !is_done.load(Ordering::SeqCst)) {
                let _ = stream.read(&mut [0; 8192]).and_then(|_| respond(&mut stream));
            }
        });
        let result = client(storage);
        is_done.store(true, Ordering::SeqCst);
        TcpStream::connect(address).unwrap();
        result
    })
}

#[test]
fn a_directory_rejects_foreign_paths_and_removes_old_temporary_files() {
    let root = tempfile::tempdir().unwrap();
    let storage = DirectoryStorage::new(root.path().join("a"));
    assert!(Repository::open(Arc::new(storage.clone()), "").unwrap().is_none());
    for path in ["../config", "", "keys/x", &format!("data/../{:064}", 0)] {
        assert_eq!(storage.write(path, Bytes::new()).unwrap_err().kind(), ErrorKind::InvalidInput);
        assert!(storage.list(path).is_err());
    }
    let repository = Repository::open_or_init(Arc::new(storage), "").unwrap();
    File::create(root.path().join(format!("a/tmp/{:064}", 0))).unwrap().set_modified(UNIX_EPOCH).unwrap();
    assert_restores(&repository, &backup(&repository, &numbered(0..3)).unwrap().id, &numbered(0..3));
    assert_eq!(fs::read_dir(root.path().join("a/tmp")).unwrap().count(), 0);
    assert_eq!(DirectoryStorage::new(root.path()).repositories().unwrap(), ["a"]);
}

#[test]
fn s3_errors_name_their_cause_in_one_line() {
    for (status, body, expected) in [
        (403, "<Code>SignatureDoesNotMatch</Code>", "rejected the credentials"),
        (403, "<Code>AccessDenied</Code><Message>test-secret\n\x1b</Message>", "denied access"),
        (403, "<Code>RequestTimeTooSkewed</Code>", "clock"),
        (404, "<Code>NoSuchBucket</Code>", "bucket does not exist"),
        (
            400,
            "<Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region>",
            "AWS_REGION to eu-west-1",
        ),
        (400, "<Code>XMinioAdminBucketQuotaExceeded</Code>", "destination is full"),
        (403, "<Message>Cannot upload files, storage cap exceeded.</Message>", "destination is full"),
        (507, "", "destination is full"),
        (503, "", "server failed"),
        (404, "<html></html>", "check the S3 endpoint"),
        (200, "<html></html>", "not an S3 server"),
        (200, "<ListBucketResult><Contents>", "invalid S3 response"),
        (
            200,
            "<ListBucketResult><NextContinuationToken>a</NextContinuationToken></ListBucketResult>",
            "repeats",
        ),
    ] {
        let respond = |stream: &mut TcpStream| write!(stream, "HTTP/1.1 {status} X\r\n\r\n{body}");
        let error = with_server("http", respond, |storage| storage.list("keys")).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains("test-secret") && !error.contains(char::is_control), "{error}");
    }
    let result =
        with_server("https", |stream| stream.write_all(OK.as_bytes()), |storage| storage.read("config"));
    assert!(result.unwrap_err().to_string().starts_with("TLS failed"));
}

#[test]
fn s3_requires_credentials_and_a_valid_endpoint() {
    let valid = s3_config("http://127.0.0.1", "");
    for config in [
        S3Config { access_key_id: String::new(), ..valid.clone() },
        S3Config { session_token: Some("a\nb".into()), ..valid.clone() },
        S3Config { endpoint: Some("http://127.0.0.999".into()), ..valid },
    ] {
        assert!(S3Storage::new(CLIENT.clone(), config).is_err());
    }
}

#[test]
fn s3_retries_failed_and_truncated_responses() {
    let mut responses = vec![OK, "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n", "HTTP/1.1 503 X\r\n\r\n"];
    let respond = |stream: &mut TcpStream| write!(stream, "{}abc", responses.pop().unwrap());
    assert_eq!(with_server("http", respond, |storage| storage.read("config")).unwrap(), "abc");
}

/// AWS and Backblaze B2 demand this in a bucket with a default retention period (apache/arrow-rs-object-store#190).
#[test]
fn s3_uploads_have_a_checksum() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = s3_config(&format!("http://{}", listener.local_addr().unwrap()), "p");
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\nabc") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            request.extend(byte);
        }
        stream.write_all(OK.as_bytes()).unwrap();
        String::from_utf8(request).unwrap()
    });
    S3Storage::new(CLIENT.clone(), config).unwrap().write("config", "abc".into()).unwrap();
    let request = server.join().unwrap();
    assert!(request.contains("content-md5: kAFQmDzST7DWlj99KOF/cg==\r\n"), "{request}");
}

#[test]
fn s3_gives_up_on_a_stalled_server() {
    let stall = |stream: &mut TcpStream| io::copy(stream, &mut io::sink()).map(drop);
    assert_eq!(
        with_server("http", stall, |storage| storage.read("config")).unwrap_err().kind(),
        ErrorKind::TimedOut
    );
}

#[test]
fn s3_waits_for_a_slow_server() {
    let trickle = |stream: &mut TcpStream| {
        stream.write_all(OK.as_bytes())?;
        (0..25).try_for_each(|_| {
            stream.write_all(&[0; 2000]).inspect(|()| thread::sleep(Duration::from_millis(100)))
        })
    };
    assert_eq!(with_server("http", trickle, |storage| storage.read("config")).unwrap().len(), 50_000);
}
