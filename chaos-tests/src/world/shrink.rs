//! Shrinks a failing run to a shorter fault period and fewer faults, user changes and operations, as long as it
//! violates the same invariant.
//!
//! Leaving one event out changes the random choices of the rest, so each attempt is a new run that may or may
//! not fail; only failing ones are pursued. The result is small, but not the smallest.

use super::{Options, Outcome, Replay, Verdict, run};
use std::time::Duration;

/// The minimum duration of fault injection, in seconds.
const FAULT_SECONDS_MIN: u64 = 1;

/// A reduced run that still fails.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The run.
    pub replay: Replay,
    /// Its result.
    pub outcome: Outcome,
    /// The number of runs that it took to find it.
    pub runs: u32,
}

/// An event that can be left out.
#[derive(Clone, Copy, Debug)]
enum Step {
    Fault(u32),
    UserRequest(u32),
    Operation(u32),
}

/// Looks for a smaller run that breaks the same invariant, with at most `runs_max` attempts. `None` if the run
/// breaks none.
pub fn shrink(replay: &Replay, runs_max: u32) -> Option<Shrunk> {
    let outcome = run(replay.seed, &replay.options);
    let violation = violation(&outcome)?;
    let mut search =
        Search { violation, runs_max, best: Shrunk { replay: replay.clone(), outcome, runs: 1 } };
    search.shorten();
    search.skip_events();
    search.shorten();
    Some(search.best)
}

fn violation(outcome: &Outcome) -> Option<&'static str> {
    match &outcome.verdict {
        Verdict::Violated { invariant, .. } => Some(invariant.name),
        Verdict::Passed => None,
    }
}

struct Search {
    violation: &'static str,
    runs_max: u32,
    best: Shrunk,
}

impl Search {
    /// Adopts these options if the same invariant is broken with them, and the run has not grown.
    fn attempt(&mut self, options: Options) -> bool {
        if self.best.runs >= self.runs_max {
            return false;
        }
        self.best.runs += 1;
        let outcome = run(self.best.replay.seed, &options);
        let size = |outcome: &Outcome| (outcome.actions.len(), outcome.simulated);
        let is_better =
            violation(&outcome) == Some(self.violation) && size(&outcome) <= size(&self.best.outcome);
        if is_better {
            self.best.replay.options = options;
            self.best.outcome = outcome;
        }
        is_better
    }

    fn shorten(&mut self) {
        // Events after the violation are not needed.
        let elapsed = self.best.outcome.simulated.as_secs() + 1;
        if elapsed < self.best.replay.options.fault_duration.as_secs() {
            self.attempt(Options {
                fault_duration: Duration::from_secs(elapsed),
                ..self.best.replay.options.clone()
            });
        }
        loop {
            let half = self.best.replay.options.fault_duration.as_secs() / 2;
            let options =
                Options { fault_duration: Duration::from_secs(half), ..self.best.replay.options.clone() };
            if half < FAULT_SECONDS_MIN || !self.attempt(options) {
                return;
            }
        }
    }

    /// Leaves out halves of the events, then quarters, and so on down to single events.
    fn skip_events(&mut self) {
        let mut chunk = self.remaining().len().div_ceil(2);
        while chunk > 0 {
            let mut at = 0;
            while let Some(steps) = self.remaining().get(at..).filter(|rest| !rest.is_empty()) {
                let mut options = self.best.replay.options.clone();
                for step in &steps[..chunk.min(steps.len())] {
                    match step {
                        Step::Fault(number) => options.skipped.faults.insert(*number),
                        Step::UserRequest(number) => options.skipped.user_requests.insert(*number),
                        Step::Operation(number) => options.skipped.operations.insert(*number),
                    };
                }
                // The events left out are no longer in the list, so the next ones are at the same index.
                if !self.attempt(options) {
                    at += chunk;
                }
                if self.best.runs >= self.runs_max {
                    return;
                }
            }
            chunk /= 2;
        }
    }

    /// The events that still happen in the best run, faults first.
    fn remaining(&self) -> Vec<Step> {
        let Shrunk { replay, outcome, .. } = &self.best;
        let out = &replay.options.skipped;
        let faults = (0..outcome.faults).filter(|number| !out.faults.contains(number)).map(Step::Fault);
        let user_requests = (0..outcome.user_requests)
            .filter(|number| !out.user_requests.contains(number))
            .map(Step::UserRequest);
        let operations = (0..outcome.operations).filter(|number| !out.operations.contains(number));
        faults.chain(user_requests).chain(operations.map(Step::Operation)).collect()
    }
}
