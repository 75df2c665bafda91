//! A simulated network between managers in one process. It delays and loses messages, and can be cut in one
//! direction or both.
//!
//! It carries connections: the messages of a connection arrive in order, and once one is lost, no later one
//! arrives.

use super::record::Record;
use super::rng::Rng;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use rswarm_raft::{Exchange, Frames, Log, Member, RaftId, ResponseStream, Transport, Unreachable};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

#[derive(Clone)]
pub struct Network(Arc<Mutex<State>>);

struct State {
    /// The running managers, each with the number of its run.
    running: BTreeMap<u64, (Log, u64)>,
    runs: u64,
    /// The links that are cut, by sender and receiver.
    cut: BTreeSet<(u64, u64)>,
    loss_percent: u64,
    /// The range of a message's delay, in microseconds.
    delay: (u64, u64),
    rng: Rng,
    record: Record,
}

/// The range of a message's delay without faults.
const DEFAULT_DELAY_US: (u64, u64) = (500, 3000);

impl Network {
    pub fn new(rng: Rng, record: Record) -> Self {
        Self(Arc::new(Mutex::new(State {
            running: BTreeMap::new(),
            runs: 0,
            cut: BTreeSet::new(),
            loss_percent: 0,
            delay: DEFAULT_DELAY_US,
            rng,
            record,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// The transport of the next run of a manager, and the number of that run.
    pub fn new_transport(&self, me: u64) -> (Arc<dyn Transport>, u64) {
        let mut state = self.state();
        state.runs += 1;
        let run = state.runs;
        (Arc::new(SimTransport { network: self.clone(), me, run }), run)
    }

    pub fn register(&self, id: u64, log: Log, run: u64) {
        self.state().running.insert(id, (log, run));
    }

    pub fn unregister(&self, id: u64) {
        self.state().running.remove(&id);
    }

    pub fn cut(&self, from: u64, to: u64) {
        self.state().cut.insert((from, to));
    }

    pub fn set_loss(&self, percent: u64) {
        self.state().loss_percent = percent;
    }

    pub fn set_delay(&self, low_ms: u64, high_ms: u64) {
        self.state().delay = (low_ms * 1000, high_ms * 1000);
    }

    pub fn heal(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.loss_percent = 0;
        state.delay = DEFAULT_DELAY_US;
    }

    /// The delay of this message; `None` if it is lost.
    fn delivery(&self, from: u64, to: u64, bytes: usize) -> Option<Duration> {
        let mut state = self.state();
        let chance = state.loss_percent;
        let lost = state.cut.contains(&(from, to)) || state.rng.percent(chance);
        let (low, high) = state.delay;
        let delay = Duration::from_micros(state.rng.between(low, high));
        let delivery = if lost { "lost" } else { "sent" };
        state.record.note(format_args!("{from}>{to} {bytes} {delivery} {delay:?}"));
        (!lost).then_some(delay)
    }

    /// The log of `to` and the number of its run, as long as the sender still runs.
    fn reach(&self, me: u64, run: u64, to: u64) -> Result<(Log, u64), Unreachable> {
        let state = self.state();
        let alive = state.running.get(&me).is_some_and(|(_, now)| *now == run);
        match state.running.get(&to).cloned() {
            Some(peer) if alive => Ok(peer),
            _ => Err(Unreachable::new("the peer is not running")),
        }
    }

    fn is_running(&self, id: u64, run: u64) -> bool {
        self.state().running.get(&id).is_some_and(|(_, now)| *now == run)
    }

    /// One direction of a connection. It delivers in order until a message is lost or either of the
    /// `ends` exits; after that it delivers nothing, and reports no error.
    fn wire<T: Send + 'static>(
        &self,
        mut from: impl futures_util::Stream<Item = T> + Send + Unpin + 'static,
        ends: [(u64, u64); 2],
        bytes: impl Fn(&T) -> usize + Send + 'static,
    ) -> mpsc::UnboundedReceiver<(Instant, T)> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let network = self.clone();
        tokio::spawn(async move {
            let mut due = Instant::now();
            loop {
                let item = tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    item = from.next() => item,
                };
                let Some(item) = item else { return };
                let alive = ends.iter().all(|(id, run)| network.is_running(*id, *run));
                let delivery = network.delivery(ends[0].0, ends[1].0, bytes(&item)).filter(|_| alive);
                let Some(delay) = delivery else { break };
                due = due.max(Instant::now() + delay);
                if sender.send((due, item)).is_err() {
                    return;
                }
            }
            // A dead cable reports no error.
            sender.closed().await;
        });
        receiver
    }
}

/// The messages of a connection, each when it is due.
fn arriving<T: Send + 'static>(
    wire: mpsc::UnboundedReceiver<(Instant, T)>,
) -> std::pin::Pin<Box<dyn futures_util::Stream<Item = T> + Send>> {
    Box::pin(stream::unfold(wire, |mut wire| async move {
        let (due, item) = wire.recv().await?;
        tokio::time::sleep_until(due).await;
        Some((item, wire))
    }))
}

struct SimTransport {
    network: Network,
    me: u64,
    run: u64,
}

impl SimTransport {
    /// Carries one message; never returns if the message is lost.
    async fn transmit(&self, from: u64, to: u64, bytes: usize) {
        match self.network.delivery(from, to, bytes) {
            Some(delay) => tokio::time::sleep(delay).await,
            None => std::future::pending().await,
        }
    }

    /// Carries a request and its response, if both managers still run by then.
    async fn exchange<F: Future<Output = Bytes>>(
        &self,
        to: RaftId,
        bytes: usize,
        request: impl FnOnce(Log) -> F,
    ) -> Result<Bytes, Unreachable> {
        self.transmit(self.me, to.0, bytes).await;
        let (peer, run) = self.network.reach(self.me, self.run, to.0)?;
        let response = request(peer).await;
        if !self.network.is_running(to.0, run) {
            return Err(Unreachable::new("the peer exited"));
        }
        self.transmit(to.0, self.me, response.len()).await;
        Ok(response)
    }
}

impl Transport for SimTransport {
    fn call<'a>(&'a self, to: &'a Member, frame: Bytes, _: Duration) -> Exchange<'a, Bytes> {
        let bytes = frame.len();
        Box::pin(self.exchange(to.id, bytes, |peer| async move { peer.handle_call(frame).await }))
    }

    fn append<'a>(&'a self, to: &'a Member, frames: Frames) -> Exchange<'a, ResponseStream> {
        Box::pin(async move {
            self.transmit(self.me, to.id.0, 0).await;
            let (peer, run) = self.network.reach(self.me, self.run, to.id.0)?;
            let here = (self.me, self.run);
            let there = (to.id.0, run);
            let there_wire = self.network.wire(frames, [here, there], Bytes::len);
            let responses = peer.handle_append(arriving(there_wire));
            drop(peer);
            let back = self.network.wire(responses, [there, here], Bytes::len);
            Ok(Box::pin(arriving(back).map(Ok)) as ResponseStream)
        })
    }

    fn snapshot<'a>(&'a self, to: &'a Member, frames: Frames) -> Exchange<'a, Bytes> {
        Box::pin(self.exchange(to.id, 0, |peer| async move { peer.handle_snapshot(frames).await }))
    }
}
