//! Long-lived connections: each repeatedly requests the task's name, which must never change. This detects faults
//! that new connections miss: a connection that was dropped or redirected to another task.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rswarm_netoverlay::device::netns::Netns;

use super::load::lock;
use super::requests::SourceNetwork;

/// The number of connections held at once.
const CONNECTION_COUNT: usize = 6;
/// The delay between a response and the next request.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The response timeout. It is long because a temporary link failure must not close a connection.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks for a stop request.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_MAX: usize = 64 << 10;

/// A connection that closed unexpectedly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disconnect {
    /// When it closed, relative to the start of the drill.
    pub at: Duration,
    /// The task at its other end.
    pub task: String,
    /// The reason.
    pub reason: String,
}

#[derive(Debug, Default)]
struct SharedState {
    stop: AtomicBool,
    /// When each connection last received a response.
    last_response: Mutex<[Duration; CONNECTION_COUNT]>,
    disconnects: Mutex<Vec<Disconnect>>,
}

/// Connections to the tasks behind an address, until this is dropped.
#[derive(Debug)]
pub struct LongLivedConnections {
    shared: Arc<SharedState>,
    threads: Vec<JoinHandle<()>>,
}

impl LongLivedConnections {
    /// Opens the connections from whichever network namespace `source_network` currently holds.
    pub fn start(drill_start: Instant, source_network: &SourceNetwork, target: SocketAddr) -> Self {
        let shared = Arc::new(SharedState::default());
        let threads = (0..CONNECTION_COUNT).map(|number| {
            let shared = shared.clone();
            let source_network = source_network.clone();
            thread::spawn(move || {
                while !shared.stop.load(Ordering::Relaxed) {
                    let netns = lock(&source_network).clone();
                    let mut task = None;
                    let mut on_response = || lock(&shared.last_response)[number] = drill_start.elapsed();
                    let result = netns.as_ref().map(|netns| {
                        shared.keep_open(netns, &source_network, target, &mut task, &mut on_response)
                    });
                    if let (Some(Err(error)), Some(task)) = (result, task) {
                        let cut =
                            Disconnect { at: drill_start.elapsed(), task, reason: format!("{error:#}") };
                        lock(&shared.disconnects).push(cut);
                    }
                    thread::sleep(REQUEST_INTERVAL);
                }
            })
        });
        let threads = threads.collect();
        Self { shared, threads }
    }

    /// Whether every connection received a response after `since`, possibly after reconnecting.
    pub fn all_responded(&self, since: Duration) -> bool {
        lock(&self.shared.last_response).iter().all(|last_response| *last_response >= since)
    }

    /// The connections that were cut after `since`.
    pub fn disconnects(&self, since: Duration) -> Vec<Disconnect> {
        lock(&self.shared.disconnects).iter().filter(|cut| cut.at >= since).cloned().collect()
    }

    pub fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A thread that panicked has no result.
            let _ = thread.join();
        }
    }
}

impl Drop for LongLivedConnections {
    fn drop(&mut self) {
        self.stop();
    }
}

impl SharedState {
    /// Keeps a connection open until it is stopped or the source network changes. Sets `task` to the name of the
    /// responding task, and calls `on_response` on each response.
    fn keep_open(
        &self,
        netns: &Netns,
        source_network: &SourceNetwork,
        target: SocketAddr,
        task: &mut Option<String>,
        on_response: &mut dyn FnMut(),
    ) -> Result<()> {
        let mut stream = netns.run(|| TcpStream::connect_timeout(&target, TIMEOUT))??;
        stream.set_read_timeout(Some(POLL_INTERVAL))?;
        stream.set_nodelay(true)?;
        let should_continue = || {
            let now = lock(source_network).clone();
            !self.stop.load(Ordering::Relaxed) && now.is_some_and(|now| now.is_same(netns))
        };
        while should_continue() {
            stream.write_all(b"GET / HTTP/1.1\r\nHost: drill\r\n\r\n").context("cannot send the request")?;
            let Some(response) = read_response(&mut stream, should_continue)? else { return Ok(()) };
            let name = response.lines().find_map(|line| line.strip_prefix("task: "));
            let name = name.context("the response does not name its task")?;
            let expected = task.get_or_insert_with(|| name.to_owned());
            ensure!(expected == name, "{name} responded instead");
            on_response();
            thread::sleep(REQUEST_INTERVAL);
        }
        Ok(())
    }
}

/// Reads one response, using its `Content-Length`; `None` if canceled.
fn read_response(stream: &mut impl Read, should_continue: impl Fn() -> bool) -> Result<Option<String>> {
    let started_at = Instant::now();
    let mut bytes = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        if let Some(text) = complete_body(&bytes)? {
            return Ok(Some(text));
        }
        match stream.read(&mut chunk) {
            Ok(0) => bail!("connection closed by peer"),
            Ok(length) => bytes.extend(&chunk[..length]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                if !should_continue() {
                    return Ok(None);
                }
                ensure!(started_at.elapsed() < TIMEOUT, "no response within {} s", TIMEOUT.as_secs());
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error).context("cannot read the response"),
        }
    }
}

/// The body, once it has arrived completely.
fn complete_body(bytes: &[u8]) -> Result<Option<String>> {
    ensure!(bytes.len() <= RESPONSE_MAX, "the response is too large");
    let text = String::from_utf8_lossy(bytes);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return Ok(None) };
    ensure!(
        head.starts_with("HTTP/1.1 200"),
        "unexpected response: {}",
        head.lines().next().unwrap_or("nothing")
    );
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let length = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    let length: usize = length.context("the response has no Content-Length")?.1.trim().parse()?;
    Ok((body.len() >= length).then(|| body.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    fn response_from(name: &str) -> String {
        let body = format!("hostname: x\ntask: {name}\n");
        format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    }

    /// Responds as each of these tasks, in two chunks each, closes the connection, and returns the disconnect.
    fn cut_after(task_names: &[&str]) -> Disconnect {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let source_network: SourceNetwork = Arc::new(Mutex::new(Some(Netns::current().unwrap())));
        let mut connections =
            LongLivedConnections::start(Instant::now(), &source_network, listener.local_addr().unwrap());
        let (mut stream, _) = listener.accept().unwrap();
        for name in task_names {
            assert!(stream.read(&mut [0; 512]).unwrap() > 0);
            let text = response_from(name);
            let (one, other) = text.split_at(text.len() / 2);
            stream.write_all(one.as_bytes()).unwrap();
            stream.write_all(other.as_bytes()).unwrap();
        }
        drop(stream);
        while connections.disconnects(Duration::ZERO).is_empty() {
            thread::sleep(Duration::from_millis(5));
        }
        drop(listener);
        connections.stop();
        connections.disconnects(Duration::ZERO).remove(0)
    }

    #[test]
    fn a_closed_connection_and_a_response_from_another_task_are_detected() {
        if !nix::unistd::geteuid().is_root() {
            rswarm_testing::skip!("entering a network namespace requires root");
            return;
        }
        let cut = cut_after(&["t1", "t1"]);
        assert_eq!(cut.task, "t1");
        let cut = cut_after(&["t1", "t2"]);
        assert!(cut.task == "t1" && cut.reason.contains("t2 responded instead"), "{cut:?}");
    }

    #[test]
    fn a_response_is_complete_once_its_content_length_has_arrived() {
        let text = response_from("t1");
        assert_eq!(complete_body(&text.as_bytes()[..text.len() - 1]).unwrap(), None);
        assert!(complete_body(text.as_bytes()).unwrap().unwrap().ends_with("task: t1\n"));
        assert!(
            complete_body(b"HTTP/1.1 500 No\r\n\r\n").is_err()
                && complete_body(b"HTTP/1.1 200 OK\r\n\r\n").is_err()
        );
        assert!(complete_body(&vec![b'x'; RESPONSE_MAX + 1]).is_err());
    }
}
