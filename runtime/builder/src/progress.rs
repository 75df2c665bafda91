//! Reports the state of a step to the client.

use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Result;
use pb::build_step::State;
use rswarm_dockerfile::Lines;
use rswarm_proto::v1 as pb;

use crate::lock;
use crate::session::{Output, Session, diagnostic, failure};

const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// A build step in the progress output. It appears once it starts. A step that succeeds without having started is
/// reported as cached.
pub struct Progress<'a> {
    session: &'a Session,
    lines: Lines,
    started: OnceLock<Instant>,
    step: Mutex<pb::BuildStep>,
}

impl<'a> Progress<'a> {
    /// Runs a step and reports how it ends. An error fails the build at `lines`.
    pub fn track<T>(
        session: &'a Session,
        name: String,
        lines: Lines,
        work: impl FnOnce(&Self) -> Result<T>,
    ) -> Result<T> {
        session.check_canceled()?;
        let step = Mutex::new(pb::BuildStep { name, ..Default::default() });
        let progress = Self { session, lines, started: OnceLock::new(), step };
        let result = work(&progress);
        match &result {
            Ok(_) => {
                progress.set_state(if progress.started.get().is_some() { State::Done } else { State::Cached })
            }
            Err(error) => drop(progress.fail(error, None, Vec::new())),
        }
        result
    }

    /// Reports that the step is running, and why the cache was not used.
    pub fn start(&self, reason: &str) {
        if self.started.set(Instant::now()).is_ok() {
            lock(&self.step).reason = reason.into();
            self.set_state(State::Running);
        }
    }

    /// Reports why the step is waiting. This does not mark the step as started, so it can still be reported as cached.
    pub fn report_waiting(&self, reason: &str) {
        let previous = std::mem::replace(&mut lock(&self.step).reason, reason.into());
        self.set_state(State::Running);
        lock(&self.step).reason = previous;
    }

    /// Reports the progress of a transfer, without blocking.
    pub fn report_transfer(&self, done_bytes: u64, total_bytes: u64) {
        let mut step = lock(&self.step);
        let elapsed_us = self.elapsed_us();
        step.done_bytes = done_bytes;
        step.total_bytes = total_bytes;
        if Duration::from_micros(elapsed_us.saturating_sub(step.elapsed_us)) >= UPDATE_INTERVAL {
            step.elapsed_us = elapsed_us;
            self.session.try_send(Output::Step(step.clone()));
        }
    }

    pub fn warn(&self, message: String) {
        self.session.send(Output::Warning(diagnostic(self.lines, message)));
    }

    pub async fn log(&self, data: Vec<u8>) {
        let step = lock(&self.step).id;
        self.session.send_async(Output::Log(pb::BuildLog { step, data: data.into() })).await;
    }

    /// Fails the build. Returns the failure unless another step failed first.
    pub fn fail(
        &self,
        error: &anyhow::Error,
        exit_code: Option<i32>,
        last_lines: Vec<String>,
    ) -> Option<pb::BuildFailure> {
        let failure = pb::BuildFailure { exit_code, last_lines, ..failure(self.lines, error) };
        let is_first = self.session.fail(failure.clone());
        self.set_state(if is_first { State::Failed } else { State::Canceled });
        is_first.then_some(failure)
    }

    fn set_state(&self, state: State) {
        let mut step = lock(&self.step);
        if step.state() != State::Running || step.id == 0 && state == State::Canceled {
            return;
        }
        if step.id == 0 {
            step.id = self.session.next_step_id();
        }
        step.set_state(state);
        step.elapsed_us = self.elapsed_us();
        self.session.send(Output::Step(step.clone()));
    }

    fn elapsed_us(&self) -> u64 {
        self.started.get().map_or(0, |started| started.elapsed().as_micros() as u64)
    }
}
