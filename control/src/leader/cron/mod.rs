//! Starts the runs of cron jobs, records their results, and removes old ones.
//!
//! One log entry queues a run and advances the schedule. It applies only if the stored next time is still the one that
//! the leader saw, so a change of leaders neither repeats nor loses a run.

mod outcome;
mod runs;
mod times;

pub use crate::admission::cron_recovery::{after_quorum_loss, missed_since_backup};
pub(crate) use runs::is_busy;

use crate::model::CronJob;
use crate::reconcile::agenda::{Agenda, Scheduled};
use crate::reconcile::plan::PlanBuilder;
use crate::schedule;
use crate::state::State;
use crate::time::WallTime;
use crate::util::diff::before_and_after;
use imbl::OrdMap;
use std::sync::Arc;

/// Maximum number of runs that start in one reconcile pass.
pub(crate) const STARTS_PER_PASS_MAX: usize = 50;

/// When the next run starts, including the job's spread (jitter) offset; `None` while the cron job is suspended.
pub fn next_start(job: &CronJob) -> Option<WallTime> {
    upcoming_starts(job).next()
}

/// The start times of the upcoming runs, including the job's spread (jitter) offset.
pub fn upcoming_starts(job: &CronJob) -> impl Iterator<Item = WallTime> {
    let following = |at: &WallTime| schedule::next_after(&job.spec.schedule, job.created_at, *at);
    std::iter::successors(job.next, following).map(|at| at.after(job.offset()))
}

/// Formats a time in the cron job's time zone, for messages.
pub(crate) fn format_time(job: &CronJob, at: WallTime) -> String {
    schedule::format_in_zone(&job.spec.schedule, at, "%Y-%m-%d %H:%M:%S %Z")
}

/// Reconciles all cron jobs. At most `starts_left` runs start; the rest wait for the next pass, which these changes
/// trigger.
pub(crate) fn reconcile(builder: &mut PlanBuilder, starts_left: &mut usize) {
    let wall_now = builder.wall_now;
    let (agenda, state) = builder.cache_and_state::<Agenda<CronJob>>();
    let mut jobs = agenda.due(state, wall_now);
    jobs.iter().for_each(|job| runs::update_blocked_runs(builder, job));
    let Some(now) = builder.wall_now else { return };
    jobs.sort_by_cached_key(|job| job.next.map(|next| next.after(job.offset())));
    times::forget_removed(builder);
    let is_held = builder.state().holds(crate::model::Activity::CronJobs);
    for before in jobs {
        let changes_before = builder.len();
        let mut step = |step: &mut dyn FnMut(&mut PlanBuilder, &CronJob)| {
            if let Some(job) = builder.state().cron_job(&before.name).cloned() {
                step(builder, &job);
            }
        };
        step(&mut |builder, job| runs::record_results(builder, job, now));
        // Start already queued runs first, so that they do not block a run that is due now.
        step(&mut |builder, job| runs::start_queued(builder, job, now, starts_left));
        step(&mut |builder, job| times::correct_next_run_time(builder, job, now));
        if *starts_left > 0 && !is_held {
            step(&mut |builder, job| times::queue_due_run(builder, job, now));
            step(&mut |builder, job| runs::start_queued(builder, job, now, starts_left));
        }
        let mut has_surplus = false;
        step(&mut |builder, job| has_surplus = runs::prune(builder, job, now));

        let start = before.next.map(|next| next.after(before.offset()));
        let is_idle =
            builder.len() == changes_before && !has_surplus && before.active_runs().next().is_none();
        if is_idle && start.is_none_or(|start| start > now) {
            builder.caches.get_or_default::<Agenda<CronJob>>().sleep(&before.name, start);
        }
    }
    let next_start = builder.caches.get_or_default::<Agenda<CronJob>>().next_wakeup();
    next_start.into_iter().for_each(|start| builder.wake_at_wall(start));
}

impl Scheduled for CronJob {
    fn table(state: &State) -> &OrdMap<String, Arc<Self>> {
        state.cron_job_map()
    }

    /// The jobs whose runs have lost their services.
    fn woken_between(before: &State, after: &State) -> Vec<String> {
        let changes = before.service_map().diff(after.service_map()).map(before_and_after);
        changes.filter_map(|(old, new)| old.filter(|_| new.is_none())?.run_of.clone()).collect()
    }
}
