//! The states before and after each recent log entry, from which a Kubernetes watch learns every change. They are kept only
//! while that API is in use.

use rswarm_control::state::State;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const LIFETIME: Duration = Duration::from_secs(60);
const STEPS_MAX: usize = 1_024;
/// How long after the last request new entries are still recorded.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);

/// A handle to the recent states.
#[derive(Clone, Default)]
pub struct StateHistory(Arc<Mutex<Steps>>);

#[derive(Default)]
struct Steps {
    used_at: Option<Instant>,
    steps: VecDeque<Step>,
}

struct Step {
    before: Arc<State>,
    after: Arc<State>,
    at: Instant,
}

impl StateHistory {
    /// Starts or continues recording.
    pub fn keep(&self) {
        if self.lock().used_at.replace(Instant::now()).is_none() {
            let history = self.clone();
            rswarm_base::background::spawn(async move {
                while history.sweep() {
                    tokio::time::sleep(SWEEP_INTERVAL).await;
                }
            });
        }
    }

    /// The state as of a log index, if an entry has been recorded since.
    pub fn at(&self, index: u64) -> Option<Arc<State>> {
        self.lock().first_after(index).map(|step| step.before.clone())
    }

    /// The first state after a log index, if it has been recorded.
    pub fn after(&self, index: u64) -> Option<Arc<State>> {
        self.lock().first_after(index).map(|step| step.after.clone())
    }

    /// Runs `apply` on the state, and records the change.
    pub(crate) fn record<T>(&self, state: &mut State, apply: impl FnOnce(&mut State) -> T) -> T {
        let Some(before) = self.lock().starting_point(state) else { return apply(state) };
        let result = apply(state);
        if state.applied_index() > before.applied_index() {
            let step = Step { before, after: Arc::new(state.clone()), at: Instant::now() };
            let steps = &mut self.lock().steps;
            if steps.len() == STEPS_MAX {
                steps.pop_front();
            }
            steps.push_back(step);
        }
        result
    }

    /// Drops old states, and returns whether recording continues.
    fn sweep(&self) -> bool {
        let mut history = self.lock();
        history.used_at.take_if(|at| at.elapsed() > IDLE_TIMEOUT);
        let is_used = history.used_at.is_some();
        history.steps.retain(|step| is_used && step.at.elapsed() < LIFETIME);
        is_used
    }

    fn lock(&self) -> MutexGuard<'_, Steps> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Steps {
    fn first_after(&self, index: u64) -> Option<&Step> {
        let position = self.steps.partition_point(|step| step.after.applied_index() <= index);
        self.steps.get(position).filter(|step| step.before.applied_index() <= index)
    }

    fn starting_point(&self, state: &State) -> Option<Arc<State>> {
        self.used_at?;
        let last = self.steps.back().filter(|step| step.after.applied_index() == state.applied_index());
        Some(last.map_or_else(|| Arc::new(state.clone()), |step| step.after.clone()))
    }
}
