//! A linearizability checker for registers. It uses the Wing and Gong algorithm with Lowe's memoization, one
//! register at a time.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

/// A register operation with its result. Registers start at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Act {
    /// The client read this value.
    Read(u64),
    /// The client wrote this value.
    Write(u64),
    /// The client wrote `new` on condition that the value was `expected`. `done` is `None` if it is not known
    /// whether it did.
    Swap { expected: u64, new: u64, done: Option<bool> },
}

impl Act {
    /// The new value, if the operation is consistent with the previous one.
    fn apply(self, value: u64) -> Option<u64> {
        match self {
            Self::Read(seen) => (seen == value).then_some(value),
            Self::Write(new) => Some(new),
            Self::Swap { expected, new, done } => {
                let fits = value == expected;
                let after = if fits { new } else { value };
                done.is_none_or(|done| done == fits).then_some(after)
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
    pub act: Act,
}

/// The reason why a history is not accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Verdict {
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

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Impossible { register, explained, of, stuck } => write!(
                f,
                "register {register}: only {explained} of {of} acts can be put in an order; {stuck:?} fits nowhere"
            ),
            Self::Undecided { register } => write!(f, "register {register}: too much to try"),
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
pub fn check(history: &[Operation]) -> Result<(), Verdict> {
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
    answer: Vec<usize>,
    next: Vec<usize>,
    previous: Vec<usize>,
}

/// The position before the first event and behind the last.
const END: usize = 0;

impl Events {
    fn new(operations: &[Operation]) -> Self {
        let requested = |at: usize| (operations[at].asked, false, at);
        let answered = |at: usize| (operations[at].answered.unwrap_or(u64::MAX), true, at);
        let mut sorted: Vec<(u64, bool, usize)> =
            (0..operations.len()).flat_map(|at| [requested(at), answered(at)]).collect();
        sorted.sort_unstable();
        let count = sorted.len() + 1;
        let mut response = vec![END; operations.len()];
        let mut of = vec![(usize::MAX, false)];
        for (_, is_answer, operation) in sorted {
            if is_answer {
                response[operation] = of.len();
            }
            of.push((operation, is_answer));
        }
        let next = (1..=count).map(|at| at % count).collect();
        let previous = (0..count).map(|at| (at + count - 1) % count).collect();
        Self { of, answer: response, next, previous }
    }

    fn unlink(&mut self, at: usize) {
        let (previous, next) = (self.previous[at], self.next[at]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn relink(&mut self, at: usize) {
        let (previous, next) = (self.previous[at], self.next[at]);
        self.next[previous] = at;
        self.previous[next] = at;
    }

    fn take_out(&mut self, requested: usize) {
        self.unlink(requested);
        self.unlink(self.answer[self.of[requested].0]);
    }

    fn put_back(&mut self, requested: usize) {
        self.relink(self.answer[self.of[requested].0]);
        self.relink(requested);
    }
}

fn check_register(register: u64, operations: &[Operation]) -> Result<(), Verdict> {
    let mut events = Events::new(operations);
    let mut done = vec![0_u64; operations.len().div_ceil(64)];
    let mut tried: HashSet<(Vec<u64>, u64)> = HashSet::new();
    let mut order: Vec<(usize, u64)> = Vec::new();
    let mut value = 0;
    let mut at = events.next[END];
    let mut best = (0, usize::MAX);
    while events.next[END] != END {
        let (operation, is_answer) = events.of[at];
        if !is_answer {
            let after = operations[operation].act.apply(value);
            done[operation / 64] ^= 1 << (operation % 64);
            if let Some(after) = after.filter(|after| tried.insert((done.clone(), *after))) {
                order.push((at, value));
                value = after;
                events.take_out(at);
                at = events.next[END];
            } else {
                done[operation / 64] ^= 1 << (operation % 64);
                at = events.next[at];
            }
            if tried.len() > STATES_MAX {
                return Err(Verdict::Undecided { register });
            }
            continue;
        }
        // The operation has completed by now, so it should already have been linearized.
        if best.1 == usize::MAX || order.len() > best.0 {
            best = (order.len(), operation);
        }
        let Some((last, before)) = order.pop() else {
            let stuck = operations[best.1];
            return Err(Verdict::Impossible { register, explained: best.0, of: operations.len(), stuck });
        };
        let undone = events.of[last].0;
        done[undone / 64] ^= 1 << (undone % 64);
        value = before;
        events.put_back(last);
        at = events.next[last];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn act(requested: u64, answered: u64, act: Act) -> Operation {
        Operation { register: 0, asked: requested, answered: Some(answered), act }
    }

    fn lost(requested: u64, act: Act) -> Operation {
        Operation { register: 0, asked: requested, answered: None, act }
    }

    fn swap(expected: u64, new: u64, done: bool) -> Act {
        Act::Swap { expected, new, done: Some(done) }
    }

    fn possible(history: &[Operation]) -> bool {
        check(history).is_ok()
    }

    #[test]
    fn overlapping_requests_may_take_effect_in_either_order() {
        let write = act(0, 10, Act::Write(1));
        assert!(possible(&[write, act(5, 6, Act::Read(0)), act(7, 8, Act::Read(1))]));
        assert!(!possible(&[write, act(5, 6, Act::Read(1)), act(7, 8, Act::Read(0))]));
    }

    #[test]
    fn a_stale_read_is_noticed() {
        assert!(!possible(&[act(0, 3, Act::Write(1)), act(5, 6, Act::Read(0))]));
        assert!(possible(&[act(0, 3, Act::Write(1)), act(5, 6, Act::Read(1))]));
    }

    #[test]
    fn unanswered_requests_may_take_effect_late_or_never() {
        let write = lost(0, Act::Write(1));
        assert!(possible(&[write, act(5, 6, Act::Read(0)), act(7, 8, Act::Read(1))]));
        assert!(possible(&[write, act(5, 6, Act::Read(0))]));
        assert!(!possible(&[write, act(5, 6, Act::Read(1)), act(7, 8, Act::Read(0))]));
        let swap = lost(0, Act::Swap { expected: 7, new: 8, done: None });
        assert!(possible(&[swap, act(1, 2, Act::Read(0))]));
        assert!(!possible(&[swap, act(1, 2, Act::Read(8))]));
    }

    #[test]
    fn two_cannot_swap_the_same_value() {
        assert!(!possible(&[act(0, 9, swap(0, 1, true)), act(0, 9, swap(0, 2, true))]));
        assert!(possible(&[act(0, 9, swap(0, 1, true)), act(0, 9, swap(1, 2, true))]));
        assert!(possible(&[act(0, 9, swap(0, 1, true)), act(0, 9, swap(0, 2, false))]));
        assert!(!possible(&[act(0, 1, swap(0, 1, false))]));
    }

    #[test]
    fn a_lost_write_is_named() {
        let mut history = vec![act(0, 1, Act::Write(1)), act(2, 3, Act::Write(2)), act(4, 5, Act::Read(1))];
        let verdict = check(&history).unwrap_err();
        let Verdict::Impossible { explained, of, stuck, .. } = &verdict else { panic!("{verdict}") };
        assert_eq!((*explained, *of, stuck.act), (2, 3, Act::Read(1)));
        // An act on another register proves nothing about this one.
        history[1].register = 1;
        assert!(possible(&history));
    }

    #[test]
    fn many_at_once_are_decided() {
        let mut history = Vec::new();
        for round in 0..200 {
            let from = round * 10;
            history.extend((0..6).map(|n| act(from + n, from + 9, Act::Write(round * 10 + n))));
            history.push(act(from + 9, from + 9, Act::Read(round * 10 + 3)));
        }
        assert!(possible(&history));
        history.push(act(3000, 3001, Act::Read(1)));
        assert!(!possible(&history));
    }
}
