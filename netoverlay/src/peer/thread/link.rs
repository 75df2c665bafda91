//! One QUIC connection to another node: its datagrams, its streams and their transmission on the socket.

use std::{
    collections::HashMap,
    mem,
    ops::{Deref, DerefMut},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quinn_proto::{Connection, ConnectionHandle, EndpointEvent, SendDatagramError, StreamId, Transmit};

use crate::{
    decide::{
        datagram::{HEADER_LEN, KeyOffer},
        forward::{DropReason, Slot},
    },
    peer::{
        Command, Counters, Stream,
        seal::PacketKeys,
        socket::{DATAGRAM_MAX, Path, Udp},
        stream,
        wake::WakeQueue,
    },
};

/// The maximum number of transmits per connection and iteration, each up to 64 KiB.
const TRANSMITS_MAX: usize = 16;
/// The maximum number of segments in one transmit.
const SEGMENTS_MAX: usize = 64;
/// Packets of at least this length, in bytes, might exceed the path MTU.
const LARGE_PACKET_BYTES: usize = 1100;
/// How long path MTU discovery runs on a new connection. During this time, an oversized packet might fit soon.
const PROBING_PERIOD: Duration = Duration::from_secs(1);
/// The interval between path MTU probes while large packets are being sent.
const MTU_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The delay from replacing a packet key to the QUIC key update, which covers both directions.
const KEY_UPDATE_DELAY: Duration = Duration::from_secs(1);

/// A connection with a dirty flag. If it was not used since it was last driven, it need not be driven again.
pub(super) struct TrackedConnection {
    connection: Connection,
    is_dirty: bool,
}

impl TrackedConnection {
    pub fn new(connection: Connection) -> Self {
        Self { connection, is_dirty: true }
    }

    /// The latest time at which the connection must be driven again.
    pub fn next_timeout(&mut self) -> Option<Instant> {
        self.connection.poll_timeout()
    }

    pub fn next_endpoint_event(&mut self) -> Option<EndpointEvent> {
        self.connection.poll_endpoint_events()
    }

    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Clears the dirty flag after the connection has been driven.
    pub fn mark_clean(&mut self) {
        self.is_dirty = false;
    }

    /// The largest datagram the path carries, in bytes.
    fn datagram_max(&mut self) -> Option<usize> {
        self.connection.datagrams().max_size()
    }
}

impl Deref for TrackedConnection {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl DerefMut for TrackedConnection {
    fn deref_mut(&mut self) -> &mut Connection {
        self.is_dirty = true;
        &mut self.connection
    }
}

pub(super) struct Link {
    pub connection: TrackedConnection,
    pub serial: u64,
    /// When the connection was established or, until then, when its handshake started.
    pub since: Instant,
    /// The index of the peer that owns the connection, to which received packets are attributed.
    pub peer: Option<Slot>,
    /// The count of authenticated frames and packets at the last check.
    pub last_received_count: u64,
    /// The count of decrypted non-QUIC packets at the last check.
    pub last_decrypted_count: u64,
    /// The count of acknowledged packets at the last check.
    pub last_acked_count: u64,
    pub streams: HashMap<StreamId, stream::DriverStream>,
    pub keys: PacketKeys,
    /// When the path MTU was last probed.
    pub mtu_probed_at: Instant,
    /// Whether large non-QUIC packets were sent since the last MTU probe. They get no ACKs, so their loss is invisible.
    pub needs_mtu_probe: bool,
    /// When QUIC's own keys are to be updated.
    pub key_update_at: Option<Instant>,
}

impl Link {
    /// Whether the connection is dirty or has decrypted packets since the last call.
    pub fn take_changed(&mut self) -> bool {
        let opened = self.keys.decrypted_count();
        mem::replace(&mut self.last_decrypted_count, opened) != opened || self.connection.is_dirty()
    }

    /// Sends a QUIC datagram. Fails if it exceeds the path MTU; drops for other reasons are only counted.
    pub fn send(&mut self, datagram: Bytes, counters: &Counters) -> Result<(), TooBig> {
        match self.connection.datagrams().send(datagram, true) {
            Ok(()) => {
                counters.sent.fetch_add(1, Ordering::Relaxed);
            }
            Err(SendDatagramError::TooLarge) => {
                counters.count(DropReason::TooBig);
                return Err(TooBig);
            }
            Err(
                SendDatagramError::UnsupportedByPeer
                | SendDatagramError::Disabled
                | SendDatagramError::Blocked(_),
            ) => counters.count(DropReason::PeerDown),
        }
        Ok(())
    }

    /// The largest packet that fits into one datagram now, in bytes.
    pub fn packet_max(&mut self) -> Option<u16> {
        let datagram = self.connection.datagram_max()?;
        u16::try_from(datagram.checked_sub(HEADER_LEN)?).ok()
    }

    /// The addresses for packets that are sealed outside of QUIC.
    pub fn path(&self) -> Path {
        Path { remote: self.connection.remote_address(), local: self.connection.local_ip() }
    }

    /// Whether path MTU discovery has had time to finish.
    pub fn is_mtu_discovery_done(&self, now: Instant) -> bool {
        now.duration_since(self.since) >= PROBING_PERIOD
    }

    /// Schedules a QUIC key update after a packet key was replaced, so that an attacker who learns later QUIC keys
    /// cannot decrypt the offer of the new key. Only one side initiates updates: otherwise a side could get two updates
    /// ahead, and neither side could decrypt the other's packets.
    pub fn schedule_key_update(&mut self, now: Instant) {
        if self.connection.side().is_client() {
            self.key_update_at.get_or_insert(now + KEY_UPDATE_DELAY);
        }
    }

    pub fn update_keys_if_due(&mut self, now: Instant) {
        if self.key_update_at.take_if(|at| *at <= now).is_some() {
            self.connection.force_key_update();
        }
    }

    /// Sends a packet key offer to the peer in a QUIC datagram.
    pub fn send_offer(&mut self, offer: &KeyOffer) {
        let _ = self.connection.datagrams().send(offer.to_datagram().into(), true);
    }

    /// Records that a non-QUIC packet of `length` bytes was sent. A large packet schedules an MTU probe.
    pub fn record_sent(&mut self, length: usize) {
        self.needs_mtu_probe |= length >= LARGE_PACKET_BYTES;
    }

    /// Whether to probe the path now, which is done periodically while large unacknowledged packets are sent.
    /// QUIC notices if the test packet is lost.
    pub fn should_probe_path(&mut self, now: Instant) -> bool {
        let due = self.needs_mtu_probe && now.duration_since(self.mtu_probed_at) >= MTU_PROBE_INTERVAL;
        if due {
            self.mtu_probed_at = now;
            self.needs_mtu_probe = false;
        }
        due
    }

    /// Sends a packet of the size of the assumed path MTU.
    pub fn send_mtu_probe(&mut self) {
        if let Some(length) = self.connection.datagram_max() {
            let _ = self.connection.datagrams().send(Bytes::from(vec![0; length]), true);
        }
    }

    /// The count of authenticated frames and packets received, of the kinds that a live peer sends.
    pub fn authenticated_count(&self) -> u64 {
        let received = self.connection.stats().frame_rx;
        let frames = received.acks
            + received.ping
            + received.datagram
            + received.stream
            + received.crypto
            + received.max_stream_data
            + received.max_data;
        frames + self.keys.decrypted_count()
    }

    pub fn adopt_stream(
        &mut self,
        handle: ConnectionHandle,
        id: StreamId,
        wake: &Arc<WakeQueue<Command>>,
    ) -> Stream {
        let key = stream::Key { handle, serial: self.serial, id };
        let (stream, end) = stream::stream_pair(key, wake.clone(), self.connection.rtt());
        self.streams.insert(id, end);
        stream
    }

    pub fn drive_stream(&mut self, id: StreamId) {
        if let Some(end) = self.streams.get_mut(&id)
            && end.transfer(&mut self.connection)
        {
            self.streams.remove(&id);
        }
    }

    /// Sends everything that is due; `true` if more is left than one iteration allows.
    pub fn transmit(&mut self, socket: &Udp, out: &mut Vec<u8>, now: Instant) -> bool {
        let segments = SEGMENTS_MAX.min(DATAGRAM_MAX / usize::from(self.connection.current_mtu()).max(1));
        for _ in 0..TRANSMITS_MAX {
            out.clear();
            let Some(transmit) = self.connection.poll_transmit(now, segments, out) else { return false };
            send_transmit(socket, &transmit, out);
        }
        true
    }
}

pub(super) fn send_transmit(socket: &Udp, transmit: &Transmit, bytes: &[u8]) {
    socket.send(
        Path { remote: transmit.destination, local: transmit.src_ip },
        &bytes[..transmit.size],
        transmit.segment_size.unwrap_or(transmit.size),
    );
}

/// A packet exceeds the path MTU.
pub(super) struct TooBig;
