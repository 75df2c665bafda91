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
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for in-flight requests, each of which also has its own timeout.
pub(super) const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of distinct error messages to keep. Further ones are counted together.
const ERRORS_MAX: usize = 20;

/// One request.
#[derive(Debug, Clone, Copy)]
pub struct RequestRecord {
    /// When it was sent, relative to the start of the drill.
    pub at: Duration,
    /// How long it took.
    pub elapsed: Duration,
    /// Whether it succeeded.
    pub ok: bool,
    /// When its own connection was established, if it ever was.
    pub opened: Option<Duration>,
    /// The source port of that connection.
    pub port: u16,
}

impl RequestRecord {
    /// Whether it ended at that time or later.
    pub fn ends_after(&self, time: Duration) -> bool {
        self.at + self.elapsed >= time
    }

    /// Whether its connection was open at some time between these.
    pub fn was_open(&self, from: Duration, to: Duration) -> bool {
        self.opened.is_some_and(|opened| opened <= to) && self.ends_after(from)
    }
}

/// The results of requests.
#[derive(Debug, Default)]
pub struct Recorder {
    records: Mutex<Vec<RequestRecord>>,
    errors: Mutex<BTreeMap<String, usize>>,
    stop: AtomicBool,
    next_sequence: AtomicU64,
    /// In-flight requests, by send time and sequence number.
    open: Mutex<BTreeSet<(Duration, u64)>>,
    ended: Condvar,
}

/// A guard that marks a request as in flight until it is dropped.
pub struct InFlightGuard {
    recorder: Arc<Recorder>,
    key: (Duration, u64),
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        lock(&self.recorder.open).remove(&self.key);
        self.recorder.ended.notify_all();
    }
}

impl Recorder {
    /// Records that a request is sent at `at`, relative to the start of the drill.
    pub fn open(self: &Arc<Self>, at: Duration) -> InFlightGuard {
        let key = (at, self.next_sequence.fetch_add(1, Ordering::Relaxed));
        lock(&self.open).insert(key);
        InFlightGuard { recorder: self.clone(), key }
    }

    /// Waits until every request sent until `at` has ended.
    fn wait_for_in_flight(&self, at: Duration, max_wait: Duration) -> Result<()> {
        let has_pending =
            |open: &mut BTreeSet<(Duration, u64)>| open.first().is_some_and(|(sent, _)| *sent <= at);
        let (open, _) = self
            .ended
            .wait_timeout_while(lock(&self.open), max_wait, has_pending)
            .unwrap_or_else(PoisonError::into_inner);
        let in_flight = open.iter().filter(|(sent, _)| *sent <= at).count();
        ensure!(in_flight == 0, "{in_flight} requests are still pending after {} s", max_wait.as_secs());
        Ok(())
    }

    /// Records a request, with the reason if it failed.
    pub fn push(&self, record: RequestRecord, reason: Option<&str>) {
        lock(&self.records).push(record);
        if let Some(message) = reason {
            let mut errors = lock(&self.errors);
            let has_room = errors.len() < ERRORS_MAX || errors.contains_key(message);
            let message = if has_room { message } else { "other errors" };
            *errors.entry(message.to_owned()).or_default() += 1;
        }
    }

    /// Whether no more requests are to be sent.
    pub fn is_closed(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A stream of requests, until it is dropped.
#[derive(Debug)]
pub struct Stream {
    drill_start: Instant,
    recorder: Arc<Recorder>,
    threads: Vec<JoinHandle<()>>,
}

impl Stream {
    /// Starts `concurrency` threads, each of which sends a request every `interval`, or as fast as responses allow.
    pub fn start(
        drill_start: Instant,
        concurrency: usize,
        interval: Duration,
        request: impl Fn(u64) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        let recorder = Arc::new(Recorder::default());
        let request = Arc::new(request);
        let threads = (0..concurrency.max(1)).map(|_| {
            let recorder = recorder.clone();
            let request = request.clone();
            thread::spawn(move || {
                while !recorder.is_closed() {
                    let started_at = Instant::now();
                    let open = recorder.open(started_at - drill_start);
                    let response = request(open.key.1);
                    let elapsed = started_at.elapsed();
                    let record = RequestRecord {
                        at: started_at - drill_start,
                        elapsed,
                        ok: response.is_ok(),
                        opened: None,
                        port: 0,
                    };
                    recorder.push(record, response.err().map(|error| format!("{error:#}")).as_deref());
                    drop(open);
                    thread::sleep(interval.saturating_sub(elapsed));
                }
            })
        });
        let threads = threads.collect();
        Self { drill_start, recorder, threads }
    }

    /// Starts requests over HTTP.
    pub fn requests(drill_start: Instant, plan: RequestPlan) -> Self {
        let recorder = Arc::new(Recorder::default());
        let shared = recorder.clone();
        Self {
            drill_start,
            recorder,
            threads: vec![thread::spawn(move || plan.send_until_closed(drill_start, &shared))],
        }
    }

    /// The requests that have ended so far.
    pub fn records(&self) -> Vec<RequestRecord> {
        lock(&self.recorder.records).clone()
    }

    /// The error messages of failed requests, with their counts.
    pub fn errors(&self) -> BTreeMap<String, usize> {
        lock(&self.recorder.errors).clone()
    }

    /// Waits until every request sent so far has ended.
    ///
    /// # Errors
    /// If one does not within `max_wait`, although each has a limit of its own.
    pub fn wait_for_in_flight(&self, max_wait: Duration) -> Result<()> {
        self.recorder.wait_for_in_flight(self.drill_start.elapsed(), max_wait)
    }

    /// Waits until `count` requests sent from now on have succeeded.
    ///
    /// # Errors
    /// If they do not within `max_wait`, with the last reason: a drill without load proves nothing.
    pub fn wait_for_successes(&self, count: usize, max_wait: Duration) -> Result<()> {
        let since = self.drill_start.elapsed();
        let end = Instant::now() + max_wait;
        while lock(&self.recorder.records).iter().filter(|record| record.ok && record.at >= since).count()
            < count
        {
            ensure!(
                Instant::now() < end,
                "fewer than {count} requests succeeded within {} s: {:?}",
                max_wait.as_secs(),
                self.errors()
            );
            thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Stops the stream and waits for in-flight requests.
    pub fn stop(&mut self) {
        self.recorder.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A request that panicked shows up as a missing record.
            let _ = thread.join();
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.stop();
    }
}

/// `GET /` over a connection of its own.
pub fn get(address: IpAddr, port: u16) -> Result<String> {
    get_path(address, port, "/")
}

/// Like [`get`], for any path.
pub fn get_path(address: IpAddr, port: u16, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, port)), REQUEST_TIMEOUT)
        .context("cannot connect")?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: drill\r\nConnection: close\r\n\r\n")
        .context("cannot send the request")?;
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
pub fn longest_gap(records: &[RequestRecord], since: Duration) -> Duration {
    let mut end_times: Vec<Duration> = records
        .iter()
        .filter(|record| record.ok)
        .map(|record| record.at + record.elapsed)
        .filter(|end| *end >= since)
        .collect();
    end_times.push(since);
    end_times.sort();
    end_times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_requests_are_waited_for_and_later_ones_are_not() {
        let recorder = Arc::new(Recorder::default());
        let at = Duration::from_millis;
        let early = recorder.open(at(10));
        let late = recorder.open(at(30));
        let waits = recorder.clone();
        let waiting = thread::spawn(move || waits.wait_for_in_flight(at(20), IN_FLIGHT_TIMEOUT));
        let record = RequestRecord { at: at(10), elapsed: at(1), ok: false, opened: None, port: 0 };
        recorder.push(record, None);
        drop(early);
        waiting.join().unwrap().unwrap();
        assert!(!lock(&recorder.open).is_empty());
        drop(late);
        recorder.wait_for_in_flight(at(40), IN_FLIGHT_TIMEOUT).unwrap();
    }

    #[test]
    fn errors_are_counted_even_if_their_messages_are_not_kept() {
        let recorder = Recorder::default();
        let record =
            RequestRecord { at: Duration::ZERO, elapsed: Duration::ZERO, ok: false, opened: None, port: 0 };
        for number in 0..100 {
            recorder.push(record, Some(&format!("write {number} timed out")));
        }
        let errors = lock(&recorder.errors);
        assert_eq!(errors.len(), ERRORS_MAX + 1);
        assert_eq!(errors.values().sum::<usize>(), 100);
    }

    #[test]
    fn a_gap_is_the_longest_time_without_success() {
        let record = |at, elapsed, ok| RequestRecord {
            at: Duration::from_millis(at),
            elapsed: Duration::from_millis(elapsed),
            ok,
            opened: None,
            port: 0,
        };
        let records =
            [record(0, 5, true), record(100, 5, true), record(200, 400, false), record(700, 5, true)];
        assert_eq!(longest_gap(&records, Duration::from_millis(50)), Duration::from_millis(600));
        assert_eq!(longest_gap(&records, Duration::from_millis(650)), Duration::from_millis(55));
    }
}
