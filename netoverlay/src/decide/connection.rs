//! The connection to one peer, as a sans-IO state machine: when to dial, which connection carries traffic, when to
//! ping, and when the peer is suspect.
//!
//! [`PeerState`] is the only record of which connections belong to a peer. A connection is removed from the record as
//! it is closed, and later events for that connection are ignored, so the order of events does not matter.
//! Of two nodes, only the node with the lower ID dials.

use std::{
    fmt, mem,
    time::{Duration, Instant},
};

use super::liveness::{Change, Liveness};

/// The initial and maximum delay before the next dial after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// A dial is abandoned after this long, because QUIC's own retransmissions back off exponentially.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The maximum number of connections to one peer, including this node's dial.
const PEER_CONNECTIONS_MAX: usize = 4;

/// An event of a peer or of one of its connections. `C` is the connection ID type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input<C> {
    /// The result of [`Action::Dial`].
    Dialed(Result<C, Fault>),
    /// The handshake of a connection that this node dialed is complete, and the peer is authenticated.
    Connected(C),
    /// The handshake of a connection that the peer dialed is complete, and the peer is authenticated.
    Accepted(C),
    /// An authenticated packet has arrived.
    Received {
        /// The connection on which the packet arrived.
        on: C,
        /// Whether the packet acknowledges one of our packets, which proves that the path works in both directions.
        acknowledges: bool,
    },
    /// A connection has no streams. If this node has dialed a newer one, it is no longer needed.
    Unused(C),
    /// A connection or handshake has ended.
    Closed(C, Fault),
    /// All connections are obsolete: the peer has moved or left, or the transport has restarted.
    Reset,
    /// This node was itself paused for this long, which does not count toward the peer's timeouts.
    Paused(Duration),
    /// Time has passed; due at [`PeerState::deadline`].
    Tick,
}

/// An instruction for the transport.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action<C> {
    /// Start a handshake, and report [`Input::Dialed`] before any other input.
    Dial,
    /// Begin to use this connection.
    Adopt(C),
    /// Send a packet that the peer must acknowledge.
    Ping(C),
    /// Close this connection, which is no longer needed.
    Close(C),
    /// Announce that the peer is suspect, or has recovered.
    Report(Change),
}

/// Why the last connection or dial ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The handshake got no response.
    Timeout,
    /// One side rejected the other's certificate.
    Certificate(String),
    /// Any other transport error.
    Transport(String),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout => f.write_str("the handshake timed out"),
            Self::Certificate(message) | Self::Transport(message) => f.write_str(message),
        }
    }
}

/// The connections to one peer, and its liveness.
#[derive(Debug)]
pub struct PeerState<C> {
    is_dialer: bool,
    liveness: Liveness,
    /// The established connections, oldest first. The newest carries packets and new streams.
    established: Vec<C>,
    /// The handshake in progress, and its deadline.
    dialing: Option<(C, Instant)>,
    /// The earliest time at which to dial the peer again.
    dial_at: Instant,
    backoff: Duration,
    fault: Option<Fault>,
}

impl<C: Copy + Eq> PeerState<C> {
    /// Creates the state of a peer with no connections. `is_dialer` says whether this node initiates them.
    pub fn new(is_dialer: bool, now: Instant) -> Self {
        Self {
            is_dialer,
            liveness: Liveness::new(now),
            established: Vec::new(),
            dialing: None,
            dial_at: now,
            backoff: BACKOFF_MIN,
            fault: None,
        }
    }

    /// Advances the state machine with one input, and returns the actions for the transport to perform.
    #[must_use]
    pub fn handle(&mut self, input: Input<C>, now: Instant) -> Vec<Action<C>> {
        let mut actions = Vec::new();
        match input {
            Input::Dialed(Ok(connection)) => self.dialing = Some((connection, now + DIAL_TIMEOUT)),
            Input::Dialed(Err(fault)) => self.fault = Some(fault),
            Input::Connected(connection) if self.take_dial(connection) => {
                // An older connection may still work, and carry clients' streams. A peer that has lost it answers the
                // ping with a stateless reset.
                actions.extend(self.established.iter().copied().map(Action::Ping));
                self.adopt_connection(connection, now, &mut actions);
            }
            // The dial was abandoned while this event was queued.
            Input::Connected(_) => {}
            Input::Accepted(connection) => self.adopt_connection(connection, now, &mut actions),
            Input::Received { on, acknowledges } if self.established.contains(&on) => {
                if let Some(change) = self.liveness.record_packet(now, acknowledges) {
                    actions.push(Action::Report(change));
                    // The dial was only needed in case the peer had lost this connection.
                    actions.extend(self.dialing.take().map(|(dial, _)| Action::Close(dial)));
                }
            }
            Input::Received { .. } => {}
            // Only the dialer closes older connections, so both ends agree on which connection remains.
            Input::Unused(connection) if self.is_dialer && self.current_connection() != Some(connection) => {
                actions
                    .extend(self.established.extract_if(.., |other| *other == connection).map(Action::Close));
            }
            Input::Unused(_) => {}
            Input::Closed(connection, fault) => self.remove(connection, fault, now),
            Input::Reset => {
                actions.extend(self.connections().map(Action::Close));
                self.established.clear();
                self.dialing = None;
                self.dial_at = now;
                self.backoff = BACKOFF_MIN;
            }
            Input::Paused(pause) => self.liveness.discount_pause(pause, now),
            Input::Tick => self.tick(now, &mut actions),
        }
        actions
    }

    /// When the next [`Input::Tick`] is due. After a tick the deadline is in the future, so callers never spin.
    pub fn deadline(&self) -> Option<Instant> {
        let dial = match self.dialing {
            Some((_, deadline)) => Some(deadline),
            None => self.needs_dial().then_some(self.dial_at),
        };
        self.liveness.next_deadline(self.current_connection().is_some()).into_iter().chain(dial).min()
    }

    /// The newest established connection, even if the peer is suspect.
    pub fn current_connection(&self) -> Option<C> {
        self.established.last().copied()
    }

    /// The connection to send packets on; `None` while the peer is suspect.
    pub fn usable_connection(&self) -> Option<C> {
        self.current_connection().filter(|_| !self.liveness.is_suspect())
    }

    /// The established connections.
    pub fn established(&self) -> &[C] {
        &self.established
    }

    /// The established connections and the handshake in progress.
    pub fn connections(&self) -> impl Iterator<Item = C> {
        self.established.iter().copied().chain(self.dialing.map(|(connection, _)| connection))
    }

    /// Whether and when the peer has responded.
    pub fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    /// Why the last connection or dial ended, unless a connection was established since.
    pub fn fault(&self) -> Option<&Fault> {
        self.fault.as_ref()
    }

    fn needs_dial(&self) -> bool {
        self.is_dialer && self.dialing.is_none() && self.usable_connection().is_none()
    }

    fn take_dial(&mut self, connection: C) -> bool {
        self.dialing.take_if(|(dial, _)| *dial == connection).is_some()
    }

    fn adopt_connection(&mut self, connection: C, now: Instant, actions: &mut Vec<Action<C>>) {
        let room_for_dial = usize::from(self.is_dialer);
        if self.established.len() + room_for_dial == PEER_CONNECTIONS_MAX {
            actions.push(Action::Close(self.established.remove(0)));
        }
        self.established.push(connection);
        // A peer that does not list this node yet closes each connection at once. The delay keeps that from
        // becoming a busy loop of handshakes.
        self.dial_at = now + BACKOFF_MIN;
        self.backoff = BACKOFF_MIN;
        self.fault = None;
        actions.push(Action::Adopt(connection));
    }

    fn remove(&mut self, connection: C, fault: Fault, now: Instant) {
        if self.take_dial(connection) {
            let doubled = (self.backoff * 2).min(BACKOFF_MAX);
            self.dial_at = now + mem::replace(&mut self.backoff, doubled);
        } else if self.established.contains(&connection) {
            self.established.retain(|other| *other != connection);
        } else {
            return;
        }
        self.fault = Some(fault);
    }

    fn tick(&mut self, now: Instant, actions: &mut Vec<Action<C>>) {
        actions.extend(self.liveness.check(now).map(Action::Report));
        if let Some(connection) = self.current_connection()
            && self.liveness.should_ping(now)
        {
            actions.push(Action::Ping(connection));
        }
        if let Some((dial, _)) = self.dialing.take_if(|(_, deadline)| *deadline <= now) {
            actions.push(Action::Close(dial));
            self.dial_at = now;
            self.fault = Some(Fault::Timeout);
        }
        if self.needs_dial() && self.dial_at <= now {
            // This delay applies if the handshake cannot even be started.
            self.dial_at = now + BACKOFF_MAX;
            actions.push(Action::Dial);
        }
    }
}

#[cfg(test)]
mod tests;
