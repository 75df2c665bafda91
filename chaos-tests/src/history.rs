//! A linearizability checker for registers. It uses the Wing and Gong algorithm with Lowe's memoization, one
//! register at a time.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

/// A register operation with its result. Registers start at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are self-explanatory")]
pub enum RegisterOp {
    /// The client read this value.
    Read(u64),
    /// The client wrote this value.
    Write(u64),
    /// The client wrote `new` on condition that the value was `expected`. `done` is `None` if it is not known
    /// whether it did.
    Swap { expected: u64, new: u64, done: Option<bool> },
}

impl RegisterOp {
    /// The new value, if the operation is consistent with the previous one.
    fn apply(self, value: u64) -> Option<u64> {
        match self {
            Self::Read(seen) => (seen == value).then_some(value),
            Self::Write(new) => Some(new),
            Self::Swap { expected, new, done } => {
                let matches_expected = value == expected;
                let after = if matches_expected { new } else { value };
                done.is_none_or(|done| done == matches_expected).then_some(after)
            }
        }
    }
}

/// One operation of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The register.
    pub register: u64,
    /// When it was requested, by a clock that all clients share.
    pub asked: u64,
    /// When it completed. `None` if there was no response: it may have taken effect at any later time, or never.
    /// Such reads are best omitted.
    pub answered: Option<u64>,
    /// The request.
    pub act: RegisterOp,
}

/// The reason why a history is not accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are self-explanatory")]
pub enum CheckError {
    /// The history is not linearizable.
    Impossible {
        register: u64,
        /// The length of the longest linearizable prefix.
        explained: usize,
        /// The number of operations on the register.
        of: usize,
        /// The first operation that cannot be linearized after that prefix.
        stuck: Operation,
    },
    /// The search was abandoned after too many attempts.
    Undecided { register: u64 },
}

impl fmt::Display for CheckError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Impossible { register, explained, of, stuck } => write!(
                f,
                "register {register}: only {explained} of {of} operations can be linearized; {stuck:?} cannot"
            ),
            Self::Undecided { register } => {
                write!(f, "register {register}: the search exceeded its state limit")
            }
        }
    }
}

/// The maximum number of states to explore per register.
const STATES_MAX: usize = 3_000_000;

/// Checks linearizability: some order of all operations, each taking effect between its request and its response,
/// must produce the responses that the clients received.
///
/// # Errors
/// The first register for which there is no such order.
pub fn check(history: &[Operation]) -> Result<(), CheckError> {
    let mut registers: BTreeMap<u64, Vec<Operation>> = BTreeMap::new();
    for operation in history {
        registers.entry(operation.register).or_default().push(*operation);
    }
    registers.into_iter().try_for_each(|(register, operations)| check_register(register, &operations))
}

/// Requests and responses in chronological order, as a linked list. Linearized operations are unlinked, and
/// relinked when the search backtracks.
struct Events {
    /// For each event: its operation, and whether it is the response.
    of: Vec<(usize, bool)>,
    /// The position of each operation's response.
    responses: Vec<usize>,
    next: Vec<usize>,
    previous: Vec<usize>,
}

/// The position before the first event and behind the last.
const END: usize = 0;

impl Events {
    fn new(operations: &[Operation]) -> Self {
        let requested = |at: usize| (operations[at].asked, false, at);
        let response_event = |at: usize| (operations[at].answered.unwrap_or(u64::MAX), true, at);
        let mut sorted: Vec<(u64, bool, usize)> =
            (0..operations.len()).flat_map(|at| [requested(at), response_event(at)]).collect();
        sorted.sort_unstable();
        let count = sorted.len() + 1;
        let mut response = vec![END; operations.len()];
        let mut of = vec![(usize::MAX, false)];
        for (_, is_response, operation) in sorted {
            if is_response {
                response[operation] = of.len();
            }
            of.push((operation, is_response));
        }
        let next = (1..=count).map(|at| at % count).collect();
        let previous = (0..count).map(|at| (at + count - 1) % count).collect();
        Self { of, responses: response, next, previous }
    }

    fn unlink(&mut self, at: usize) {
        let previous = self.previous[at];
        let next = self.next[at];
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn relink(&mut self, at: usize) {
        let previous = self.previous[at];
        let next = self.next[at];
        self.next[previous] = at;
        self.previous[next] = at;
    }

    fn remove_operation(&mut self, requested: usize) {
        self.unlink(requested);
        self.unlink(self.responses[self.of[requested].0]);
    }

    fn restore_operation(&mut self, requested: usize) {
        self.relink(self.responses[self.of[requested].0]);
        self.relink(requested);
    }
}

fn check_register(register: u64, operations: &[Operation]) -> Result<(), CheckError> {
    let mut events = Events::new(operations);
    let mut linearized = vec![0_u64; operations.len().div_ceil(64)];
    let mut visited: HashSet<(Vec<u64>, u64)> = HashSet::new();
    let mut order: Vec<(usize, u64)> = Vec::new();
    let mut value = 0;
    let mut at = events.next[END];
    let mut best = (0, usize::MAX);
    while events.next[END] != END {
        let (operation, is_response) = events.of[at];
        if !is_response {
            let after = operations[operation].act.apply(value);
            linearized[operation / 64] ^= 1 << (operation % 64);
            if let Some(after) = after.filter(|after| visited.insert((linearized.clone(), *after))) {
                order.push((at, value));
                value = after;
                events.remove_operation(at);
                at = events.next[END];
            } else {
                linearized[operation / 64] ^= 1 << (operation % 64);
                at = events.next[at];
            }
            if visited.len() > STATES_MAX {
                return Err(CheckError::Undecided { register });
            }
            continue;
        }
        // The operation has completed by now, so it should already have been linearized.
        if best.1 == usize::MAX || order.len() > best.0 {
            best = (order.len(), operation);
        }
        let Some((last, before)) = order.pop() else {
            let stuck = operations[best.1];
            return Err(CheckError::Impossible { register, explained: best.0, of: operations.len(), stuck });
        };
        let undone = events.of[last].0;
        linearized[undone / 64] ^= 1 << (undone % 64);
        value = before;
        events.restore_operation(last);
        at = events.next[last];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn act(requested: u64, answered: u64, act: RegisterOp) -> Operation {
        Operation { register: 0, asked: requested, answered: Some(answered), act }
    }

    fn unanswered(requested: u64, act: RegisterOp) -> Operation {
        Operation { register: 0, asked: requested, answered: None, act }
    }

    fn swap(expected: u64, new: u64, done: bool) -> RegisterOp {
        RegisterOp::Swap { expected, new, done: Some(done) }
    }

    fn is_linearizable(history: &[Operation]) -> bool {
        check(history).is_ok()
    }

    #[test]
    fn overlapping_requests_may_take_effect_in_either_order() {
        let write = act(0, 10, RegisterOp::Write(1));
        assert!(is_linearizable(&[write, act(5, 6, RegisterOp::Read(0)), act(7, 8, RegisterOp::Read(1))]));
        assert!(!is_linearizable(&[write, act(5, 6, RegisterOp::Read(1)), act(7, 8, RegisterOp::Read(0))]));
    }

    #[test]
    fn a_stale_read_is_detected() {
        assert!(!is_linearizable(&[act(0, 3, RegisterOp::Write(1)), act(5, 6, RegisterOp::Read(0))]));
        assert!(is_linearizable(&[act(0, 3, RegisterOp::Write(1)), act(5, 6, RegisterOp::Read(1))]));
    }

    #[test]
    fn unanswered_requests_may_take_effect_late_or_never() {
        let write = unanswered(0, RegisterOp::Write(1));
        assert!(is_linearizable(&[write, act(5, 6, RegisterOp::Read(0)), act(7, 8, RegisterOp::Read(1))]));
        assert!(is_linearizable(&[write, act(5, 6, RegisterOp::Read(0))]));
        assert!(!is_linearizable(&[write, act(5, 6, RegisterOp::Read(1)), act(7, 8, RegisterOp::Read(0))]));
        let swap = unanswered(0, RegisterOp::Swap { expected: 7, new: 8, done: None });
        assert!(is_linearizable(&[swap, act(1, 2, RegisterOp::Read(0))]));
        assert!(!is_linearizable(&[swap, act(1, 2, RegisterOp::Read(8))]));
    }

    #[test]
    fn two_clients_cannot_swap_the_same_value() {
        assert!(!is_linearizable(&[act(0, 9, swap(0, 1, true)), act(0, 9, swap(0, 2, true))]));
        assert!(is_linearizable(&[act(0, 9, swap(0, 1, true)), act(0, 9, swap(1, 2, true))]));
        assert!(is_linearizable(&[act(0, 9, swap(0, 1, true)), act(0, 9, swap(0, 2, false))]));
        assert!(!is_linearizable(&[act(0, 1, swap(0, 1, false))]));
    }

    #[test]
    fn a_lost_write_is_reported() {
        let mut history = vec![
            act(0, 1, RegisterOp::Write(1)),
            act(2, 3, RegisterOp::Write(2)),
            act(4, 5, RegisterOp::Read(1)),
        ];
        let error = check(&history).unwrap_err();
        let CheckError::Impossible { explained, of, stuck, .. } = &error else { panic!("{error}") };
        assert_eq!((*explained, *of, stuck.act), (2, 3, RegisterOp::Read(1)));
        // An operation on another register proves nothing about this one.
        history[1].register = 1;
        assert!(is_linearizable(&history));
    }

    #[test]
    fn highly_concurrent_histories_are_decided() {
        let mut history = Vec::new();
        for round in 0..200 {
            let from = round * 10;
            history.extend((0..6).map(|n| act(from + n, from + 9, RegisterOp::Write(round * 10 + n))));
            history.push(act(from + 9, from + 9, RegisterOp::Read(round * 10 + 3)));
        }
        assert!(is_linearizable(&history));
        history.push(act(3000, 3001, RegisterOp::Read(1)));
        assert!(!is_linearizable(&history));
    }
}
