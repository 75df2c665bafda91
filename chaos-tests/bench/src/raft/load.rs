//! Concurrent clients that each send one request after another for a while, and their results.

use crate::load::RequestStream;
use anyhow::{Context, Result};
use bytes::Bytes;
use rswarm_proto::etcd::kv_client::KvClient;
use rswarm_proto::etcd::{PutRequest, RangeRequest};
use rswarm_raft::Log;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;

/// The number of different keys.
const KEYS: u64 = 10_000;
/// The size of each value.
const VALUE_BYTES: usize = 256;
/// The number of writers that fill the state.
const FILL_WRITERS: usize = 128;
/// How long a write of the steady stream may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(2);

/// The requests of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Sets keys.
    Write,
    /// Reads keys, linearizably.
    Read,
}

/// The duration of a measurement. Requests during the warm-up are ignored.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Window {
    /// The warm-up period.
    pub warm_up: Duration,
    /// The measured period.
    pub measured: Duration,
}

/// The results of a measurement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// Requests that succeeded in the measured period.
    pub done: usize,
    /// Requests that failed, at any time.
    pub failed: usize,
    pub per_second: f64,
    /// The median latency, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile of the latency, in milliseconds.
    pub p99_ms: f64,
}

impl Outcome {
    fn new(mut micros: Vec<u32>, failed: usize, measured: Duration) -> Self {
        micros.sort_unstable();
        let percentile = |percent: usize| {
            let rank = (micros.len() * percent).div_ceil(100).max(1);
            micros.get(rank - 1).map_or(0.0, |micros| f64::from(*micros) / 1000.0)
        };
        Self {
            done: micros.len(),
            failed,
            per_second: micros.len() as f64 / measured.as_secs_f64(),
            p50_ms: percentile(50),
            p99_ms: percentile(99),
        }
    }
}

/// A random generator (xorshift), good enough for keys and for incompressible values.
struct XorShift(u64);

impl XorShift {
    fn new(client: usize) -> Self {
        Self((client as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn key(&mut self) -> Bytes {
        key_name(self.next() % KEYS)
    }

    fn value(&mut self, bytes: usize) -> Bytes {
        (0..bytes / 8).flat_map(|_| self.next().to_le_bytes()).collect::<Vec<u8>>().into()
    }

    fn put(&mut self) -> PutRequest {
        let value = self.value(VALUE_BYTES);
        PutRequest { key: self.key(), value }
    }
}

fn key_name(number: u64) -> Bytes {
    format!("k{number:015}").into()
}

/// Runs `clients` concurrent clients over these connections.
pub async fn run_clients(
    channels: &[Channel],
    operation: Operation,
    clients: usize,
    window: Window,
) -> Result<Outcome> {
    let client = |number: usize| {
        let kv = KvClient::new(channels[number % channels.len()].clone());
        let mut rng = XorShift::new(number);
        move || {
            let mut kv = kv.clone();
            let (put, range) = match operation {
                Operation::Write => (Some(rng.put()), None),
                Operation::Read => (None, Some(RangeRequest { key: rng.key(), serializable: false })),
            };
            async move {
                match (put, range) {
                    (Some(put), _) => kv.put(put).await.is_ok(),
                    (_, Some(range)) => kv.range(range).await.is_ok(),
                    (None, None) => false,
                }
            }
        }
    };
    run(clients, window, client).await
}

/// Runs `writers` concurrent writers that propose to the log in their own process.
pub async fn run_in_process(log: &Arc<Log>, writers: usize, window: Window) -> Result<Outcome> {
    let writer = |number: usize| {
        let log = log.clone();
        let mut rng = XorShift::new(number);
        move || {
            let log = log.clone();
            let command = prost::Message::encode_to_vec(&rng.put()).into();
            async move { log.propose(command).await.is_ok() }
        }
    };
    run(writers, window, writer).await
}

/// Sets `keys` different keys. Returns the number of failed writes.
pub async fn fill(log: &Arc<Log>, keys: u64, bytes: usize) -> Result<usize> {
    let next = Arc::new(AtomicU64::new(0));
    let mut running = JoinSet::new();
    for number in 0..FILL_WRITERS {
        let log = log.clone();
        let next = next.clone();
        let mut rng = XorShift::new(number);
        running.spawn(async move {
            let mut failed = 0;
            loop {
                let key = next.fetch_add(1, Ordering::Relaxed);
                if key >= keys {
                    return failed;
                }
                let request = PutRequest { key: key_name(key), value: rng.value(bytes) };
                failed +=
                    usize::from(log.propose(prost::Message::encode_to_vec(&request).into()).await.is_err());
            }
        });
    }
    let mut failures = 0;
    while let Some(failed) = running.join_next().await {
        failures += failed.context("a writer task failed")?;
    }
    Ok(failures)
}

/// Writes at a steady rate over these connections, whether or not earlier writes have completed.
pub fn write_at_rate(channels: Vec<Channel>, per_second: u32) -> RequestStream {
    let rng = Mutex::new(XorShift::new(0));
    RequestStream::every(Duration::from_secs(1) / per_second, move |number| {
        let mut kv = KvClient::new(channels[number % channels.len()].clone());
        let request = rng.lock().unwrap_or_else(PoisonError::into_inner).put();
        async move {
            match tokio::time::timeout(WRITE_TIMEOUT, kv.put(request)).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(status)) => Err(status.message().to_owned()),
                Err(_) => Err(format!("no response within {} s", WRITE_TIMEOUT.as_secs())),
            }
        }
    })
}

async fn run<C, F>(clients: usize, window: Window, client: impl Fn(usize) -> C) -> Result<Outcome>
where
    C: FnMut() -> F + Send + 'static,
    F: Future<Output = bool> + Send,
{
    let from = Instant::now() + window.warm_up;
    let until = from + window.measured;
    let mut running = JoinSet::new();
    for number in 0..clients {
        let mut operation = client(number);
        running.spawn(async move {
            let mut micros = Vec::new();
            let mut failed = 0;
            loop {
                let started_at = Instant::now();
                if started_at >= until {
                    return (micros, failed);
                }
                if !operation().await {
                    failed += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                let finished = Instant::now();
                if finished >= from && finished < until {
                    micros.push(u32::try_from((finished - started_at).as_micros()).unwrap_or(u32::MAX));
                }
            }
        });
    }
    let mut all = Vec::new();
    let mut failures = 0;
    while let Some(finished) = running.join_next().await {
        let (micros, failed) = finished.context("a client task failed")?;
        all.extend(micros);
        failures += failed;
    }
    Ok(Outcome::new(all, failures, window.measured))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_has_the_rate_and_latency_percentiles() {
        let outcome = Outcome::new((1..=100).rev().map(|n| n * 1000).collect(), 2, Duration::from_secs(2));
        assert_eq!((outcome.done, outcome.failed, outcome.per_second), (100, 2, 50.0));
        assert_eq!((outcome.p50_ms, outcome.p99_ms), (50.0, 99.0));
        assert_eq!(Outcome::new(vec![], 0, Duration::from_secs(1)), Outcome::default());
    }
}
