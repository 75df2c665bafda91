//! Connects each peer's [`PeerState`] to QUIC: feeds it QUIC events as inputs, and carries out the resulting actions.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quinn_proto::{
    ConnectionError, ConnectionHandle, Dir, Event as QuicEvent, StreamEvent, TransportErrorCode, VarInt,
};
use tokio::sync::oneshot;

use super::Driver;
use crate::{
    decide::{
        connection::{Action, Fault, Input, PeerState},
        forward::{Routes, Slot},
        liveness::Change,
    },
    peer::{Event, PeerStatus, PingKind, tls},
    table::NodeId,
};

/// The minimum interval between reports of rejected connections.
const REJECTION_REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const CODE_DONE: u32 = 0;
const CODE_UNKNOWN_PEER: u32 = 1;
const CODE_REPLACED: u32 = 2;

pub(super) struct Peer {
    pub id: NodeId,
    pub underlay: SocketAddr,
    pub state: PeerState<ConnectionHandle>,
    /// Packets that wait for a usable connection.
    pub waiting: VecDeque<Bytes>,
    /// Callers that wait for the response to a ping.
    pub ping_waiters: Vec<oneshot::Sender<()>>,
}

impl Driver {
    pub(super) fn set_routes(&mut self, routes: Routes, now: Instant) {
        let mut existing: HashMap<NodeId, Peer> =
            mem::take(&mut self.peers).into_iter().map(|peer| (peer.id.clone(), peer)).collect();
        for (slot, (id, underlay)) in routes.peers.iter().enumerate() {
            self.peers.push(existing.remove(id).unwrap_or_else(|| Peer {
                id: id.clone(),
                underlay: *underlay,
                state: PeerState::new(self.config.node < *id, now),
                waiting: VecDeque::new(),
                ping_waiters: Vec::new(),
            }));
            if mem::replace(&mut self.peers[slot].underlay, *underlay) != *underlay {
                self.handle_input(slot, Input::Reset, now);
            }
            for handle in self.peers[slot].state.established() {
                if let Some(link) = self.links.get_mut(handle) {
                    link.peer = Slot::try_from(slot).ok();
                }
            }
        }
        for handle in existing.values().flat_map(|peer| peer.state.connections()) {
            self.close(handle, CODE_UNKNOWN_PEER, b"no longer a node", now);
        }
        self.routes = routes;
    }

    /// Gives an input to the peer in `slot`, and carries out the resulting actions.
    pub(super) fn handle_input(&mut self, slot: usize, input: Input<ConnectionHandle>, now: Instant) {
        for action in self.peers[slot].state.handle(input, now) {
            let peer = self.peers[slot].id.clone();
            // Errors from sending events are ignored: the receiver is gone only during shutdown.
            match action {
                Action::Dial => self.dial(slot, now),
                Action::Ping(handle) => self.ping(handle, false, now),
                Action::Close(handle) => self.close(handle, CODE_REPLACED, b"replaced", now),
                Action::Adopt(handle) => {
                    if let Some(link) = self.links.get_mut(&handle) {
                        link.peer = Slot::try_from(slot).ok();
                        link.since = now;
                    }
                    self.offer_key(handle, now);
                    tracing::debug!(%peer, "overlay connection up");
                    let _ = self.events.send(Event::Connected(peer));
                }
                Action::Report(Change::Suspect) => {
                    tracing::warn!(%peer, "overlay peer is not responding");
                    let _ = self.events.send(Event::Suspect(peer));
                }
                Action::Report(Change::Recovered) => {
                    tracing::info!(%peer, "overlay peer is responding again");
                    let _ = self.events.send(Event::Recovered(peer));
                }
            }
        }
    }

    /// Runs the peers' timers, and probes the MTU of the paths on which large packets were sent.
    pub(super) fn check_peers(&mut self, now: Instant) {
        for slot in 0..self.peers.len() {
            self.handle_input(slot, Input::Tick, now);
            if let Some(handle) = self.peers[slot].state.current_connection()
                && self.links.get_mut(&handle).is_some_and(|link| link.should_probe_path(now))
            {
                self.ping(handle, true, now);
            }
        }
    }

    /// Pings the peer; `reply` is sent by [`Driver::record_activity`] when it responds.
    pub(super) fn ping_peer(
        &mut self,
        node: &NodeId,
        ping_kind: PingKind,
        reply: oneshot::Sender<()>,
        now: Instant,
    ) {
        let Some(peer) = self.slot_of(node).map(|slot| &mut self.peers[slot]) else { return };
        let Some(handle) = peer.state.current_connection() else { return };
        peer.ping_waiters.retain(|other| !other.is_closed());
        peer.ping_waiters.push(reply);
        self.ping(handle, ping_kind == PingKind::Path, now);
    }

    pub(super) fn status(&mut self, now: Instant) -> Vec<PeerStatus> {
        let Self { peers, links, .. } = self;
        let status = |peer: &Peer| {
            let mut link = peer.state.current_connection().and_then(|handle| links.get_mut(&handle));
            let path = link.as_ref().map(|link| link.connection.stats().path);
            let liveness = peer.state.liveness();
            PeerStatus {
                node: peer.id.clone(),
                underlay: peer.underlay,
                connected: link.is_some(),
                suspect: liveness.is_suspect(),
                idle_time: liveness.idle_time(now),
                unacknowledged_for: liveness.unacknowledged_for(now),
                rtt: path.map(|path| path.rtt),
                packet_max: link.as_mut().and_then(|link| link.packet_max()),
                packets_sent: path.map_or(0, |path| path.sent_packets),
                packets_lost: path.map_or(0, |path| path.lost_packets),
                error: peer.state.fault().cloned(),
            }
        };
        peers.iter().map(status).collect()
    }

    pub(super) fn record_rejection(&mut self, from: SocketAddr, why: String, now: Instant) {
        tracing::debug!(%from, why, "overlay connection rejected");
        if self.rejection_reported_at.is_none_or(|last| now.duration_since(last) >= REJECTION_REPORT_INTERVAL)
        {
            self.rejection_reported_at = Some(now);
            let _ = self.events.send(Event::Refused { from, why });
        }
    }

    pub(super) fn handle_link_event(&mut self, handle: ConnectionHandle, event: QuicEvent, now: Instant) {
        let Some(link) = self.links.get_mut(&handle) else { return };
        match event {
            // Ignore a stale event that was queued before the connection was closed.
            QuicEvent::Connected if link.connection.is_closed() => {}
            QuicEvent::Connected => self.authenticate_peer(handle, now),
            QuicEvent::ConnectionLost { reason } => {
                // Dropping the streams' channels makes their senders and receivers report a reset.
                link.streams.clear();
                let from = link.connection.remote_address();
                let is_server = link.connection.side().is_server();
                if !self.report_closed(handle, classify_error(&reason), now) && is_server {
                    self.record_rejection(from, reason.to_string(), now);
                }
            }
            QuicEvent::Stream(StreamEvent::Opened { dir: Dir::Bi }) => self.accept_streams(handle),
            QuicEvent::Stream(StreamEvent::Readable { id } | StreamEvent::Writable { id }) => {
                link.drive_stream(id)
            }
            QuicEvent::Stream(StreamEvent::Stopped { id, .. }) => {
                if let Some(end) = link.streams.get_mut(&id) {
                    end.handle_stop_sending();
                }
                link.drive_stream(id);
            }
            QuicEvent::Stream(
                StreamEvent::Opened { dir: Dir::Uni }
                | StreamEvent::Finished { .. }
                | StreamEvent::Available { .. },
            )
            | QuicEvent::HandshakeDataReady
            | QuicEvent::DatagramReceived
            | QuicEvent::DatagramsUnblocked => {}
        }
    }

    /// Reports a closed connection to the state machine of the peer that owns it; `false` if no peer does.
    pub(super) fn report_closed(&mut self, handle: ConnectionHandle, fault: Fault, now: Instant) -> bool {
        let Some(slot) = self.owner_of(handle) else { return false };
        tracing::debug!(peer = %self.peers[slot].id, %fault, "overlay connection closed");
        self.handle_input(slot, Input::Closed(handle, fault), now);
        true
    }

    /// Records that the peer behind `handle` is alive, if an authenticated packet has arrived.
    pub(super) fn record_activity(&mut self, handle: ConnectionHandle, now: Instant) {
        let Some(link) = self.links.get_mut(&handle) else { return };
        let received_count = link.authenticated_count();
        if mem::replace(&mut link.last_received_count, received_count) == received_count
            || link.connection.is_closed()
        {
            return;
        }
        let Some(slot) = link.peer.map(|slot| slot as usize) else { return };
        let acknowledged = tls::acked_packets(&link.connection);
        let acknowledges = mem::replace(&mut link.last_acked_count, acknowledged) != acknowledged;
        self.handle_input(slot, Input::Received { on: handle, acknowledges }, now);
        let peer = &mut self.peers[slot];
        if acknowledges {
            for requested in peer.ping_waiters.drain(..) {
                // The caller may have stopped waiting.
                let _ = requested.send(());
            }
        }
        if peer.waiting.is_empty() || peer.state.usable_connection() != Some(handle) {
            return;
        }
        let Some(link) = self.links.get_mut(&handle) else { return };
        for datagram in mem::take(&mut peer.waiting) {
            // It is too late to report an oversized packet; the sender gets the error for its next packet.
            let _ = link.send(datagram, &self.counters);
        }
    }

    pub(super) fn slot_of(&self, node: &NodeId) -> Option<usize> {
        self.peers.binary_search_by(|peer| peer.id.cmp(node)).ok()
    }

    fn owner_of(&self, handle: ConnectionHandle) -> Option<usize> {
        self.peers.iter().position(|peer| peer.state.connections().any(|connection| connection == handle))
    }

    /// Tells the peer in `slot` which of its connections have no streams, not even finished ones with unacknowledged data.
    fn report_unused(&mut self, slot: usize, now: Instant) {
        for handle in self.peers[slot].state.established().to_vec() {
            let Some(link) = self.links.get_mut(&handle) else { continue };
            if link.streams.is_empty() && link.connection.streams().send_streams() == 0 {
                self.handle_input(slot, Input::Unused(handle), now);
            }
        }
    }

    /// Authenticates the peer of a connection whose handshake is complete.
    fn authenticate_peer(&mut self, handle: ConnectionHandle, now: Instant) {
        let Some(link) = self.links.get(&handle) else { return };
        let from = link.connection.remote_address();
        let node =
            tls::peer_node_id(&*self.config.identity, link.connection.crypto_session().peer_identity());
        let slot = node.as_ref().and_then(|node| self.slot_of(node));
        let reason = match (node, slot, self.owner_of(handle)) {
            (None, ..) => "its certificate does not identify a node".to_owned(),
            (Some(node), None, _) => {
                format!("its certificate names {node}, which is not a node of this cluster")
            }
            (Some(node), Some(slot), Some(dialed)) if slot != dialed => {
                format!("its certificate names {node}, but {} was expected there", self.peers[dialed].id)
            }
            (Some(_), Some(slot), _) if link.connection.side().is_client() => {
                self.handle_input(slot, Input::Connected(handle), now);
                return self.report_unused(slot, now);
            }
            (Some(node), ..) if node > self.config.node => {
                format!("{node} initiated the connection, but only the node with the lower ID may do that")
            }
            (Some(_), Some(slot), _) => return self.handle_input(slot, Input::Accepted(handle), now),
        };
        self.report_closed(handle, Fault::Certificate(reason.clone()), now);
        self.close(handle, CODE_UNKNOWN_PEER, b"not expected here", now);
        self.record_rejection(from, reason, now);
    }

    fn dial(&mut self, slot: usize, now: Instant) {
        let client = self.quic.client.clone();
        let name = &self.config.server_name;
        let dialed = match self.endpoint.connect(now, client, self.peers[slot].underlay, name) {
            Ok((handle, connection)) => {
                self.add_link(handle, connection, now);
                self.busy = true;
                Ok(handle)
            }
            Err(error) => Err(Fault::Transport(error.to_string())),
        };
        self.handle_input(slot, Input::Dialed(dialed), now);
    }

    /// Sends a ping, followed by an MTU probe if `test_path` is set.
    fn ping(&mut self, handle: ConnectionHandle, test_path: bool, now: Instant) {
        let Some(link) = self.links.get_mut(&handle) else { return };
        link.connection.ping();
        self.busy |= link.transmit(&self.socket, &mut self.out, now);
        if test_path {
            // The probe is a separate packet after the ping, so that its loss does not affect the acknowledgment.
            link.send_mtu_probe();
            self.busy |= link.transmit(&self.socket, &mut self.out, now);
        }
    }

    /// Closes a connection that no longer belongs to any peer.
    fn close(&mut self, handle: ConnectionHandle, code: u32, reason: &'static [u8], now: Instant) {
        let Some(link) = self.links.get_mut(&handle) else { return };
        link.peer = None;
        link.streams.clear();
        // The key numbers are unregistered later, when the connection is removed.
        link.keys.clear().for_each(drop);
        link.connection.close(now, VarInt::from_u32(code), Bytes::from_static(reason));
        self.busy = true;
    }
}

fn classify_error(error: &ConnectionError) -> Fault {
    // TLS alerts from bad_certificate (42) to unknown_ca (48), and certificate_required (RFC 8446, 6).
    let is_certificate = |code| (42..=48).chain([116]).any(|alert| TransportErrorCode::crypto(alert) == code);
    match error {
        ConnectionError::TransportError(local) if is_certificate(local.code) => {
            Fault::Certificate(error.to_string())
        }
        ConnectionError::ConnectionClosed(remote) if is_certificate(remote.error_code) => {
            Fault::Certificate(error.to_string())
        }
        _ => Fault::Transport(error.to_string()),
    }
}
