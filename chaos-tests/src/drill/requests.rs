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

use super::load::{Recorder, RequestRecord};

/// The maximum number of in-flight requests.
const IN_FLIGHT_MAX: usize = 2000;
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
    pub source_network: Option<SourceNetwork>,
    /// Requests per second.
    pub rate: u32,
    /// The timeout of each request.
    pub time_limit: Duration,
}

impl RequestPlan {
    /// Sends requests until `recorder` is closed.
    pub fn send_until_closed(&self, drill_start: Instant, recorder: &Arc<Recorder>) {
        while !recorder.is_closed() {
            let source_network = self.source_network();
            let result = match &source_network {
                _ if self.target(0).is_none() => Err("there is no target".to_owned()),
                Ok(None) => self.send_from(drill_start, recorder, None),
                Ok(Some(netns)) => {
                    let record = netns.run(|| self.send_from(drill_start, recorder, Some(netns)));
                    record.map_err(|error| error.to_string()).and_then(|result| result)
                }
                Err(reason) => Err(reason.clone()),
            };
            if let Err(reason) = result {
                let at = drill_start.elapsed();
                recorder.push(
                    RequestRecord { at, elapsed: Duration::ZERO, ok: false, opened: None, port: 0 },
                    Some(&reason),
                );
                std::thread::sleep(RETRY_DELAY);
            }
        }
    }

    fn target(&self, index: usize) -> Option<SocketAddr> {
        let targets = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        targets.get(index % targets.len().max(1)).copied()
    }

    fn source_network(&self) -> Result<Option<Netns>, String> {
        let Some(source_network) = &self.source_network else { return Ok(None) };
        let netns = source_network.lock().unwrap_or_else(PoisonError::into_inner).clone();
        netns.map(Some).ok_or_else(|| "there is no probe".to_owned())
    }

    /// Sends requests until the source network changes, and then waits for those in flight.
    fn send_from(
        &self,
        drill_start: Instant,
        recorder: &Arc<Recorder>,
        from: Option<&Netns>,
    ) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
        let open = Rc::new(Cell::new(0));
        LocalSet::new().block_on(&runtime, async {
            let mut ticker = interval(Duration::from_secs(1) / self.rate.max(1));
            ticker.set_missed_tick_behavior(MissedTickBehavior::Burst);
            let mut last_poll = Instant::now();
            for index in 0.. {
                ticker.tick().await;
                if recorder.is_closed() {
                    break;
                }
                if last_poll.elapsed() > POLL_INTERVAL {
                    last_poll = Instant::now();
                    let is_same_netns = match (from, self.source_network()) {
                        (Some(from), Ok(Some(now))) => from.is_same(&now),
                        (None, Ok(None)) => true,
                        _ => false,
                    };
                    if !is_same_netns {
                        break;
                    }
                }
                let Some(target) = self.target(index) else { break };
                if open.get() >= IN_FLIGHT_MAX {
                    let record = RequestRecord {
                        at: drill_start.elapsed(),
                        elapsed: Duration::ZERO,
                        ok: false,
                        opened: None,
                        port: 0,
                    };
                    recorder.push(record, Some("not sent: too many requests are in flight"));
                    continue;
                }
                open.set(open.get() + 1);
                let recorder = recorder.clone();
                let open = open.clone();
                let timeout = self.time_limit;
                tokio::task::spawn_local(async move {
                    send_request(drill_start, target, timeout, &recorder).await;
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
async fn send_request(
    drill_start: Instant,
    target: SocketAddr,
    time_limit: Duration,
    recorder: &Arc<Recorder>,
) {
    let at = drill_start.elapsed();
    let _open = recorder.open(at);
    let mut opened = None;
    let mut port = 0;
    let response = async {
        let mut stream =
            TcpStream::connect(target).await.map_err(describe_error).context("cannot connect")?;
        port = stream.local_addr()?.port();
        opened = Some(drill_start.elapsed());
        stream
            .write_all(b"GET / HTTP/1.1\r\nHost: drill\r\nConnection: close\r\n\r\n")
            .await
            .map_err(describe_error)
            .context("cannot send the request")?;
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
    let elapsed = drill_start.elapsed() - at;
    let reason = response
        .err()
        .map(|reason| if opened.is_some() { reason } else { format!("not connected: {reason}") });
    recorder.push(RequestRecord { at, elapsed, ok: reason.is_none(), opened, port }, reason.as_deref());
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
    fn the_rate_holds_without_responses_and_each_result_is_recorded() {
        let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
        let plan = |listener: &TcpListener, rate| RequestPlan {
            targets: Arc::new(Mutex::new(vec![listener.local_addr().unwrap()])),
            source_network: None,
            rate,
            time_limit: Duration::from_secs(3),
        };
        let mut stream = Stream::requests(Instant::now(), plan(&unresponsive, 100));
        let served = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut answered = Stream::requests(Instant::now(), plan(&served, 20));
        for _ in 0..5 {
            let (mut connection, _) = served.accept().unwrap();
            let _ = connection.read(&mut [0; 512]).unwrap();
            connection.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        }
        drop(served);
        answered.stop();
        assert!(answered.records().iter().filter(|record| record.ok).count() >= 5);
        assert!(answered.records().iter().filter(|record| record.ok).all(|record| record.opened.is_some()));

        stream.stop();
        let records = stream.records();
        assert!(records.len() >= 10 && records.iter().all(|record| !record.ok), "{}", records.len());
        assert!(
            records.iter().any(|record| record.opened.is_some() && record.port != 0),
            "no connection was accepted"
        );
    }
}
