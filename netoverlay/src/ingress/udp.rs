//! Published UDP ports: each client has a flow, served by a tokio task until it is idle or its container is no
//! longer to be used. Between nodes a flow is a stream of length-prefixed datagrams, so none is lost or
//! reordered on the way. The container sees the client's address, or the gateway's if the client reaches it by
//! another flow already.
//!
//! Answers leave from the address that the client has used last.

use std::{
    cell::RefCell,
    io, mem,
    net::{IpAddr, SocketAddr, SocketAddrV4},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::{
    net::UdpSocket,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    DATAGRAM_BYTES, Ingress,
    port_socket::PortSocket,
    stream_header::{CONNECTED, Request},
};
use crate::{
    decide::{
        balance,
        connect_retry::NEXT_AFTER,
        flows::{Flows, Limits},
    },
    peer::{Receiver, Reset, Stream},
    table::{Backend, Binding, NetworkId, Protocol},
    view::View,
};

/// A flow without a datagram for this long has ended.
const IDLE: Duration = Duration::from_secs(60);
/// The most flows of one port at once.
const FLOWS: Limits = Limits { flows: 4096, per_source: 1024 };
/// The most datagrams of one flow that wait; more are dropped.
const WAITING: usize = 64;
/// The most bytes that wait of one client address: a part of the whole node's limit.
const SOURCE_BYTES: usize = DATAGRAM_BYTES / 8;
/// The cost of a datagram beside its bytes.
const DATAGRAM_COST: usize = 128;
const DATAGRAM_MAX: usize = 1 << 16;
/// Bytes before each datagram in a stream: its length.
const PREFIX: usize = 2;

/// The path to a task.
enum Way {
    Here(UdpSocket),
    There(Stream),
}

/// The flow of a client, as its port sees it.
struct Flow {
    waiting: mpsc::Sender<Bytes>,
    talk: Arc<Talk>,
    room: Room,
}

/// The exchange between a client and its task so far.
#[derive(Default)]
struct Talk {
    /// The address of this node that the client has used last.
    asked: Mutex<Option<IpAddr>>,
    /// Whether the task has sent anything.
    answered: AtomicBool,
}

/// The room for datagrams of one client address, in bytes.
#[derive(Clone)]
struct Room(Arc<Semaphore>);

impl Default for Room {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(SOURCE_BYTES)))
    }
}

/// A waiting datagram, with its share of the room, which is free again when the datagram is dropped.
struct Held {
    frame: Bytes,
    _room: [OwnedSemaphorePermit; 2],
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

impl Flow {
    /// Queues a datagram, if there is room for it.
    fn offer(&self, data: &[u8], all: &Arc<Semaphore>) {
        let cost = u32::try_from(DATAGRAM_COST + data.len()).expect("a datagram is shorter than 4 GiB");
        let (Ok(own), Ok(all)) =
            (self.room.0.clone().try_acquire_many_owned(cost), all.clone().try_acquire_many_owned(cost))
        else {
            return;
        };
        // If too many wait already it is dropped, and the room is free again.
        let _ = self.waiting.try_send(Bytes::from_owner(Held { frame: frame(data), _room: [own, all] }));
    }
}

impl Ingress {
    /// Takes the datagrams that clients send to `port`.
    pub(super) async fn accept_datagrams(
        self: &Arc<Self>,
        door: &Arc<PortSocket>,
        port: Binding,
        stop: CancellationToken,
    ) {
        let mut flows: Flows<Flow, Room> = Flows::new(FLOWS);
        let mut view = self.view.clone();
        let (tasks, _) = watch::channel(Tasks::of(&view.borrow_and_update(), port));
        // Each flow reports its end once.
        let (ended, mut endings) = mpsc::unbounded_channel();
        let mut buffer = vec![0; DATAGRAM_MAX];
        loop {
            let received = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some((client, number)) = endings.recv() => {
                    flows.end(client, number);
                    continue;
                }
                Ok(()) = view.changed() => {
                    let now = Tasks::of(&view.borrow_and_update(), port);
                    tasks.send_if_modified(|before| mem::replace(before, now.clone()) != now);
                    continue;
                }
                received = door.receive(&mut buffer) => received,
            };
            // An error belongs to an answer sent earlier, to a client that is gone.
            let Ok((length, from, asked)) = received else { continue };
            if flows.get(from).is_none_or(|flow| flow.waiting.is_closed()) {
                let (waiting, queue) = mpsc::channel(WAITING);
                let talk = Arc::<Talk>::default();
                let mut begun = None;
                let fits = flows.begin(from, |number, room: &Room| {
                    begun = Some(number);
                    Flow { waiting, talk: talk.clone(), room: room.clone() }
                });
                let Some(number) = begun.filter(|_| fits) else {
                    tracing::debug!(port = port.port, %from, "datagram dropped: enough clients are served already");
                    continue;
                };
                let (ingress, door, stop) = (self.clone(), door.clone(), stop.clone());
                let (ended, tasks) = (ended.clone(), tasks.subscribe());
                self.tracker.spawn(async move {
                    let client = Client { door: &door, address: from, talk: &talk };
                    tokio::select! {
                        () = stop.cancelled() => {}
                        () = ingress.serve_flow(client, port, queue, tasks) => {}
                    }
                    // The receiver is gone if the port is no longer served.
                    let _ = ended.send((from, number));
                });
            }
            let Some(flow) = flows.get(from) else { continue };
            *flow.talk.asked.lock().unwrap_or_else(PoisonError::into_inner) = asked;
            flow.offer(&buffer[..length], &self.limit.datagram_bytes);
            if flow.talk.answered.load(Ordering::Relaxed) {
                flows.hold(from);
            }
        }
    }

    /// Serves a flow as long as its task is to be used. After that the client's next datagram begins another
    /// flow, to another task.
    async fn serve_flow(
        &self,
        client: Client<'_>,
        port: Binding,
        waiting: mpsc::Receiver<Bytes>,
        mut tasks: watch::Receiver<Tasks>,
    ) {
        let Some((task, way)) = self.way(client.address, port).await else {
            tracing::debug!(port = port.port, client = %client.address, "no task takes datagrams");
            return;
        };
        // If the task's node was suspect from the beginning, it has answered nevertheless.
        let suspect = self.view.borrow().suspects.contains(&task.node);
        let left = |tasks: &Tasks| !(if suspect { &tasks.listed } else { &tasks.usable }).contains(&task);
        let carry = async {
            match way {
                Way::Here(socket) => carry_here(client, waiting, socket).await,
                Way::There(stream) => carry_there(client, waiting, stream).await,
            }
        };
        tokio::select! {
            _ = tasks.wait_for(left) => {}
            () = carry => {}
        }
    }

    /// The path to a task whose node answers.
    async fn way(&self, client: SocketAddr, port: Binding) -> Option<(Backend, Way)> {
        let view = self.view.borrow().clone();
        let published = view.port(Protocol::Udp, port)?;
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        for backend in balance::call_order(published, client.ip(), turn, &view.suspects) {
            let target = SocketAddrV4::new(backend.address, published.target_port);
            if backend.node == self.node {
                if let Ok(task) = self.local(published.network, client, target) {
                    return Some((backend, Way::Here(task)));
                }
                continue;
            }
            let request = Request { protocol: Protocol::Udp, network: published.network, target, client };
            // The node answers before anything is sent to the task, so trying the next node does no harm.
            let retry_times = NEXT_AFTER * 5;
            if let Ok(Ok(stream)) = timeout(retry_times, self.ask(&backend.node, request)).await {
                return Some((backend, Way::There(stream)));
            }
        }
        None
    }

    fn local(&self, network: NetworkId, client: SocketAddr, target: SocketAddrV4) -> io::Result<UdpSocket> {
        UdpSocket::from_std(self.connector.connect_udp(network, client, target)?)
    }

    /// Serves a flow between another node's client and a task on this node.
    pub(super) async fn serve_datagrams(&self, request: Request, stream: Stream) {
        let task = match self.local(request.network, request.client, request.target) {
            Ok(task) => task,
            Err(error) => {
                tracing::debug!(target = %request.target, %error, "no socket to the task");
                return;
            }
        };
        let Stream { mut sender, receiver, .. } = stream;
        if sender.send(Bytes::from_static(&[CONNECTED])).await.is_err() {
            return;
        }
        let mut questions = Datagrams { receiver, bytes: BytesMut::new() };
        let mut idle_at = Instant::now() + IDLE;
        loop {
            tokio::select! {
                () = sleep_until(idle_at) => return,
                question = questions.next() => {
                    let Ok(Some(question)) = question else { return };
                    if task.send(&question).await.is_err() {
                        return;
                    }
                }
                answer = next_frame(&task) => {
                    // A task that refuses ends the flow, and the client's next datagram goes to another.
                    let Ok(answer) = answer else { return };
                    if sender.send(answer).await.is_err() {
                        return;
                    }
                }
            }
            idle_at = Instant::now() + IDLE;
        }
    }
}

/// The tasks behind a port.
#[derive(Clone, Default, PartialEq, Eq)]
struct Tasks {
    listed: Vec<Backend>,
    /// The listed tasks to which a new flow would go.
    usable: Vec<Backend>,
}

impl Tasks {
    fn of(view: &View, port: Binding) -> Self {
        let Some(published) = view.port(Protocol::Udp, port) else { return Self::default() };
        let node_of = |backend: &Backend| Some(backend.node.clone());
        let usable = balance::usable(&published.backends, &view.suspects, node_of);
        Self { listed: published.backends.clone(), usable }
    }
}

/// Carries datagrams between a client and a task on this node, until both have been silent for [`IDLE`].
async fn carry_here(client: Client<'_>, mut waiting: mpsc::Receiver<Bytes>, task: UdpSocket) {
    let mut idle_at = Instant::now() + IDLE;
    loop {
        tokio::select! {
            () = sleep_until(idle_at) => return,
            data = waiting.recv() => {
                // Without a sender, the flow was given up for another.
                let Some(data) = data else { return };
                if task.send(&data[PREFIX..]).await.is_err() {
                    return;
                }
            }
            answer = next_frame(&task) => {
                let Ok(answer) = answer else { return };
                client.answer(&answer[PREFIX..]).await;
            }
        }
        idle_at = Instant::now() + IDLE;
    }
}

/// Carries datagrams between a client and a task on another node.
async fn carry_there(client: Client<'_>, mut waiting: mpsc::Receiver<Bytes>, stream: Stream) {
    let Stream { mut sender, receiver, .. } = stream;
    let mut answers = Datagrams { receiver, bytes: BytesMut::new() };
    let mut idle_at = Instant::now() + IDLE;
    loop {
        tokio::select! {
            () = sleep_until(idle_at) => return,
            data = waiting.recv() => {
                let Some(data) = data else { return };
                if sender.send(data).await.is_err() {
                    return;
                }
            }
            answer = answers.next() => {
                let Ok(Some(answer)) = answer else { return };
                client.answer(&answer).await;
            }
        }
        idle_at = Instant::now() + IDLE;
    }
}

/// The client of a flow.
struct Client<'a> {
    door: &'a PortSocket,
    address: SocketAddr,
    talk: &'a Talk,
}

impl Client<'_> {
    async fn answer(&self, data: &[u8]) {
        self.talk.answered.store(true, Ordering::Relaxed);
        let asked = *self.talk.asked.lock().unwrap_or_else(PoisonError::into_inner);
        // A client that is gone makes the flow idle.
        let _ = self.door.answer(data, self.address, asked).await;
    }
}

/// The next datagram that a task sends, with its length before it. All flows share one buffer, so that waiting
/// flows need none.
async fn next_frame(task: &UdpSocket) -> io::Result<Bytes> {
    thread_local! {
        static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; DATAGRAM_MAX]);
    }
    loop {
        task.readable().await?;
        let taken = BUFFER.with_borrow_mut(|buffer| {
            let length = task.try_recv(buffer)?;
            Ok(frame(&buffer[..length]))
        });
        match taken {
            Err(error) if io::Error::kind(&error) == io::ErrorKind::WouldBlock => {}
            taken => return taken,
        }
    }
}

fn frame(data: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX + data.len());
    bytes.put_u16(u16::try_from(data.len()).expect("a UDP payload is shorter than 64 KiB"));
    bytes.put_slice(data);
    bytes.freeze()
}

/// Datagrams out of a stream.
struct Datagrams {
    receiver: Receiver,
    bytes: BytesMut,
}

impl Datagrams {
    /// The next one; `None` at the end. Cancel-safe.
    async fn next(&mut self) -> Result<Option<Bytes>, Reset> {
        loop {
            if let Some(&[high, low]) = self.bytes.first_chunk() {
                let length = usize::from(u16::from_be_bytes([high, low]));
                if self.bytes.len() >= PREFIX + length {
                    self.bytes.advance(PREFIX);
                    return Ok(Some(self.bytes.split_to(length).freeze()));
                }
            }
            match self.receiver.receive().await? {
                Some(more) => self.bytes.extend_from_slice(&more),
                None => return Ok(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_datagrams_are_bounded_by_address_and_in_total_and_free_their_room() {
        let all = Arc::new(Semaphore::new(DATAGRAM_BYTES));
        let largest = vec![7; 65_507];
        let room = Room::default();
        let mut queues = vec![];
        // One address with as many flows as it may have, all of them full.
        for _ in 0..FLOWS.per_source {
            let (waiting, queue) = mpsc::channel(WAITING);
            let flow = Flow { waiting, talk: Arc::default(), room: room.clone() };
            (0..3).for_each(|_| flow.offer(&largest, &all));
            queues.push(queue);
        }
        let taken = DATAGRAM_BYTES - all.available_permits();
        assert!((SOURCE_BYTES - 70_000..=SOURCE_BYTES).contains(&taken), "{taken}");
        let held: usize = queues.iter().map(mpsc::Receiver::len).sum();
        assert!(held * largest.len() <= SOURCE_BYTES, "{held} datagrams");

        // Other addresses still have room, until the node has none.
        let mut others = vec![];
        for _ in 0..20 {
            let (waiting, queue) = mpsc::channel(WAITING);
            let flow = Flow { waiting, talk: Arc::default(), room: Room::default() };
            (0..WAITING + 5).for_each(|_| flow.offer(&largest, &all));
            others.push(queue);
        }
        assert!(others[0].len() > 60);
        assert!(all.available_permits() < 70_000);

        let first = others[0].try_recv().unwrap();
        assert_eq!(first[..PREFIX], [255, 227]);
        assert_eq!(first.len(), PREFIX + largest.len());
        let part = first.slice(5..9);
        let before = all.available_permits();
        drop(first);
        assert_eq!(all.available_permits(), before, "a part of it is still somewhere");
        drop((part, others, queues));
        assert_eq!(all.available_permits(), DATAGRAM_BYTES);
    }
}
