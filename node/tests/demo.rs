//! The demo program, which the built-in image runs.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::json;

/// The running demo program, which is killed when this value is dropped.
struct Demo {
    child: Child,
    out: io::BufReader<ChildStdout>,
}

impl Demo {
    fn start(args: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
        command.args(["demo", "--port", "0", "--echo-port", "0"]).args(args);
        command.env("RSWARM_SERVICE", "web").env("RSWARM_SLOT", "3").env("VERSION", "7");
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let out = io::BufReader::new(child.stdout.take().unwrap());
        Self { child, out }
    }

    /// The next line of output that contains `part`.
    fn line(&mut self, part: &str) -> String {
        loop {
            let mut line = String::new();
            assert!(self.out.read_line(&mut line).unwrap() > 0, "the demo exited without printing `{part}`");
            if line.contains(part) {
                return line.trim().to_owned();
            }
        }
    }

    fn http_port(&mut self) -> u16 {
        self.line("HTTP on port").rsplit(' ').next().unwrap().parse().unwrap()
    }

    fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.child), signal).unwrap();
    }

    fn code(&mut self) -> Option<i32> {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            match self.child.try_wait().unwrap() {
                Some(status) => return status.code(),
                None if Instant::now() > deadline => panic!("the demo did not exit"),
                None => std::thread::sleep(Duration::from_millis(5)),
            }
        }
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The status and the body of a response.
fn get(port: u16, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let status = response.split(' ').nth(1).unwrap().parse().unwrap();
    (status, response.split_once("\r\n\r\n").unwrap().1.to_owned())
}

#[test]
fn the_demo_prints_its_identity() {
    let mut demo = Demo::start(&[]);
    let port = demo.http_port();
    let (status, body) = get(port, "/");
    assert_eq!(status, 200);
    for line in ["service: web", "slot: 3", "version: 7", "client: 127.0.0.1", "address: 127.0.0.1"] {
        assert!(body.lines().any(|actual| actual == line), "{line} in {body}");
    }
    let fields: serde_json::Value = serde_json::from_str(&get(port, "/?json").1).unwrap();
    assert_eq!((&fields["service"], &fields["node"]), (&json!("web"), &json!(null)));
    assert!(get(port, "/env").1.contains("RSWARM_SLOT=3\n"));
    assert_eq!(get(port, "/nowhere").0, 404);
    for path in ["/fail?code=300", "/burn?mem=x", "/slow?ms=x", "/cpu?seconds=-1"] {
        assert_eq!(get(port, path).0, 400, "{path}");
    }
}

#[test]
fn the_demo_misbehaves_on_request() {
    let mut demo = Demo::start(&[]);
    let port = demo.http_port();
    assert_eq!(get(port, "/healthz").0, 200);
    get(port, "/unhealthy");
    assert_eq!(get(port, "/healthz").0, 503);
    get(port, "/healthy");
    assert_eq!(get(port, "/healthz").0, 200);
    assert_eq!(get(port, "/burn?mem=1m").1, "holding 1048576 bytes\n");
    assert_eq!(get(port, "/slow?ms=1").0, 200);
    assert_eq!(get(port, "/cpu?seconds=0").0, 200);
    assert_eq!(get(port, "/fail?code=42").0, 200);
    assert_eq!(demo.code(), Some(42));

    let mut demo = Demo::start(&[]);
    let port = demo.http_port();
    assert_eq!(get(port, "/hang").0, 200);
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    assert!(stream.read(&mut [0; 1]).is_err(), "no response");
}

#[test]
fn the_demo_echoes_both_protocols() {
    let mut demo = Demo::start(&[]);
    let line = demo.line("echo on");
    let ports: Vec<u16> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
    let mut stream = TcpStream::connect(("127.0.0.1", ports[0])).unwrap();
    stream.write_all(b"hello").unwrap();
    let mut buffer = [0; 5];
    stream.read_exact(&mut buffer).unwrap();
    assert_eq!(&buffer, b"hello");
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    socket.send_to(b"world", ("127.0.0.1", ports[1])).unwrap();
    assert_eq!(socket.recv(&mut buffer).unwrap(), 5);
    assert_eq!(&buffer, b"world");
}

#[test]
fn the_demo_exits_according_to_its_flags() {
    for (args, code) in [
        (&["--fail-at-start"][..], 1),
        (&["--fail-at-start", "--exit-code", "9"], 9),
        (&["--fail-after", "10ms", "--exit-code", "7"], 7),
        (&["--start-delay", "1h", "--fail-after", "10ms"], 1),
    ] {
        assert_eq!(Demo::start(args).code(), Some(code), "{args:?}");
    }
    let mut demo = Demo::start(&["--print-every", "1ms"]);
    demo.line("line 3 after");
}

#[test]
fn the_demo_finishes_open_requests_on_sigterm() {
    let mut demo = Demo::start(&[]);
    let port = demo.http_port();
    demo.line("echo on");
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(b"GET /slow?ms=500 HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    // This request comes on a later connection, so its response means that the slow request has been read.
    get(port, "/healthz");
    demo.signal(rustix::process::Signal::TERM);
    demo.line("stopping");
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.contains("after 500 ms"), "{response}");
    assert_eq!(demo.code(), Some(0));

    let mut demo = Demo::start(&["--ignore-sigterm"]);
    let port = demo.http_port();
    demo.line("echo on");
    demo.signal(rustix::process::Signal::TERM);
    demo.line("ignored");
    assert_eq!(get(port, "/healthz").0, 200);
}
