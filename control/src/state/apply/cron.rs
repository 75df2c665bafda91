//! Changes to cron jobs and their runs.

use super::Transaction;
use crate::ids::ServiceId;
use crate::model::{CronJob, CronRun, CronRunState, CronSpec, Declaration, Service, ServiceSpec};
use crate::state::{StaleProposal, stale_error};
use crate::time::WallTime;
use std::sync::Arc;

impl Transaction {
    pub(super) fn put_cron_job(
        &mut self,
        version: u64,
        spec: &CronSpec,
        template: &ServiceSpec,
        declaration: Option<&Declaration>,
    ) -> Result<(), StaleProposal> {
        let name = &template.name;
        self.check_cron_version(name, version)?;
        self.check_references(template)?;
        if self.state.service_by_name(name).is_some() {
            return stale_error(format!("the name {name} was taken"));
        }
        let mut job = match self.state.cron_job(name) {
            Some(old) => CronJob {
                next: old.next.filter(|_| old.spec.schedule == spec.schedule),
                spec: spec.clone(),
                job: template.clone(),
                ..CronJob::clone(old)
            },
            None => CronJob::new(spec.clone(), template.clone()),
        };
        job.version = self.index;
        job.updated_at = self.proposed_at;
        job.declaration = declaration.cloned();
        self.state.put_cron_job(Arc::new(job));
        Ok(())
    }

    pub(super) fn remove_cron_job(&mut self, name: &str) -> Result<(), StaleProposal> {
        self.cron_job_mut(name)?;
        self.state.delete_cron_job(name);
        self.remove_runs(|service| service.run_of.as_deref() == Some(name))
    }

    pub(super) fn remove_runs(&mut self, matches: impl Fn(&Service) -> bool) -> Result<(), StaleProposal> {
        let runs: Vec<_> = self.state.services().filter(|service| matches(service)).cloned().collect();
        runs.iter().try_for_each(|run| self.remove_service(run.id, run.meta.version))
    }

    pub(super) fn suspend_cron_job(&mut self, name: &str, suspended: bool) -> Result<(), StaleProposal> {
        let job = self.cron_job_mut(name)?;
        job.stopped = false;
        if job.suspended != suspended {
            job.suspended = suspended;
            job.next = None;
        }
        Ok(())
    }

    pub(super) fn stop_cron_job(&mut self, name: &str) -> Result<(), StaleProposal> {
        let job = self.cron_job_mut(name)?;
        job.stopped |= !job.suspended;
        job.suspended = true;
        job.next = None;
        Ok(())
    }

    pub(super) fn advance_cron_job(
        &mut self,
        name: &str,
        version: u64,
        (expected, next): (Option<WallTime>, Option<WallTime>),
        anchor: WallTime,
        missed: u64,
    ) -> Result<(), StaleProposal> {
        self.check_cron_version(name, version)?;
        let job = self.cron_job_mut(name)?;
        if job.suspended || job.next != expected {
            return stale_error(format!("the schedule of cron job {name} has changed"));
        }
        job.next = next;
        job.created_at = anchor;
        job.missed = job.missed.saturating_add(missed);
        Ok(())
    }

    pub(super) fn record_cron_run(
        &mut self,
        name: &str,
        expected: Option<CronRunState>,
        run: &CronRun,
    ) -> Result<(), StaleProposal> {
        let job = self.cron_job_mut(name)?;
        let recorded = job.history.iter_mut().find(|it| !it.name.is_empty() && it.name == run.name);
        if recorded.as_ref().map(|it| it.state) != expected {
            return stale_error(format!("run {} has changed", run.name));
        }
        let dropped = recorded.as_ref().and_then(|it| it.service).filter(|_| run.service.is_none());
        match recorded {
            Some(recorded) => recorded.clone_from(run),
            None => job.history.push(run.clone()),
        }
        match run.state {
            state if expected == Some(state) => {}
            CronRunState::Succeeded => {
                (job.succeeded, job.last_success) = (job.succeeded + 1, run.finished_at)
            }
            CronRunState::Failed => job.failed += 1,
            CronRunState::Skipped => job.skipped += 1,
            CronRunState::Queued | CronRunState::Running | CronRunState::Replaced | CronRunState::Missed => {}
        }
        job.trim_history();
        let dropped = dropped.and_then(|id| self.state.service(id)).cloned();
        dropped.map_or(Ok(()), |service| self.remove_service(service.id, service.meta.version))
    }

    pub(super) fn start_cron_run(
        &mut self,
        name: &str,
        number: u64,
        run: &CronRun,
    ) -> Result<(), StaleProposal> {
        let id = ServiceId::mint(self.state.id_seed(), number);
        let job = self.cron_job_mut(name)?;
        let service = job.service(id, number, job.run_spec(run));
        self.create_service(&service)?;
        let run = CronRun { service: Some(id), state: CronRunState::Running, ..run.clone() };
        self.record_cron_run(name, Some(CronRunState::Queued), &run)
    }

    fn check_cron_version(&self, name: &str, version: u64) -> Result<(), StaleProposal> {
        let existing = self.state.cron_job(name).map_or(0, |job| job.version);
        // Also accept this log entry's index as the version: an earlier change in the same proposal may have set it,
        // and the proposer cannot know the index in advance.
        if existing != version && existing != self.index {
            return stale_error(format!("cron job {name} has changed"));
        }
        Ok(())
    }

    fn cron_job_mut(&mut self, name: &str) -> Result<&mut CronJob, StaleProposal> {
        let job = self.state.cron_jobs.get_mut(name).map(Arc::make_mut);
        job.ok_or_else(|| StaleProposal(format!("cron job {name} is gone")))
    }
}
