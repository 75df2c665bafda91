//! An in-memory transport for tests and simulations: all managers run in one process, and connections between them
//! can be cut. [`NullStateMachine`] is a no-op state machine for tests that examine only the log.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::StreamExt;
use tokio::sync::{mpsc, watch};

use crate::{
    Entry, Exchange, Frames, Frozen, Log, Member, RaftId, ResponseStream, StateMachine, Transport,
    Unreachable,
};

/// A network in memory; clones share it. Managers are found by their [`RaftId`].
#[derive(Clone, Default)]
pub struct Network(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Incremented whenever the topology in `state` changes, so that open streams notice severed links.
    changes: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    logs: BTreeMap<RaftId, Log>,
    /// The severed links, as `(from, to)`: messages in that direction are lost.
    cut_links: BTreeSet<(RaftId, RaftId)>,
    /// Whether calls over a severed link hang until their timeout instead of failing immediately.
    drops_silently: bool,
    calls: BTreeMap<(RaftId, RaftId), u64>,
}

impl Network {
    /// An empty network.
    pub fn new() -> Self {
        Self::default()
    }

    /// The transport of one manager.
    pub fn transport(&self, me: RaftId) -> Arc<dyn Transport> {
        Arc::new(MemoryTransport { network: self.clone(), me })
    }

    /// Connects a log to the network.
    pub fn plug(&self, id: RaftId, log: Log) {
        self.change(|state| drop(state.logs.insert(id, log)));
    }

    /// Disconnects a log from the network, as if its process had exited.
    pub fn disconnect(&self, id: RaftId) {
        self.change(|state| drop(state.logs.remove(&id)));
    }

    /// Drops all messages from `from` to `to`.
    pub fn cut(&self, from: RaftId, to: RaftId) {
        self.change(|state| {
            state.cut_links.insert((from, to));
        });
    }

    /// Partitions the network, so that the managers in `isolated` cannot reach the remaining managers.
    pub fn partition(&self, isolated: &[RaftId]) {
        self.change(|state| {
            let (inside, outside): (Vec<RaftId>, Vec<RaftId>) =
                state.logs.keys().partition(|id| isolated.contains(id));
            for &one in &inside {
                for &other in &outside {
                    state.cut_links.extend([(one, other), (other, one)]);
                }
            }
        });
    }

    /// Like [`Network::partition`], but calls across the cut hang instead of failing, as when a machine has
    /// lost its power.
    pub fn blackhole(&self, isolated: &[RaftId]) {
        self.change(|state| state.drops_silently = true);
        self.partition(isolated);
    }

    /// Returns the number of calls that manager `from` has made to manager `to`, not counting streams.
    pub fn call_count(&self, from: RaftId, to: RaftId) -> u64 {
        self.state().calls.get(&(from, to)).copied().unwrap_or(0)
    }

    /// Restores all severed links.
    pub fn heal(&self) {
        self.change(|state| {
            state.cut_links.clear();
            state.drops_silently = false;
        });
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.0.changes.send_modify(|changes| *changes += 1);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("nothing panics while it holds this lock")
    }

    /// The peer, if it is connected and neither direction is cut.
    fn reachable_peer(&self, from: RaftId, to: RaftId) -> Option<Log> {
        let state = self.state();
        let cut = state.cut_links.contains(&(from, to)) || state.cut_links.contains(&(to, from));
        state.logs.get(&to).filter(|_| !cut).cloned()
    }

    fn connect(&self, from: RaftId, to: &Member) -> Result<Log, Unreachable> {
        self.reachable_peer(from, to.id).ok_or_else(|| Unreachable::new(format!("no route to {to}")))
    }

    /// Passes frames through until the connection is cut.
    fn until_cut(&self, frames: Frames, from: RaftId, to: RaftId) -> Frames {
        let network = self.clone();
        Box::pin(frames.take_while(move |_| std::future::ready(network.reachable_peer(from, to).is_some())))
    }

    /// Returns once the peer is unreachable.
    async fn wait_until_cut(&self, from: RaftId, to: RaftId) {
        let mut changes = self.0.changes.subscribe();
        while self.reachable_peer(from, to).is_some() && changes.changed().await.is_ok() {}
    }
}

struct MemoryTransport {
    network: Network,
    me: RaftId,
}

impl Transport for MemoryTransport {
    fn call<'a>(&'a self, to: &'a Member, frame: Bytes, max_wait: Duration) -> Exchange<'a, Bytes> {
        Box::pin(async move {
            let response = match self.network.connect(self.me, to) {
                Err(error) => Err(error),
                Ok(peer) => {
                    *self.network.state().calls.entry((self.me, to.id)).or_default() += 1;
                    tokio::select! {
                        response = peer.handle_call(frame) => Ok(response),
                        () = self.network.wait_until_cut(self.me, to.id) => {
                            Err(Unreachable::new("connection lost"))
                        }
                    }
                }
            };
            let drops_silently = self.network.state().drops_silently;
            if response.is_err() && drops_silently {
                tokio::time::sleep(max_wait).await;
            }
            response
        })
    }

    fn append<'a>(&'a self, to: &'a Member, frames: Frames) -> Exchange<'a, ResponseStream> {
        Box::pin(async move {
            let peer = self.network.connect(self.me, to)?;
            let mut responses = peer.handle_append(self.network.until_cut(frames, self.me, to.id));
            let network = self.network.clone();
            let local_id = self.me;
            let to = to.id;
            let (out, result) = mpsc::channel(64);
            tokio::spawn(async move {
                loop {
                    let response = tokio::select! {
                        response = responses.next() => response.map(Ok),
                        () = network.wait_until_cut(local_id, to) => Some(Err(Unreachable::new("connection lost"))),
                        () = out.closed() => return,
                    };
                    let Some(response) = response else { return };
                    let broken = response.is_err();
                    if out.send(response).await.is_err() || broken {
                        return;
                    }
                }
            });
            let responses = futures_util::stream::unfold(result, |mut result| async move {
                Some((result.recv().await?, result))
            });
            Ok(Box::pin(responses) as ResponseStream)
        })
    }

    fn snapshot<'a>(&'a self, to: &'a Member, frames: Frames) -> Exchange<'a, Bytes> {
        Box::pin(async move {
            let peer = self.network.connect(self.me, to)?;
            tokio::select! {
                response = peer.handle_snapshot(self.network.until_cut(frames, self.me, to.id)) => Ok(response),
                () = self.network.wait_until_cut(self.me, to.id) => Err(Unreachable::new("connection lost")),
            }
        })
    }
}

/// A state machine that discards all entries.
pub struct NullStateMachine;

impl StateMachine for NullStateMachine {
    fn apply(&mut self, entries: Vec<Entry>) -> Vec<Bytes> {
        vec![Bytes::new(); entries.len()]
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(NullStateMachine)
    }

    fn restore(&mut self, _: u64, from: &mut dyn Read) -> io::Result<()> {
        io::copy(from, &mut io::sink()).map(drop)
    }
}

impl Frozen for NullStateMachine {
    fn write(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}
