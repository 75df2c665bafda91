//! How the count follows load and schedules.

use super::*;
use crate::reconcile::namespaces::NamespaceAction;
use crate::testing::MIB;

#[test]
fn the_formula_gives_the_documented_counts() {
    // Measured tasks, their usage, tasks warming up, tasks without samples, target, result.
    for row @ (measured, usage, warming, missing, target, expected) in [
        (4, 100, 0, 0, 50, 8),
        (4, 52, 0, 0, 50, 4),
        (4, 55, 0, 0, 50, 4),
        (4, 56, 0, 0, 50, 5),
        (10, 20, 0, 0, 50, 4),
        (2, 90, 1, 0, 60, 3),
        (2, 120, 1, 0, 60, 4),
        (4, 20, 0, 1, 50, 4),
        (3, 10, 0, 0, 50, 1),
        (0, 0, 0, 3, 50, 3),
    ] {
        let policy = AutoscalePolicy { scale_down_delay: Duration::ZERO, ..policy(1, 20, target, 0) };
        let mut it = Fixture::new(web(measured + missing), policy);
        it.bed.scale("web", measured + missing + warming);
        it.bed.settle();
        it.cpu = Box::new(move |position, _| (position >= missing as usize).then_some(usage));
        it.run(5);
        assert_eq!(it.count(), expected, "{row:?}");
    }
    let mut it = Fixture::new(web(5), policy(1, 20, 0, 100));
    it.rps = 5 * 190;
    assert_eq!(it.run(60), [10]);
}

#[test]
fn cpu_usage_is_relative_to_the_reservation_or_else_the_limit() {
    for (reserved, expected) in [(250_000_000, 4), (0, 2)] {
        let spec = with_task(web(1), |task| {
            task.resources.reservations.nano_cpus = reserved;
            task.resources.limits.nano_cpus = 500_000_000;
        });
        let mut it = Fixture::new(spec, policy(1, 9, 50, 0));
        it.cpu = Box::new(|_, _| Some(50));
        assert_eq!(it.run(5), [expected]);
    }
}

#[test]
fn growth_is_limited_to_one_step_in_15_seconds() {
    let mut it = Fixture::new(web(2), policy(1, 20, 50, 0));
    it.cpu = Box::new(|_, _| Some(400));
    assert_eq!([it.run(15), it.run(15), it.run(5)], [[6], [12], [16]]);
}

#[test]
fn a_burst_is_followed_at_once_and_left_after_the_window() {
    let mut it = Fixture::new(web(2), policy(2, 20, 0, 100));
    it.rps = 100;
    assert!(it.run(400).is_empty());
    it.rps = 800;
    assert_eq!((it.run(5), it.run(15), it.running()), (vec![6], vec![8], 8));
    it.rps = 0;
    assert_eq!((it.run(295), it.run(10), it.running()), (vec![], vec![2], 2));
    assert_eq!(it.service().revision, 1);
}

#[test]
fn a_rollout_with_busy_starts_does_not_scale() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut it = Fixture::new(web(4), policy(1, 20, 50, 0));
        it.cpu = Box::new(|_, age| Some(if age <= 20 * SECOND { 100 } else { 50 }));
        let mut spec = with_task(web(4), |task| task.force = 1);
        spec.update.order = order;
        it.bed.update(spec);
        assert!(it.run(600).is_empty() && it.service().is_settled());
    }
}

#[test]
fn a_new_leader_scales_up_at_once_but_down_only_after_a_window() {
    let mut it = Fixture::new(web(10), policy(1, 20, 50, 0));
    it.cpu = Box::new(|_, _| Some(20));
    it.run(290);
    it.autoscaler = Autoscaler::default();
    assert_eq!((it.run(300), it.run(5)), (vec![], vec![4]));
    it.autoscaler = Autoscaler::default();
    it.cpu = Box::new(|_, _| Some(100));
    assert_eq!(it.run(5), [8]);
}

#[test]
fn pending_tasks_stop_growth() {
    let spec = with_task(web(5), |task| task.resources.reservations.memory_bytes = 600 * MIB);
    let mut it = Fixture::new(spec, policy(1, 20, 0, 100));
    it.rps = 900;
    assert_eq!(it.run(5), [9]);
    it.rps = 2000;
    assert_eq!((it.run(120), it.running(), it.problems()), (vec![], 6, vec!["no-place"]));
}

#[test]
fn the_larger_metric_wins_and_a_missing_one_blocks_scaling_down() {
    let mut it = Fixture::new(web(4), policy(1, 20, 50, 100));
    it.rps = 700;
    it.cpu = Box::new(|position, _| Some(if position < 4 { 50 } else { 0 }));
    assert_eq!(it.run(5), [7]);
    let about = crate::report::explain::ObjectRef::Service(it.id);
    let why = crate::report::explain::explain(&it.bed.state, &it.bed.heartbeats, it.bed.now, about).unwrap();
    assert_eq!(why.history.last().unwrap().reason, "request rate at 175/s per task (target 100/s)");
    it.gateway_reports = false;
    assert!(it.run(700).is_empty());
}

#[test]
fn growth_pauses_if_each_step_raises_the_error_rate() {
    for (errors, expected) in [([0, 500, 1000], 12), ([1000, 500, 0], 24)] {
        let mut it = Fixture::new(web(2), policy(1, 50, 0, 100));
        for errors in errors {
            it.rps = 5000;
            it.errors_per_second = errors;
            it.run(15);
        }
        assert_eq!(it.count(), expected, "{}", it.reason());
    }
}

#[test]
fn a_sine_load_causes_at_most_two_changes_in_an_hour() {
    for replicas in [3, 20] {
        let mut it = Fixture::new(web(replicas), policy(1, 50, 0, 100));
        let changes = (0..720).flat_map(|step| {
            let phase = f64::from(step) / 60.0 * std::f64::consts::TAU;
            it.rps = (f64::from(replicas) * (100.0 + 30.0 * phase.sin())) as u64;
            it.run(5)
        });
        assert!(changes.count() <= 2);
    }
}

#[test]
fn growth_stops_at_the_quota() {
    let mut it = Fixture::new(web(1), policy(1, 20, 0, 100));
    let mut namespace = Namespace::clone(&it.bed.state.namespace_or_default(DEFAULT_NAMESPACE));
    namespace.quota.insert("tasks".into(), 3);
    let action = NamespaceAction::Update(Box::new(namespace));
    it.bed.submit(&Request::ChangeNamespace { name: DEFAULT_NAMESPACE.into(), action }).unwrap();
    it.rps = 900;
    assert_eq!((it.run(60), it.problems()), (vec![3], vec!["autoscale"]));
    for request in
        [set_policy("web", policy(4, 9, 0, 0)), Request::ScaleService { service: "web".into(), replicas: 4 }]
    {
        assert!(it.bed.message(&request).contains("quota"));
    }
}

#[test]
fn schedules_follow_local_time() {
    const OFFICE: &str = "Mon-Fri 08:00-18:00 Europe/Berlin min=6";
    const NIGHT: &str = "02:30-04:00 Europe/Berlin min=6";
    // The counts just before and at a time in UTC. Berlin's clocks change on March 28 and October 31.
    for (schedule, time, expected) in [
        (OFFICE, "2027-03-26T07:00", [2, 6]),
        (OFFICE, "2027-03-27T07:00", [2, 2]),
        (OFFICE, "2027-03-29T06:00", [2, 6]),
        (OFFICE, "2027-03-29T16:00", [6, 2]),
        (NIGHT, "2027-03-28T01:00", [2, 6]),
        (NIGHT, "2027-10-31T01:00", [6, 6]),
        ("Sun-Tue,fri 22:00-02:00 min=6", "2027-03-27T02:00", [6, 2]),
    ] {
        let schedules = vec![schedule.into(), "00:00-24:00 min=2".into()];
        let policy = AutoscalePolicy { schedules, scale_down_delay: Duration::ZERO, ..policy(1, 9, 0, 100) };
        let mut it = Fixture::new(web(1), policy);
        let at: jiff::Timestamp = format!("{time}:00Z").parse().unwrap();
        it.wall = WallTime((at.as_second() as u64 - 10) * 1000);
        for count in expected {
            it.run(5);
            assert_eq!(it.count(), count, "{schedule} at {time}");
        }
    }
}

#[test]
fn a_memory_target_alone_decides_the_count() {
    // The fixture reports a mebibyte for each percent of CPU usage.
    for (mebibytes, expected) in [(200, 8), (100, 4), (50, 2)] {
        let policy = AutoscalePolicy {
            memory_bytes: 100 * MIB,
            scale_down_delay: Duration::ZERO,
            ..policy(1, 20, 0, 0)
        };
        let mut fixture = Fixture::new(web(4), policy);
        fixture.cpu = Box::new(move |_, _| Some(mebibytes));
        assert_eq!(fixture.run(5).first().copied().unwrap_or(4), expected);
    }
}
