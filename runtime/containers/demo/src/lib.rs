//! `rswarm demo`: the program in the built-in image, a small service that misbehaves on request.
//!
//! Demos, tests and drills need a program that identifies itself and fails on demand.

pub mod metrics;
pub mod stamp;

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The maximum number of open connections per listener; further ones wait in the accept queue.
const CONNECTIONS_MAX: usize = 4096;
/// How long in-flight requests may take to finish after the stop signal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);
/// How long to wait for the first request on a connection that was accepted before the stop signal.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the process waits for its response to be sent before it exits.
const EXIT_DELAY: Duration = Duration::from_millis(50);
const SIZE_BYTES_MAX: u64 = 64 << 30;
const THREADS_MAX: u64 = 100_000;

/// Run a small test service that identifies itself and fails on demand
///
/// GET /: identify the task (JSON with ?json or Accept: application/json). /healthz: 200, or 503 after /unhealthy.
/// /env: the environment. /fail?code=N: exit. /hang: stop responding. /burn?mem=64m: allocate memory.
/// /cpu?seconds=N: keep a CPU busy. /threads?count=N: start threads. /shout?mem=64m: flood the log; /shouted: whether
/// that has finished. /unhealthy, /healthy: change the /healthz status. /slow?ms=N: delay the response.
/// With --rows, /append?row=N: store a number on disk; /rows: list them.
#[derive(Clone, Debug, clap::Args)]
pub struct Demo {
    /// TCP port for HTTP; 0 for any free one
    #[arg(long, default_value_t = 80)]
    port: u16,
    /// TCP and UDP echo port; 0 for any free one
    #[arg(long, default_value_t = 7)]
    echo_port: u16,
    /// Disable the echo server
    #[arg(long)]
    no_echo: bool,
    /// Exit after this time (500ms, 10s, 2m, 1h)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    fail_after: Option<Duration>,
    /// The exit code of --fail-after and --fail-at-start
    #[arg(long, default_value_t = 1)]
    exit_code: u8,
    /// Exit immediately, before listening
    #[arg(long)]
    fail_at_start: bool,
    /// Ignore SIGTERM and keep running until killed
    #[arg(long)]
    ignore_sigterm: bool,
    /// Return 503 from /healthz from the start
    #[arg(long)]
    unhealthy: bool,
    /// The HTTP status of GET /, to simulate a bad release
    #[arg(long, value_name = "CODE", default_value = "200")]
    status: StatusCode,
    /// Wait before listening, to simulate a slow start
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    start_delay: Option<Duration>,
    /// Print a line at this interval
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    print_every: Option<Duration>,
    /// The file in which /append stores rows
    #[arg(long, value_name = "FILE")]
    rows: Option<PathBuf>,
}

impl Demo {
    /// Runs until a signal or a request stops the server. Prints its listen addresses, then events.
    pub fn run(self) -> ExitCode {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime.and_then(|runtime| runtime.block_on(serve(self))) {
            Ok(code) => code,
            Err(error) => {
                eprintln!("demo: {error}");
                ExitCode::FAILURE
            }
        }
    }
}

/// State that requests can change.
#[derive(Default)]
struct State {
    status: StatusCode,
    is_unhealthy: AtomicBool,
    is_hanging: AtomicBool,
    allocated_memory: Mutex<Vec<Vec<u8>>>,
    active_log_floods: AtomicUsize,
    rows_path: Option<PathBuf>,
}

async fn serve(options: Demo) -> io::Result<ExitCode> {
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let failure = ExitCode::from(options.exit_code);
    if options.fail_at_start {
        log_line(&format!("failing at startup with exit code {}, as requested", options.exit_code));
        return Ok(failure);
    }
    let mut fail_timer = std::pin::pin!(sleep_or_never(options.fail_after));
    let mut delay = std::pin::pin!(sleep_or_never(Some(options.start_delay.unwrap_or_default())));
    tokio::select! {
        () = &mut delay => {}
        () = &mut fail_timer => return Ok(fail_after(&options)),
        _ = term.recv(), if !options.ignore_sigterm => return Ok(ExitCode::SUCCESS),
        _ = interrupt.recv() => return Ok(ExitCode::SUCCESS),
    }

    let state =
        Arc::new(State { status: options.status, rows_path: options.rows.clone(), ..State::default() });
    state.is_unhealthy.store(options.unhealthy, Ordering::Relaxed);
    let stop = CancellationToken::new();
    let web = listen(options.port).await?;
    log_line(&format!("HTTP on port {}", web.local_addr()?.port()));
    let mut servers = JoinSet::new();
    servers.spawn(serve_http(web, state, stop.clone()));
    if !options.no_echo {
        let (tcp, udp) = listen_for_echo(options.echo_port).await?;
        log_line(&format!(
            "echo on TCP port {} and UDP port {}",
            tcp.local_addr()?.port(),
            udp.local_addr()?.port()
        ));
        servers.spawn(echo_tcp(tcp, stop.clone()));
        servers.spawn(echo_udp(udp, stop.clone()));
    }

    let started = Instant::now();
    let mut lines = 0_u64;
    let mut print = tokio::time::interval(options.print_every.unwrap_or(Duration::from_secs(3600)));
    print.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            () = &mut fail_timer => return Ok(fail_after(&options)),
            _ = print.tick(), if options.print_every.is_some() => {
                lines += 1;
                log_line(&format!("line {lines} after {} ms", started.elapsed().as_millis()));
            }
            _ = term.recv() => {
                if !options.ignore_sigterm {
                    break;
                }
                log_line("SIGTERM ignored, as requested");
            }
            _ = interrupt.recv() => break,
        }
    }
    log_line("stopping: finishing open requests");
    stop.cancel();
    let drained = async { while servers.join_next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        log_line("stopping with requests still in flight");
    }
    Ok(ExitCode::SUCCESS)
}

/// Appends `row` as a line to the file at `path`, and syncs the file to disk.
fn append(path: &Path, row: u64) -> io::Result<String> {
    let mut file = std::fs::File::options().create(true).append(true).open(path)?;
    file.write_all(format!("{row}\n").as_bytes())?;
    file.sync_all().map(|()| "stored\n".to_owned())
}

fn fail_after(options: &Demo) -> ExitCode {
    log_line(&format!(
        "failing after {:?} with exit code {}, as requested",
        options.fail_after.unwrap_or_default(),
        options.exit_code
    ));
    ExitCode::from(options.exit_code)
}

async fn sleep_or_never(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}

/// Prints a line immediately. Write errors, such as a closed stdout, are ignored.
fn log_line(text: &str) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}

/// Listens on all IPv4 and IPv6 addresses, or on IPv4 only if IPv6 is unavailable.
async fn listen(port: u16) -> io::Result<TcpListener> {
    let listener = match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        result => result,
    };
    listener
        .map_err(|error| io::Error::new(error.kind(), format!("cannot listen on TCP port {port}: {error}")))
}

/// Binds the same port for TCP and UDP. Port 0 selects a free port for each.
async fn listen_for_echo(port: u16) -> io::Result<(TcpListener, UdpSocket)> {
    let tcp = listen(port).await?;
    let udp = match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        result => result,
    };
    let udp = udp.map_err(|error| {
        io::Error::new(error.kind(), format!("cannot listen on UDP port {port}: {error}"))
    })?;
    Ok((tcp, udp))
}

/// Accepts connections until `stop` is canceled, and serves each in a task. Returns when the last one has closed.
async fn accept<F>(listener: TcpListener, stop: CancellationToken, serve: impl Fn(TcpStream, SocketAddr) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, client)) => {
                    let _ = stream.set_nodelay(true);
                    connections.spawn(serve(stream, client));
                }
                // Out of file descriptors, or the client has already disconnected. Back off before retrying.
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            },
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn serve_http(listener: TcpListener, state: Arc<State>, stop: CancellationToken) {
    let connection_stop = stop.clone();
    accept(listener, stop, move |stream, client| {
        let state = state.clone();
        let stop = connection_stop.clone();
        async move {
            let local_addr = stream.local_addr().ok();
            let first_request = Arc::new(Notify::new());
            let notifier = first_request.clone();
            let handle = service_fn(move |request| {
                notifier.notify_one();
                let state = state.clone();
                async move { handle(&request, &state, client, local_addr).await }
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(Duration::from_secs(60));
            let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), handle));
            tokio::select! {
                _ = connection.as_mut() => return,
                () = stop.cancelled() => {}
            }
            // Wait briefly for the first request, because a graceful shutdown immediately closes a connection that has
            // none. That request may already be in flight, since the client connected while the server was still
            // accepting.
            tokio::select! {
                _ = connection.as_mut() => return,
                _ = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, first_request.notified()) => connection.as_mut().graceful_shutdown(),
            }
            let _ = connection.await;
        }
    })
    .await;
}

async fn handle(
    request: &Request<Incoming>,
    state: &Arc<State>,
    client: SocketAddr,
    local_addr: Option<SocketAddr>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    if state.is_hanging.load(Ordering::Relaxed) {
        return std::future::pending().await;
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD | Method::POST) {
        return Ok(text_response(StatusCode::METHOD_NOT_ALLOWED, "only GET, HEAD and POST\n"));
    }
    let query = |key: &str| {
        let pairs = request.uri().query().unwrap_or_default().split('&');
        pairs
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
            .find(|(name, _)| *name == key)
            .map(|(_, value)| value)
    };
    let number = |key: &str, default: u64| query(key).map_or(Ok(default), |value| value.parse::<u64>());
    let bad = |key: &str| {
        text_response(StatusCode::BAD_REQUEST, &format!("`{key}` is not a valid number or is out of range\n"))
    };

    Ok(match request.uri().path() {
        "/" => {
            let accepts = request.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
            let wants_json =
                query("json").is_some() || accepts.is_some_and(|value| value.contains("application/json"));
            let mut response =
                identity_response(client.ip(), local_addr.map(|local_addr| local_addr.ip()), wants_json);
            *response.status_mut() = state.status;
            response
        }
        "/healthz" if state.is_unhealthy.load(Ordering::Relaxed) => {
            text_response(StatusCode::SERVICE_UNAVAILABLE, "unhealthy\n")
        }
        "/healthz" => text_response(StatusCode::OK, "ok\n"),
        "/unhealthy" => {
            state.is_unhealthy.store(true, Ordering::Relaxed);
            text_response(StatusCode::OK, "unhealthy from now on\n")
        }
        "/healthy" => {
            state.is_unhealthy.store(false, Ordering::Relaxed);
            text_response(StatusCode::OK, "healthy from now on\n")
        }
        "/env" => {
            let mut lines: Vec<String> = std::env::vars_os()
                .map(|(key, value)| format!("{}={}\n", key.to_string_lossy(), value.to_string_lossy()))
                .collect();
            lines.sort();
            text_response(StatusCode::OK, &lines.concat())
        }
        "/fail" => match number("code", 1).ok().and_then(|code| u8::try_from(code).ok()) {
            Some(code) => {
                log_line(&format!("failing with exit code {code}, as requested by {client}"));
                tokio::spawn(async move {
                    tokio::time::sleep(EXIT_DELAY).await;
                    std::process::exit(i32::from(code));
                });
                text_response(StatusCode::OK, &format!("exiting with code {code}\n"))
            }
            None => bad("code"),
        },
        "/hang" => {
            state.is_hanging.store(true, Ordering::Relaxed);
            log_line("no longer responding, as requested");
            text_response(StatusCode::OK, "not responding from now on\n")
        }
        "/burn" => match parse_size(query("mem").unwrap_or("64m")) {
            Some(bytes) => allocate_memory(state, bytes),
            None => bad("mem"),
        },
        "/cpu" => match number("seconds", 1) {
            Ok(seconds) => {
                let until = Duration::from_secs(seconds.min(24 * 3600));
                // The work runs on its own thread, so that requests are still served.
                std::thread::spawn(move || {
                    let start = Instant::now();
                    while start.elapsed() < until {
                        std::hint::spin_loop();
                    }
                });
                text_response(StatusCode::OK, &format!("busy for {} s\n", until.as_secs()))
            }
            Err(_) => bad("seconds"),
        },
        "/threads" => match number("count", 100) {
            Ok(count) => start_threads(count),
            Err(_) => bad("count"),
        },
        "/shout" => match parse_size(query("mem").unwrap_or("64m")) {
            Some(bytes) => flood_stdout(state, bytes),
            None => bad("mem"),
        },
        "/shouted" if state.active_log_floods.load(Ordering::Relaxed) > 0 => {
            text_response(StatusCode::OK, "not yet\n")
        }
        "/shouted" => text_response(StatusCode::OK, "done\n"),
        path @ ("/append" | "/rows") => match (&state.rows_path, number("row", 0)) {
            (None, _) => text_response(StatusCode::NOT_FOUND, "the demo was started without --rows\n"),
            (_, Err(_)) => bad("row"),
            (Some(file), Ok(row)) => {
                let result = if path == "/rows" { std::fs::read_to_string(file) } else { append(file, row) };
                match result {
                    Ok(body) => text_response(StatusCode::OK, &body),
                    Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
                }
            }
        },
        "/slow" => match number("ms", 1000) {
            Ok(ms) => {
                tokio::time::sleep(Duration::from_millis(ms.min(3_600_000))).await;
                text_response(StatusCode::OK, &format!("after {ms} ms\n"))
            }
            Err(_) => bad("ms"),
        },
        _ => text_response(
            StatusCode::NOT_FOUND,
            "try / /healthz /env /fail /hang /burn /cpu /threads /shout /slow /unhealthy /healthy\n",
        ),
    })
}

/// Allocates memory and keeps it; all pages are written to, so that they are really in use.
fn allocate_memory(state: &State, bytes: u64) -> Response<Full<Bytes>> {
    let mut block = Vec::new();
    let requested_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    if block.try_reserve_exact(requested_bytes).is_err() {
        return text_response(StatusCode::INSUFFICIENT_STORAGE, "cannot allocate that much memory\n");
    }
    block.resize(requested_bytes, 1_u8);
    let mut ballast = state.allocated_memory.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    ballast.push(block);
    let allocated_bytes: usize = ballast.iter().map(Vec::len).sum();
    text_response(StatusCode::OK, &format!("holding {allocated_bytes} bytes\n"))
}

/// Starts threads that never exit, up to `count` or the system's limit.
fn start_threads(count: u64) -> Response<Full<Bytes>> {
    let idle_forever = || {
        loop {
            std::thread::park();
        }
    };
    let start = |_: &u64| std::thread::Builder::new().stack_size(16 << 10).spawn(idle_forever).is_ok();
    let started = (0..count.min(THREADS_MAX)).take_while(start).count();
    text_response(StatusCode::OK, &format!("threads: {started}\n"))
}

/// Prints `bytes` bytes as fast as the reader consumes them.
fn flood_stdout(state: &Arc<State>, bytes: u64) -> Response<Full<Bytes>> {
    const FILLER_LINE: [u8; 128] = {
        let mut line = [b'!'; 128];
        line[127] = b'\n';
        line
    };
    let state = state.clone();
    state.active_log_floods.fetch_add(1, Ordering::Relaxed);
    std::thread::spawn(move || {
        let chunk = FILLER_LINE.repeat(512);
        for _ in 0..bytes.div_ceil(chunk.len() as u64) {
            if io::stdout().lock().write_all(&chunk).is_err() {
                break;
            }
        }
        state.active_log_floods.fetch_sub(1, Ordering::Relaxed);
    });
    text_response(StatusCode::OK, "shouting\n")
}

/// Responds with this task's identity. Values that the orchestrator has not provided are omitted.
fn identity_response(client: IpAddr, local_ip: Option<IpAddr>, as_json: bool) -> Response<Full<Bytes>> {
    let env = |key: &str| std::env::var(key).ok().filter(|value| !value.is_empty());
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let address = env("RSWARM_ADDRESS").or_else(|| local_ip.map(|ip| ip.to_canonical().to_string()));
    let fields = [
        ("hostname", Some(hostname)),
        ("service", env("RSWARM_SERVICE")),
        ("slot", env("RSWARM_SLOT")),
        ("node", env("RSWARM_NODE")),
        ("task", env("RSWARM_TASK")),
        ("address", address),
        ("version", env("VERSION")),
        ("client", Some(client.to_canonical().to_string())),
    ];
    if as_json {
        let fields: serde_json::Map<_, _> =
            fields.into_iter().map(|(key, value)| (key.to_owned(), json!(value))).collect();
        let mut body = serde_json::Value::Object(fields).to_string();
        body.push('\n');
        return build_response(StatusCode::OK, "application/json", body);
    }
    let lines = fields.into_iter().filter_map(|(key, value)| Some(format!("{key}: {}\n", value?)));
    text_response(StatusCode::OK, &lines.collect::<String>())
}

fn text_response(status: StatusCode, body: &str) -> Response<Full<Bytes>> {
    build_response(status, "text/plain; charset=utf-8", body.to_owned())
}

fn build_response(status: StatusCode, kind: &'static str, body: String) -> Response<Full<Bytes>> {
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        .header(header::CACHE_CONTROL, "no-store");
    response.body(Full::from(body)).expect("all parts of the header are constants")
}

async fn echo_tcp(listener: TcpListener, stop: CancellationToken) {
    let connection_stop = stop.clone();
    accept(listener, stop, move |mut stream, _| {
        let stop = connection_stop.clone();
        async move {
            let mut buffer = [0; 8192];
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    read = stream.read(&mut buffer) => match read {
                        Ok(n @ 1..) if stream.write_all(&buffer[..n]).await.is_ok() => {}
                        _ => return,
                    },
                }
            }
        }
    })
    .await;
}

async fn echo_udp(socket: UdpSocket, stop: CancellationToken) {
    let mut buffer = vec![0; 1 << 16];
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            received = socket.recv_from(&mut buffer) => {
                // Ignore receive errors: they concern an earlier datagram, and there is no client to report them to.
                if let Ok((n, client)) = received {
                    let _ = socket.send_to(&buffer[..n], client).await;
                }
            }
        }
    }
}

/// Parses `500ms`, `10s`, `2m`, `1h`, or a number of seconds.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit = match unit {
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err("use a number and ms, s, m or h, for example 10s".into()),
    };
    let millis = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    millis.map(Duration::from_millis).ok_or_else(|| "use a number and ms, s, m or h, for example 10s".into())
}

/// Parses a size in bytes, with an optional `k`, `m` or `g` suffix (powers of 1024).
fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = match text.char_indices().last()? {
        (at, 'k' | 'K') => (&text[..at], 1 << 10),
        (at, 'm' | 'M') => (&text[..at], 1 << 20),
        (at, 'g' | 'G') => (&text[..at], 1 << 30),
        _ => (text, 1),
    };
    number.parse::<u64>().ok()?.checked_mul(unit).filter(|bytes| *bytes <= SIZE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_made_before_the_signal_is_answered_after_it() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let serving = tokio::spawn(serve_http(listener, Arc::default(), stop.clone()));
        let get = b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n";
        let mut known = TcpStream::connect(address).await.unwrap();
        known.write_all(get).await.unwrap();
        let mut byte = [0];
        known.read_exact(&mut byte).await.unwrap();
        // This connection is accepted before the next one, which gets a response.
        let mut silent = TcpStream::connect(address).await.unwrap();
        let mut known_too = TcpStream::connect(address).await.unwrap();
        known_too.write_all(get).await.unwrap();
        known_too.read_exact(&mut byte).await.unwrap();
        stop.cancel();
        let mut rest = Vec::new();
        known.read_to_end(&mut rest).await.unwrap();
        silent.write_all(get).await.unwrap();
        let mut handle = String::new();
        silent.read_to_string(&mut handle).await.unwrap();
        assert!(handle.starts_with("HTTP/1.1 200"), "{handle}");
        drop(known_too);
        serving.await.unwrap();
    }

    #[test]
    fn durations_and_sizes() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("10"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        for nonsense in ["", "s", "-1s", "1d", "99999999999999999999s", "1.5s"] {
            assert!(parse_duration(nonsense).is_err(), "{nonsense}");
        }
        assert_eq!(
            (parse_size("64m"), parse_size("1"), parse_size("2G")),
            (Some(64 << 20), Some(1), Some(2 << 30))
        );
        for nonsense in ["", "m", "-1", "1t", "99999999g"] {
            assert_eq!(parse_size(nonsense), None, "{nonsense}");
        }
    }
}
