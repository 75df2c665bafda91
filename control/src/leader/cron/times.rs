//! Follows a cron job's schedule: queues a run when one is due, and records missed and skipped runs.

use super::format_time;
use crate::admission::queue_run;
use crate::model::{CronJob, CronRun, CronRunState, Schedule};
use crate::reconcile::plan::PlanBuilder;
use crate::schedule;
use crate::time::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How much earlier a time zone database update may move the next run without that run being missed.
const ZONE_SHIFT_MAX: Duration = Duration::from_secs(2 * 3600);

/// Caches, for each cron job, the schedule, creation time and next run time that were last validated, and when. An
/// entry stays valid unless the clock goes back, so most passes parse no cron expressions.
#[derive(Default)]
struct CheckedSchedules(BTreeMap<String, (Schedule, [WallTime; 2], WallTime)>);

pub(super) fn forget_removed(builder: &mut PlanBuilder) {
    let (checked, state) = builder.cache_and_state::<CheckedSchedules>();
    if checked.0.len() > state.cron_job_map().len() {
        checked.0.retain(|name, _| state.cron_job(name).is_some());
    }
}

/// Recomputes the next run time if it is unset, disagrees with this leader's time zone database, or came from a clock
/// that was far ahead.
pub(super) fn correct_next_run_time(builder: &mut PlanBuilder, job: &CronJob, now: WallTime) {
    let schedule = &job.spec.schedule;
    let times = [job.created_at, job.next.unwrap_or_default()];
    let checked = &mut builder.caches.get_or_default::<CheckedSchedules>().0;
    if job.suspended
        || checked.get(&job.name).is_some_and(|it| (&it.0, it.1) == (schedule, times) && it.2 <= now)
    {
        return;
    }
    let anchor = job.interval_start(now);
    let after = |time| schedule::next_after(schedule, anchor, time);
    let is_plausible = |next: &WallTime| {
        anchor == job.created_at
            && after(now.after(CronJob::CLOCK_STEP_MAX)).is_none_or(|limit| *next <= limit)
    };
    let next = match job.next.filter(is_plausible) {
        None => after(now),
        Some(next) if after(before(next, Duration::from_millis(1))) == Some(next) => {
            checked.insert(job.name.clone(), (schedule.clone(), times, now));
            return;
        }
        Some(next) => {
            let last = job.history.iter().rfind(|run| !run.manual).map_or(anchor, |run| run.scheduled_at);
            after(before(next, ZONE_SHIFT_MAX).max(last.min(now)))
        }
    };
    if next != job.next || next.is_some() && anchor != job.created_at {
        builder.propose(job.advance(anchor, next, 0));
    }
}

/// Queues the run that is due, records missed runs, and schedules a wake-up for the next run.
pub(super) fn queue_due_run(builder: &mut PlanBuilder, job: &CronJob, now: WallTime) {
    let Some(first) = job.next else { return };
    let Some(due) = job.due(now) else { return builder.wake_at_wall(first.after(job.offset())) };
    due.next.into_iter().for_each(|next| builder.wake_at_wall(next.after(job.offset())));
    // Skip a scheduled time that already has a run. It can come due again after the clock is set back.
    if job.history.iter().any(|run| !run.manual && !run.name.is_empty() && run.scheduled_at == due.latest) {
        return builder.propose(job.advance(job.created_at, due.next, 0));
    }
    let starts = job.may_start(due.latest, now);
    let missed = due.earlier + u64::from(!starts);
    builder.propose(job.advance(job.created_at, due.next, missed));
    let without_run = |at, state, message| {
        job.record(None, CronRun { message, finished_at: Some(now), ..CronRun::new(at, state) })
    };
    if missed > 0 {
        let message = format!(
            "{}, because the cluster had no leader or its clock jumped",
            describe_missed(job, missed, first)
        );
        builder.propose(without_run(first, CronRunState::Missed, message));
    }
    if starts {
        match queue_run(builder.state(), job, due.latest, false, now) {
            Ok(changes) => changes.into_iter().for_each(|change| builder.propose(change)),
            Err(why) => builder.propose(without_run(due.latest, CronRunState::Skipped, why)),
        }
    }
}

fn describe_missed(job: &CronJob, count: u64, first: WallTime) -> String {
    match count {
        1 => format!("missed its run at {}", format_time(job, first)),
        _ => format!("missed {count} runs since {}", format_time(job, first)),
    }
}

fn before(time: WallTime, offset: Duration) -> WallTime {
    WallTime(time.0.saturating_sub(u64::try_from(offset.as_millis()).unwrap_or(u64::MAX)))
}
