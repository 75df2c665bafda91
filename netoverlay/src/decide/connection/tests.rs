//! The state machine against a transport that delivers events late, in any order, and for closed connections.

use std::collections::BTreeSet;

use super::*;
use crate::{decide::liveness::FIRST_CONTACT_TIMEOUT, testing::Random};

fn ms(ms: usize) -> Duration {
    Duration::from_millis(ms as u64)
}

fn ack(on: u32) -> Input<u32> {
    Input::Received { on, acknowledges: true }
}

/// A transport that carries out actions, and checks the invariants after each input.
struct Transport {
    peer: PeerState<u32>,
    now: Instant,
    /// The connections that the state machine knows of and that are not closed.
    open: BTreeSet<u32>,
    /// Responses of the peer that have not been delivered yet.
    queued: Vec<Input<u32>>,
    last_id: u32,
    reported_suspect: bool,
}

impl Transport {
    fn new(is_dialer: bool) -> Self {
        let now = Instant::now();
        let peer = PeerState::new(is_dialer, now);
        Self { peer, now, open: BTreeSet::new(), queued: Vec::new(), last_id: 0, reported_suspect: false }
    }

    fn open(&mut self) -> u32 {
        self.last_id += 1;
        self.open.insert(self.last_id);
        self.last_id
    }

    fn feed(&mut self, input: Input<u32>) {
        let is_tick = input == Input::Tick;
        if let Input::Closed(id, _) = &input {
            self.open.remove(id);
        }
        for action in self.peer.handle(input, self.now) {
            match action {
                Action::Dial => {
                    let id = self.open();
                    assert_eq!(self.peer.handle(Input::Dialed(Ok(id)), self.now), []);
                    self.queued.push(Input::Connected(id));
                }
                Action::Adopt(id) | Action::Ping(id) => {
                    assert!(self.open.contains(&id), "{action:?} of a closed connection");
                    self.queued.push(ack(id));
                }
                Action::Close(id) => assert!(self.open.remove(&id), "{id} is closed twice"),
                Action::Report(change) => {
                    let suspect = change == Change::Suspect;
                    assert_ne!(mem::replace(&mut self.reported_suspect, suspect), suspect);
                }
            }
        }
        assert_eq!(self.peer.connections().collect::<BTreeSet<_>>(), self.open);
        assert!(self.open.len() <= PEER_CONNECTIONS_MAX);
        assert_eq!(self.peer.liveness().is_suspect(), self.reported_suspect);
        assert!(!is_tick || self.peer.deadline().is_none_or(|at| at > self.now), "the caller would spin");
        assert!(self.peer.deadline().is_some() || (self.reported_suspect && !self.peer.is_dialer));
    }

    /// Advances time from deadline to deadline, with a peer that responds immediately or not at all.
    fn run(&mut self, time: Duration, responds: bool) {
        let until = self.now + time;
        while self.now < until {
            self.now = self.peer.deadline().map_or(until, |at| at.clamp(self.now, until));
            self.feed(Input::Tick);
            while let Some(input) = self.queued.pop() {
                if responds {
                    self.feed(input);
                }
            }
        }
    }

    fn random_step(&mut self, random: &mut Random) {
        let any_id = random.below(self.last_id as usize + 1) as u32;
        let id = if random.below(2) == 0 { any_id } else { self.last_id };
        match random.below(16) {
            0..5 if !self.queued.is_empty() => {
                let input = self.queued.swap_remove(random.below(self.queued.len()));
                self.feed(input);
            }
            5 => self.feed(Input::Closed(id, Fault::Transport("lost".into()))),
            6 => self.feed(Input::Received { on: id, acknowledges: random.below(2) == 0 }),
            7 if !self.peer.is_dialer => {
                let id = self.open();
                self.feed(Input::Accepted(id));
            }
            8 if random.below(8) == 0 => self.feed(Input::Reset),
            9 => self.feed(Input::Unused(id)),
            10 => {
                let pause = ms(random.below(3000));
                self.now += pause;
                self.feed(Input::Paused(pause));
            }
            _ => {
                self.now += ms([0, 3, 60, 210, 503, 1600][random.below(6)]);
                self.feed(Input::Tick);
            }
        }
    }
}

#[test]
fn a_dial_that_completes_after_it_was_abandoned_does_not_replace_the_connection() {
    let mut transport = Transport::new(true);
    transport.run(ms(10), true);
    transport.now += ms(503);
    transport.feed(Input::Tick);
    assert_eq!((transport.reported_suspect, transport.last_id), (true, 2));
    transport.feed(ack(1));
    transport.feed(Input::Connected(2));
    assert_eq!(transport.peer.usable_connection(), Some(1));
}

#[test]
fn a_dial_that_is_faster_than_the_old_connection_leaves_it_open_for_its_streams() {
    let mut transport = Transport::new(true);
    transport.run(ms(10), true);
    transport.now += ms(503);
    transport.feed(Input::Tick);
    transport.feed(Input::Connected(2));
    transport.feed(ack(2));
    transport.run(ms(1000), true);
    assert_eq!(transport.peer.usable_connection(), Some(2));
    assert_eq!(transport.open, [1, 2].into());

    transport.feed(Input::Unused(2));
    transport.feed(Input::Unused(1));
    assert_eq!(transport.open, [2].into());
}

#[test]
fn after_events_in_any_order_an_unresponsive_peer_is_suspect_and_a_responsive_one_connected() {
    for seed in 0..2000 {
        // Shown only if the test fails.
        println!("seed {seed}");
        let mut random = Random::new(seed);
        let mut transport = Transport::new(seed % 4 != 0);
        for _ in 0..random.below(120) {
            transport.random_step(&mut random);
        }
        if random.below(2) == 0 {
            let before = transport.last_id;
            transport.run(FIRST_CONTACT_TIMEOUT + DIAL_TIMEOUT + BACKOFF_MAX, false);
            assert!(transport.reported_suspect);
            assert_eq!(transport.last_id > before, transport.peer.is_dialer, "the dialer keeps dialing");
        }
        if !transport.peer.is_dialer {
            let id = transport.open();
            transport.feed(Input::Accepted(id));
        }
        transport.run(DIAL_TIMEOUT + BACKOFF_MAX, true);
        assert!(transport.peer.usable_connection().is_some(), "{:?}", transport.peer);
    }
}

#[test]
fn a_peer_that_closes_every_connection_is_dialed_at_most_twenty_times_a_second() {
    let mut transport = Transport::new(true);
    for _ in 0..999 {
        transport.run(ms(1), true);
        transport.feed(Input::Closed(transport.last_id, Fault::Transport("unknown node".into())));
    }
    assert!((10..=20).contains(&transport.last_id), "{} dials", transport.last_id);
}

#[test]
fn a_dial_that_cannot_start_is_retried_later() {
    let now = Instant::now();
    let mut peer = PeerState::<u32>::new(true, now);
    assert_eq!(peer.handle(Input::Tick, now), [Action::Dial]);
    assert_eq!(peer.handle(Input::Dialed(Err(Fault::Transport("bad address".into()))), now), []);
    assert_eq!(peer.deadline(), Some(now + BACKOFF_MAX));
    assert_eq!(peer.handle(Input::Tick, now + BACKOFF_MAX), [Action::Dial]);
}
