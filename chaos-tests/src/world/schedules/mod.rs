//! The simulated user's cron jobs and backup policies. They have a separate random generator, so that runs without them
//! are unaffected.

mod backups;
#[cfg(test)]
mod tests;

pub(super) use backups::DATABASE;

use super::rng::Rng;
use super::{Event, World};
use crate::invariants;
use rswarm_control::admission::{BackupAction, CronAction, Request, apply_cron_defaults};
use rswarm_control::model::{ContainerSpec, CronSpec, Mode, Overlap, Schedule, ServiceSpec};
use rswarm_control::{Change, Proposal, WallTime};
use std::collections::BTreeMap;
use std::time::Duration;

const CRON_JOBS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Schedules {
    rng: Rng,
    /// The true time at which each cron job's run for each scheduled time was created.
    starts: BTreeMap<(String, WallTime), u64>,
    backup: Option<backups::NodeRun>,
}

impl World {
    /// Adds schedules to one run in eight, and to half of those with clocks that are wrong by hours.
    pub(super) fn start_schedules(&mut self) {
        let is_chosen = self.seed % 8 == 3 || self.seed % 32 == 13;
        if is_chosen && self.options.operations && self.options.injected_bug.is_none() {
            self.schedules.rng = Rng::new(self.seed ^ 0x000c_4011);
            self.schedule(30, Event::Schedules);
            self.schedule(30, Event::Backup);
        }
    }

    /// Makes the user's next change.
    pub(super) fn change_schedules(&mut self) {
        if self.faults_stopped {
            return;
        }
        let rng = &mut Rng::new(self.schedules.rng.next());
        self.schedule(rng.between(300, 4_000), Event::Schedules);
        if rng.percent(40) {
            return self.change_backups(rng);
        }
        let state = self.log.committed_state.clone();
        let Some(old) = state.cron_jobs().nth(rng.below(CRON_JOBS_MAX as u64) as usize) else {
            let name = format!("c{}", self.next_id());
            return self.create_cron_job(random_spec(rng), random_template(rng, &name));
        };
        let action = match rng.below(10) {
            0 => CronAction::Remove,
            1 => CronAction::Suspend,
            2..=4 => CronAction::Resume,
            5..=7 => CronAction::Run,
            _ => CronAction::Update {
                version: rng.percent(50).then_some(old.version),
                spec: random_spec(rng),
                job: Box::new(random_template(rng, &old.name)),
                networks: Vec::new(),
            },
        };
        self.change_cron_job(&old.name, action);
    }

    /// Suspends all schedules, so that the cluster can converge.
    pub(super) fn suspend_schedules(&mut self) {
        let state = self.log.committed_state.clone();
        for job in state.cron_jobs().filter(|job| !job.suspended) {
            self.change_cron_job(&job.name, CronAction::Suspend);
        }
        if state.backup_policies().any(|policy| policy.suspended.is_empty()) {
            self.change_backup(BackupAction::Suspend);
        }
    }

    /// Records the scheduled runs that an applied entry has created.
    pub(super) fn record_cron_starts(&mut self, proposal: &Proposal) {
        for change in &proposal.changes {
            if let Change::StartCronRun { name, run, .. } = change
                && !run.manual
                && self.schedules.starts.insert((name.clone(), run.scheduled_at), self.now).is_some()
            {
                self.fail(invariants::ONE_RUN_PER_TIME, format!("{} repeats an earlier run", run.name));
            }
        }
    }

    fn create_cron_job(&mut self, spec: CronSpec, job: ServiceSpec) {
        let name = job.name.clone();
        self.change_cron_job(&name, CronAction::Create { spec, job: Box::new(job), networks: Vec::new() });
    }

    /// The leader fills in the time.
    fn change_cron_job(&mut self, name: &str, action: CronAction) {
        self.request(Request::ChangeCronJob { name: name.into(), action, now: WallTime::default() }, None);
    }
}

fn schedule(expression: &str) -> Schedule {
    Schedule { expressions: vec![expression.into()], timezone: String::new() }
}

fn template(name: &str, image: &str) -> ServiceSpec {
    let mut job = ServiceSpec::new(name, 1, ContainerSpec::new(image));
    apply_cron_defaults(&mut job);
    job
}

fn random_schedule(rng: &mut Rng) -> Schedule {
    schedule(rng.pick(&["*/10 * * * * *", "@every 13s", "5,35 * * * * *"]).unwrap_or_default())
}

fn random_spec(rng: &mut Rng) -> CronSpec {
    let overlaps = [Overlap::Skip, Overlap::Replace, Overlap::Allow, Overlap::Queue];
    CronSpec {
        schedule: random_schedule(rng),
        overlap: rng.pick(&overlaps).unwrap_or(Overlap::Skip),
        catch_up: Duration::from_secs(rng.below(2) * 3600),
        spread: Duration::from_secs(rng.below(2) * 20),
        keep_successful: rng.below(3) as u32,
        keep_failed: rng.below(3) as u32,
        at_most_once: rng.percent(30),
    }
}

fn random_template(rng: &mut Rng, name: &str) -> ServiceSpec {
    let image = rng.pick(&["done", "done", "done", "steady", "crash", "missing"]).unwrap_or_default();
    let deadline = Duration::from_secs(rng.below(2) * 15);
    let mode = match rng.below(4) as u32 {
        0 => Mode::GlobalJob { deadline },
        completions => Mode::ReplicatedJob { completions, max_concurrent: rng.below(2) as u32, deadline },
    };
    ServiceSpec { mode, ..template(name, image) }
}
