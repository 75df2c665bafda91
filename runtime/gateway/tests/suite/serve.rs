//! A gateway between clients and tasks, all on the loopback device.

use rswarm_gateway::table::{Certificate, HttpChallenge, Service, Table, Task};
use rswarm_gateway::{
    ClientTimeouts, ConnectRequest, Connector, DaemonClient, Gateway, RESPONSE_OK, UNREACHABLE,
};
use rswarm_routes::{BasicAuth, Middleware, Route};
use rustls::RootCertStore;
use rustls::pki_types::ServerName;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

/// The timeout for each operation in these tests.
const SOON: Duration = Duration::from_secs(10);

/// A gateway with one port.
struct Listener {
    gateway: Arc<Gateway>,
    port: SocketAddr,
    closing: CancellationToken,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

async fn listener(table: &Table, is_tls: bool, timeouts: ClientTimeouts) -> Listener {
    start_listener(Gateway::new(Connector::Direct, timeouts), table, is_tls).await
}

async fn start_listener(gateway: Arc<Gateway>, table: &Table, is_tls: bool) -> Listener {
    gateway.apply(table);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("it has an address");
    let closing = CancellationToken::new();
    crate::serve_on_workers(&gateway, listener, is_tls, &closing);
    Listener { gateway, port, closing }
}

/// What a task does after reading the request headers.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    /// Echoes the request headers.
    Repeats,
    /// Closes the connection.
    Dies,
    /// Upgrades the connection and echoes all data.
    Echoes,
}

/// Starts tasks on the same port at different addresses. Returns the port and a request counter for each task.
async fn tasks(behaviors: &[Behavior]) -> (u16, Vec<Arc<AtomicUsize>>) {
    let mut port = 0;
    let mut seen = Vec::new();
    for (last, behavior) in (1..).zip(behaviors) {
        let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, last), port)).await.expect("a free port");
        port = listener.local_addr().expect("it has an address").port();
        let count = Arc::new(AtomicUsize::new(0));
        seen.push(count.clone());
        tokio::spawn(run(listener, *behavior, count));
    }
    (port, seen)
}

async fn run(listener: TcpListener, behavior: Behavior, seen: Arc<AtomicUsize>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let seen = seen.clone();
        tokio::spawn(async move {
            while let Some(header) = header(&mut stream).await {
                seen.fetch_add(1, Ordering::SeqCst);
                let response = match behavior {
                    Behavior::Dies => return,
                    Behavior::Repeats => format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{header}", header.len()),
                    Behavior::Echoes => {
                        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n".into()
                    }
                };
                if stream.write_all(response.as_bytes()).await.is_err() {
                    return;
                }
                if behavior == Behavior::Echoes {
                    let (mut read, mut write) = stream.split();
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                    return;
                }
            }
        });
    }
}

/// Reads the next header block from a connection.
async fn header(stream: &mut (impl AsyncRead + Unpin)) -> Option<String> {
    let mut header = Vec::new();
    while !header.ends_with(b"\r\n\r\n") {
        header.push(stream.read_u8().await.ok()?);
    }
    String::from_utf8(header).ok()
}

fn service(name: &str, routes: Vec<Route>, tasks: u8) -> Service {
    let task = |last| Task { network: 1, address: Ipv4Addr::new(127, 0, 0, last) };
    Service { name: name.into(), routes, tasks: (1..=tasks).map(task).collect(), ..Service::default() }
}

fn route(rule: &str, port: u16) -> Route {
    Route::new(rule.parse().expect("a rule"), port)
}

/// Sends a request and returns everything received until the connection closes.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    let mut response = Vec::new();
    let round_trip = async {
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_end(&mut response).await
    };
    timeout(SOON, round_trip).await.expect("in time").expect("an answer");
    String::from_utf8(response).expect("a text")
}

async fn send_request(listener: &Listener, line: &str, host: &str) -> String {
    let stream = TcpStream::connect(listener.port).await.expect("the gateway listens");
    exchange(
        stream,
        &format!("{line} HTTP/1.1\r\nhost: {host}\r\nx-forwarded-for: 1.2.3.4\r\nconnection: close\r\n\r\n"),
    )
    .await
}

#[tokio::test]
async fn a_request_reaches_the_service_of_its_route() {
    let (port, _) = tasks(&[Behavior::Repeats]).await;
    let mut shut = route("shut.test", port);
    shut.middlewares.push(Middleware::Blocked("auth@file".into()));
    let mut guarded = route("guarded.test", port);
    let users = [("ann".to_owned(), "{SHA}x".to_owned())].into();
    guarded.middlewares.push(Middleware::BasicAuth(BasicAuth { users, ..BasicAuth::default() }));
    let routes = vec![route("a.test/api", port), shut, guarded];
    let services = vec![service("web", routes, 1), service("idle", vec![route("idle.test", port)], 0)];
    let listener = listener(&Table { services, ..Table::default() }, false, ClientTimeouts::default()).await;
    let response = send_request(&listener, "GET /api/%78?y=1", "A.test").await;
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    for line in ["GET /api/x?y=1 HTTP/1.1\r\n", "host: A.test\r\n", "x-forwarded-for: 127.0.0.1\r\n"] {
        assert!(response.contains(line), "{line} in {response}");
    }
    assert!(!response.contains("1.2.3.4"), "{response}");
    for (line, host, status) in [
        ("GET /apix", "a.test", 404),
        ("GET /", "b.test", 404),
        ("GET /api/%00", "a.test", 400),
        ("GET /", "shut.test", 503),
        ("GET /", "guarded.test", 401),
        ("GET /", "idle.test", 503),
    ] {
        let response = send_request(&listener, line, host).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{line} {host}: {response}");
    }
}

#[tokio::test]
async fn acme_challenges_are_served_regardless_of_the_route() {
    let (port, _) = tasks(&[Behavior::Repeats]).await;
    let mut moved = route("a.test", port);
    moved.middlewares.push(Middleware::Blocked("auth@file".into()));
    let response = HttpChallenge { host: "a.test".into(), token: "x-7_Y".into(), text: "x-7_Y.thumb".into() };
    let services = vec![service("web", vec![moved, route("b.test", port)], 1)];
    let table = Table { services, challenge_responses: vec![response], ..Table::default() };
    let listener = listener(&table, false, ClientTimeouts::default()).await;
    let output = send_request(&listener, "GET /.well-known/acme-challenge/x-7_Y", "a.test").await;
    assert!(output.starts_with("HTTP/1.1 200 ") && output.ends_with("\r\n\r\nx-7_Y.thumb\n"), "{output}");
    let output = send_request(&listener, "GET /.well-known/acme-challenge/x-7_Y", "b.test").await;
    assert!(output.contains("GET /.well-known/"), "the service answers for its own certificates: {output}");
    let output = send_request(&listener, "GET /.well-known/acme-challenge/other", "a.test").await;
    assert!(output.starts_with("HTTP/1.1 503 "), "{output}");
}

#[tokio::test]
async fn only_idempotent_requests_are_retried() {
    let (port, seen) = tasks(&[Behavior::Dies, Behavior::Repeats]).await;
    let table = Table { services: vec![service("web", vec![route("a.test", port)], 2)], ..Table::default() };
    let listener = listener(&table, false, ClientTimeouts::default()).await;
    let died = || seen[0].load(Ordering::SeqCst);
    while died() == 0 {
        assert!(send_request(&listener, "GET /", "a.test").await.starts_with("HTTP/1.1 200 "));
    }
    // Each request that the first task has seen fails, and the second one sees only the others.
    let mut failed = 0;
    let before = (died(), seen[1].load(Ordering::SeqCst));
    for _ in 0..20 {
        let response = send_request(&listener, "POST /", "a.test").await;
        failed += usize::from(response.starts_with("HTTP/1.1 502 "));
    }
    assert_eq!((died() - before.0, seen[1].load(Ordering::SeqCst) - before.1), (failed, 20 - failed));
}

#[tokio::test]
async fn a_request_for_an_unreachable_task_is_retried_with_the_next_table() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("tasks.sock");
    let daemon = UnixListener::bind(&socket).expect("a socket");
    let mut table =
        Table { services: vec![service("web", vec![route("a.test", 80)], 1)], ..Table::default() };
    let gateway = Gateway::new(Connector::Daemon(DaemonClient::new(socket)), ClientTimeouts::default());
    let listener = start_listener(gateway, &table, false).await;
    let next = Task { network: 1, address: Ipv4Addr::new(127, 0, 0, 2) };
    let serve = async {
        for call in 1.. {
            let mut stream = BufReader::new(daemon.accept().await.expect("a call").0);
            let mut line = String::new();
            stream.read_line(&mut line).await.expect("a line");
            if serde_json::from_str::<ConnectRequest>(&line).expect("a call").task == next {
                stream.write_u8(RESPONSE_OK).await.expect("it listens");
                header(&mut stream).await.expect("a request");
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("it listens");
                return;
            }
            // More attempts than a request gets when tasks refuse the connection.
            if call == 5 {
                table.services[0].tasks = vec![next];
                listener.gateway.apply(&table);
            }
            stream.write_u8(UNREACHABLE).await.expect("it listens");
        }
    };
    let (response, served) = tokio::join!(send_request(&listener, "POST /", "a.test"), timeout(SOON, serve));
    assert!(response.starts_with("HTTP/1.1 204 ") && served.is_ok(), "{response}");
}

#[tokio::test]
async fn a_client_stays_with_its_task_by_a_cookie() {
    let (port, seen) = tasks(&[Behavior::Repeats, Behavior::Repeats]).await;
    let mut sticky = route("a.test", port);
    sticky.cookie = Some("home".into());
    let table =
        |tasks| Table { services: vec![service("web", vec![sticky.clone()], tasks)], ..Table::default() };
    let listener = listener(&table(2), false, ClientTimeouts::default()).await;
    let query = async |cookie: &str| {
        let stream = TcpStream::connect(listener.port).await.expect("the gateway listens");
        let request =
            format!("GET / HTTP/1.1\r\nhost: a.test\r\ncookie: x=1; {cookie}\r\nconnection: close\r\n\r\n");
        let response = exchange(stream, &request).await;
        let given = response.lines().find_map(|line| line.strip_prefix("set-cookie: "));
        given.map(|cookie| cookie.split(';').next().unwrap_or_default().to_owned())
    };
    let count = |task: usize| seen[task].load(Ordering::SeqCst);
    let mut home = query("y=2").await.expect("a cookie");
    while count(1) == 0 {
        home = query("y=2").await.expect("a cookie");
    }
    let before = (count(0), count(1));
    for _ in 0..10 {
        assert_eq!(query(&home).await, None, "it has its cookie");
    }
    assert_eq!((count(0), count(1)), (before.0, before.1 + 10));
    listener.gateway.apply(&table(1));
    assert!(query(&home).await.is_some_and(|other| other != home), "its task is gone");
}

#[tokio::test]
async fn a_tunnel_outlives_other_routes_and_its_own() {
    let (port, _) = tasks(&[Behavior::Echoes]).await;
    let table = Table { services: vec![service("web", vec![route("a.test", port)], 1)], ..Table::default() };
    let listener = listener(&table, false, ClientTimeouts::default()).await;
    let mut stream = TcpStream::connect(listener.port).await.expect("the gateway listens");
    let request = "GET / HTTP/1.1\r\nhost: a.test\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(request.as_bytes()).await.expect("it is sent");
    let response = timeout(SOON, header(&mut stream)).await.expect("in time").expect("an answer");
    assert!(response.starts_with("HTTP/1.1 101 ") && response.contains("upgrade: websocket"), "{response}");
    let mut echo = async || {
        stream.write_all(b"still there").await.expect("it is sent");
        let mut echo = [0; 11];
        timeout(SOON, stream.read_exact(&mut echo)).await.expect("in time").expect("an echo");
        assert_eq!(&echo, b"still there");
    };
    for number in 0..100 {
        let other = service("other", vec![route(&format!("{number}.test"), port)], 1);
        listener
            .gateway
            .apply(&Table { services: vec![table.services[0].clone(), other], ..Table::default() });
    }
    echo().await;
    listener.gateway.apply(&Table::default());
    listener.closing.cancel();
    echo().await;
}

#[tokio::test]
async fn a_client_that_stalls_in_its_headers_is_disconnected() {
    let timeouts = ClientTimeouts { header_timeout: Duration::from_millis(50), ..ClientTimeouts::default() };
    let listener = listener(&Table::default(), false, timeouts).await;
    let stream = TcpStream::connect(listener.port).await.expect("the gateway listens");
    assert_eq!(exchange(stream, "GET / HTTP/1.1\r\nhost: a").await, "");
}

#[tokio::test]
async fn a_closing_gateway_serves_newly_accepted_clients() {
    let listener = listener(&Table::default(), false, ClientTimeouts::default()).await;
    let mut stream = TcpStream::connect(listener.port).await.expect("the gateway listens");
    // A response on a later connection proves that the gateway has accepted this one.
    assert!(send_request(&listener, "GET /", "a.test").await.starts_with("HTTP/1.1 404 "));
    listener.closing.cancel();
    let early = timeout(Duration::from_millis(100), stream.read_u8()).await;
    assert!(early.is_err(), "the connection has ended: {early:?}");
    let response = exchange(stream, "GET / HTTP/1.1\r\nhost: a.test\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 404 "), "{response}");
}

#[tokio::test]
async fn each_host_has_its_certificate() {
    let (port, _) = tasks(&[Behavior::Repeats]).await;
    let generated = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let pem = format!("{}{}", generated.cert.pem(), generated.signing_key.serialize_pem());
    let certificates = vec![Certificate { name: "a".into(), pem }];
    let services = vec![service("web", vec![route("a.test", port), route("b.test", port)], 1)];
    let table = Table { services, certificates, ..Table::default() };
    let listener = listener(&table, true, ClientTimeouts::default()).await;
    let mut roots = RootCertStore::empty();
    roots.add(generated.cert.der().clone()).expect("a certificate");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("TLS").with_root_certificates(roots).with_no_client_auth();
    let connector = TlsConnector::from(Arc::new(config));
    let connect = async |host: &'static str| {
        let stream = TcpStream::connect(listener.port).await.expect("the gateway listens");
        connector.connect(ServerName::try_from(host).expect("a name"), stream).await
    };
    assert!(connect("b.test").await.is_err(), "it has no certificate");
    let stream = connect("a.test").await.expect("a certificate");
    let response = exchange(stream, "GET / HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n").await;
    assert!(response.contains("x-forwarded-proto: https\r\n"), "{response}");
}
