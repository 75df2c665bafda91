//! Decides which attempts count for or against a revision. It reads no clock, so that whole rollouts can be simulated.
//!
//! A task on a lost or paused node looks like one that hangs, and all its requests suffer at once. Three rules keep that
//! from being blamed on the release:
//!
//! 1. A task's silence counts only once the task is heard again, or has stayed in the routing table for longer than the
//!    managers need to suspect a node.
//! 2. The open attempts of a task that leaves the routing table never count, even if it returns.
//! 3. The requests that waited through a shorter pause of a canary task do not count, unless it has paused like that
//!    before.

use super::counts::{CanaryCounts, Outcomes, silence_bucket};
use crate::canary::Quality;
use crate::counts::bucket;
use crate::counts::new_series;
use crate::silence::Silence;
use crate::table::Task;
use crate::upload::Upload;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A shorter wait does not indicate a slow task.
const SLOW_WAIT_MIN: Duration = Duration::from_millis(100);
/// How long the tasks of a lost node can stay in the routing table.
const LOSS_DETECTION_TIME: Duration = Duration::from_secs(5);
/// The age from which a response counts as a stream.
const STREAM_AGE_MIN: Duration = Duration::from_secs(1);
/// The canary's index in arrays of both revisions.
const CANARY: usize = 1;

/// The attempts to reach the tasks of a service with a canary.
pub struct CanaryLedger {
    version: u64,
    series: u64,
    created_at: Instant,
    outcomes: [Outcomes; 2],
    last_number: u64,
    /// The tasks in the routing table.
    tasks: BTreeMap<Task, TaskRecord>,
}

/// Identifies an attempt in its ledger.
#[derive(Clone, Copy, Debug)]
pub struct AttemptId {
    task: Task,
    number: u64,
}

/// What an attempt waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The beginning of the response.
    Headers,
    /// The end of the response.
    Body,
    /// The end of an upgraded connection, which may take any time.
    Tunnel,
}

/// How an attempt has ended.
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    /// The response has ended, with this quality beyond what its headers said.
    Ended(Quality),
    /// The task has refused or closed the connection, or has sent no valid response.
    Failed,
    /// The route's timeout has passed.
    TimedOut,
    /// The client has left.
    Aborted,
    /// A failure that is not counted, because it does not indicate a faulty revision.
    Ignored,
}

struct TaskRecord {
    revision: usize,
    open: BTreeMap<u64, OpenAttempt>,
    /// When the task last sent anything, or else entered the routing table.
    heard_at: Instant,
    /// When the first of the `unconfirmed` attempts began to wait.
    silent_since: Option<Instant>,
    /// The attempts that have ended in silence since `heard_at`.
    unconfirmed: Outcomes,
    /// The longest pause that was not counted.
    excused_pause: Duration,
}

struct OpenAttempt {
    started_at: Instant,
    upload: Option<Arc<Upload>>,
    phase: Phase,
    responded_at: Option<Instant>,
    silence: Silence,
}

impl CanaryLedger {
    /// An empty ledger for the canary with this spec version.
    pub fn new(version: u64, now: Instant) -> Self {
        Self {
            version,
            series: new_series(),
            created_at: now,
            outcomes: Default::default(),
            last_number: 0,
            tasks: BTreeMap::new(),
        }
    }

    /// Follows the routing table, given as each task with its spec version.
    pub fn set_tasks(&mut self, tasks: &[(Task, u64)], now: Instant) {
        let mut former = std::mem::take(&mut self.tasks);
        for (task, version) in tasks {
            let revision = usize::from(*version == self.version);
            let kept = former.remove(task).filter(|record| record.revision == revision);
            self.tasks.insert(*task, kept.unwrap_or_else(|| TaskRecord::new(revision, now)));
        }

        // Their streams remain the baseline for how long streams last and idle, since their successors are young.
        for record in former.values() {
            let outcomes = &mut self.outcomes[record.revision];
            for attempt in record.open.values() {
                attempt.count_duration(record.heard_at, outcomes);
                if attempt.is_stream(now) {
                    outcomes.longest_silences[silence_bucket(attempt.silence.longest(now))] += 1;
                }
            }
        }
    }

    /// Records that a request without a body is on its way to a task.
    pub fn begin(&mut self, task: Task, now: Instant) -> AttemptId {
        self.begin_with_upload(task, None, now)
    }

    pub(super) fn begin_with_upload(
        &mut self,
        task: Task,
        upload: Option<Arc<Upload>>,
        now: Instant,
    ) -> AttemptId {
        self.last_number += 1;
        if let Some(record) = self.tasks.get_mut(&task) {
            let attempt = OpenAttempt {
                started_at: now,
                upload,
                phase: Phase::Headers,
                responded_at: None,
                silence: Silence::default(),
            };
            record.open.insert(self.last_number, attempt);
        }
        AttemptId { task, number: self.last_number }
    }

    /// Counts the headers of a response.
    pub fn begin_response(&mut self, id: AttemptId, quality: Quality, next: Phase, now: Instant) {
        let Some(record) = self.tasks.get_mut(&id.task) else { return };
        let outcomes = &mut self.outcomes[record.revision];
        record.hear(outcomes, now);

        let Some(attempt) = record.open.get_mut(&id.number) else { return };
        attempt.phase = next;
        attempt.responded_at = Some(now);
        if !attempt.has_client_failed() {
            outcomes.responses[bucket(attempt.wait_time(now).unwrap_or_default())] += 1;
            outcomes.count_quality(quality);
        }
    }

    /// Records that the client has all of the response so far, and waits for more.
    pub fn await_data(&mut self, id: AttemptId, now: Instant) {
        let record = self.tasks.get_mut(&id.task);
        if let Some(attempt) = record.and_then(|record| record.open.get_mut(&id.number)) {
            attempt.silence.begin(now);
        }
    }

    /// Records that more of the response has arrived.
    pub fn receive_data(&mut self, id: AttemptId, now: Instant) {
        let Some(record) = self.tasks.get_mut(&id.task) else { return };
        record.hear(&mut self.outcomes[record.revision], now);
        if let Some(attempt) = record.open.get_mut(&id.number) {
            attempt.silence.end(now);
        }
    }

    /// Counts the end of an attempt.
    pub fn end(&mut self, id: AttemptId, outcome: Outcome, now: Instant) {
        let Some(record) = self.tasks.get_mut(&id.task) else { return };
        let Some(attempt) = record.open.remove(&id.number) else { return };
        if attempt.has_client_failed() {
            return;
        }

        let confirmed = &mut self.outcomes[record.revision];
        match outcome {
            Outcome::Ignored => {}
            Outcome::Failed => confirmed.failed_attempts += 1,
            Outcome::Ended(quality) => {
                confirmed.count_quality(quality);
                attempt.count_response(now, now, confirmed);
            }
            Outcome::TimedOut => record.unconfirmed_since(attempt.started_at).failed_attempts += 1,
            Outcome::Aborted if attempt.phase == Phase::Headers => {
                if let Some(waited) = attempt.wait_time(now) {
                    record.unconfirmed_since(attempt.started_at).aborts[bucket(waited)] += 1;
                }
            }
            Outcome::Aborted => {
                let doubtful_since =
                    attempt.silence.since().filter(|since| record.alive_at(*since, now) < now);
                let outcomes = match doubtful_since {
                    Some(since) => record.unconfirmed_since(since),
                    None => confirmed,
                };
                attempt.count_response(now, now, outcomes);
            }
        }
    }

    /// The counts so far.
    pub fn counts(&mut self, now: Instant) -> CanaryCounts {
        let mut counts = CanaryCounts {
            series: self.series,
            age: now - self.created_at,
            version: self.version,
            ..CanaryCounts::default()
        };
        for record in self.tasks.values_mut() {
            if record.silent_since.is_some_and(|since| now - since >= LOSS_DETECTION_TIME) {
                record.confirm(&mut self.outcomes[record.revision]);
            }
            record.count_open_attempts(&mut counts, now);
        }
        counts.outcomes = self.outcomes;
        counts
    }
}

impl TaskRecord {
    fn new(revision: usize, now: Instant) -> Self {
        Self {
            revision,
            open: BTreeMap::new(),
            heard_at: now,
            silent_since: None,
            unconfirmed: Outcomes::default(),
            excused_pause: Duration::ZERO,
        }
    }

    /// Records that the task has sent something, which shows that its node is alive.
    fn hear(&mut self, outcomes: &mut Outcomes, now: Instant) {
        if let Some(pause) = self.excusable_pause(now) {
            self.excused_pause = pause;
            self.unconfirmed = Outcomes::default();
            self.open.retain(|_, attempt| attempt.phase != Phase::Headers);
        }
        if self.silent_since.take().is_some() {
            self.confirm(outcomes);
        }
        self.heard_at = now;
    }

    /// The length of the pause that ends now, if it has held up several requests and is twice as long as any that was
    /// excused. A release that keeps pausing is therefore still slow.
    fn excusable_pause(&self, now: Instant) -> Option<Duration> {
        let pause_min = SLOW_WAIT_MIN.max(2 * self.excused_pause);
        if self.revision != CANARY || now - self.heard_at < pause_min {
            return None;
        }

        let waiting = self.open.values().filter(|attempt| attempt.phase == Phase::Headers);
        let mut sent_times: Vec<Instant> = waiting.filter_map(OpenAttempt::sent_at).collect();
        sent_times.retain(|sent_at| now - *sent_at >= SLOW_WAIT_MIN);
        let given_up = self.unconfirmed.failed_attempts + self.unconfirmed.aborts.iter().sum::<u64>();
        let held_up = given_up + sent_times.len() as u64;

        let first_wait = sent_times.into_iter().chain(self.silent_since).min()?;
        let pause = now - first_wait.max(self.heard_at);
        (held_up > 1 && (pause_min..LOSS_DETECTION_TIME).contains(&pause)).then_some(pause)
    }

    /// The latest time at which the node is known to have been alive, for an attempt that has waited since `since`.
    fn alive_at(&self, since: Instant, now: Instant) -> Instant {
        let silence = now - since.max(self.heard_at);
        if silence >= LOSS_DETECTION_TIME { now } else { self.heard_at }
    }

    /// Where to count an attempt that has waited in vain since `since`.
    fn unconfirmed_since(&mut self, since: Instant) -> &mut Outcomes {
        let since = since.max(self.heard_at);
        self.silent_since = Some(self.silent_since.map_or(since, |earlier| earlier.min(since)));
        &mut self.unconfirmed
    }

    fn confirm(&mut self, outcomes: &mut Outcomes) {
        outcomes.add(&std::mem::take(&mut self.unconfirmed));
    }

    fn count_open_attempts(&self, counts: &mut CanaryCounts, now: Instant) {
        for attempt in self.open.values() {
            if attempt.phase == Phase::Headers {
                let waited = attempt.wait_time(self.alive_at(attempt.started_at, now)).unwrap_or_default();
                if waited > SLOW_WAIT_MIN {
                    counts.waiting[self.revision][bucket(waited)] += 1;
                }
            } else {
                // Cutting stable streams short would lower the baseline.
                let silent_since = attempt.silence.since().filter(|_| self.revision == CANARY);
                let alive_at = silent_since.map_or(now, |since| self.alive_at(since, now));
                attempt.count_response(alive_at, now, &mut counts.unfinished[self.revision]);
            }
        }
    }
}

impl OpenAttempt {
    /// When the task had the whole request; `None` while the client is still sending it.
    fn sent_at(&self) -> Option<Instant> {
        match &self.upload {
            Some(upload) => upload.completed_at.get().copied(),
            None => Some(self.started_at),
        }
    }

    fn wait_time(&self, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(self.sent_at()?))
    }

    fn has_client_failed(&self) -> bool {
        self.upload.as_ref().is_some_and(|upload| upload.error().is_some())
    }

    fn is_stream(&self, now: Instant) -> bool {
        self.responded_at.is_some_and(|time| now - time >= STREAM_AGE_MIN)
    }

    /// Counts a response that has begun. The time after `alive_at` is not held against its task.
    fn count_response(&self, alive_at: Instant, now: Instant, outcomes: &mut Outcomes) {
        self.count_duration(alive_at, outcomes);
        if self.is_stream(now) {
            outcomes.longest_silences[silence_bucket(self.silence.longest(now))] += 1;
            outcomes.final_silences[silence_bucket(self.silence.current(alive_at))] += 1;
        }
    }

    fn count_duration(&self, until: Instant, outcomes: &mut Outcomes) {
        if let Some(duration) = self.wait_time(until).filter(|_| self.phase == Phase::Body) {
            outcomes.durations[bucket(duration)] += 1;
        }
    }
}
