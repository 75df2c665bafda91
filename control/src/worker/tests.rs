mod health;

use super::*;
use crate::model::TaskReason;
use crate::model::{ContainerSpec, FileReference, ResourceClaims, Slot};
use expect_test::{Expect, expect};
use std::sync::Arc;

pub(super) fn task(id: u64, desired: Desired) -> AssignedTask {
    let container = ContainerSpec { stop_grace: Duration::from_secs(3), ..ContainerSpec::new("demo") };
    AssignedTask {
        registry_credential: None,
        other_credentials: Default::default(),
        depends_on: Vec::new(),
        service_links: Vec::new(),
        may_follow_tags: false,
        id: TaskId(id),
        service: crate::ServiceId(9),
        service_name: "web".into(),
        slot: Slot::Replica(1),
        spec: Arc::new(TaskSpec { containers: vec![container], ..TaskSpec::default() }),
        desired_state: desired,
        is_terminal: false,
        was_started: false,
        is_unhealthy: false,
        addresses: Vec::new(),
        resource_claims: ResourceClaims::new(),
        storage: Default::default(),
    }
}

pub(super) fn assigned(tasks: impl IntoIterator<Item = AssignedTask>) -> Assignment {
    let tasks = tasks.into_iter().map(|task| (task.id, task.into())).collect();
    Assignment { tasks, ..Assignment::default() }
}

pub(super) fn started(mut task: AssignedTask) -> AssignedTask {
    task.was_started = true;
    task
}

fn ill(mut task: AssignedTask) -> AssignedTask {
    task.was_started = true;
    task.is_unhealthy = true;
    task
}

pub(super) fn ended(mut task: AssignedTask) -> AssignedTask {
    task.is_terminal = true;
    task
}

pub(super) const NODE: NodeId = NodeId(1);
const T1: TaskId = TaskId(1);

fn fresh() -> Worker {
    Worker::new(NODE, BTreeMap::new())
}

fn found(seen: Observation) -> Worker {
    Worker::new(NODE, BTreeMap::from([(T1, seen)]))
}

/// A worker whose task 1 is running.
fn running() -> Worker {
    let mut worker = fresh();
    worker.set_assignment(&assigned([task(1, Desired::Running)]));
    worker.handle_observation(T1, Observation::Prepared);
    worker.handle_observation(T1, Observation::Running { pid: 7 });
    worker
}

#[allow(clippy::needless_pass_by_value)]
pub(super) fn check(effects: Vec<SequencedAction>, expected: Expect) {
    let words: Vec<String> =
        effects.iter().map(|effect| effect.to_string().replace("000000000000", "")).collect();
    expected.assert_eq(&words.join(", "));
}

pub(super) fn code(code: i32) -> Observation {
    Observation::Ended { exit_code: Some(code), error: String::new() }
}

#[test]
fn reports_have_a_reason_code_and_the_text_that_older_managers_match() {
    let text = || "no".to_owned();
    for (observations, reason, expected) in [
        (
            vec![Observation::OutOfMemory(137)],
            Some(TaskReason::OutOfMemory),
            "killed by the kernel: out of memory",
        ),
        (vec![Observation::Unready(text())], Some(TaskReason::NotReady), "not ready: no"),
        (vec![Observation::Unready(text()), Observation::Ready], None, ""),
        (
            vec![Observation::Unhealthy(text()), code(143)],
            Some(TaskReason::Unhealthy),
            "unhealthy container: no",
        ),
        (
            vec![Observation::UpdateRejected(text()), Observation::Unready(text())],
            Some(TaskReason::UpdateRejected),
            "has not been given the limits asked for: no",
        ),
        (vec![Observation::UpdateRejected(text()), code(1)], None, ""),
    ] {
        let mut worker = running();
        for observation in observations {
            worker.handle_observation(T1, observation);
        }
        let report = worker.all_reports().remove(0);
        let text = if report.error.is_empty() { report.message } else { report.error };
        assert_eq!((report.reason, text.as_str()), (reason, expected));
    }
}

#[rustfmt::skip]
#[test]
fn a_task_passes_through_its_states_in_order() {
    let mut worker = fresh();
    check(worker.set_assignment(&assigned([task(1, Desired::Running)])), expect!["report 1 preparing, prepare 1"]);
    check(worker.handle_observation(T1, Observation::Preparing("the files of ./site".into())), expect!["report 1 preparing"]);
    check(worker.handle_observation(T1, Observation::Prepared), expect!["report 1 ready, start 1, report 1 starting"]);
    check(worker.handle_observation(T1, Observation::Running { pid: 7 }), expect!["report 1 running"]);
    check(worker.handle_observation(T1, code(0)), expect!["report 1 completed"]);
    check(worker.set_assignment(&assigned([ended(task(1, Desired::Shutdown))])), expect![""]);
    check(worker.set_assignment(&assigned([])), expect!["remove 1"]);
    check(worker.handle_observation(T1, Observation::Gone), expect![""]);
    assert_eq!(worker.local_task_states().count(), 0);
}

#[rustfmt::skip]
#[test]
fn a_task_held_back_is_prepared_and_waits() {
    let mut worker = fresh();
    check(worker.set_assignment(&assigned([task(1, Desired::Ready)])), expect!["report 1 preparing, prepare 1"]);
    check(worker.handle_observation(T1, Observation::Prepared), expect!["report 1 ready"]);
    check(worker.set_assignment(&assigned([task(1, Desired::Ready)])), expect![""]);
    check(worker.set_assignment(&assigned([task(1, Desired::Running)])), expect!["start 1, report 1 starting"]);
}

#[rustfmt::skip]
#[test]
fn an_assignment_that_is_repeated_does_nothing_twice() {
    let mut worker = running();
    check(worker.set_assignment(&assigned([started(task(1, Desired::Running))])), expect![""]);
    check(worker.set_assignment(&assigned([started(task(1, Desired::Shutdown))])), expect!["stop 1 within 3s"]);
    check(worker.set_assignment(&assigned([started(task(1, Desired::Remove))])), expect![""]);
}

#[rustfmt::skip]
#[test]
fn only_a_shorter_grace_period_stops_a_task_again() {
    let within = |seconds| {
        let mut task = started(task(1, Desired::Shutdown));
        Arc::make_mut(&mut task.spec).containers[0].stop_grace = Duration::from_secs(seconds);
        assigned([task])
    };
    let mut worker = running();
    check(worker.set_assignment(&within(3600)), expect!["stop 1 within 3600s"]);
    check(worker.set_assignment(&within(7200)), expect![""]);
    check(worker.set_assignment(&within(1)), expect!["stop 1 within 1s"]);
    check(worker.set_assignment(&within(1)), expect![""]);
    check(worker.set_assignment(&within(3600)), expect![""]);
    check(worker.handle_observation(T1, code(137)), expect!["report 1 shutdown"]);
}

#[rustfmt::skip]
#[test]
fn a_task_that_was_asked_to_stop_has_not_failed() {
    let mut worker = running();
    check(worker.set_assignment(&assigned([started(task(1, Desired::Shutdown))])), expect!["stop 1 within 3s"]);
    check(worker.handle_observation(T1, code(143)), expect!["report 1 shutdown"]);
}

#[rustfmt::skip]
#[test]
fn failures_and_clean_exits_are_distinguished() {
    check(running().handle_observation(T1, code(0)), expect!["report 1 completed"]);
    check(running().handle_observation(T1, code(1)), expect!["report 1 failed"]);
    check(running().handle_observation(T1, Observation::Ended { exit_code: None, error: "no such file".into() }), expect!["report 1 failed"]);
    check(running().handle_observation(T1, Observation::Lost("its machine was restarted".into())), expect!["report 1 orphaned"]);
    let mut worker = fresh();
    worker.set_assignment(&assigned([task(1, Desired::Running)]));
    check(worker.handle_observation(T1, Observation::Unpreparable("no such image".into())), expect!["report 1 rejected"]);
}

#[rustfmt::skip]
#[test]
fn a_terminal_state_is_final() {
    let mut worker = running();
    worker.handle_observation(T1, code(1));
    check(worker.handle_observation(T1, Observation::Running { pid: 7 }), expect![""]);
    check(worker.handle_observation(T1, code(0)), expect![""]);
    check(worker.handle_observation(TaskId(2), code(0)), expect![""]);
}

#[rustfmt::skip]
#[test]
fn a_restarted_daemon_adopts_running_tasks_and_reports_ended_ones() {
    let mut worker = found(Observation::Running { pid: 7 });
    check(worker.set_assignment(&assigned([started(task(1, Desired::Running))])), expect!["retune 1"]);
    let reports: Vec<Observed> = worker.all_reports().iter().map(|report| report.observed).collect();
    assert_eq!(reports, [Observed::Running]);

    let mut worker = found(code(2));
    check(worker.set_assignment(&assigned([started(task(1, Desired::Running))])), expect!["report 1 failed"]);
    let mut worker = found(code(143));
    check(worker.set_assignment(&assigned([started(task(1, Desired::Shutdown))])), expect!["report 1 shutdown"]);
    let mut worker = found(Observation::Prepared);
    check(worker.set_assignment(&assigned([task(1, Desired::Running)])), expect!["start 1, report 1 starting"]);
    let mut worker = found(Observation::Preparing(String::new()));
    check(worker.set_assignment(&assigned([task(1, Desired::Running)])), expect!["prepare 1"]);
}

#[rustfmt::skip]
#[test]
fn nothing_is_stopped_before_the_first_assignment() {
    let mut worker = found(Observation::Starting { pid: 7 });
    check(worker.handle_observation(T1, Observation::Running { pid: 7 }), expect!["report 1 running"]);
    check(worker.set_assignment(&assigned([])), expect!["stop 1 within 10s"]);
    check(worker.handle_observation(T1, code(143)), expect!["report 1 shutdown, remove 1"]);
}

#[rustfmt::skip]
#[test]
fn a_started_task_is_not_started_again() {
    check(fresh().set_assignment(&assigned([started(task(1, Desired::Running))])), expect!["report 1 orphaned"]);
    check(fresh().set_assignment(&assigned([task(1, Desired::Shutdown)])), expect!["report 1 shutdown"]);
    check(fresh().set_assignment(&assigned([ended(task(1, Desired::Shutdown))])), expect![""]);
}

#[rustfmt::skip]
#[test]
fn a_task_that_the_managers_gave_up_is_stopped() {
    check(running().set_assignment(&assigned([ended(started(task(1, Desired::Running)))])), expect!["stop 1 within 3s"]);
}

#[test]
fn action_sequence_numbers_increase() {
    let mut worker = fresh();
    let mut effects =
        worker.set_assignment(&assigned([task(1, Desired::Running), task(2, Desired::Running)]));
    effects.extend(worker.handle_observation(T1, Observation::Prepared));
    assert!(effects.is_sorted_by(|one, next| one.generation < next.generation));
}

#[test]
fn new_limits_are_sent_once_and_again_to_tasks_of_an_earlier_daemon() {
    let with = |memory_bytes: u64| {
        let mut task = started(task(1, Desired::Running));
        Arc::make_mut(&mut task.spec).resources.limits.memory_bytes = memory_bytes;
        assigned([task])
    };
    let retunes = |effects: Vec<SequencedAction>| {
        effects.iter().filter(|effect| matches!(effect.action, Action::UpdateInPlace { .. })).count()
    };
    let mut worker = running();
    assert_eq!(retunes(worker.set_assignment(&with(0))), 0, "it was started with these");
    assert_eq!(retunes(worker.set_assignment(&with(9))), 1);
    assert_eq!(retunes(worker.set_assignment(&with(9))), 0);
    // The limits that an earlier daemon sent are unknown.
    let mut worker = found(Observation::Running { pid: 7 });
    assert_eq!(retunes(worker.set_assignment(&with(9))), 1);
    assert_eq!(retunes(worker.set_assignment(&with(9))), 0);
    // A starting task has the limits with which it was prepared, and gets the new ones once it runs.
    let mut worker = fresh();
    worker.set_assignment(&assigned([task(1, Desired::Running)]));
    assert_eq!(retunes(worker.set_assignment(&with(9))), 0);
    worker.handle_observation(T1, Observation::Prepared);
    assert_eq!(retunes(worker.handle_observation(T1, Observation::Running { pid: 7 })), 1);
}

#[test]
fn new_versions_of_files_are_sent_to_running_tasks() {
    let with = |payload: u64| {
        let mut task = started(task(1, Desired::Running));
        let file =
            FileReference { name: "app".into(), payload: PayloadId(payload), ..FileReference::default() };
        Arc::make_mut(&mut task.spec).containers[0].options.configs.push(file);
        assigned([task])
    };
    let mut worker = fresh();
    worker.set_assignment(&assigned(
        with(1).tasks.into_values().map(|task| AssignedTask { was_started: false, ..(*task).clone() }),
    ));
    worker.handle_observation(T1, Observation::Prepared);
    check(worker.handle_observation(T1, Observation::Running { pid: 7 }), expect!["report 1 running"]);
    check(worker.set_assignment(&with(1)), expect![""]);
    check(worker.set_assignment(&with(2)), expect!["retune 1"]);
    check(worker.set_assignment(&with(2)), expect![""]);
    worker.handle_observation(T1, Observation::UpdateRejected("no memory".into()));
    assert_eq!(worker.all_reports()[0].error, "has not been given the limits and files asked for: no memory");
}

#[rustfmt::skip]
#[test]
fn rejected_limits_are_reported_once_and_retried_with_growing_delays() {
    let with = |memory_bytes: u64| {
        let mut task = started(task(1, Desired::Running));
        Arc::make_mut(&mut task.spec).resources.limits.memory_bytes = memory_bytes;
        assigned([task])
    };
    let rejection = || Observation::UpdateRejected("too much is in use".into());
    let error = |worker: &Worker| worker.all_reports()[0].error.clone();
    let mut worker = running();
    check(worker.set_assignment(&with(9)), expect!["retune 1"]);
    check(worker.handle_observation(T1, rejection()), expect!["report 1 running, retune 1 after 2s"]);
    assert_eq!(error(&worker), "has not been given the limits asked for: too much is in use");
    check(worker.handle_observation(T1, rejection()), expect!["retune 1 after 4s"]);
    for _ in 0..9 {
        worker.handle_observation(T1, rejection());
    }
    check(worker.handle_observation(T1, rejection()), expect!["retune 1 after 60s"]);
    // Different limits replace the rejected ones immediately, and a rejection is reported again.
    check(worker.set_assignment(&with(10)), expect!["retune 1"]);
    check(worker.handle_observation(T1, Observation::UpdateRejected("no such disk".into())), expect!["report 1 running, retune 1 after 2s"]);
    assert_eq!(error(&worker), "has not been given the limits asked for: no such disk");
    check(worker.handle_observation(T1, Observation::UpdatedInPlace), expect!["report 1 running"]);
    assert_eq!(error(&worker), "");
    check(worker.handle_observation(T1, Observation::UpdatedInPlace), expect![""]);
    // A task that is no longer wanted gets no new limits.
    check(worker.set_assignment(&with(11)), expect!["retune 1"]);
    check(worker.set_assignment(&assigned([started(task(1, Desired::Shutdown))])), expect!["stop 1 within 3s"]);
    check(worker.handle_observation(T1, rejection()), expect!["report 1 running"]);
}
