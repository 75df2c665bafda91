//! Decides whether and when an empty slot gets another task.

use super::slots::inherit_restart_counters;
use crate::model::{Observed, RestartCondition, RestartPolicy, Service, Task};
use crate::reconcile::plan::StartSchedule;
use crate::state::State;
use crate::time::Timestamp;
use std::sync::Arc;
use std::time::Duration;

/// Maximum restart delay, unless the user chose a longer one.
pub const DELAY_MAX: Duration = Duration::from_secs(300);
/// Minimum uptime after which a task counts as healthy, which resets the restart backoff. The uptime must also be much
/// longer than the preceding restart delay.
pub const HEALTHY_UPTIME_MIN: Duration = Duration::from_secs(60);
/// Minimum ratio of the uptime to the preceding restart delay.
const HEALTHY_UPTIME_RATIO: u32 = 10;
/// Uptime after which a task counts as healthy regardless of the preceding delay.
const HEALTHY_UPTIME_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestartDecision {
    /// Create a task now. If it may only start later, it is prepared in the meantime.
    At(StartSchedule),
    /// Create no task before this time. The last task could not be prepared or started, and a new task would fail just
    /// as quickly.
    Wait(Timestamp),
    /// Create no further task.
    Never,
}

/// Decides whether to restart one slot. `tasks` are its tasks, oldest first; none of them fills the slot.
pub(super) fn decide_restart(service: &Service, tasks: &[Arc<Task>], now: Timestamp) -> RestartDecision {
    let policy = &service.spec.task.restart;
    let Some(last) = tasks.last() else {
        return RestartDecision::At(StartSchedule { not_before: now, ..StartSchedule::default() });
    };
    if !exited_without_stop_request(last) {
        return RestartDecision::At(inherit_restart_counters(
            last,
            service.spec_version,
            StartSchedule { not_before: now, ..StartSchedule::default() },
        ));
    }
    if last.spec_version != service.spec_version {
        // Failures of an earlier spec do not delay a spec that the slot has not tried yet.
        return RestartDecision::At(StartSchedule { not_before: now, ..StartSchedule::default() });
    }
    let clean = last.observed == Observed::Completed;
    match policy.condition {
        RestartCondition::Any => {}
        RestartCondition::OnFailure if !clean => {}
        RestartCondition::OnFailure | RestartCondition::None => return RestartDecision::Never,
    }
    let is_first = was_healthy(policy, last) || was_first_to_run(tasks);
    let failures = if is_first { 1 } else { last.failures.saturating_add(1) };
    // An exit time in the future was recorded by a leader whose clock was wrong, so it causes no delay.
    let due = if last.status.at > now { now } else { last.status.at.after(restart_delay(policy, failures)) };
    let Some(free) = next_allowed_attempt_at(policy, tasks, service.spec_version, last.counted_restarts())
    else {
        return RestartDecision::Never;
    };
    let at = due.max(free);
    if last.status.running_at.is_none() && at > now {
        return RestartDecision::Wait(at);
    }
    RestartDecision::At(StartSchedule {
        not_before: at,
        restarts: last.counted_restarts().saturating_add(1),
        failures,
    })
}

/// Whether a task has ended, and its slot stays empty until a restart delay is over.
pub(crate) fn awaits_restart(state: &State, task: &Task, now: Timestamp) -> bool {
    let Some(service) = state.service(task.service).filter(|_| exited_without_stop_request(task)) else {
        return false;
    };
    let mut tasks: Vec<_> = state.tasks_in_slot(task.service, task.slot).cloned().collect();
    tasks.sort_by_key(|task| task.meta.number);
    tasks.last().is_some_and(|last| last.id == task.id)
        && matches!(decide_restart(service, &tasks, now), RestartDecision::Wait(_))
}

/// Whether the node reported that the task exited although it was not asked to stop.
fn exited_without_stop_request(task: &Task) -> bool {
    let is_reported = matches!(
        task.observed,
        Observed::Completed | Observed::Failed | Observed::Rejected | Observed::Shutdown
    );
    is_reported && task.is_wanted()
}

fn was_healthy(policy: &RestartPolicy, task: &Task) -> bool {
    let waited = if task.failures == 0 { Duration::ZERO } else { restart_delay(policy, task.failures) };
    let uptime_min =
        waited.saturating_mul(HEALTHY_UPTIME_RATIO).clamp(HEALTHY_UPTIME_MIN, HEALTHY_UPTIME_MAX);
    task.status.running_at.is_some_and(|started_at| task.status.at.since(started_at) >= uptime_min)
}

/// Whether the last task was the first in its slot to run, because its predecessor could not even be prepared (for
/// example, its image was missing). Such a failure is not the application's fault.
fn was_first_to_run(tasks: &[Arc<Task>]) -> bool {
    matches!(tasks, [.., before, last] if before.observed == Observed::Rejected && last.status.running_at.is_some())
}

fn restart_delay(policy: &RestartPolicy, failures: u32) -> Duration {
    let doubled = policy.delay.saturating_mul(1u32 << failures.saturating_sub(1).min(16));
    doubled.min(DELAY_MAX.max(policy.delay))
}

/// When the policy allows another attempt; `None` if never.
fn next_allowed_attempt_at(
    policy: &RestartPolicy,
    tasks: &[Arc<Task>],
    spec_version: u64,
    restarts: u32,
) -> Option<Timestamp> {
    let Some(max) = policy.max_attempts else { return Some(Timestamp::default()) };
    if policy.window.is_zero() {
        return (restarts < max).then(Timestamp::default);
    }
    if max == 0 {
        return None;
    }
    // Another attempt is allowed once the `max`th most recent attempt has dropped out of the window.
    let attempts: Vec<_> =
        tasks.iter().filter(|t| t.spec_version == spec_version && t.restarts > 0).collect();
    let nth_last = attempts.len().checked_sub(max as usize).map(|nth| attempts[nth]);
    Some(nth_last.map_or(Timestamp::default(), |task| task.meta.created_at.after(policy.window)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Testbed, spec, with_task};

    /// A service whose only task failed `times` times in a row, each time after running for `ran`.
    fn failed(
        change: impl FnOnce(&mut crate::model::TaskSpec),
        times: u32,
        ran: Duration,
    ) -> (Testbed, crate::ServiceId) {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        let service = testbed.service(with_task(spec("web", 1), change));
        for _ in 0..times {
            testbed.pass(DELAY_MAX);
            testbed.heartbeats.record_heartbeat(node, testbed.now);
            testbed.tick();
            let task = testbed.tasks(service).pop().expect("one is wanted");
            testbed.report(task.id, Observed::Running);
            testbed.pass(ran);
            testbed.report(task.id, Observed::Failed);
        }
        (testbed, service)
    }

    fn decided(testbed: &Testbed, service: crate::ServiceId) -> RestartDecision {
        decide_restart(
            testbed.state.service(service).expect("it exists"),
            &testbed.tasks(service),
            testbed.now,
        )
    }

    fn waits(testbed: &Testbed, service: crate::ServiceId) -> Option<Duration> {
        match decided(testbed, service) {
            RestartDecision::At(start) => Some(start.not_before.since(testbed.now)),
            RestartDecision::Wait(_) | RestartDecision::Never => None,
        }
    }

    #[test]
    fn the_delay_doubles_up_to_five_minutes() {
        let delays: Vec<u64> = (1..=9)
            .map(|times| failed(|_| (), times, Duration::from_secs(1)))
            .map(|(testbed, service)| waits(&testbed, service).expect("it is restarted").as_secs())
            .collect();
        assert_eq!(delays, [5, 10, 20, 40, 80, 160, 300, 300, 300]);
    }

    #[test]
    fn a_run_much_longer_than_the_last_delay_resets_it() {
        for (ran, delay) in [(59, 80), (60, 5), (390, 5)] {
            let (testbed, service) = failed(|_| (), 5, Duration::from_secs(ran));
            assert_eq!(waits(&testbed, service), Some(Duration::from_secs(delay)), "after {ran} s");
        }
        let slow =
            |ran| failed(|task| task.restart.delay = Duration::from_secs(20), 2, Duration::from_secs(ran));
        assert_eq!(
            [199, 200].map(slow).map(|(testbed, id)| waits(&testbed, id).map(|d| d.as_secs())),
            [Some(40), Some(20)]
        );
    }

    #[test]
    fn a_missing_image_does_not_count_as_a_crash() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        let service = testbed.service(spec("web", 1));
        for ends in [Observed::Rejected, Observed::Rejected, Observed::Rejected, Observed::Failed] {
            testbed.pass(DELAY_MAX);
            testbed.heartbeats.record_heartbeat(node, testbed.now);
            testbed.tick();
            let task = testbed.tasks(service).pop().expect("one is wanted");
            if ends == Observed::Failed {
                testbed.report(task.id, Observed::Running);
            }
            testbed.report(task.id, ends);
        }
        assert_eq!(waits(&testbed, service), Some(Duration::from_secs(5)));
    }

    #[test]
    fn a_delay_longer_than_the_limit_is_kept() {
        let hour = Duration::from_secs(3600);
        let (testbed, service) = failed(|task| task.restart.delay = hour, 1, Duration::from_secs(1));
        assert_eq!(waits(&testbed, service), Some(hour));
    }

    #[test]
    fn no_attempts_means_none() {
        let (testbed, service) =
            failed(|task| task.restart.max_attempts = Some(0), 1, Duration::from_secs(1));
        assert_eq!(decided(&testbed, service), RestartDecision::Never);
    }

    #[test]
    fn a_leader_with_a_wrong_clock_does_not_delay_its_successors_restarts() {
        let (mut testbed, service) = failed(|_| (), 1, Duration::from_secs(3600));
        testbed.now = Timestamp(testbed.now.0 - 1_800_000);
        assert_eq!(waits(&testbed, service), Some(Duration::ZERO));
    }
}
