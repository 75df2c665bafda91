//! Published TCP ports: a client's connection is joined to one that a task's node makes from the client's own
//! address. A task that refuses or stays silent is passed over; one that is lost before either side has sent a
//! byte is replaced by another.

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{
    CONNECTIONS, GIVE_UP, Ingress,
    stream_header::{CONNECTED, Request},
};
use crate::{
    decide::{
        balance,
        connect_retry::{NEXT_AFTER, retry_times},
        proxy,
    },
    peer::{OpenError, Receiver, Reset, Sender, Stream},
    table::{Backend, Binding, NodeId, Protocol, PublishedPort},
    view::View,
};

/// Bytes read at once.
const CHUNK: usize = 64 << 10;
/// How long a client waits for disconnected nodes, if no other node has a task that accepts.
const BACK_WITHIN: Duration = Duration::from_secs(2);
/// For one client, the task is replaced at most this often.
const EXCHANGES: usize = 8;

/// The daemon acknowledges the task's own keepalive probes, so it has to detect a vanished client itself. These times
/// do so within two minutes, and keep NAT mappings alive.
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(15))
    .with_retries(4);

/// The reason why a task on another node was not reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreachable {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("refused")]
    Reset(#[from] Reset),
    #[error("refused")]
    Refused,
}

/// A failed attempt to reach a task.
struct Missed {
    why: String,
    /// Whether there was no connection to the task's node.
    was_away: bool,
}

/// The other end of a client's connection.
enum Upstream {
    Here(TcpStream),
    There(Stream),
}

/// The two ends of a client's connection.
#[derive(Clone, Copy)]
struct Call {
    from: SocketAddr,
    to: SocketAddr,
}

/// The nodes and tasks that are not tried again for a client.
#[derive(Default)]
struct Passed {
    nodes: BTreeSet<NodeId>,
    tasks: BTreeSet<Ipv4Addr>,
}

impl Passed {
    fn has(&self, backend: &Backend) -> bool {
        self.nodes.contains(&backend.node) || self.tasks.contains(&backend.address)
    }
}

/// The first event on a connection.
enum First {
    /// One side has sent something, or ended the connection.
    Word,
    /// The task's side was reset.
    Reset,
    /// The task's node is silent.
    Silence,
}

impl Ingress {
    pub(super) async fn accept_clients(
        self: &Arc<Self>,
        listener: &TcpListener,
        port: Binding,
        stop: CancellationToken,
    ) {
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((client, from)) => {
                    let Ok(permit) = self.limit.connections.clone().try_acquire_owned() else {
                        tracing::warn!(
                            port = port.port,
                            "connection refused: this node carries {CONNECTIONS} already"
                        );
                        reset(&client);
                        continue;
                    };
                    let ingress = self.clone();
                    self.serving.spawn(async move {
                        tokio::select! {
                            () = ingress.stop.cancelled() => {}
                            () = ingress.serve_client(client, from, port) => {}
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    // Most likely the daemon is out of descriptors: other connections have to end first.
                    tracing::warn!(port = port.port, %error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }

    async fn serve_client(&self, client: TcpStream, from: SocketAddr, port: Binding) {
        let _ = client.set_nodelay(true);
        let _ = socket2::SockRef::from(&client).set_tcp_keepalive(&KEEPALIVE);
        let Ok(to) = client.local_addr() else { return reset(&client) };
        let call = Call { from, to };
        let mut passed = Passed::default();
        // The fallback if no other task is found: its node may only be far away, or busy.
        let mut last = None;
        let upstream = loop {
            let (backend, mut upstream) = match self.find(call, port, &passed).await {
                Ok(found) => found,
                Err(why) => match last.take() {
                    Some(upstream) => break upstream,
                    None => {
                        tracing::debug!(port = port.port, %from, why, "client turned away");
                        return reset(&client);
                    }
                },
            };
            if !self.has_other(port, &backend, &passed) {
                break upstream;
            }
            match self.begins(&client, &backend.node, &mut upstream).await {
                First::Word => break upstream,
                First::Silence => {
                    tracing::debug!(port = port.port, %from, peer = %backend.node, "node went silent before the first byte; trying another task");
                    passed.nodes.insert(backend.node);
                    last = Some(upstream);
                }
                First::Reset => {
                    tracing::debug!(port = port.port, %from, task = %backend.address, "reset before the first byte; trying another task");
                    passed.tasks.insert(backend.address);
                }
            }
        };
        drop(last);
        upstream.join(client).await;
    }

    /// Whether there is another task than `backend` and those passed over. Without one the client does best to
    /// stay with its task.
    fn has_other(&self, port: Binding, backend: &Backend, passed: &Passed) -> bool {
        let view = self.view.borrow();
        let mut others = view.port(Protocol::Tcp, port).into_iter().flat_map(|port| &port.backends);
        passed.nodes.len() + passed.tasks.len() < EXCHANGES
            && others.any(|other| other != backend && !passed.has(other))
    }

    /// Waits for the first byte of either side, or until the task is lost. If it is lost before the first
    /// byte, another task can take the connection over.
    async fn begins(&self, client: &TcpStream, node: &NodeId, upstream: &mut Upstream) -> First {
        let Stream { receiver, round_trip, .. } = match upstream {
            Upstream::There(stream) => stream,
            Upstream::Here(task) => {
                let (mut its, mut ours) = ([0], [0]);
                return tokio::select! {
                    biased;
                    said = task.peek(&mut its) => if said.is_ok() { First::Word } else { First::Reset },
                    _ = client.peek(&mut ours) => First::Word,
                };
            }
        };
        let retry_times = retry_times(*round_trip);
        let mut byte = [0];
        let word = async {
            tokio::select! {
                biased;
                said = receiver.receive() => match said {
                    Ok(said) => {
                        receiver.put_back(said.unwrap_or_default());
                        First::Word
                    }
                    Err(Reset) => First::Reset,
                },
                _ = client.peek(&mut byte) => First::Word,
            }
        };
        tokio::pin!(word);
        if let Some(retry_times) = retry_times {
            if let Ok(first) = timeout(retry_times.ask_after, &mut word).await {
                return first;
            }
            tokio::select! {
                biased;
                first = &mut word => return first,
                answered = timeout(retry_times.answer_within, self.mesh.ask(node.clone())) => {
                    if !matches!(answered, Ok(true)) {
                        return First::Silence;
                    }
                }
            }
        }
        tokio::select! {
            biased;
            first = word => first,
            () = self.suspected(node) => First::Silence,
        }
    }

    /// Returns when this node suspects `node`.
    async fn suspected(&self, node: &NodeId) {
        let mut view = self.view.clone();
        if view.wait_for(|view| view.suspects.contains(node)).await.is_err() {
            // The overlay stops, and this future is dropped with it.
            std::future::pending::<()>().await;
        }
    }

    /// Finds a task that accepts the connection. The tasks are tried in order; after [`NEXT_AFTER`] without an
    /// answer, the next one is tried beside the last.
    async fn find(&self, call: Call, port: Binding, passed: &Passed) -> Result<(Backend, Upstream), String> {
        let mut news = self.view.clone();
        let view = news.borrow_and_update().clone();
        let Some(published) = view.port(Protocol::Tcp, port) else {
            return Err("the port is no longer published".into());
        };
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let order = || -> VecDeque<Backend> {
            let order = balance::call_order(published, call.from.ip(), turn, &view.suspects);
            order.into_iter().filter(|backend| !passed.has(backend)).collect()
        };
        let mut waiting = order();
        let (give_up, back_by) = (Instant::now() + GIVE_UP, Instant::now() + BACK_WITHIN);
        let mut trying = FuturesUnordered::new();
        let mut next_at = Instant::now();
        let mut errors: Vec<Missed> = Vec::new();
        loop {
            if trying.is_empty() || Instant::now() >= next_at {
                if let Some(backend) = waiting.pop_front() {
                    trying.push(self.reach(published, backend, call));
                    next_at = Instant::now() + NEXT_AFTER;
                } else if trying.is_empty() {
                    let was_away = errors.iter().any(|error| error.was_away);
                    if self.may_be_back(published, was_away, &mut news, back_by).await {
                        waiting = order();
                        errors.clear();
                        continue;
                    }
                    return Err(if errors.is_empty() {
                        format!("service {} has no task that takes connections", published.service)
                    } else {
                        errors.into_iter().map(|error| error.why).collect::<Vec<_>>().join("; ")
                    });
                }
            }
            tokio::select! {
                Some(result) = trying.next() => match result {
                    Ok(found) => return Ok(found),
                    Err(error) => {
                        errors.push(error);
                        next_at = Instant::now();
                    }
                },
                () = sleep_until(next_at), if !waiting.is_empty() => {}
                () = sleep_until(give_up) => return Err("no task has answered in time".into()),
            }
        }
    }

    async fn reach(
        &self,
        port: &PublishedPort,
        backend: Backend,
        call: Call,
    ) -> Result<(Backend, Upstream), Missed> {
        let target = SocketAddrV4::new(backend.address, port.target_port);
        let error = |why: &dyn std::fmt::Display| Missed {
            why: format!("{target} on {}: {why}", backend.node),
            was_away: false,
        };
        let mut upstream = if backend.node == self.node {
            let task = self.connector.connect(port.network, call.from, target).await;
            Upstream::Here(task.map_err(|source| error(&source))?)
        } else {
            let (network, client) = (port.network, call.from);
            let request = Request { protocol: Protocol::Tcp, network, target, client };
            let stream = self.ask(&backend.node, request).await;
            Upstream::There(stream.map_err(|source| {
                let was_away = matches!(source, Unreachable::Open(OpenError::NotConnected));
                Missed { was_away, ..error(&source) }
            })?)
        };
        if port.proxy_protocol {
            // Sent at once, because a task that speaks first waits for this header.
            let header = proxy::header(call.from, call.to).into();
            upstream.say(header).await.map_err(|source| error(&source))?;
        }
        Ok((backend, upstream))
    }

    /// Whether a node with a task of this port is disconnected, as during a restart, and the view changes
    /// before `by`. It may have come back since the attempt: then it `was_away`, or the view has changed already.
    async fn may_be_back(
        &self,
        port: &PublishedPort,
        was_away: bool,
        news: &mut watch::Receiver<View>,
        by: Instant,
    ) -> bool {
        // The data thread is not asked on behalf of clients that no other node could serve.
        if port.backends.iter().all(|backend| backend.node == self.node) {
            return false;
        }
        let peers = self.mesh.status().await;
        let is_away = |node: &NodeId| peers.iter().any(|peer| peer.node == *node && !peer.connected);
        let is_news = Instant::now() < by && news.has_changed().is_ok_and(|changed| changed);
        (was_away || is_news || port.backends.iter().any(|backend| is_away(&backend.node)))
            && timeout_at(by, news.changed()).await.is_ok_and(|changed| changed.is_ok())
    }

    /// Opens a stream to a task on another node; returns when that node has reached the task.
    pub(super) async fn ask(&self, node: &NodeId, request: Request) -> Result<Stream, Unreachable> {
        let mut stream = self.mesh.open(node.clone()).await?;
        stream.sender.send(request.encode()).await?;
        match stream.receiver.receive().await? {
            Some(mut answer) if answer.first() == Some(&CONNECTED) => {
                // The task's first bytes may be in the same message.
                answer.advance(1);
                stream.receiver.put_back(answer);
                Ok(stream)
            }
            _ => Err(Unreachable::Refused),
        }
    }
}

impl Upstream {
    async fn say(&mut self, words: Bytes) -> io::Result<()> {
        match self {
            Self::Here(task) => task.write_all(&words).await,
            Self::There(stream) => stream.sender.send(words).await.map_err(io::Error::other),
        }
    }

    async fn join(self, mut client: TcpStream) {
        let mut task = match self {
            Self::There(stream) => return join(client, stream).await,
            Self::Here(task) => task,
        };
        let _ = task.set_nodelay(true);
        if tokio::io::copy_bidirectional_with_sizes(&mut client, &mut task, CHUNK, CHUNK).await.is_err() {
            reset(&client);
            reset(&task);
        }
    }
}

/// Passes bytes both ways until both ends are done; a reset on one side resets the other.
pub(super) async fn join(mut tcp: TcpStream, stream: Stream) {
    let (read, write) = tcp.split();
    if tokio::try_join!(upload(read, stream.sender), download(stream.receiver, write)).is_err() {
        reset(&tcp);
    }
}

/// One direction was reset before its end.
pub(super) struct Broken;

pub(super) async fn upload(mut read: impl AsyncRead + Unpin, mut sender: Sender) -> Result<(), Broken> {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(CHUNK);
        match read.read_buf(&mut buffer).await {
            Ok(0) => return sender.finish().await.map_err(|_| Broken),
            Ok(_) => sender.send(buffer.split().freeze()).await.map_err(|_| Broken)?,
            Err(_) => return Err(Broken),
        }
    }
}

pub(super) async fn download(
    mut receiver: Receiver,
    mut write: impl AsyncWrite + Unpin,
) -> Result<(), Broken> {
    while let Some(data) = receiver.receive().await.map_err(|_| Broken)? {
        write.write_all(&data).await.map_err(|_| Broken)?;
    }
    write.shutdown().await.map_err(|_| Broken)
}

/// Makes the coming close a reset, so that the other end learns that the connection was not ended on purpose.
pub(super) fn reset(stream: &TcpStream) {
    // Fails only on a closed socket.
    let _ = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO));
}
