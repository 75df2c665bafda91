//! Failure detection for a peer, based only on its packets. Pure: time is an argument.

use std::time::{Duration, Instant};

/// A peer that sends nothing for this long, despite pings, is suspect.
pub const SUSPECT_AFTER: Duration = Duration::from_millis(500);
/// A peer that sends packets but acknowledges none for this long is not receiving, and is also suspect. This timeout
/// is longer, because acknowledgments get lost on a lossy path.
pub const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// A peer that has never responded since it was added is suspect after this long.
pub const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_millis(1500);
/// A peer that sends nothing for this long is pinged.
const IDLE_PING_DELAY: Duration = Duration::from_millis(200);
/// A peer that keeps sending is pinged this long after its last acknowledgment.
const ACTIVE_PING_DELAY: Duration = Duration::from_millis(500);
/// The retry interval for an unacknowledged ping.
const PING_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A change in a peer's liveness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The peer is suspect now.
    Suspect,
    /// The peer is responsive again.
    Recovered,
}

/// When a peer last sent a packet, acknowledged one, and was pinged.
#[derive(Debug)]
pub struct Liveness {
    received_at: Instant,
    acknowledged_at: Instant,
    pinged_at: Option<Instant>,
    has_responded: bool,
    suspect: bool,
}

impl Liveness {
    /// The state of a newly added peer.
    pub fn new(now: Instant) -> Self {
        Self { received_at: now, acknowledged_at: now, pinged_at: None, has_responded: false, suspect: false }
    }

    /// Records an authenticated packet from the peer. Only an acknowledgment proves that the peer receives our packets.
    pub fn record_packet(&mut self, now: Instant, acknowledges: bool) -> Option<Change> {
        self.received_at = now;
        if !acknowledges {
            return None;
        }
        self.acknowledged_at = now;
        self.pinged_at = None;
        self.has_responded = true;
        std::mem::take(&mut self.suspect).then_some(Change::Recovered)
    }

    /// Whether to ping the peer now; if so, the ping is recorded as sent.
    pub fn should_ping(&mut self, now: Instant) -> bool {
        let due = now >= self.ping_at();
        if due {
            self.pinged_at = Some(now);
        }
        due
    }

    /// Marks the peer as suspect if it has been unresponsive for too long.
    pub fn check(&mut self, now: Instant) -> Option<Change> {
        if self.suspect || now < self.suspect_at() {
            return None;
        }
        self.suspect = true;
        Some(Change::Suspect)
    }

    /// Extends the peer's timeouts by `pause`, a period in which this thread was not running and could not receive
    /// packets.
    pub fn discount_pause(&mut self, pause: Duration, now: Instant) {
        self.received_at = (self.received_at + pause).min(now);
        self.acknowledged_at = (self.acknowledged_at + pause).min(now);
    }

    /// The time of the next ping or timeout check. Pings are due only while `connected`.
    pub fn next_deadline(&self, connected: bool) -> Option<Instant> {
        let next_ping = connected.then(|| self.ping_at());
        let suspect = (!self.suspect).then(|| self.suspect_at());
        next_ping.into_iter().chain(suspect).min()
    }

    /// Whether the peer is suspect.
    pub fn is_suspect(&self) -> bool {
        self.suspect
    }

    /// The time since the peer's last packet.
    pub fn idle_time(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.received_at)
    }

    /// The time since the peer last acknowledged a packet.
    pub fn unacknowledged_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.acknowledged_at)
    }

    fn ping_at(&self) -> Instant {
        let first = (self.received_at + IDLE_PING_DELAY).min(self.acknowledged_at + ACTIVE_PING_DELAY);
        self.pinged_at.map_or(first, |pinged_at| pinged_at + PING_RETRY_INTERVAL)
    }

    fn suspect_at(&self) -> Instant {
        if self.has_responded {
            (self.received_at + SUSPECT_AFTER).min(self.acknowledged_at + ACK_TIMEOUT)
        } else {
            self.acknowledged_at + FIRST_CONTACT_TIMEOUT
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn an_unresponsive_peer_is_pinged_three_times_before_it_is_suspect() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        peer.record_packet(start, true);
        let mut pinged_at = 0;
        let mut now = start;
        while peer.check(now).is_none() {
            pinged_at += u32::from(peer.should_ping(now));
            now = peer.next_deadline(true).unwrap();
        }
        assert_eq!(now, start + SUSPECT_AFTER);
        assert!(pinged_at >= 3, "asked {pinged_at} times");
    }

    #[test]
    fn the_first_packet_clears_suspicion() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        peer.record_packet(start, true);
        assert_eq!(peer.check(start + ms(500)), Some(Change::Suspect));
        assert_eq!(peer.check(start + ms(600)), None, "said once");
        assert_eq!(peer.record_packet(start + ms(700), true), Some(Change::Recovered));
        assert_eq!(peer.record_packet(start + ms(701), true), None);
    }

    #[test]
    fn a_peer_that_never_responded_has_more_time() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        assert_eq!(peer.check(start + ms(1499)), None);
        assert_eq!(peer.check(start + ms(1500)), Some(Change::Suspect));
    }

    #[test]
    fn our_own_pause_is_not_held_against_peers() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        peer.record_packet(start, true);
        let late = start + ms(5000);
        peer.discount_pause(ms(4900), late);
        assert_eq!(peer.check(late), None);
        assert_eq!(peer.check(late + ms(400)), Some(Change::Suspect));
    }

    #[test]
    fn a_peer_that_sends_but_receives_nothing_is_suspect_until_it_responds() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        peer.record_packet(start, true);
        let mut pinged_at = 0;
        let mut now = start;
        while peer.check(now).is_none() {
            assert_eq!(peer.record_packet(now, false), None);
            pinged_at += u32::from(peer.should_ping(now));
            now += ms(10);
        }
        assert_eq!(now, start + ACK_TIMEOUT);
        assert!(pinged_at >= 5, "asked {pinged_at} times");
        assert_eq!(peer.record_packet(now, false), None, "it may still hear nobody");
        assert_eq!(peer.record_packet(now, true), Some(Change::Recovered));
    }
}
