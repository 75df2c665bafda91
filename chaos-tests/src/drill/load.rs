//! The load that a drill puts on a cluster, and its records: requests over HTTP, and writes and reads of the
//! replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::requests::RequestPlan;

/// The request timeout. It allows for the fourth retransmission of a lost packet, which comes after three seconds.
pub(super) const REQUEST: Duration = Duration::from_secs(5);
/// How long to wait for in-flight requests, each of which also has its own timeout.
pub(super) const SETTLE: Duration = Duration::from_secs(15);
/// The maximum number of distinct error messages to keep.
const ERRORS_MAX: usize = 20;

/// One request.
#[derive(Debug, Clone, Copy)]
pub struct Shot {
    /// When it was sent, relative to the start of the drill.
    pub at: Duration,
    /// How long it took.
    pub took: Duration,
    /// Whether it succeeded.
    pub ok: bool,
    /// When its own connection was established, if it ever was.
    pub opened: Option<Duration>,
    /// The source port of that connection.
    pub port: u16,
}

impl Shot {
    /// Whether it ended at that time or later.
    pub fn ends_after(&self, time: Duration) -> bool {
        self.at + self.took >= time
    }

    /// Whether its connection was open at some time between these.
    pub fn was_open(&self, from: Duration, to: Duration) -> bool {
        self.opened.is_some_and(|opened| opened <= to) && self.ends_after(from)
    }
}

/// The results of requests.
#[derive(Debug, Default)]
pub struct Account {
    shots: Mutex<Vec<Shot>>,
    errors: Mutex<BTreeMap<String, usize>>,
    stop: AtomicBool,
    numbers: AtomicU64,
    /// In-flight requests, by send time and sequence number.
    open: Mutex<BTreeSet<(Duration, u64)>>,
    ended: Condvar,
}

/// A guard that marks a request as in flight until it is dropped.
pub struct Open {
    account: Arc<Account>,
    key: (Duration, u64),
}

impl Drop for Open {
    fn drop(&mut self) {
        held(&self.account.open).remove(&self.key);
        self.account.ended.notify_all();
    }
}

impl Account {
    /// Records that a request is sent at `at`, relative to the start of the drill.
    pub fn open(self: &Arc<Self>, at: Duration) -> Open {
        let key = (at, self.numbers.fetch_add(1, Ordering::Relaxed));
        held(&self.open).insert(key);
        Open { account: self.clone(), key }
    }

    /// Waits until every request sent until `at` has ended.
    fn settled(&self, at: Duration, bound: Duration) -> Result<()> {
        let is_open =
            |open: &mut BTreeSet<(Duration, u64)>| open.first().is_some_and(|(sent, _)| *sent <= at);
        let (open, _) = self
            .ended
            .wait_timeout_while(held(&self.open), bound, is_open)
            .unwrap_or_else(PoisonError::into_inner);
        let left = open.iter().filter(|(sent, _)| *sent <= at).count();
        ensure!(left == 0, "{left} requests are still pending after {} s", bound.as_secs());
        Ok(())
    }

    /// Records a request, with the reason if it failed.
    pub fn note(&self, shot: Shot, why: Option<&str>) {
        held(&self.shots).push(shot);
        if let Some(message) = why {
            let mut errors = held(&self.errors);
            if errors.len() < ERRORS_MAX || errors.contains_key(message) {
                *errors.entry(message.to_owned()).or_default() += 1;
            }
        }
    }

    /// Whether no more requests are to be sent.
    pub fn is_closed(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

pub(super) fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A stream of requests, until it is dropped.
#[derive(Debug)]
pub struct Stream {
    zero: Instant,
    account: Arc<Account>,
    threads: Vec<JoinHandle<()>>,
}

impl Stream {
    /// Starts `width` threads, each of which sends a request every `pace`, or as fast as responses allow.
    pub fn start(
        zero: Instant,
        width: usize,
        pace: Duration,
        request: impl Fn(u64) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        let account = Arc::new(Account::default());
        let request = Arc::new(request);
        let threads = (0..width.max(1)).map(|_| {
            let (account, request) = (account.clone(), request.clone());
            thread::spawn(move || {
                while !account.is_closed() {
                    let started_at = Instant::now();
                    let open = account.open(started_at - zero);
                    let response = request(open.key.1);
                    let took = started_at.elapsed();
                    let shot =
                        Shot { at: started_at - zero, took, ok: response.is_ok(), opened: None, port: 0 };
                    account.note(shot, response.err().map(|error| format!("{error:#}")).as_deref());
                    drop(open);
                    thread::sleep(pace.saturating_sub(took));
                }
            })
        });
        let threads = threads.collect();
        Self { zero, account, threads }
    }

    /// Starts requests over HTTP.
    pub fn requests(zero: Instant, aim: RequestPlan) -> Self {
        let account = Arc::new(Account::default());
        let kept = account.clone();
        Self { zero, account, threads: vec![thread::spawn(move || aim.shoot(zero, &kept))] }
    }

    /// The requests that have ended so far.
    pub fn shots(&self) -> Vec<Shot> {
        held(&self.account.shots).clone()
    }

    /// The reasons of failed requests, with the number of each.
    pub fn errors(&self) -> BTreeMap<String, usize> {
        held(&self.account.errors).clone()
    }

    /// Waits until every request sent so far has ended.
    ///
    /// # Errors
    /// If one does not within `bound`, although each has a limit of its own.
    pub fn settled(&self, bound: Duration) -> Result<()> {
        self.account.settled(self.zero.elapsed(), bound)
    }

    /// Waits until `count` requests sent from now on have succeeded.
    ///
    /// # Errors
    /// If they do not within `bound`, with the last reason: a drill without load proves nothing.
    pub fn flows(&self, count: usize, bound: Duration) -> Result<()> {
        let since = self.zero.elapsed();
        let end = Instant::now() + bound;
        while held(&self.account.shots).iter().filter(|shot| shot.ok && shot.at >= since).count() < count {
            ensure!(
                Instant::now() < end,
                "fewer than {count} requests succeeded within {} s: {:?}",
                bound.as_secs(),
                self.errors()
            );
            thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Stops the stream and waits for in-flight requests.
    pub fn end(&mut self) {
        self.account.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A request that panicked shows up as a missing record.
            let _ = thread.join();
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.end();
    }
}

/// `GET /` over a connection of its own.
pub fn get(address: IpAddr, port: u16) -> Result<String> {
    get_path(address, port, "/")
}

/// Like [`get`], for any path.
pub fn get_path(address: IpAddr, port: u16, path: &str) -> Result<String> {
    let mut stream =
        TcpStream::connect_timeout(&SocketAddr::from((address, port)), REQUEST).context("cannot connect")?;
    stream.set_read_timeout(Some(REQUEST))?;
    stream.set_write_timeout(Some(REQUEST))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: drill\r\nConnection: close\r\n\r\n")
        .context("cannot ask")?;
    let mut response = String::new();
    stream.take(1 << 20).read_to_string(&mut response).context("cannot read the response")?;
    ensure!(
        response.starts_with("HTTP/1.1 200"),
        "unexpected response: {}",
        response.lines().next().unwrap_or("nothing")
    );
    Ok(response)
}

/// The longest time from `since` on in which nothing succeeded.
pub fn gap(shots: &[Shot], since: Duration) -> Duration {
    let mut ends: Vec<Duration> = shots
        .iter()
        .filter(|shot| shot.ok)
        .map(|shot| shot.at + shot.took)
        .filter(|end| *end >= since)
        .collect();
    ends.push(since);
    ends.sort();
    ends.windows(2).map(|two| two[1] - two[0]).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_requests_are_waited_for_and_later_ones_are_not() {
        let (account, at) = (Arc::new(Account::default()), Duration::from_millis);
        let (early, late) = (account.open(at(10)), account.open(at(30)));
        let waits = account.clone();
        let waiting = thread::spawn(move || waits.settled(at(20), SETTLE));
        let shot = Shot { at: at(10), took: at(1), ok: false, opened: None, port: 0 };
        account.note(shot, None);
        drop(early);
        waiting.join().unwrap().unwrap();
        assert!(!held(&account.open).is_empty());
        drop(late);
        account.settled(at(40), SETTLE).unwrap();
    }

    #[test]
    fn a_gap_is_the_longest_time_without_success() {
        let shot = |at, took, ok| Shot {
            at: Duration::from_millis(at),
            took: Duration::from_millis(took),
            ok,
            opened: None,
            port: 0,
        };
        let shots = [shot(0, 5, true), shot(100, 5, true), shot(200, 400, false), shot(700, 5, true)];
        assert_eq!(gap(&shots, Duration::from_millis(50)), Duration::from_millis(600));
        assert_eq!(gap(&shots, Duration::from_millis(650)), Duration::from_millis(55));
    }
}
