//! Scaling to zero, and waking.

use super::*;

fn idle() -> Fixture {
    let mut it = Fixture::new(web(1), policy(0, 3, 0, 0));
    assert_eq!((it.run(300), it.run(10), it.running()), (vec![], vec![0], 0));
    it
}

fn wake(it: &mut Fixture) -> Option<Change> {
    it.autoscaler.wake(&it.bed.state, it.id, "192.0.2.7", it.bed.now)
}

#[test]
fn an_idle_service_writes_nothing_and_many_requests_wake_it_once() {
    let mut it = idle();
    let index = it.bed.state.applied_index();
    it.run(120);
    assert_eq!((it.bed.state.applied_index(), it.problems()), (index, vec![]));
    let changes: Vec<_> = (0..500).filter_map(|_| wake(&mut it)).collect();
    assert_eq!(changes.len(), 1);
    it.bed.commit(changes).unwrap();
    assert_eq!(it.service().last_scale_decision().unwrap().reason, "woken by a request from 192.0.2.7");
    assert_eq!((it.run(295), it.running()), (vec![], 1));
    assert_eq!((wake(&mut it), it.run(295), it.run(5)), (None, vec![], vec![0]));
}

#[test]
fn an_open_connection_or_a_missing_report_keeps_a_service_running() {
    let mut it = idle();
    it.open = 1;
    assert_eq!(it.run(3600), [1]);
    assert!(it.reason().contains("last request from 192.0.2.9"));
    it.open = 0;
    it.gateway_reports = false;
    assert!(it.run(600).is_empty());
}

#[test]
fn sleeping_does_not_skip_a_restart_delay() {
    let spec = with_task(web(1), |task| task.restart.delay = 60 * SECOND);
    let mut it = Fixture::new(spec, AutoscalePolicy { idle_timeout: SECOND, ..policy(0, 1, 0, 0) });
    it.bed.report(it.bed.tasks(it.id)[0].id, Observed::Failed);
    assert_eq!((it.run(50), wake(&mut it), it.running()), (vec![], None, 0));
}

#[test]
fn a_manual_count_of_zero_stops_waking() {
    let mut it = idle();
    let concurrent = wake(&mut it).unwrap();
    it.bed.scale("web", 0);
    assert!(it.bed.commit(vec![concurrent]).is_err());
    it.open = 1;
    assert_eq!((it.run(400), wake(&mut it), it.service().wake_timeout()), (vec![], None, None));
}

#[test]
fn an_update_runs_before_the_service_is_idle_again() {
    let mut it = idle();
    it.bed.update(with_task(web(1), |task| task.force = 1));
    assert_eq!((it.run(10), it.running(), it.run(300)), (vec![], 1, vec![0]));
}

#[test]
fn disabling_starts_an_idle_service() {
    let mut it = idle();
    it.bed.submit(&set_policy("web", None)).unwrap();
    assert_eq!(it.count(), 1);
}
