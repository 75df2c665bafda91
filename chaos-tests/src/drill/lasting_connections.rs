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

use super::load::held;
use super::requests::SourceNetwork;

/// The number of connections held at once.
const COUNT: usize = 6;
/// The delay between a response and the next request.
const PAUSE: Duration = Duration::from_millis(100);
/// The response timeout. It is long because a temporary link failure must not close a connection.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks for a stop request.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_MAX: usize = 64 << 10;

/// A connection that closed unexpectedly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// When it closed, relative to the start of the drill.
    pub at: Duration,
    /// The task at its other end.
    pub task: String,
    /// The reason.
    pub why: String,
}

#[derive(Debug, Default)]
struct Connection {
    stop: AtomicBool,
    /// When each connection last received a response.
    heard: Mutex<[Duration; COUNT]>,
    cuts: Mutex<Vec<Cut>>,
}

/// Connections to the tasks behind an address, until this is dropped.
#[derive(Debug)]
pub struct LastingConnections {
    kept: Arc<Connection>,
    threads: Vec<JoinHandle<()>>,
}

impl LastingConnections {
    /// Opens the connections from whichever network namespace `place` currently holds.
    pub fn start(zero: Instant, place: &SourceNetwork, target: SocketAddr) -> Self {
        let kept = Arc::new(Connection::default());
        let threads = (0..COUNT).map(|number| {
            let (kept, place) = (kept.clone(), place.clone());
            thread::spawn(move || {
                while !kept.stop.load(Ordering::Relaxed) {
                    let inside = held(&place).clone();
                    let mut task = None;
                    let mut heard = || held(&kept.heard)[number] = zero.elapsed();
                    let done = inside
                        .as_ref()
                        .map(|inside| kept.hold(inside, &place, target, &mut task, &mut heard));
                    if let (Some(Err(error)), Some(task)) = (done, task) {
                        let cut = Cut { at: zero.elapsed(), task, why: format!("{error:#}") };
                        held(&kept.cuts).push(cut);
                    }
                    thread::sleep(PAUSE);
                }
            })
        });
        let threads = threads.collect();
        Self { kept, threads }
    }

    /// Whether every connection received a response after `since`, possibly after reconnecting.
    pub fn all_responded(&self, since: Duration) -> bool {
        held(&self.kept.heard).iter().all(|heard| *heard >= since)
    }

    /// The connections that were cut after `since`.
    pub fn cuts(&self, since: Duration) -> Vec<Cut> {
        held(&self.kept.cuts).iter().filter(|cut| cut.at >= since).cloned().collect()
    }

    pub fn end(&mut self) {
        self.kept.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A thread that panicked has no result.
            let _ = thread.join();
        }
    }
}

impl Drop for LastingConnections {
    fn drop(&mut self) {
        self.end();
    }
}

impl Connection {
    /// Keeps a connection open until it is stopped or the source network changes. Sets `task` to the name of the
    /// responding task, and calls `heard` on each response.
    fn hold(
        &self,
        inside: &Netns,
        place: &SourceNetwork,
        target: SocketAddr,
        task: &mut Option<String>,
        heard: &mut dyn FnMut(),
    ) -> Result<()> {
        let mut stream = inside.run(|| TcpStream::connect_timeout(&target, TIMEOUT))??;
        stream.set_read_timeout(Some(POLL_INTERVAL))?;
        stream.set_nodelay(true)?;
        let goes_on = || {
            let now = held(place).clone();
            !self.stop.load(Ordering::Relaxed) && now.is_some_and(|now| now.is_same(inside))
        };
        while goes_on() {
            stream.write_all(b"GET / HTTP/1.1\r\nHost: drill\r\n\r\n").context("cannot send the request")?;
            let Some(response) = answer(&mut stream, goes_on)? else { return Ok(()) };
            let name = response.lines().find_map(|line| line.strip_prefix("task: "));
            let name = name.context("the response does not name its task")?;
            let known = task.get_or_insert_with(|| name.to_owned());
            ensure!(known == name, "{name} answers in its place");
            heard();
            thread::sleep(PAUSE);
        }
        Ok(())
    }
}

/// Reads one response, using its `Content-Length`; `None` if canceled.
fn answer(stream: &mut impl Read, goes_on: impl Fn() -> bool) -> Result<Option<String>> {
    let (started_at, mut bytes, mut chunk) = (Instant::now(), Vec::new(), [0; 4096]);
    loop {
        if let Some(text) = whole(&bytes)? {
            return Ok(Some(text));
        }
        match stream.read(&mut chunk) {
            Ok(0) => bail!("connection closed by peer"),
            Ok(length) => bytes.extend(&chunk[..length]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                if !goes_on() {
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
fn whole(bytes: &[u8]) -> Result<Option<String>> {
    ensure!(bytes.len() <= RESPONSE_MAX, "the response is too large");
    let text = String::from_utf8_lossy(bytes);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return Ok(None) };
    ensure!(
        head.starts_with("HTTP/1.1 200"),
        "unexpected response: {}",
        head.lines().next().unwrap_or("nothing")
    );
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    let length = fields.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    let length: usize = length.context("the response has no Content-Length")?.1.trim().parse()?;
    Ok((body.len() >= length).then(|| body.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    fn answered(name: &str) -> String {
        let body = format!("hostname: x\ntask: {name}\n");
        format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    }

    /// The end of a connection on which these answers are given, each in two pieces, before it is closed.
    fn cut_after(answers: &[&str]) -> Cut {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let place: SourceNetwork = Arc::new(Mutex::new(Some(Netns::current().unwrap())));
        let mut talks = LastingConnections::start(Instant::now(), &place, listener.local_addr().unwrap());
        let (mut stream, _) = listener.accept().unwrap();
        for name in answers {
            assert!(stream.read(&mut [0; 512]).unwrap() > 0);
            let text = answered(name);
            let (one, other) = text.split_at(text.len() / 2);
            stream.write_all(one.as_bytes()).unwrap();
            stream.write_all(other.as_bytes()).unwrap();
        }
        drop(stream);
        while talks.cuts(Duration::ZERO).is_empty() {
            thread::sleep(Duration::from_millis(5));
        }
        drop(listener);
        talks.end();
        talks.cuts(Duration::ZERO).remove(0)
    }

    #[test]
    fn a_closed_connection_and_an_answer_by_another_task_are_noticed() {
        if !nix::unistd::geteuid().is_root() {
            rswarm_testing::skip!("only root enters a network namespace");
            return;
        }
        let cut = cut_after(&["t1", "t1"]);
        assert_eq!(cut.task, "t1");
        let cut = cut_after(&["t1", "t2"]);
        assert!(cut.task == "t1" && cut.why.contains("t2 answers in its place"), "{cut:?}");
    }

    #[test]
    fn an_answer_is_complete_when_its_whole_length_has_arrived() {
        let text = answered("t1");
        assert_eq!(whole(&text.as_bytes()[..text.len() - 1]).unwrap(), None);
        assert!(whole(text.as_bytes()).unwrap().unwrap().ends_with("task: t1\n"));
        assert!(whole(b"HTTP/1.1 500 No\r\n\r\n").is_err() && whole(b"HTTP/1.1 200 OK\r\n\r\n").is_err());
        assert!(whole(&vec![b'x'; RESPONSE_MAX + 1]).is_err());
    }
}
