//! Problems of running clusters are tested in `tests/scenarios/what_is_wrong.txt`.

use super::*;
use crate::model::{NodeStatus, Observed, Role};
use crate::testing::{Testbed, spec};
use std::ops::Range;
use std::time::Duration;

const DAY: u64 = 24 * 3600;

#[test]
fn a_certificate_is_reported_when_its_renewal_is_overdue_and_when_it_has_expired() {
    let node = || Subject::Node("n1".into(), NodeId(1));
    let output = |subject, life: u64, left: i64| {
        let start = 1_000 * DAY;
        let days = life;
        let now = (start + days * DAY).saturating_add_signed(-left);
        let problem = expiry_problem(subject, &(start..start + days * DAY), Timestamp(now * 1000))?;
        let since = problem.since.map(|at| now - at.0 / 1000)?;
        Some(format!("{} for {since} s: {}", problem.severity.word(), problem.message))
    };
    let renews = " and could not be renewed; check the daemon log";
    for (subject, life, left, message) in [
        (node(), 90, 19 * DAY as i64, None),
        (
            node(),
            100,
            15 * DAY as i64,
            Some(format!("warning for 0 s: its certificate expires in 15 days{renews}")),
        ),
        (
            node(),
            100,
            3600,
            Some(format!("warning for 1292400 s: its certificate expires in 60 min{renews}")),
        ),
        (node(), 90, -60, Some(format!("outage for 60 s: its certificate has expired{renews}"))),
        (Subject::Cluster, 7300, 91 * DAY as i64, None),
        (
            Subject::Cluster,
            7300,
            89 * DAY as i64,
            Some("warning for 86400 s: the root certificate expires in 89 days".into()),
        ),
    ] {
        assert_eq!(output(subject, life, left), message);
    }
}

#[test]
fn an_expiring_user_certificate_is_reported_unless_it_has_a_successor() {
    let certificate = |secret: &str, hosts: &[&str], days: Range<u64>, is_renewed| ParsedCertificate {
        secret: secret.into(),
        hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
        validity: days.start * DAY..days.end * DAY,
        is_renewed,
    };
    let mut all = vec![
        certificate("own", &["a.test", "b.test"], 100..200, false),
        certificate("ordered", &["c.test"], 100..200, true),
    ];
    let mut testbed = Testbed::new();
    let output = |all: &[ParsedCertificate], day: u64| -> Vec<String> {
        let found = user_certificate_problems(&testbed.state, all, Timestamp(day * DAY * 1000)).into_iter();
        found.map(|problem| format!("{}: {}", problem.severity.word(), problem.message)).collect()
    };
    let message = |severity: &str, state: &str| {
        format!("{severity}: the certificate for a.test, b.test {state}: renew it and update secret own")
    };
    assert_eq!(output(&all, 184), [""; 0]);
    assert_eq!(output(&all, 190), [message("warning", "expires in 10 days")]);
    assert_eq!(output(&all, 200), [message("degraded", "has expired")]);
    all.push(certificate("new", &["a.test"], 180..300, false));
    assert_eq!(output(&all, 200).len(), 1, "b.test has no other");
    all.push(certificate("rest", &["b.test"], 180..300, true));
    assert_eq!(output(&all, 200), [""; 0]);

    let cluster = testbed.state.cluster().expect("a cluster");
    let version = cluster.meta.version;
    let mut settings = cluster.settings.clone();
    settings.http.internal_ca = Some(crate::model::InternalCa::Fallback);
    testbed.commit(vec![crate::Change::SetSettings { version, settings }]).expect("the current version");
    let found = user_certificate_problems(&testbed.state, &all, Timestamp(200 * DAY * 1000));
    assert_eq!(found.len(), 1, "the internal CA's certificate for b.test is no successor");
}

#[test]
fn of_many_problems_the_worst_are_listed_and_all_are_counted() {
    let mut testbed = Testbed::new();
    testbed.node("n1", 1 << 20);
    for number in 0..LISTED_MAX + 20 {
        let name = format!("s{number}");
        let wants = number % 2;
        let mut service = spec(&name, 1);
        if wants == 1 {
            std::sync::Arc::make_mut(&mut service.task).resources.reservations.memory_bytes = 1 << 50;
        }
        testbed.service(service);
    }
    testbed.tick();
    for task in
        testbed.state.tasks().filter(|task| task.node.is_some()).map(|task| task.id).collect::<Vec<_>>()
    {
        testbed.report(task, Observed::Failed);
    }
    let found = Problems::from_unsorted(collect_problems(&testbed.state, testbed.now));
    assert_eq!(found.listed.len(), LISTED_MAX);
    assert!(found.listed.is_sorted());
    assert_eq!(found.counts, BTreeMap::from([(Kind::CrashLoop, 60), (Kind::NoPlace, 60)]));
}

#[test]
fn a_new_task_is_no_problem_and_a_slow_one_is() {
    let mut testbed = Testbed::new();
    testbed.node("n1", 64);
    let service = testbed.service(spec("web", 1));
    testbed.tick();
    let task = testbed.tasks(service)[0].id;
    let output = |testbed: &Testbed| {
        let found = collect_problems(&testbed.state, testbed.now)
            .into_iter()
            .filter(|problem| problem.kind != Kind::NodeSilent);
        found.map(|problem| problem.message).collect::<Vec<_>>()
    };
    assert_eq!(output(&testbed), [""; 0]);
    let mut report = testbed.report_of(task, Observed::Preparing);
    report.message = "pulling demo: 40%".into();
    testbed.commit(vec![crate::state::Change::Report(report)]).expect("reports are never stale");
    testbed.pass(Duration::from_secs(59));
    assert_eq!(output(&testbed), [""; 0]);
    testbed.pass(Duration::from_secs(1));
    assert_eq!(output(&testbed), ["0 of 1 task running; web.1 is still preparing: pulling demo: 40%"]);
}

#[test]
fn what_kept_tasks_from_starting_is_no_problem_once_one_runs() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 1024);
    let service = testbed.service(spec("web", 1));
    for observed in [Observed::Rejected, Observed::Rejected, Observed::Rejected, Observed::Running] {
        for _ in 0..30 {
            testbed.heartbeats.record_heartbeat(node, testbed.now);
            testbed.tick();
            testbed.pass(Duration::from_secs(1));
        }
        let task = testbed.tasks(service).pop().expect("a task");
        testbed.report(task.id, observed);
    }
    let problems = collect_problems(&testbed.state, testbed.now);
    assert!(problems.iter().all(|problem| problem.kind == Kind::NodeSilent), "{problems:?}");
}

#[test]
fn problem_kinds_have_unique_names() {
    let words: std::collections::BTreeSet<&str> = Kind::ALL.iter().map(|kind| kind.word()).collect();
    assert_eq!(words.len(), Kind::ALL.len());
}

#[test]
fn after_a_restore_unresponsive_nodes_are_not_blamed_on_the_network() {
    let mut testbed = Testbed::new();
    let nodes: Vec<NodeId> = (1..=5).map(|number| testbed.node(&format!("n{number}"), 64)).collect();
    for node in &nodes[1..] {
        testbed.alter(*node, |node| node.status = NodeStatus::Suspect);
    }
    let output = |testbed: &Testbed| {
        let mut found = collect_problems(&testbed.state, testbed.now).into_iter();
        found.find(|problem| problem.kind == Kind::ManySilent).expect("four of five are silent").message
    };
    assert!(output(&testbed).contains("suggests a network failure"), "{}", output(&testbed));
    testbed.alter(nodes[1], |node| node.role = Role::Manager);
    assert!(output(&testbed).contains("since the cluster was re-created"), "{}", output(&testbed));
}

#[test]
#[allow(clippy::disallowed_types, reason = "the test compares running times")]
fn reporting_pending_tasks_is_faster_than_creating_them() {
    let mut testbed = Testbed::new();
    let huge = testbed.service(spec("huge", 12_000));
    let started = std::time::Instant::now();
    while testbed.state.tasks_of(huge).count() < 12_000 {
        let plan = crate::tick(&testbed.state, &testbed.heartbeats, testbed.now);
        testbed.commit(plan.changes).expect("a plan can be applied");
    }
    let creation_time = started.elapsed();
    let is_fast = |_attempt| {
        let started = std::time::Instant::now();
        let problems = collect_problems(&testbed.state, testbed.now);
        assert!(problems.iter().any(|it| it.message.contains("11999 more tasks")), "{problems:?}");
        started.elapsed() < creation_time / 2
    };
    assert!((0..5).any(is_fast));
}
