//! Whether a peer is alive, judged by its packets alone. Pure: time is an argument.

use std::time::{Duration, Instant};

/// A peer that is silent for this long, though asked, is suspect.
pub const SUSPECT_AFTER: Duration = Duration::from_millis(500);
/// A peer that sends, but answers no question for this long, receives nothing, and is suspect as well. The
/// time is longer, because answers get lost on a lossy path.
pub const DEAF_AFTER: Duration = Duration::from_secs(1);
/// A peer that has never answered since it was listed is suspect after this long.
pub const FIRST_CONTACT: Duration = Duration::from_millis(1500);
/// A peer that is silent for this long is asked.
const ASK_AFTER: Duration = Duration::from_millis(200);
/// A peer that sends is asked this long after its last answer.
const PROVE_AFTER: Duration = Duration::from_millis(500);
/// An unanswered question is repeated this often.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// A change in the judgement of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The peer is suspect now.
    Suspect,
    /// The peer is trusted again.
    Recovered,
}

/// The times at which a peer was last heard, answered and asked.
#[derive(Debug)]
pub struct Liveness {
    heard: Instant,
    answered: Instant,
    asked: Option<Instant>,
    ever: bool,
    suspect: bool,
}

impl Liveness {
    /// The record of a peer just listed.
    pub fn new(now: Instant) -> Self {
        Self { heard: now, answered: now, asked: None, ever: false, suspect: false }
    }

    /// Notes a genuine packet of the peer. Only one that `answers` a packet of ours proves that the peer
    /// receives them.
    pub fn hear(&mut self, now: Instant, answers: bool) -> Option<Change> {
        self.heard = now;
        if !answers {
            return None;
        }
        self.answered = now;
        self.asked = None;
        self.ever = true;
        std::mem::take(&mut self.suspect).then_some(Change::Recovered)
    }

    /// Whether to ask the peer now; if so, the question counts as sent.
    pub fn ask(&mut self, now: Instant) -> bool {
        let due = now >= self.ask_at();
        if due {
            self.asked = Some(now);
        }
        due
    }

    /// Suspects the peer if it has been silent for too long.
    pub fn check(&mut self, now: Instant) -> Option<Change> {
        if self.suspect || now < self.suspect_at() {
            return None;
        }
        self.suspect = true;
        Some(Change::Suspect)
    }

    /// Excuses the peers' silence of the time in which this thread itself has not run.
    pub fn excuse(&mut self, pause: Duration, now: Instant) {
        self.heard = (self.heard + pause).min(now);
        self.answered = (self.answered + pause).min(now);
    }

    /// When to check again. Questions are due only while `connected`.
    pub fn next(&self, connected: bool) -> Option<Instant> {
        let ask = connected.then(|| self.ask_at());
        let suspect = (!self.suspect).then(|| self.suspect_at());
        ask.into_iter().chain(suspect).min()
    }

    /// Whether it is suspect.
    pub fn suspect(&self) -> bool {
        self.suspect
    }

    /// For how long it has been silent.
    pub fn silent(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.heard)
    }

    /// For how long it has acknowledged nothing.
    pub fn unacknowledged(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.answered)
    }

    fn ask_at(&self) -> Instant {
        let first = (self.heard + ASK_AFTER).min(self.answered + PROVE_AFTER);
        self.asked.map_or(first, |asked| asked + ASK_AGAIN)
    }

    fn suspect_at(&self) -> Instant {
        match self.ever {
            true => (self.heard + SUSPECT_AFTER).min(self.answered + DEAF_AFTER),
            false => self.answered + FIRST_CONTACT,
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
    fn a_silent_peer_is_asked_three_times_before_it_is_suspect() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        peer.hear(start, true);
        let mut asked = 0;
        let mut now = start;
        while peer.check(now).is_none() {
            asked += u32::from(peer.ask(now));
            now = peer.next(true).unwrap();
        }
        assert_eq!(now, start + SUSPECT_AFTER);
        assert!(asked >= 3, "asked {asked} times");
    }

    #[test]
    fn the_first_packet_clears_suspicion() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        peer.hear(start, true);
        assert_eq!(peer.check(start + ms(500)), Some(Change::Suspect));
        assert_eq!(peer.check(start + ms(600)), None, "said once");
        assert_eq!(peer.hear(start + ms(700), true), Some(Change::Recovered));
        assert_eq!(peer.hear(start + ms(701), true), None);
    }

    #[test]
    fn a_peer_that_never_answered_has_more_time() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        assert_eq!(peer.check(start + ms(1499)), None);
        assert_eq!(peer.check(start + ms(1500)), Some(Change::Suspect));
    }

    #[test]
    fn our_own_pause_is_not_held_against_peers() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        peer.hear(start, true);
        let late = start + ms(5000);
        peer.excuse(ms(4900), late);
        assert_eq!(peer.check(late), None);
        assert_eq!(peer.check(late + ms(400)), Some(Change::Suspect));
    }

    #[test]
    fn a_peer_that_sends_but_receives_nothing_is_suspect_until_it_answers() {
        let start = Instant::now();
        let mut peer = Liveness::new(start);
        peer.hear(start, true);
        let (mut asked, mut now) = (0, start);
        while peer.check(now).is_none() {
            assert_eq!(peer.hear(now, false), None);
            asked += u32::from(peer.ask(now));
            now += ms(10);
        }
        assert_eq!(now, start + DEAF_AFTER);
        assert!(asked >= 5, "asked {asked} times");
        assert_eq!(peer.hear(now, false), None, "it may still hear nobody");
        assert_eq!(peer.hear(now, true), Some(Change::Recovered));
    }
}
