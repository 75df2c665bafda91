//! Cron jobs, which create a job service, called a run, at each scheduled time.

use super::{Declaration, Endpoint, Meta, Rollout, Schedule, Service, ServiceSpec};
use crate::ids::ServiceId;
use crate::time::{Timestamp, WallTime};
use std::time::Duration;

declare! {
    /// A job that runs on a schedule.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct CronJob [level 7] [wire CronJob] {
        /// The name, which no other cron job or service has.
        pub name: String,
        /// The index of the log entry that last changed `spec` or `job`.
        pub version: u64,
        /// When the cron job was created. `@every` intervals are measured from this time.
        pub created_at: WallTime [wire created_at_ms],
        /// When `spec` or `job` last changed.
        pub updated_at: Timestamp [wire updated_at_ms],
        /// When and how runs start.
        pub spec: CronSpec,
        /// The service spec from which each run is created.
        pub job: ServiceSpec,
        /// The apply set (such as a stack) that the cron job belongs to, if any.
        pub declaration: Option<Declaration>,
        /// Whether scheduled times are ignored.
        pub suspended: bool,
        /// Whether the suspension ends when its stack starts or declares the cron job again.
        pub stopped: bool [level 8],
        /// The next scheduled time, before the `spread` delay is added; `None` while the cron job is suspended.
        pub next: Option<WallTime> [wire next_ms],
        /// The active runs and the latest results, oldest first.
        pub history: Vec<CronRun>,
        /// The number of runs that have succeeded.
        pub succeeded: u64,
        /// The number of runs that have failed.
        pub failed: u64,
        /// The number of scheduled runs that were missed because there was no leader.
        pub missed: u64,
        /// The number of scheduled runs that were skipped because an earlier run was still active.
        pub skipped: u64,
        /// When a run last succeeded.
        pub last_success: Option<WallTime> [wire last_success_ms],
    }
}

impl CronJob {
    /// The number of recent runs kept in the history.
    pub const HISTORY_MAX: usize = 30;
    /// A run that starts within this time is not late, even without a catch-up window. It covers a leader election.
    pub(crate) const START_GRACE: Duration = Duration::from_secs(10);
    /// If the clock is set back by up to this much, a schedule keeps its next time; after a larger step, that time is
    /// recomputed.
    pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_secs(24 * 3600);

    /// A cron job that has not been scheduled yet.
    pub fn new(spec: CronSpec, job: ServiceSpec) -> Self {
        Self {
            name: job.name.clone(),
            version: 0,
            created_at: WallTime::default(),
            updated_at: Timestamp::default(),
            spec,
            job,
            declaration: None,
            suspended: false,
            stopped: false,
            next: None,
            history: Vec::new(),
            succeeded: 0,
            failed: 0,
            missed: 0,
            skipped: 0,
            last_success: None,
        }
    }

    /// The runs that are queued or running, oldest first.
    pub fn active_runs(&self) -> impl Iterator<Item = &CronRun> {
        self.history.iter().filter(|run| run.is_active())
    }

    /// The latest run that has succeeded, failed or was missed.
    pub fn last_result(&self) -> Option<&CronRun> {
        use CronRunState::{Failed, Missed, Succeeded};
        self.history.iter().rfind(|run| matches!(run.state, Succeeded | Failed | Missed))
    }

    /// The fixed jitter that delays every run: a whole number of seconds below `spread`, derived from the job's name.
    pub fn offset(&self) -> Duration {
        Duration::from_secs(self.name_hash().checked_rem(self.spec.spread.as_secs()).unwrap_or(0))
    }

    /// The time from which `@every` intervals are measured: the creation time, or `now` if that is unset or far in the
    /// future.
    pub(crate) fn interval_start(&self, now: WallTime) -> WallTime {
        let is_valid =
            self.created_at != WallTime::default() && self.created_at <= now.after(Self::CLOCK_STEP_MAX);
        if is_valid { self.created_at } else { WallTime(now.0 - now.0 % 1000) }
    }

    /// A synthetic service, never stored, that represents the job's future runs when determining who uses a volume.
    pub fn placeholder_service(&self) -> Service {
        self.service(ServiceId(self.name_hash()), 0, self.job.clone())
    }

    pub(crate) fn service(&self, id: ServiceId, number: u64, spec: ServiceSpec) -> Service {
        let at = self.updated_at;
        Service {
            id,
            meta: Meta { number, version: self.version, created_at: at, updated_at: at },
            spec,
            author: format!("cron job {}", self.name),
            spec_since: at,
            revision: 1,
            previous: Vec::new(),
            spec_version: 1,
            version_since: at,
            expired_at: None,
            endpoint: Endpoint::default(),
            update_status: None,
            rebalance: None,
            declaration: self.declaration.clone(),
            held: false,
            autoscale: None,
            record: None,
            skips_run: false,
            stop: None,
            pins_host_paths: true,
            rollout: Rollout::default(),
            pending: None,
            run_of: Some(self.name.clone()),
        }
    }

    /// Drops old history entries, except active runs, runs whose service still exists, and the last result.
    pub(crate) fn trim_history(&mut self) {
        let old = self.history.len().saturating_sub(Self::HISTORY_MAX);
        let last = self.last_result().cloned();
        let is_unneeded =
            |run: &mut CronRun| !run.is_active() && run.service.is_none() && last.as_ref() != Some(&*run);
        self.history.extract_if(..old, is_unneeded).for_each(drop);
    }

    /// Hashes the job's name with FNV-1a, so that the result is stable across releases.
    fn name_hash(&self) -> u64 {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        self.name.bytes().fold(0xcbf2_9ce4_8422_2325, mix)
    }
}

declare! {
    /// When and how the runs of a cron job start.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct CronSpec [level 7] [wire CronSpec] {
        /// The scheduled times.
        pub schedule: Schedule,
        /// What happens if a run is active at a scheduled time.
        pub overlap: Overlap,
        /// The most recent missed run is still started if it is at most this late.
        pub catch_up: Duration [wire catch_up_ns],
        /// The upper bound of the jitter: a fixed delay, derived from the job's name, that is added to each scheduled
        /// time.
        pub spread: Duration [wire spread_ns],
        /// The number of successful runs that are kept with their logs.
        pub keep_successful: u32,
        /// The number of unsuccessful finished runs that are kept with their logs.
        pub keep_failed: u32,
        /// Whether a run fails when its node is lost, instead of starting again elsewhere.
        pub at_most_once: bool,
    }
}

impl Default for CronSpec {
    fn default() -> Self {
        Self {
            schedule: Schedule::default(),
            overlap: Overlap::Skip,
            catch_up: Duration::from_secs(3600),
            spread: Duration::ZERO,
            keep_successful: 3,
            keep_failed: 3,
            at_most_once: false,
        }
    }
}

declare! {
    /// What happens if a run is active at a scheduled time.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Overlap [level 7] [wire Overlap] {
        /// The new run is skipped.
        Skip = "skip",
        /// The active run is stopped, and then the new one starts.
        Replace = "replace",
        /// The new run starts alongside the active run.
        Allow = "allow",
        /// One run is queued behind the active run; further runs are skipped.
        Queue = "queue",
    }
}

declare! {
    /// An entry in a cron job's history: the outcome of one scheduled time, or of a manual `rswarm cron run`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct CronRun [level 7] [wire CronRun] {
        /// The name of the run's service, which is unique in the history; empty if no run was created for this
        /// scheduled time.
        pub name: String,
        /// The run's service, while it is kept.
        pub service: Option<ServiceId>,
        /// The scheduled time, or the time of the request.
        pub scheduled_at: WallTime [wire scheduled_at_ms],
        /// When the run started.
        pub started_at: Option<WallTime> [wire started_at_ms],
        /// When the run ended.
        pub finished_at: Option<WallTime> [wire finished_at_ms],
        /// Whether a user started the run manually.
        pub manual: bool,
        /// The run's state or result.
        pub state: CronRunState,
        /// Why the run failed, was late or did not start.
        pub message: String,
    }
}

impl CronRun {
    /// An entry for a scheduled time, without a name.
    pub fn new(scheduled_at: WallTime, state: CronRunState) -> Self {
        let name = String::new();
        let message = String::new();
        Self {
            name,
            service: None,
            scheduled_at,
            started_at: None,
            finished_at: None,
            manual: false,
            state,
            message,
        }
    }

    /// Whether the run is queued or running.
    pub fn is_active(&self) -> bool {
        matches!(self.state, CronRunState::Queued | CronRunState::Running)
    }
}

declare! {
    /// The state or result of a run.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum CronRunState [level 7] [wire CronRunState] {
        /// The run is waiting for the previous run to finish.
        Queued = "queued",
        /// The run has tasks that are running or waiting for a node.
        Running = "running",
        /// All of the run's tasks have completed.
        Succeeded = "succeeded",
        /// The run ended without completing.
        Failed = "failed",
        /// The run was stopped to make way for a later run.
        Replaced = "replaced",
        /// The run did not start because another run was active.
        Skipped = "skipped",
        /// The run did not start because there was no leader.
        Missed = "missed",
    }
}
