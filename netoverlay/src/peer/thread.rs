//! The data thread: an event loop that sleeps in `poll`, then services the socket, devices, connections and peers.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    os::fd::OwnedFd,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quinn_proto::{
    ClientConfig, Connection, ConnectionHandle, Dir, Endpoint, EndpointConfig, ServerConfig, VarInt,
    crypto::rustls::NoInitialCipherSuite,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustix::event::{PollFd, PollFlags, Timespec};
use tokio::sync::mpsc;

use self::{
    barriers::Barriers,
    frames::{Frames, Read},
    link::{Link, TrackedConnection, send_transmit},
    outgoing::Batch,
    peers::{CODE_DONE, Peer},
    restart::Failure,
};
use super::{
    Command, Config, Counters, Event, OpenError, Stream,
    seal::PacketKeys,
    socket::{DATAGRAM_MAX, Udp},
    tls,
    wake::WakeQueue,
};
use crate::{
    decide::{
        connection::{Fault, Input},
        datagram::{self, Datagram},
        fast::FastMap,
        forward::Routes,
        segment::VIRTIO_HEADER_LEN,
        too_big,
    },
    table::{NetworkId, NodeId},
};

mod barriers;
mod frames;
mod incoming;
mod link;
mod outgoing;
mod peers;
mod restart;
mod sealed;
#[cfg(test)]
mod tests;

/// The number of reads from each device per iteration, each up to 64 KiB.
const DEVICE_READS_MAX: usize = 4;
/// With more handshakes in progress than this, unknown clients must validate their address first (QUIC Retry).
const HANDSHAKES_BEFORE_RETRY: usize = 64;
/// The thread's nice value. All container traffic depends on it, so it has priority over the daemon's other threads.
const NICE: i32 = -10;
/// How long peers may take to acknowledge the last bytes of streams during shutdown.
const STOP_GRACE_PERIOD: Duration = Duration::from_millis(200);
/// If the thread wakes this much later than its deadline, it was stalled, and the delay is not blamed on the peers.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);

/// The QUIC settings for each endpoint that this thread creates.
struct Quic {
    endpoint: Arc<EndpointConfig>,
    server: Arc<ServerConfig>,
    client: ClientConfig,
}

/// The thread's state.
pub(super) struct Driver {
    config: Config,
    quic: Quic,
    socket: Udp,
    wake: Arc<WakeQueue<Command>>,
    counters: Arc<Counters>,
    events: mpsc::UnboundedSender<Event>,
    accepted: mpsc::Sender<(NodeId, Stream)>,
    /// Commands that were received but not yet executed.
    pending: VecDeque<Command>,
    /// The shutdown deadline, once a stop was requested.
    stop_deadline: Option<Instant>,
    endpoint: Endpoint,
    routes: Routes,
    /// The peers, in the order of `routes.peers`.
    peers: Vec<Peer>,
    links: FastMap<ConnectionHandle, Link>,
    /// Maps the number of each packet key that this node has offered to the key's connection.
    keys: FastMap<u32, ConnectionHandle>,
    /// The number to assign to the next packet key.
    next_key: u32,
    random: SystemRandom,
    /// When the last "unknown key" message was sent.
    unknown_key_sent_at: Option<Instant>,
    serial: u64,
    devices: FastMap<NetworkId, OwnedFd>,
    barriers: Barriers,
    ready: Ready,
    /// The buffer for reads from the socket.
    incoming: Vec<u8>,
    buffer: Vec<u8>,
    out: Vec<u8>,
    /// Encrypted packets for one peer that are waiting to be sent in one system call.
    batch: Batch,
    /// The buffers for the segments of a large packet.
    frames: Frames,
    rejection_reported_at: Option<Instant>,
    /// Whether there is more to send, so that the thread does not sleep.
    busy: bool,
}

/// The event sources that the last `poll` reported as ready.
#[derive(Debug, Default)]
struct Ready {
    socket: bool,
    eventfd: bool,
    devices: Vec<NetworkId>,
}

impl Driver {
    pub fn new(
        config: Config,
        socket: Udp,
        wake: Arc<WakeQueue<Command>>,
        counters: Arc<Counters>,
        events: mpsc::UnboundedSender<Event>,
        accepted: mpsc::Sender<(NodeId, Stream)>,
    ) -> Result<Self, NoInitialCipherSuite> {
        let (server, client) = tls::quic_configs(&config.server, &config.client, config.underlay)?;
        let endpoint = Arc::new(tls::endpoint_config(config.reset_key, config.underlay));
        let quic = Quic { endpoint, server, client };
        Ok(Self::from_parts(config, quic, socket, wake, counters, events, accepted))
    }

    /// Creates a driver without connections, routes or devices.
    fn from_parts(
        config: Config,
        quic: Quic,
        socket: Udp,
        wake: Arc<WakeQueue<Command>>,
        counters: Arc<Counters>,
        events: mpsc::UnboundedSender<Event>,
        accepted: mpsc::Sender<(NodeId, Stream)>,
    ) -> Self {
        // Start key numbers at a random value, so that a key from before a restart is not mistaken for a new key.
        let random = SystemRandom::new();
        let mut next_key = [0; 4];
        // Without randomness, any start value will do, because no keys can be generated either.
        let _ = random.fill(&mut next_key);
        Self {
            endpoint: Endpoint::new(quic.endpoint.clone(), Some(quic.server.clone()), true, None),
            config,
            quic,
            socket,
            wake,
            counters,
            events,
            accepted,
            pending: VecDeque::new(),
            stop_deadline: None,
            routes: Routes::default(),
            peers: Vec::new(),
            links: FastMap::default(),
            keys: FastMap::default(),
            next_key: u32::from_ne_bytes(next_key),
            random,
            unknown_key_sent_at: None,
            serial: 0,
            devices: FastMap::default(),
            barriers: Barriers::default(),
            ready: Ready::default(),
            incoming: vec![0; DATAGRAM_MAX],
            buffer: vec![0; 1 << 17],
            out: Vec::with_capacity(1 << 17),
            batch: Batch::default(),
            frames: Frames::default(),
            rejection_reported_at: None,
            busy: false,
        }
    }

    /// Runs until the thread is told to stop, or fails.
    fn run_loop(&mut self) -> Result<(), Failure> {
        let mut now = Instant::now();
        loop {
            // Clamp an overdue deadline to the time of the previous iteration, so that a stall of this thread is not
            // reported twice.
            let alarm = if mem::take(&mut self.busy) {
                Some(now)
            } else {
                self.next_deadline().map(|at| at.max(now))
            };
            self.sleep(alarm).map_err(Failure::Poll)?;
            now = Instant::now();
            if let Some(lateness) = alarm.and_then(|alarm| now.checked_duration_since(alarm))
                && lateness > STALL_THRESHOLD
            {
                (0..self.peers.len()).for_each(|slot| self.handle_input(slot, Input::Paused(lateness), now));
            }
            if !self.run_iteration(now) {
                return Ok(());
            }
        }
    }

    /// Runs one iteration: handles the timers due at `now` and the last poll's events. Returns `false` to stop.
    fn run_iteration(&mut self, now: Instant) -> bool {
        if self.ready.eventfd {
            self.pending.extend(self.wake.take());
        }
        self.execute_commands(now);
        if self.ready.socket {
            self.read_socket(now);
        }
        if self.barriers.are_due() {
            // Read every device, so that packets that arrived after the last poll are also sent before the barriers.
            self.ready.devices.clear();
            self.ready.devices.extend(self.devices.keys().copied());
        }
        let all_read = self.read_devices(now);
        self.send_due_barriers(all_read);
        self.drive_links(now);
        self.barriers.notify_callers();
        self.busy |= self.barriers.are_due();
        self.check_peers(now);
        if self.stop_deadline.is_some_and(|at| at <= now || self.is_flushed()) {
            self.stop(now);
            return false;
        }
        true
    }

    /// Whether the peers have acknowledged all bytes of all streams.
    fn is_flushed(&mut self) -> bool {
        self.links.values_mut().all(|link| link.connection.streams().send_streams() == 0)
    }

    /// Returns the earliest timer deadline, at which the thread must wake even without I/O.
    fn next_deadline(&mut self) -> Option<Instant> {
        let mut alarm = self.stop_deadline;
        let mut at = |deadline: Option<Instant>| alarm = alarm.into_iter().chain(deadline).min();
        for link in self.links.values_mut() {
            at(link.connection.next_timeout());
        }
        for peer in &self.peers {
            at(peer.state.deadline());
        }
        alarm
    }

    fn sleep(&mut self, alarm: Option<Instant>) -> rustix::io::Result<()> {
        let timeout = alarm.map(|alarm| {
            let delay = alarm.saturating_duration_since(Instant::now());
            Timespec {
                tv_sec: i64::try_from(delay.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: i64::from(delay.subsec_nanos()),
            }
        });
        let mut fds = vec![PollFd::new(&self.socket, PollFlags::IN), PollFd::new(&*self.wake, PollFlags::IN)];
        fds.extend(self.devices.values().map(|device| PollFd::new(device, PollFlags::IN)));
        match rustix::event::poll(&mut fds, timeout.as_ref()) {
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => {
                self.ready = Ready::default();
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        let woken: Vec<bool> = fds.iter().map(|fd| !fd.revents().is_empty()).collect();
        self.ready.socket = woken[0];
        self.ready.eventfd = woken[1];
        self.ready.devices.clear();
        let devices = self.devices.keys().zip(&woken[2..]);
        self.ready.devices.extend(devices.filter(|(_, woken)| **woken).map(|(network, _)| *network));
        Ok(())
    }

    /// Executes the pending commands, up to the first stop command.
    fn execute_commands(&mut self, now: Instant) {
        // Take commands one at a time, so that a panic does not lose the commands that are still queued.
        while let Some(command) = self.pending.pop_front() {
            match command {
                Command::Routes(routes) => self.set_routes(routes, now),
                Command::AddDevice(network, device) => {
                    if let Err(error) = rustix::io::ioctl_fionbio(&device, true) {
                        tracing::warn!(%network, %error, "cannot make the network's device non-blocking");
                    }
                    self.devices.insert(network, device);
                }
                Command::RemoveDevice(network) => {
                    self.devices.remove(&network);
                }
                Command::Open(node, reply) => {
                    // If the caller is gone, the stream is dropped, which resets it.
                    let _ = reply.send(self.open(&node));
                }
                Command::Stream(key) => {
                    if let Some(link) =
                        self.links.get_mut(&key.handle).filter(|link| link.serial == key.serial)
                    {
                        link.drive_stream(key.id);
                    }
                }
                Command::Ping(node, ping_kind, reply) => self.ping_peer(&node, ping_kind, reply, now),
                Command::Barrier(node, reply) => self.send_barrier(&node, reply),
                Command::Status(reply) => {
                    let _ = reply.send(self.status(now));
                }
                Command::Stop => {
                    self.stop_deadline = Some(now + STOP_GRACE_PERIOD);
                    return;
                }
            }
        }
    }

    fn open(&mut self, node: &NodeId) -> Result<Stream, OpenError> {
        let slot = self.slot_of(node).ok_or(OpenError::NotConnected)?;
        let handle = self.peers[slot].state.current_connection().ok_or(OpenError::NotConnected)?;
        let link = self.links.get_mut(&handle).ok_or(OpenError::NotConnected)?;
        let id = link.connection.streams().open(Dir::Bi).ok_or(OpenError::Exhausted)?;
        Ok(link.adopt_stream(handle, id, &self.wake))
    }

    fn accept(&mut self, incoming: quinn_proto::Incoming, now: Instant) {
        self.out.clear();
        let from = incoming.remote_address();
        let handshakes = self.links.values().filter(|link| link.peer.is_none()).count();
        if handshakes >= HANDSHAKES_BEFORE_RETRY {
            if incoming.may_retry()
                && let Ok(transmit) = self.endpoint.retry(incoming, &mut self.out)
            {
                send_transmit(&self.socket, &transmit, &self.out);
            }
            return;
        }
        match self.endpoint.accept(incoming, now, &mut self.out, None) {
            Ok((handle, connection)) => self.add_link(handle, connection, now),
            Err(error) => {
                if let Some(transmit) = error.response {
                    send_transmit(&self.socket, &transmit, &self.out);
                }
                self.record_rejection(from, error.cause.to_string(), now);
            }
        }
    }

    fn add_link(&mut self, handle: ConnectionHandle, connection: Connection, now: Instant) {
        self.serial += 1;
        let serial = self.serial;
        self.links.insert(
            handle,
            Link {
                connection: TrackedConnection::new(connection),
                serial,
                since: now,
                peer: None,
                last_received_count: 0,
                last_decrypted_count: 0,
                last_acked_count: 0,
                streams: HashMap::new(),
                keys: PacketKeys::default(),
                mtu_probed_at: now,
                needs_mtu_probe: false,
                key_update_at: None,
            },
        );
    }

    /// Reads packets from the readable devices; `true` if all were drained.
    fn read_devices(&mut self, now: Instant) -> bool {
        let mut all_read = true;
        let mut buffer = mem::take(&mut self.buffer);
        for network in mem::take(&mut self.ready.devices) {
            let mut is_empty = false;
            for _ in 0..DEVICE_READS_MAX {
                let length = match self.read_packet(network, &mut buffer, now) {
                    Read::Sent => continue,
                    Read::Packet(length) => length,
                    Read::Nothing => {
                        is_empty = true;
                        break;
                    }
                };
                #[cfg(test)]
                restart::inject_panic(restart::CONTAINER_PANIC_SUFFIX, &buffer[..length]);
                // The packet exceeds the path MTU, so its sender gets an ICMP error.
                if let Some(packet_max) = self.send(network, &buffer[..length], now)
                    && let Some(gateway) = self.routes.gateway(network)
                    && let Some(report) =
                        too_big::build_icmp_error(&buffer[VIRTIO_HEADER_LEN..length], gateway, packet_max)
                    && let Some(device) = self.devices.get(&network)
                {
                    self.write(network, device, &[0; VIRTIO_HEADER_LEN], &[&report]);
                }
            }
            all_read &= is_empty;
        }
        self.buffer = buffer;
        self.batch.flush(&self.socket);
        all_read
    }

    /// Drives the connections that have changed or whose timer is due.
    fn drive_links(&mut self, now: Instant) {
        let handles: Vec<_> = self.links.keys().copied().collect();
        for handle in handles {
            let Some(link) = self.links.get_mut(&handle) else { continue };
            if link.connection.next_timeout().is_some_and(|at| at <= now) {
                link.connection.handle_timeout(now);
            }
            if !link.take_changed() {
                continue;
            }
            if link.connection.is_dirty() {
                while let Some(event) = self.links.get_mut(&handle).and_then(|link| link.connection.poll()) {
                    self.handle_link_event(handle, event, now);
                }
                self.take_datagrams(handle, now);
            }
            self.record_activity(handle, now);
            self.renew_keys(handle, now);
            if self.links.get(&handle).is_some_and(|link| link.connection.is_dirty()) {
                self.transmit(handle, now);
            }
        }
    }

    fn transmit(&mut self, handle: ConnectionHandle, now: Instant) {
        let Some(link) = self.links.get_mut(&handle) else { return };
        if link.transmit(&self.socket, &mut self.out, now) {
            self.busy = true;
        } else {
            link.connection.mark_clean();
        }
        while let Some(event) = link.connection.next_endpoint_event() {
            if let Some(event) = self.endpoint.handle_event(handle, event) {
                link.connection.handle_event(event);
            }
        }
        if link.connection.is_drained() {
            self.links.remove(&handle);
            self.keys.retain(|_, owner| *owner != handle);
            self.barriers.remove_connection(handle);
            // Report the close here too: Quinn reuses the handle, and does not emit an event for every close.
            self.report_closed(handle, Fault::Transport("the connection was closed".into()), now);
        }
    }

    fn take_datagrams(&mut self, handle: ConnectionHandle, now: Instant) {
        let mut arrived = Vec::new();
        while let Some(link) = self.links.get_mut(&handle)
            && let Some(datagram) = link.connection.datagrams().recv()
        {
            let Some(slot) = link.peer else { continue };
            match datagram::read(&datagram) {
                Ok(Datagram::Padding) => {}
                Ok(Datagram::Offer(offer)) => {
                    if link.keys.accept_offer(&link.connection, &offer, now) {
                        link.schedule_key_update(now);
                    }
                }
                Ok(Datagram::Barrier(mark)) => self.barriers.receive(handle, mark),
                Ok(Datagram::Packet { .. }) => {
                    link.keys.record_quic_datagram();
                    arrived.push((slot, datagram));
                }
                Err(reason) => self.counters.count(reason),
            }
        }
        self.deliver(arrived.iter().map(|(slot, datagram)| (*slot, &datagram[..])));
    }

    fn accept_streams(&mut self, handle: ConnectionHandle) {
        let Some(link) = self.links.get_mut(&handle) else { return };
        let peer = link.peer.and_then(|slot| self.peers.get(slot as usize)).map(|peer| peer.id.clone());
        while let Some(id) = link.connection.streams().accept(Dir::Bi) {
            let Some(peer) = &peer else { continue };
            let stream = link.adopt_stream(handle, id, &self.wake);
            // If the stream cannot be queued, its halves are dropped here, which resets it.
            if self.accepted.try_send((peer.clone(), stream)).is_err() {
                tracing::debug!(%peer, "stream rejected: the accept queue is full");
            }
            link.drive_stream(id);
        }
    }

    fn stop(&mut self, now: Instant) {
        for link in self.links.values_mut() {
            link.connection.close(now, VarInt::from_u32(CODE_DONE), Bytes::from_static(b"stopping"));
            link.transmit(&self.socket, &mut self.out, now);
        }
    }
}
