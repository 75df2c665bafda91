//! The record of a run: a hash of all events, the clients' view, and violations.

use bytes::Bytes;
use rswarm_chaos::history::Operation;
use rswarm_control::RequestId;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::time::Instant;

/// The record, shared by all parts of a run.
#[derive(Clone)]
pub struct Record(Arc<Mutex<State>>);

struct State {
    began: Instant,
    hash: u64,
    events: u64,
    /// Whether events are printed as well.
    print_events: bool,
    history: Vec<Operation>,
    /// The command at each index, as the first manager applied it.
    commands: BTreeMap<u64, Bytes>,
    violations: Vec<String>,
    /// The index at which each request took effect.
    effects: BTreeMap<RequestId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// A hash of all events with their times.
    pub hash: u64,
    pub events: u64,
    pub history: Vec<Operation>,
    pub violations: Vec<String>,
}

impl Record {
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            began: Instant::now(),
            hash: 0xcbf2_9ce4_8422_2325,
            events: 0,
            print_events: std::env::var_os("TRACE").is_some(),
            history: Vec::new(),
            commands: BTreeMap::new(),
            violations: Vec::new(),
            effects: BTreeMap::new(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Notes that a request took effect on some manager. Each request may do so at one index only.
    pub fn took_effect(&self, index: u64, request: RequestId) {
        let first = *self.state().effects.entry(request).or_insert(index);
        if first != index {
            self.add_violation(format!("request {request} took effect at {first} and again at {index}"));
        }
    }

    pub fn note(&self, event: impl Display) {
        let mut state = self.state();
        let text = format!("{:>9} {event}", state.began.elapsed().as_micros());
        if state.print_events {
            eprintln!("{text}");
        }
        for byte in text.bytes() {
            state.hash = (state.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        state.events += 1;
    }

    /// Advances the logical clock that orders the clients' requests.
    pub fn tick(&self) -> u64 {
        let mut state = self.state();
        state.events += 1;
        state.events
    }

    /// Records the end of a client's request.
    pub fn add_operation(&self, operation: Operation) {
        self.note(format_args!("{operation:?}"));
        self.state().history.push(operation);
    }

    pub fn applied(&self, index: u64, bytes: &Bytes) {
        let mut state = self.state();
        let first = state.commands.entry(index).or_insert_with(|| bytes.clone());
        if first != bytes {
            state.violations.push(format!("two different commands were applied at index {index}"));
        }
    }

    pub fn add_violation(&self, what: String) {
        self.state().violations.push(what);
    }

    pub fn outcome(&self) -> Outcome {
        let mut state = self.state();
        state.violations.dedup();
        Outcome {
            hash: state.hash,
            events: state.events,
            history: state.history.clone(),
            violations: state.violations.clone(),
        }
    }
}
