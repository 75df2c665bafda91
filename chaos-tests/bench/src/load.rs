//! Open-loop streams of small requests. Each is sent on schedule, whether or not earlier ones have completed, so
//! that a stall is measured in full.

use anyhow::{Context, Result};
use rswarm_chaos::drill::History;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// Time between two writes.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// Time between two reads.
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// How long a write or a read may take.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two requests to a published port.
const GET_INTERVAL: Duration = Duration::from_millis(20);
/// How long a request to a published port may take before it counts as failed.
const GET_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub struct RequestRecord {
    /// When the request was sent.
    pub sent: Instant,
    /// When the request completed or timed out.
    pub done: Instant,
    /// Whether the request succeeded.
    pub ok: bool,
}

/// A stream of requests, which ends when this value is dropped.
pub struct RequestStream {
    records: Arc<Mutex<Vec<RequestRecord>>>,
    errors: Arc<Mutex<BTreeMap<String, usize>>>,
    task: JoinHandle<()>,
}

impl RequestStream {
    /// Writes to the replicated state, through each of `clients` in turn: each write adds a label to one of
    /// `nodes`, in turn. The labels begin with `prefix`, and `history` records the writes.
    pub fn writes(clients: Vec<Client>, nodes: Vec<String>, prefix: String, history: Arc<History>) -> Self {
        Self::every(WRITE_INTERVAL, move |number| {
            let mut client = clients[number % clients.len()].clone();
            let name = format!("{prefix}{number}");
            let request = pb::UpdateNodeRequest {
                node: nodes[number % nodes.len()].clone(),
                labels_add: [(name.clone(), String::new())].into(),
                ..Default::default()
            };
            let history = history.clone();
            async move {
                history.asked(&name);
                match tokio::time::timeout(RPC_TIMEOUT, client.control.update_node(request)).await {
                    Ok(Ok(_)) => {
                        history.acknowledged(&name);
                        Ok(())
                    }
                    Ok(Err(status)) => Err(status.message().to_owned()),
                    Err(_) => Err(format!("no response within {} s", RPC_TIMEOUT.as_secs())),
                }
            }
        })
    }

    /// Reads all labels that begin with `prefix`, through each of `clients` in turn. `history` records the
    /// reads.
    pub fn reads(clients: Vec<Client>, prefix: String, history: Arc<History>) -> Self {
        Self::every(READ_INTERVAL, move |number| {
            let mut client = clients[number % clients.len()].clone();
            let prefix = prefix.clone();
            let history = history.clone();
            async move {
                let started_at = Instant::now();
                match tokio::time::timeout(RPC_TIMEOUT, client.control.list_nodes(pb::ListNodesRequest {}))
                    .await
                {
                    Ok(Ok(response)) => {
                        history.seen(started_at, &labels_with_prefix(&response.into_inner().nodes, &prefix));
                        Ok(())
                    }
                    Ok(Err(status)) => Err(status.message().to_owned()),
                    Err(_) => Err(format!("no response within {} s", RPC_TIMEOUT.as_secs())),
                }
            }
        })
    }

    /// Requests `/` at `port` of each of `addresses` in turn, each time on a new connection.
    pub fn requests(addresses: Vec<Ipv4Addr>, port: u16) -> Self {
        Self::every(GET_INTERVAL, move |number| {
            let address = SocketAddr::from((addresses[number % addresses.len()], port));
            async move {
                match tokio::time::timeout(GET_TIMEOUT, get(address)).await {
                    Ok(response) => response.map_err(|error| format!("{error:#}")),
                    Err(_) => Err(format!("no response within {} s", GET_TIMEOUT.as_secs())),
                }
            }
        })
    }

    /// Makes one request in each interval.
    pub fn every<F: Future<Output = Result<(), String>> + Send + 'static>(
        interval: Duration,
        request: impl Fn(usize) -> F + Send + 'static,
    ) -> Self {
        let records = Arc::new(Mutex::new(Vec::new()));
        let errors = Arc::new(Mutex::new(BTreeMap::new()));
        let shared_records = records.clone();
        let shared_errors = errors.clone();
        let task = tokio::spawn(async move {
            let mut in_flight = tokio::task::JoinSet::new();
            let mut tick = tokio::time::interval(interval);
            // Missed ticks are made up for, so that a delay in this process does not lower the rate of
            // requests.
            tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Burst);
            for number in 0.. {
                tick.tick().await;
                let shared_records = shared_records.clone();
                let shared_errors = shared_errors.clone();
                let response = request(number);
                in_flight.spawn(async move {
                    let sent = Instant::now();
                    let response = response.await;
                    let record = RequestRecord { sent, done: Instant::now(), ok: response.is_ok() };
                    if let Err(message) = response {
                        *shared_errors
                            .lock()
                            .unwrap_or_else(PoisonError::into_inner)
                            .entry(message)
                            .or_insert(0) += 1;
                    }
                    shared_records.lock().unwrap_or_else(PoisonError::into_inner).push(record);
                });
                while in_flight.try_join_next().is_some() {}
            }
        });
        Self { records, errors, task }
    }

    /// The requests that have completed or timed out so far.
    pub fn records(&self) -> Vec<RequestRecord> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The errors of failed requests, with how often each occurred.
    pub fn errors(&self) -> BTreeMap<String, usize> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until `count` requests that were sent after `since` have succeeded.
    pub async fn wait_for_successes(&self, since: Instant, count: usize, timeout: Duration) -> Result<()> {
        let succeeded = async {
            while self.records().iter().filter(|record| record.ok && record.sent >= since).count() < count {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let waited = tokio::time::timeout(timeout, succeeded).await;
        waited.ok().with_context(|| format!("requests did not recover within {} s", timeout.as_secs()))
    }
}

impl Drop for RequestStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The labels of these nodes that begin with `prefix`.
pub fn labels_with_prefix(nodes: &[pb::Node], prefix: &str) -> BTreeSet<String> {
    let labels = nodes.iter().flat_map(|node| node.labels.keys());
    labels.filter(|label| label.starts_with(prefix)).cloned().collect()
}

/// The longest time between two successes, of which the second came after `since`.
pub fn longest_gap(records: &[RequestRecord], since: Instant) -> Option<Duration> {
    let mut completions: Vec<Instant> =
        records.iter().filter(|record| record.ok).map(|record| record.done).collect();
    completions.sort();
    let after = completions.windows(2).filter(|pair| pair[1] >= since);
    after.map(|pair| pair[1].duration_since(pair[0])).max()
}

async fn get(address: SocketAddr) -> Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n").await?;
    let mut status_line = [0; 12];
    stream.read_exact(&mut status_line).await?;
    anyhow::ensure!(status_line.ends_with(b" 200"), "unexpected response status");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(start: Instant, sent: u64, done: u64, ok: bool) -> RequestRecord {
        let at = |millis| start + Duration::from_millis(millis);
        RequestRecord { sent: at(sent), done: at(done), ok }
    }

    #[test]
    fn a_gap_spans_two_successes_and_ends_after_the_failure() {
        let start = Instant::now();
        let records = [
            record(start, 500, 505, true),
            record(start, 0, 5, true),
            record(start, 506, 507, true),
            record(start, 508, 900, false),
            record(start, 600, 707, true),
        ];
        let from = |millis| longest_gap(&records, start + Duration::from_millis(millis));
        assert_eq!(from(0), Some(Duration::from_millis(500)));
        assert_eq!(from(506), Some(Duration::from_millis(200)));
        assert_eq!(from(708), None);
    }
}
