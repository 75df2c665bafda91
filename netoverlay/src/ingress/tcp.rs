//! Published TCP ports. A client's connection is relayed to the task's node, which connects to the task from the
//! client's address. A task that refuses or does not respond is skipped. If a task is lost before either side has sent
//! a byte, the connection fails over to another task.

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    net::{Ipv4Addr, SocketAddr},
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
    CONNECT_TIMEOUT, Ingress,
    relay::{relay, set_reset_on_close},
    stream_header::{CONNECTED, NOT_PUBLISHED, Request},
};
use crate::{
    decide::{
        balance,
        connect_retry::{ATTEMPT_DELAY, retry_times},
        proxy,
    },
    peer::{OpenError, Receiver, Reset, Sender, Stream},
    table::{Backend, Binding, NodeId, Protocol, PublishedPort},
    view::View,
};

/// The size of the read buffer, in bytes.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// How long a client waits for disconnected nodes to reconnect, if no connected node has a task that accepts.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client's connection is retried while this node and a task's node disagree about a port's backends.
const TABLE_SKEW_MAX: Duration = Duration::from_secs(2);
/// The delay between retries while nodes disagree about a port's backends.
const TABLE_SKEW_DELAY: Duration = Duration::from_millis(20);
/// The maximum number of failovers to another task for one client.
const FAILOVERS_MAX: usize = 8;

/// TCP keepalive for client connections. The task's own probes end at the daemon, so the daemon must detect a vanished
/// client. These settings detect it within two minutes, and keep NAT mappings alive.
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(15))
    .with_retries(4);

/// The reason why a task on another node was not reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreachable {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("connection refused")]
    Reset(#[from] Reset),
    #[error("connection refused")]
    Refused,
    #[error("the task is not a backend in its node's routing table")]
    NotPublished,
}

/// A failed attempt to reach a task.
struct FailedAttempt {
    reason: String,
    /// Whether there was no connection to the task's node.
    was_disconnected: bool,
    /// Whether the task's node does not list the task as a backend, because its routing table is older or newer.
    has_table_skew: bool,
}

impl FailedAttempt {
    fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), was_disconnected: false, has_table_skew: false }
    }
}

/// The task side of a relayed connection.
enum Upstream {
    Local(TcpStream),
    Remote(Stream),
}

/// The two ends of a client's connection.
#[derive(Clone, Copy)]
struct ClientAddresses {
    from: SocketAddr,
    to: SocketAddr,
}

/// The nodes and tasks that are not tried again for a client.
#[derive(Default)]
struct ExcludedBackends {
    nodes: BTreeSet<NodeId>,
    tasks: BTreeSet<Ipv4Addr>,
}

impl ExcludedBackends {
    fn contains(&self, backend: &Backend) -> bool {
        self.nodes.contains(&backend.node) || self.tasks.contains(&backend.address)
    }
}

/// The first event on a connection.
enum FirstEvent {
    /// One side has sent data, or closed the connection.
    Data,
    /// The task's side was reset.
    Reset,
    /// The task's node is unresponsive.
    Unresponsive,
}

impl Ingress {
    pub(super) async fn accept_clients(
        self: &Arc<Self>,
        listener: &TcpListener,
        port: Binding,
        stop: CancellationToken,
    ) {
        let connections = self.limit.connections.for_port();
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((client, from)) => {
                    let Some(permit) = connections.try_acquire() else {
                        tracing::warn!(
                            port = port.port,
                            "connection refused: this node has reached its connection limit"
                        );
                        reset(&client);
                        continue;
                    };
                    let ingress = self.clone();
                    self.connection_tracker.spawn(async move {
                        tokio::select! {
                            () = ingress.stop.cancelled() => {}
                            () = ingress.serve_client(client, from, port) => {}
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    // Most likely the daemon is out of file descriptors: other connections have to close first.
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
        let addresses = ClientAddresses { from, to };
        let mut excluded = ExcludedBackends::default();
        // Keep the slow connection as a fallback: its node might just be distant or busy.
        let mut last = None;
        let upstream = loop {
            let (backend, mut upstream) = match self.connect_any_backend(addresses, port, &excluded).await {
                Ok(found) => found,
                Err(why) => match last.take() {
                    Some(upstream) => break upstream,
                    None => {
                        tracing::debug!(port = port.port, %from, why, "client connection rejected");
                        return reset(&client);
                    }
                },
            };
            if !self.can_fail_over(port, &backend, &excluded) {
                break upstream;
            }
            match self.wait_for_first_event(&client, &backend.node, &mut upstream).await {
                FirstEvent::Data => break upstream,
                FirstEvent::Unresponsive => {
                    tracing::debug!(port = port.port, %from, peer = %backend.node, "node became unresponsive before the first byte; trying another task");
                    excluded.nodes.insert(backend.node);
                    last = Some(upstream);
                }
                FirstEvent::Reset => {
                    tracing::debug!(port = port.port, %from, task = %backend.address, "reset before the first byte; trying another task");
                    excluded.tasks.insert(backend.address);
                }
            }
        };
        drop(last);
        upstream.join(client).await;
    }

    /// Whether the client can fail over: `FAILOVERS_MAX` has not been reached, and a task other than `backend` is not
    /// excluded.
    fn can_fail_over(&self, port: Binding, backend: &Backend, excluded: &ExcludedBackends) -> bool {
        let view = self.view.borrow();
        let mut candidates = view.port(Protocol::Tcp, port).into_iter().flat_map(balance::candidates);
        excluded.nodes.len() + excluded.tasks.len() < FAILOVERS_MAX
            && candidates.any(|other| other != backend && !excluded.contains(other))
    }

    /// Waits for the first byte of either side, or until the task is lost. If it is lost before the first
    /// byte, another task can take the connection over.
    async fn wait_for_first_event(
        &self,
        client: &TcpStream,
        node: &NodeId,
        upstream: &mut Upstream,
    ) -> FirstEvent {
        let Stream { receiver, round_trip, .. } = match upstream {
            Upstream::Remote(stream) => stream,
            Upstream::Local(task) => {
                let mut task_byte = [0];
                let mut client_byte = [0];
                return tokio::select! {
                    biased;
                    received = task.peek(&mut task_byte) => if received.is_ok() { FirstEvent::Data } else { FirstEvent::Reset },
                    _ = client.peek(&mut client_byte) => FirstEvent::Data,
                };
            }
        };
        let retry_times = retry_times(*round_trip);
        let mut byte = [0];
        let first_event = async {
            tokio::select! {
                biased;
                received = receiver.receive() => match received {
                    Ok(received) => {
                        receiver.put_back(received.unwrap_or_default());
                        FirstEvent::Data
                    }
                    Err(Reset) => FirstEvent::Reset,
                },
                _ = client.peek(&mut byte) => FirstEvent::Data,
            }
        };
        tokio::pin!(first_event);
        if let Some(retry_times) = retry_times {
            if let Ok(first) = timeout(retry_times.ping_delay, &mut first_event).await {
                return first;
            }
            tokio::select! {
                biased;
                first = &mut first_event => return first,
                responded = timeout(retry_times.ping_timeout, self.mesh.ping(node.clone())) => {
                    if !matches!(responded, Ok(true)) {
                        return FirstEvent::Unresponsive;
                    }
                }
            }
        }
        tokio::select! {
            biased;
            first = first_event => first,
            () = self.wait_until_suspect(node) => FirstEvent::Unresponsive,
        }
    }

    /// Waits until the failure detector marks `node` as suspect.
    async fn wait_until_suspect(&self, node: &NodeId) {
        let mut view = self.view.clone();
        if view.wait_for(|view| view.suspects.contains(node)).await.is_err() {
            // The overlay is stopping, and will drop this future.
            std::future::pending::<()>().await;
        }
    }

    /// Connects to a task that accepts the connection. Retries briefly while the nodes' tables disagree, as when all
    /// backends of the port are replaced at once.
    async fn connect_any_backend(
        &self,
        addresses: ClientAddresses,
        port: Binding,
        excluded: &ExcludedBackends,
    ) -> Result<(Backend, Upstream), String> {
        let deadline = Instant::now() + TABLE_SKEW_MAX;
        loop {
            match self.try_backends(addresses, port, excluded).await {
                Err(error) if error.has_table_skew && Instant::now() < deadline => {}
                result => return result.map_err(|error| error.reason),
            }
            tokio::time::sleep(TABLE_SKEW_DELAY).await;
        }
    }

    /// Tries the backends of the current table in order; after [`ATTEMPT_DELAY`] without a
    /// response, the next one is tried in parallel.
    async fn try_backends(
        &self,
        addresses: ClientAddresses,
        port: Binding,
        excluded: &ExcludedBackends,
    ) -> Result<(Backend, Upstream), FailedAttempt> {
        let mut updates = self.view.clone();
        let view = updates.borrow_and_update().clone();
        let Some(published) = view.port(Protocol::Tcp, port) else {
            return Err(FailedAttempt::new("the port is no longer published"));
        };
        let rotation = self.rotation.fetch_add(1, Ordering::Relaxed);
        let order = || -> VecDeque<Backend> {
            let order = balance::backend_order(published, addresses.from.ip(), rotation, &view.suspects);
            order.into_iter().filter(|backend| !excluded.contains(backend)).collect()
        };
        let mut waiting = order();
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let reconnect_deadline = Instant::now() + RECONNECT_TIMEOUT;
        let mut attempts = FuturesUnordered::new();
        let mut next_at = Instant::now();
        let mut errors: Vec<FailedAttempt> = Vec::new();
        loop {
            if attempts.is_empty() || Instant::now() >= next_at {
                if let Some(backend) = waiting.pop_front() {
                    attempts.push(self.connect_backend(published, backend, addresses));
                    next_at = Instant::now() + ATTEMPT_DELAY;
                } else if attempts.is_empty() {
                    let was_disconnected = errors.iter().any(|error| error.was_disconnected);
                    let has_table_skew = errors.iter().any(|error| error.has_table_skew);
                    if !has_table_skew
                        && self
                            .wait_for_reconnect(published, was_disconnected, &mut updates, reconnect_deadline)
                            .await
                    {
                        waiting = order();
                        errors.clear();
                        continue;
                    }
                    let reason = if errors.is_empty() {
                        format!("service {} has no task that accepts connections", published.service)
                    } else {
                        errors.into_iter().map(|error| error.reason).collect::<Vec<_>>().join("; ")
                    };
                    return Err(FailedAttempt { reason, was_disconnected, has_table_skew });
                }
            }
            tokio::select! {
                Some(result) = attempts.next() => match result {
                    Ok(found) => return Ok(found),
                    Err(error) => {
                        errors.push(error);
                        next_at = Instant::now();
                    }
                },
                () = sleep_until(next_at), if !waiting.is_empty() => {}
                () = sleep_until(deadline) => return Err(FailedAttempt::new("timed out connecting to a task")),
            }
        }
    }

    async fn connect_backend(
        &self,
        port: &PublishedPort,
        backend: Backend,
        addresses: ClientAddresses,
    ) -> Result<(Backend, Upstream), FailedAttempt> {
        let target = port.target(&backend);
        let error = |reason: &dyn std::fmt::Display| {
            FailedAttempt::new(format!("{target} on {}: {reason}", backend.node))
        };
        let mut upstream = if backend.node == self.node {
            let task = self.connector.connect(port.network, addresses.from, target).await;
            Upstream::Local(task.map_err(|source| error(&source))?)
        } else {
            let network = port.network;
            let client = addresses.from;
            let request = Request { protocol: Protocol::Tcp, network, target, client };
            let stream = self.open_remote_stream(&backend.node, request).await;
            Upstream::Remote(stream.map_err(|source| {
                let was_disconnected = matches!(source, Unreachable::Open(OpenError::NotConnected));
                let has_table_skew = matches!(source, Unreachable::NotPublished);
                FailedAttempt { was_disconnected, has_table_skew, ..error(&source) }
            })?)
        };
        if port.proxy_protocol {
            // Send the PROXY header immediately, because a task that speaks first waits for it.
            let header = proxy::encode_header(addresses.from, addresses.to).into();
            upstream.send_bytes(header).await.map_err(|source| error(&source))?;
        }
        Ok((backend, upstream))
    }

    /// Waits for a disconnected node with a task for this port to reconnect, as after a restart. Returns `true` if the
    /// view changes before `deadline`. A node that has already reconnected is detected by `was_disconnected` or a
    /// pending view change.
    async fn wait_for_reconnect(
        &self,
        port: &PublishedPort,
        was_disconnected: bool,
        updates: &mut watch::Receiver<View>,
        deadline: Instant,
    ) -> bool {
        // If all backends are local, there is no need to query the data thread.
        if port.backends.iter().all(|backend| backend.node == self.node) {
            return false;
        }
        let peers = self.mesh.status().await;
        let is_disconnected = |node: &NodeId| peers.iter().any(|peer| peer.node == *node && !peer.connected);
        let has_update = Instant::now() < deadline && updates.has_changed().is_ok_and(|changed| changed);
        (was_disconnected || has_update || port.backends.iter().any(|backend| is_disconnected(&backend.node)))
            && timeout_at(deadline, updates.changed()).await.is_ok_and(|changed| changed.is_ok())
    }

    /// Opens a stream to a task on another node; returns when that node has reached the task.
    pub(super) async fn open_remote_stream(
        &self,
        node: &NodeId,
        request: Request,
    ) -> Result<Stream, Unreachable> {
        let mut stream = self.mesh.open(node.clone()).await?;
        stream.sender.send(request.encode()).await?;
        match stream.receiver.receive().await? {
            Some(mut response) if response.first() == Some(&CONNECTED) => {
                // The task's first bytes may be in the same message.
                response.advance(1);
                stream.receiver.put_back(response);
                Ok(stream)
            }
            Some(response) if response.first() == Some(&NOT_PUBLISHED) => Err(Unreachable::NotPublished),
            _ => Err(Unreachable::Refused),
        }
    }
}

impl Upstream {
    async fn send_bytes(&mut self, bytes: Bytes) -> io::Result<()> {
        match self {
            Self::Local(task) => task.write_all(&bytes).await,
            Self::Remote(stream) => stream.sender.send(bytes).await.map_err(io::Error::other),
        }
    }

    async fn join(self, mut client: TcpStream) {
        let mut task = match self {
            Self::Remote(stream) => return join(client, stream).await,
            Self::Local(task) => task,
        };
        let _ = task.set_nodelay(true);
        if relay(&mut client, &mut task).await.is_err() {
            reset(&client);
            reset(&task);
        }
    }
}

/// Relays bytes in both directions until both sides close; a reset on one side resets the other.
pub(super) async fn join(mut tcp: TcpStream, stream: Stream) {
    set_reset_on_close(&tcp, true);
    let (read, mut write) = tcp.split();
    let receive = async move {
        download(stream.receiver, &mut write).await.map(|()| set_reset_on_close(write.as_ref(), false))
    };
    if tokio::try_join!(upload(read, stream.sender), receive).is_err() {
        reset(&tcp);
    }
}

/// One direction of a relayed connection failed before EOF.
pub(super) struct RelayError;

pub(super) async fn upload(mut read: impl AsyncRead + Unpin, mut sender: Sender) -> Result<(), RelayError> {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(READ_BUFFER_BYTES);
        match read.read_buf(&mut buffer).await {
            Ok(0) => return sender.finish().await.map_err(|_| RelayError),
            Ok(_) => sender.send(buffer.split().freeze()).await.map_err(|_| RelayError)?,
            Err(_) => return Err(RelayError),
        }
    }
}

pub(super) async fn download(
    mut receiver: Receiver,
    mut write: impl AsyncWrite + Unpin,
) -> Result<(), RelayError> {
    while let Some(data) = receiver.receive().await.map_err(|_| RelayError)? {
        write.write_all(&data).await.map_err(|_| RelayError)?;
    }
    write.shutdown().await.map_err(|_| RelayError)
}

/// Makes the next close send a reset, so that the other side learns that the connection was aborted.
pub(super) fn reset(stream: &TcpStream) {
    set_reset_on_close(stream, true);
}
