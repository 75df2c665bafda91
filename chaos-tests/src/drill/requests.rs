//! Open-loop HTTP load at a steady rate. A closed-loop client would send the fewest requests when the cluster is at
//! its worst (coordinated omission). Each request uses its own connection, and its result is recorded.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rswarm_netoverlay::device::netns::Netns;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::LocalSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::load::{Account, Shot};

/// The maximum number of in-flight requests.
const OPEN_MAX: usize = 2000;
/// The interval between checks for a change of source network.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a network could not be entered.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RESPONSE_MAX: u64 = 1 << 20;

/// The network from which requests are sent; it may change in the meantime.
pub type SourceNetwork = Arc<Mutex<Option<Netns>>>;
/// The target addresses, used round-robin. They may change as well.
pub type Targets = Arc<Mutex<Vec<SocketAddr>>>;

/// The targets, source and rate of requests.
#[derive(Debug, Clone)]
pub struct RequestPlan {
    /// Used round-robin.
    pub targets: Targets,
    /// The network to send from; `None` is this machine's.
    pub place: Option<SourceNetwork>,
    /// Requests a second.
    pub rate: u32,
    /// The timeout of each request.
    pub time_limit: Duration,
}

impl RequestPlan {
    /// Sends requests until `account` is closed.
    pub fn shoot(&self, zero: Instant, account: &Arc<Account>) {
        while !account.is_closed() {
            let place = self.place();
            let done = match &place {
                _ if self.target(0).is_none() => Err("there is no target".to_owned()),
                Ok(None) => self.volley(zero, account, None),
                Ok(Some(inside)) => {
                    let shot = inside.run(|| self.volley(zero, account, Some(inside)));
                    shot.map_err(|error| error.to_string()).and_then(|done| done)
                }
                Err(why) => Err(why.clone()),
            };
            if let Err(why) = done {
                let at = zero.elapsed();
                account.note(Shot { at, took: Duration::ZERO, ok: false, opened: None, port: 0 }, Some(&why));
                std::thread::sleep(RETRY_DELAY);
            }
        }
    }

    fn target(&self, turn: usize) -> Option<SocketAddr> {
        let targets = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        targets.get(turn % targets.len().max(1)).copied()
    }

    fn place(&self) -> Result<Option<Netns>, String> {
        let Some(place) = &self.place else { return Ok(None) };
        let inside = place.lock().unwrap_or_else(PoisonError::into_inner).clone();
        inside.map(Some).ok_or_else(|| "there is no probe".to_owned())
    }

    /// Sends requests until the source network changes, and then waits for those in flight.
    fn volley(&self, zero: Instant, account: &Arc<Account>, from: Option<&Netns>) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
        let open = Rc::new(Cell::new(0));
        LocalSet::new().block_on(&runtime, async {
            let mut turns = interval(Duration::from_secs(1) / self.rate.max(1));
            turns.set_missed_tick_behavior(MissedTickBehavior::Burst);
            let mut looked = Instant::now();
            for turn in 0.. {
                turns.tick().await;
                if account.is_closed() {
                    break;
                }
                if looked.elapsed() > POLL_INTERVAL {
                    looked = Instant::now();
                    let same = match (from, self.place()) {
                        (Some(from), Ok(Some(now))) => from.is_same(&now),
                        (None, Ok(None)) => true,
                        _ => false,
                    };
                    if !same {
                        break;
                    }
                }
                let Some(target) = self.target(turn) else { break };
                if open.get() >= OPEN_MAX {
                    continue;
                }
                open.set(open.get() + 1);
                let (account, open, timeout) = (account.clone(), open.clone(), self.time_limit);
                tokio::task::spawn_local(async move {
                    one(zero, target, timeout, &account).await;
                    open.set(open.get() - 1);
                });
            }
            while open.get() > 0 {
                sleep(Duration::from_millis(5)).await;
            }
        });
        Ok(())
    }
}

/// Makes one request, and records its result.
async fn one(zero: Instant, target: SocketAddr, time_limit: Duration, account: &Arc<Account>) {
    let at = zero.elapsed();
    let _open = account.open(at);
    let (mut opened, mut port) = (None, 0);
    let response = async {
        let mut stream =
            TcpStream::connect(target).await.map_err(describe_error).context("cannot connect")?;
        port = stream.local_addr()?.port();
        opened = Some(zero.elapsed());
        stream
            .write_all(b"GET / HTTP/1.1\r\nHost: drill\r\nConnection: close\r\n\r\n")
            .await
            .map_err(describe_error)
            .context("cannot ask")?;
        let mut response = Vec::new();
        let read = stream.take(RESPONSE_MAX).read_to_end(&mut response).await;
        read.map_err(describe_error).context("cannot read the response")?;
        let first = response.split(|byte| *byte == b'\r').next().unwrap_or_default();
        ensure!(
            first.starts_with(b"HTTP/1.1 200"),
            "unexpected response: {:?}",
            String::from_utf8_lossy(first)
        );
        anyhow::Ok(())
    };
    let response = match timeout(time_limit, response).await {
        Ok(response) => response.map_err(|error| format!("{error:#}")),
        Err(_) => Err(format!("no response within {} s", time_limit.as_secs())),
    };
    let took = zero.elapsed() - at;
    let why = response.err().map(|why| if opened.is_some() { why } else { format!("not connected: {why}") });
    account.note(Shot { at, took, ok: why.is_none(), opened, port }, why.as_deref());
}

/// The error without the addresses in it, so that equal errors have equal texts.
fn describe_error(error: io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::ConnectionRefused => anyhow::anyhow!("refused"),
        ErrorKind::ConnectionReset => anyhow::anyhow!("reset"),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::Stream;
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    #[test]
    fn the_rate_is_kept_without_answers_and_results_are_distinguished() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let aim = |listener: &TcpListener, rate| RequestPlan {
            targets: Arc::new(Mutex::new(vec![listener.local_addr().unwrap()])),
            place: None,
            rate,
            time_limit: Duration::from_secs(3),
        };
        let mut stream = Stream::requests(Instant::now(), aim(&silent, 100));
        let served = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut answered = Stream::requests(Instant::now(), aim(&served, 20));
        for _ in 0..5 {
            let (mut connection, _) = served.accept().unwrap();
            let _ = connection.read(&mut [0; 512]).unwrap();
            connection.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        }
        drop(served);
        answered.end();
        assert!(answered.shots().iter().filter(|shot| shot.ok).count() >= 5);
        assert!(answered.shots().iter().filter(|shot| shot.ok).all(|shot| shot.opened.is_some()));

        stream.end();
        let shots = stream.shots();
        assert!(shots.len() >= 10 && shots.iter().all(|shot| !shot.ok), "{}", shots.len());
        assert!(shots.iter().any(|shot| shot.opened.is_some() && shot.port != 0), "taken by the kernel");
    }
}
