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
const WRITE: Duration = Duration::from_secs(5);
/// Time between two requests to a published port.
const GET_INTERVAL: Duration = Duration::from_millis(20);
/// How long a request to a published port may take before it counts as failed.
const GET: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub struct Shot {
    /// When the request was sent.
    pub sent: Instant,
    /// When the request completed or timed out.
    pub done: Instant,
    /// Whether the request succeeded.
    pub ok: bool,
}

/// A stream of requests, which ends when this value is dropped.
pub struct Stream {
    shots: Arc<Mutex<Vec<Shot>>>,
    errors: Arc<Mutex<BTreeMap<String, usize>>>,
    task: JoinHandle<()>,
}

impl Stream {
    /// Writes to the replicated state, through each of `clients` in turn: each write adds a label to one of
    /// `nodes`, in turn. The labels begin with `mark`, and `history` records the writes.
    pub fn writes(clients: Vec<Client>, nodes: Vec<String>, mark: String, history: Arc<History>) -> Self {
        Self::every(WRITE_INTERVAL, move |number| {
            let mut client = clients[number % clients.len()].clone();
            let name = format!("{mark}{number}");
            let request = pb::UpdateNodeRequest {
                node: nodes[number % nodes.len()].clone(),
                labels_add: [(name.clone(), String::new())].into(),
                ..Default::default()
            };
            let history = history.clone();
            async move {
                history.asked(&name);
                match tokio::time::timeout(WRITE, client.control.update_node(request)).await {
                    Ok(Ok(_)) => {
                        history.acknowledged(&name);
                        Ok(())
                    }
                    Ok(Err(status)) => Err(status.message().to_owned()),
                    Err(_) => Err(format!("no answer in {} s", WRITE.as_secs())),
                }
            }
        })
    }

    /// Reads all labels that begin with `mark`, through each of `clients` in turn. `history` records the
    /// reads.
    pub fn reads(clients: Vec<Client>, mark: String, history: Arc<History>) -> Self {
        Self::every(READ_INTERVAL, move |number| {
            let mut client = clients[number % clients.len()].clone();
            let (mark, history) = (mark.clone(), history.clone());
            async move {
                let begun = Instant::now();
                match tokio::time::timeout(WRITE, client.control.list_nodes(pb::ListNodesRequest {})).await {
                    Ok(Ok(response)) => {
                        history.seen(begun, &marked(&response.into_inner().nodes, &mark));
                        Ok(())
                    }
                    Ok(Err(status)) => Err(status.message().to_owned()),
                    Err(_) => Err(format!("no answer in {} s", WRITE.as_secs())),
                }
            }
        })
    }

    /// Requests `/` at `port` of each of `addresses` in turn, each time on a new connection.
    pub fn requests(addresses: Vec<Ipv4Addr>, port: u16) -> Self {
        Self::every(GET_INTERVAL, move |number| {
            let address = SocketAddr::from((addresses[number % addresses.len()], port));
            async move {
                match tokio::time::timeout(GET, get(address)).await {
                    Ok(response) => response.map_err(|error| format!("{error:#}")),
                    Err(_) => Err(format!("no answer in {} s", GET.as_secs())),
                }
            }
        })
    }

    /// Makes one request in each interval.
    pub fn every<F: Future<Output = Result<(), String>> + Send + 'static>(
        interval: Duration,
        request: impl Fn(usize) -> F + Send + 'static,
    ) -> Self {
        let shots = Arc::new(Mutex::new(Vec::new()));
        let errors = Arc::new(Mutex::new(BTreeMap::new()));
        let (kept, output) = (shots.clone(), errors.clone());
        let task = tokio::spawn(async move {
            let mut under_way = tokio::task::JoinSet::new();
            let mut tick = tokio::time::interval(interval);
            // Missed ticks are made up for, so that a delay in this process does not lower the rate of
            // requests.
            tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Burst);
            for number in 0.. {
                tick.tick().await;
                let (kept, output, response) = (kept.clone(), output.clone(), request(number));
                under_way.spawn(async move {
                    let sent = Instant::now();
                    let response = response.await;
                    let shot = Shot { sent, done: Instant::now(), ok: response.is_ok() };
                    if let Err(message) = response {
                        *output.lock().unwrap_or_else(PoisonError::into_inner).entry(message).or_insert(0) +=
                            1;
                    }
                    kept.lock().unwrap_or_else(PoisonError::into_inner).push(shot);
                });
                while under_way.try_join_next().is_some() {}
            }
        });
        Self { shots, errors, task }
    }

    /// The requests that have completed or timed out so far.
    pub fn shots(&self) -> Vec<Shot> {
        self.shots.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The errors of failed requests, with how often each occurred.
    pub fn errors(&self) -> BTreeMap<String, usize> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until `count` requests that were sent after `since` have succeeded.
    pub async fn flows(&self, since: Instant, count: usize, bound: Duration) -> Result<()> {
        let flowing = async {
            while self.shots().iter().filter(|shot| shot.ok && shot.sent >= since).count() < count {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let waited = tokio::time::timeout(bound, flowing).await;
        waited.ok().with_context(|| format!("requests did not recover within {} s", bound.as_secs()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The labels of these nodes that begin with `mark`.
pub fn marked(nodes: &[pb::Node], mark: &str) -> BTreeSet<String> {
    let labels = nodes.iter().flat_map(|node| node.labels.keys());
    labels.filter(|label| label.starts_with(mark)).cloned().collect()
}

/// The longest time between two successes, of which the second came after `since`.
pub fn gap(shots: &[Shot], since: Instant) -> Option<Duration> {
    let mut answers: Vec<Instant> = shots.iter().filter(|shot| shot.ok).map(|shot| shot.done).collect();
    answers.sort();
    let after = answers.windows(2).filter(|two| two[1] >= since);
    after.map(|two| two[1].duration_since(two[0])).max()
}

async fn get(address: SocketAddr) -> Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n").await?;
    let mut head = [0; 12];
    stream.read_exact(&mut head).await?;
    anyhow::ensure!(head.ends_with(b" 200"), "unexpected response status");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shot(start: Instant, sent: u64, done: u64, ok: bool) -> Shot {
        let at = |millis| start + Duration::from_millis(millis);
        Shot { sent: at(sent), done: at(done), ok }
    }

    #[test]
    fn a_gap_is_between_answers_and_not_before_the_cut() {
        let start = Instant::now();
        let shots = [
            shot(start, 500, 505, true),
            shot(start, 0, 5, true),
            shot(start, 506, 507, true),
            shot(start, 508, 900, false),
            shot(start, 600, 707, true),
        ];
        let from = |millis| gap(&shots, start + Duration::from_millis(millis));
        assert_eq!(from(0), Some(Duration::from_millis(500)));
        assert_eq!(from(506), Some(Duration::from_millis(200)));
        assert_eq!(from(708), None);
    }
}
