//! Cron jobs in the state, and the changes that follow from them.

use super::{Change, State};
use crate::ids::ServiceId;
use crate::model::{CronJob, CronRun, CronRunState, EnvVar, Service, ServiceSpec, local_name};
use crate::schedule::{self, Due, format_utc};
use crate::time::WallTime;
use imbl::OrdMap;
use std::sync::Arc;

/// The environment variable that identifies a run, for use as an idempotency key.
const RUN_VARIABLE: &str = "RSWARM_RUN";

impl State {
    /// The cron job with this name.
    pub fn cron_job(&self, name: &str) -> Option<&Arc<CronJob>> {
        self.cron_jobs.get(name)
    }

    /// All cron jobs as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn cron_job_map(&self) -> &OrdMap<String, Arc<CronJob>> {
        &self.cron_jobs
    }

    /// Returns a copy of the state in which the cron job is replaced by a placeholder service for its next run, and
    /// that service's ID.
    pub(crate) fn with_next_run(&self, job: &CronJob) -> (Self, ServiceId) {
        let mut state = self.clone();
        let run = Arc::new(job.placeholder_service());
        state.delete_cron_job(&job.name);
        state.put_service(run.clone());
        (state, run.id)
    }

    /// Whether a service is a one-off container or a run of an at-most-once cron job. Its interrupted tasks stay so.
    pub(crate) fn runs_at_most_once(&self, service: &Service) -> bool {
        service.spec.is_one_off()
            || service
                .run_of
                .as_ref()
                .and_then(|name| self.cron_job(name))
                .is_some_and(|job| job.spec.at_most_once)
    }
}

impl CronJob {
    /// The scheduled times that are due at `now`, once the job's start offset (jitter) is added.
    pub(crate) fn due(&self, now: WallTime) -> Option<Due> {
        let until = WallTime(now.0.saturating_sub(self.offset().as_secs().saturating_mul(1000)));
        schedule::due(&self.spec.schedule, self.created_at, self.next.filter(|next| *next <= until)?, until)
    }

    /// Whether a scheduled time is within the catch-up window.
    pub(crate) fn may_start(&self, at: WallTime, now: WallTime) -> bool {
        now.since(at.after(self.offset())) <= self.spec.catch_up.max(Self::START_GRACE)
    }

    /// The spec of a run's service. Every manager derives it, so that log entries need not repeat the template.
    pub(crate) fn run_spec(&self, run: &CronRun) -> ServiceSpec {
        let mut spec = ServiceSpec { name: run.name.clone(), ..self.job.clone() };
        let task = Arc::make_mut(&mut spec.task);
        let key = format!("{}/{}", self.name, format_utc(run.scheduled_at));
        for container in &mut task.containers {
            container.env.retain(|variable| variable.name != RUN_VARIABLE);
            container.env.push(EnvVar { name: RUN_VARIABLE.into(), value: key.clone() });
        }
        for rule in task.placement.affinities.iter_mut().filter(|rule| rule.service == local_name(&self.name))
        {
            local_name(&run.name).clone_into(&mut rule.service);
        }
        spec
    }

    /// The change that stores a run in the history.
    pub(crate) fn record(&self, was: Option<CronRunState>, run: CronRun) -> Change {
        Change::RecordCronRun { name: self.name.clone(), was, run }
    }

    /// The change that sets the next scheduled time.
    pub(crate) fn advance(&self, anchor: WallTime, next: Option<WallTime>, missed: u64) -> Change {
        Change::AdvanceCronJob {
            name: self.name.clone(),
            version: self.version,
            was: self.next,
            next,
            anchor,
            missed,
        }
    }

    /// The changes that record the result of an active run, and keep its service from running any more tasks.
    pub(crate) fn end_run(
        &self,
        state: &State,
        run: &CronRun,
        (result, message): (CronRunState, String),
        now: WallTime,
    ) -> Vec<Change> {
        let service = run.service.and_then(|id| state.service(id)).filter(|it| it.expired_at.is_none());
        let expire = service.map(|it| Change::ExpireJob { service: it.id, spec_version: it.spec_version });
        let finished_run = CronRun { state: result, message, finished_at: Some(now), ..run.clone() };
        expire.into_iter().chain([self.record(Some(run.state), finished_run)]).collect()
    }
}
