//! Tests of a worker's reaction to health checks and readiness probes.

use super::*;
use crate::model::Health;

/// A worker whose task 1 has started and is not healthy yet.
fn starting() -> Worker {
    let mut worker = fresh();
    worker.set_assignment(&assigned([task(1, Desired::Running)]));
    worker.handle_observation(T1, Observation::Prepared);
    worker.handle_observation(T1, Observation::Starting { pid: 7 });
    worker
}

fn last(worker: &Worker) -> Report {
    worker.all_reports().pop().expect("one task")
}

#[rustfmt::skip]
#[test]
fn a_task_runs_when_it_is_healthy() {
    let mut worker = starting();
    assert_eq!((last(&worker).observed, last(&worker).health), (Observed::Starting, Health::Starting));
    check(worker.handle_observation(T1, Observation::StartupProbeFailed("refused".into())), expect!["report 1 starting"]);
    assert_eq!(last(&worker).message, "not healthy yet: refused");
    check(worker.handle_observation(T1, Observation::StartupProbeFailed("refused at 12:00".into())), expect![""]);
    check(worker.handle_observation(T1, Observation::Healthy), expect!["report 1 running"]);
    check(worker.handle_observation(T1, Observation::Healthy), expect![""]);
    check(worker.handle_observation(T1, Observation::StartupProbeFailed("a hiccup".into())), expect![""]);
    check(worker.handle_observation(T1, Observation::Starting { pid: 7 }), expect![""]);
    let report = last(&worker);
    assert_eq!((report.health, report.message.as_str(), report.pid), (Health::Healthy, "", Some(7)));
}

#[rustfmt::skip]
#[test]
fn an_unhealthy_task_is_stopped_and_has_failed() {
    for mut worker in [starting(), running()] {
        let effects = worker.handle_observation(T1, Observation::Unhealthy("HTTP 503".into()));
        let grace = Duration::from_secs(3);
        let delay = UNROUTE_TIMEOUT;
        assert!(effects.iter().any(|effect| effect.action == Action::Stop { task: T1, grace, delay }));
        assert_eq!(last(&worker).health, Health::Unhealthy);
        check(worker.handle_observation(T1, Observation::Healthy), expect![""]);
        check(worker.set_assignment(&assigned([started(task(1, Desired::Running))])), expect![""]);
        check(worker.set_assignment(&assigned([ill(task(1, Desired::Running))])), expect!["stop 1 within 3s"]);
        check(worker.set_assignment(&assigned([ill(task(1, Desired::Running))])), expect![""]);
        check(worker.handle_observation(T1, code(143)), expect!["report 1 failed"]);
        let report = last(&worker);
        assert_eq!((report.error.as_str(), report.exit_code), ("unhealthy container: HTTP 503", Some(143)));
    }
}

#[rustfmt::skip]
#[test]
fn a_clean_exit_of_an_unhealthy_task_is_a_failure_unless_it_was_asked_to_end() {
    let mut worker = starting();
    worker.handle_observation(T1, Observation::Unhealthy(String::new()));
    check(worker.set_assignment(&assigned([started(task(1, Desired::Shutdown))])), expect!["stop 1 within 3s"]);
    check(worker.handle_observation(T1, code(0)), expect!["report 1 shutdown"]);
    let mut worker = starting();
    worker.handle_observation(T1, Observation::Unhealthy(String::new()));
    check(worker.handle_observation(T1, code(0)), expect!["report 1 failed"]);
    assert_eq!(last(&worker).error, "unhealthy container");
}

#[rustfmt::skip]
#[test]
fn no_task_is_stopped_for_its_health_before_the_first_assignment() {
    let mut worker = found(Observation::Starting { pid: 7 });
    check(worker.handle_observation(T1, Observation::Unhealthy("refused".into())), expect!["report 1 starting"]);
    check(worker.set_assignment(&assigned([started(task(1, Desired::Running))])), expect!["stop 1 after 2s within 3s"]);
}

fn fenced_task() -> AssignedTask {
    let mut task = task(1, Desired::Running);
    Arc::make_mut(&mut task.spec).on_node_loss = Some(crate::model::OnNodeLoss::Fence);
    task
}

/// A worker with a fenced task, and an assignment in which `is` has changed that task.
fn fenced(is: impl Fn(AssignedTask) -> AssignedTask) -> (Worker, Assignment) {
    let assignment = assigned([is(fenced_task())]);
    let mut worker = fresh();
    worker.renew(Timestamp(1_000), Timestamp(1_000));
    worker.set_assignment(&assigned([fenced_task()]));
    worker.handle_observation(T1, Observation::Prepared);
    worker.handle_observation(T1, Observation::Starting { pid: 7 });
    (worker, assignment)
}

#[rustfmt::skip]
#[test]
fn an_unhealthy_or_starting_fenced_task_is_killed_when_its_lease_expires() {
    // The task is still starting: its health check has not succeeded.
    let (mut worker, _) = fenced(|task| task);
    let lapsed = worker.lease_expiry().expect("it has a lease");
    check(worker.enforce_lease(lapsed), expect!["stop 1 within 3s"]);
    check(worker.handle_observation(T1, code(143)), expect!["report 1 orphaned"]);
    // The task is unhealthy and still running until it gets no more connections: an expired lease does not
    // wait for that.
    let (mut worker, _) = fenced(|task| task);
    worker.handle_observation(T1, Observation::Unhealthy("refused".into()));
    check(worker.enforce_lease(lapsed), expect!["stop 1 within 3s"]);
    check(worker.handle_observation(T1, code(143)), expect!["report 1 orphaned"]);
    // The task is unhealthy and being stopped, with a grace period longer than the rest of the lease.
    let (mut worker, known) = fenced(ill);
    worker.handle_observation(T1, Observation::Unhealthy("refused".into()));
    check(worker.set_assignment(&known), expect!["stop 1 within 3s"]);
    check(worker.enforce_lease(lapsed), expect!["stop 1 within 3s"]);
    check(worker.handle_observation(T1, code(143)), expect!["report 1 orphaned"]);
    // A task that has not started yet is not started any more.
    let mut worker = fresh();
    worker.renew(Timestamp(1_000), Timestamp(1_000));
    worker.set_assignment(&assigned([fenced_task()]));
    check(worker.enforce_lease(lapsed), expect!["stop 1 within 3s"]);
    check(worker.handle_observation(T1, Observation::Prepared), expect!["report 1 ready"]);
}

#[rustfmt::skip]
#[test]
fn new_limits_do_not_interrupt_the_stop_of_a_fenced_task() {
    let (mut worker, _) = fenced(|task| task);
    worker.handle_observation(T1, Observation::Running { pid: 7 });
    let lapsed = worker.lease_expiry().expect("it has a lease");
    check(worker.enforce_lease(lapsed), expect!["stop 1 within 3s"]);
    let mut task = started(fenced_task());
    Arc::make_mut(&mut task.spec).resources.limits.memory_bytes = 9;
    check(worker.set_assignment(&assigned([task])), expect![""]);
    check(worker.handle_observation(T1, code(143)), expect!["report 1 orphaned"]);
}

#[rustfmt::skip]
#[test]
fn readiness_is_reported_once_known_and_stops_no_task() {
    let mut worker = starting();
    check(worker.handle_observation(T1, Observation::Healthy), expect!["report 1 running"]);
    assert_eq!(last(&worker).ready, None);
    check(worker.handle_observation(T1, Observation::Ready), expect!["report 1 running"]);
    check(worker.handle_observation(T1, Observation::Ready), expect![""]);
    check(worker.handle_observation(T1, Observation::Unready("refused".into())), expect!["report 1 running"]);
    assert_eq!((last(&worker).ready, last(&worker).message.as_str()), (Some(false), "not ready: refused"));
    check(worker.handle_observation(T1, Observation::Unready("refused again".into())), expect![""]);
    check(worker.handle_observation(T1, Observation::Ready), expect!["report 1 running"]);
    assert_eq!(last(&worker).message, "");
}

#[rustfmt::skip]
#[test]
fn an_adopted_task_is_not_reported_as_unready() {
    let mut worker = found(Observation::Starting { pid: 7 });
    check(worker.set_assignment(&assigned([started(task(1, Desired::Running))])), expect![""]);
    let report = last(&worker);
    assert_eq!((report.observed, report.ready), (Observed::Starting, None));
    check(worker.handle_observation(T1, Observation::Healthy), expect!["report 1 running, retune 1"]);
}
