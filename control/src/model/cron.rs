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
        /// When it was created. `@every` counts from here.
        pub created_at: WallTime [wire created_at_ms],
        /// When `spec` or `job` last changed.
        pub updated_at: Timestamp [wire updated_at_ms],
        /// When and how runs start.
        pub spec: CronSpec,
        /// The template of its runs.
        pub job: ServiceSpec,
        /// The apply set that it belongs to, if any.
        pub declaration: Option<Declaration>,
        /// Whether scheduled times are ignored.
        pub suspended: bool,
        /// The next scheduled time, without the spread; `None` while it is suspended.
        pub next: Option<WallTime> [wire next_ms],
        /// The active runs and the latest results, oldest first.
        pub history: Vec<CronRun>,
        /// The number of runs that have succeeded.
        pub succeeded: u64,
        /// The number of runs that have failed.
        pub failed: u64,
        /// The number of times that passed while there was no leader.
        pub missed: u64,
        /// The number of times that were skipped because a run was active.
        pub skipped: u64,
        /// When a run last succeeded.
        pub last_success: Option<WallTime> [wire last_success_ms],
    }
}

impl CronJob {
    /// The number of latest results in the history.
    pub const HISTORY_MAX: usize = 30;
    /// A run that starts within this time is not late, even without a catch-up window. It covers a leader election.
    pub(crate) const START_GRACE: Duration = Duration::from_secs(10);
    /// A schedule waits for a clock that was set back by up to this much, and otherwise starts over.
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

    /// The fixed delay of its runs, in whole seconds.
    pub fn offset(&self) -> Duration {
        Duration::from_secs(self.name_hash().checked_rem(self.spec.spread.as_secs()).unwrap_or(0))
    }

    /// The time from which `@every` counts: the creation, unless that is not recorded yet or its clock was far ahead.
    pub(crate) fn interval_start(&self, now: WallTime) -> WallTime {
        let is_valid =
            self.created_at != WallTime::default() && self.created_at <= now.after(Self::CLOCK_STEP_MAX);
        if is_valid { self.created_at } else { WallTime(now.0 - now.0 % 1000) }
    }

    /// A service that is not in the state, and stands for the future runs as a user of volumes.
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
            pins_host_paths: true,
            rollout: Rollout::default(),
            pending: None,
            run_of: Some(self.name.clone()),
        }
    }

    /// Drops old entries, except those of active or kept runs and the last result.
    pub(crate) fn trim_history(&mut self) {
        let (old, last) = (self.history.len().saturating_sub(Self::HISTORY_MAX), self.last_result().cloned());
        let is_unneeded =
            |run: &mut CronRun| !run.is_active() && run.service.is_none() && last.as_ref() != Some(&*run);
        self.history.extract_if(..old, is_unneeded).for_each(drop);
    }

    /// FNV-1a, which is the same in every release.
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
        /// The latest missed time still runs if it is at most this old.
        pub catch_up: Duration [wire catch_up_ns],
        /// The limit of the fixed delay that is derived from the name.
        pub spread: Duration [wire spread_ns],
        /// The number of successful runs that are kept with their logs.
        pub keep_successful: u32,
        /// The number of other finished runs that are kept with their logs.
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
        /// The time is skipped.
        Skip = "skip",
        /// The active run is stopped, and then the new one starts.
        Replace = "replace",
        /// Both run at once.
        Allow = "allow",
        /// One run waits for the active one, and further times are skipped.
        Queue = "queue",
    }
}

declare! {
    /// What became of a scheduled time, or of `cron run`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct CronRun [level 7] [wire CronRun] {
        /// The name of the run's service, which is unique in the history; empty for a time that got no run.
        pub name: String,
        /// The run's service, while it is kept.
        pub service: Option<ServiceId>,
        /// The scheduled time, or the time of the request.
        pub scheduled_at: WallTime [wire scheduled_at_ms],
        /// When the run started.
        pub started_at: Option<WallTime> [wire started_at_ms],
        /// When the run ended.
        pub finished_at: Option<WallTime> [wire finished_at_ms],
        /// Whether a user started it.
        pub manual: bool,
        /// Its state or result.
        pub state: CronRunState,
        /// Why it failed, was late or did not start.
        pub message: String,
    }
}

impl CronRun {
    /// An entry for a scheduled time, without a name.
    pub fn new(scheduled_at: WallTime, state: CronRunState) -> Self {
        let (name, message) = (String::new(), String::new());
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

    /// Whether it is queued or running.
    pub fn is_active(&self) -> bool {
        matches!(self.state, CronRunState::Queued | CronRunState::Running)
    }
}

declare! {
    /// The state or result of a run.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum CronRunState [level 7] [wire CronRunState] {
        /// It waits for its predecessor to end.
        Queued = "queued",
        /// It has tasks that run or wait for a node.
        Running = "running",
        /// All its tasks have completed.
        Succeeded = "succeeded",
        /// It has ended without completing.
        Failed = "failed",
        /// It was stopped for a later run.
        Replaced = "replaced",
        /// It did not start because another run was active.
        Skipped = "skipped",
        /// It did not start because there was no leader.
        Missed = "missed",
    }
}
