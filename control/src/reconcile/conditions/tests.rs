use super::*;
use crate::model::{Mount, Observed, VolumeSpec};
use crate::report::problems::collect_problems;
use crate::testing::{MIB, Testbed, spec, with_task};

fn upgraded() -> (Testbed, NodeId, NodeId) {
    let mut testbed = Testbed::new();
    let nodes = (testbed.node("w1", 1024), testbed.node("w2", 1024));
    testbed.upgrade();
    (testbed, nodes.0, nodes.1)
}

/// Returns whether the report was written to the log.
fn report(testbed: &mut Testbed, node: NodeId, conditions: &[NodeCondition]) -> bool {
    let change = record_report(&testbed.state, node, &[], conditions, testbed.now);
    change.map(|change| testbed.commit(vec![change]).expect("reports are never stale")).is_some()
}

fn listed(testbed: &Testbed) -> Vec<String> {
    let found = collect_problems(&testbed.state, testbed.now).into_iter();
    let of_hosts = found.filter(|problem| problem.kind >= Kind::Disk);
    of_hosts
        .map(|problem| format!("{} {}: {}", problem.kind, problem.subject.name(), problem.message))
        .collect()
}

fn full_disk() -> NodeCondition {
    NodeCondition::new(Kind::Disk, "the disk is full", "free some space")
}

#[test]
fn a_condition_is_written_once_and_keeps_its_age() {
    let (mut testbed, node, _) = upgraded();
    let began = testbed.now;
    assert!(report(&mut testbed, node, &[full_disk()]));
    testbed.now = began.after(Duration::from_secs(1));
    assert!(!report(&mut testbed, node, &[full_disk()]));
    assert!(report(&mut testbed, node, &[NodeCondition::new(Kind::Port, "port 80", ""), full_disk()]));
    assert_eq!(testbed.state.node(node).expect("a node").conditions[0].since, began);
    assert_eq!(listed(&testbed), ["disk w1: the disk is full. Fix: free some space", "port w1: port 80"]);
    assert!(report(&mut testbed, node, &[]));
    assert!(listed(&testbed).is_empty());
}

#[test]
fn nothing_is_written_before_all_managers_are_upgraded() {
    let mut testbed = Testbed::new();
    let node = testbed.node("w1", 1024);
    assert!(!report(&mut testbed, node, &[full_disk()]));
}

#[test]
fn reports_are_bounded_and_printable() {
    let (mut testbed, node, _) = upgraded();
    let noise = |number| NodeCondition {
        kind: "a-later-kind".into(),
        message: format!("\x1b[2J{number}{}", "x".repeat(10_000)),
        ..NodeCondition::default()
    };
    report(&mut testbed, node, &(0..100).map(noise).chain([full_disk()]).collect::<Vec<_>>());
    let node = testbed.state.node(node).expect("a node");
    assert!(node.has_disk_pressure());
    assert_eq!((node.conditions.len(), node.conditions[1].kind()), (CONDITIONS_MAX, Kind::Host));
    assert!(node.conditions.iter().all(|c| c.message.len() <= TEXT_CHARS_MAX && !c.message.contains('\x1b')));
}

#[test]
fn an_unreachable_peer_is_a_problem_only_while_the_leader_reaches_it() {
    let (mut testbed, node, peer) = upgraded();
    let unreachable =
        [NodeCondition { peer: Some(peer), ..NodeCondition::new(Kind::Overlay, "no reply", "") }];
    assert!(!report(&mut testbed, node, &unreachable), "the peer has only just started");
    testbed.now = testbed.now.after(PEER_GRACE);
    assert!(report(&mut testbed, node, &unreachable));
    assert_eq!(listed(&testbed), ["overlay w1: container traffic to node w2: no reply"]);
    testbed.alter(peer, |peer| peer.status = NodeStatus::Down);
    assert!(listed(&testbed).is_empty());
}

#[test]
fn a_node_under_disk_pressure_keeps_its_tasks_and_receives_no_new_ones() {
    let (mut testbed, full, other) = upgraded();
    let on = |testbed: &Testbed, node| testbed.state.tasks_on(node).filter(|task| task.is_wanted()).count();
    testbed.service(spec("old", 2));
    testbed.settle();
    report(&mut testbed, full, &[full_disk()]);
    testbed.service(spec("new", 4));
    testbed.settle();
    assert_eq!((on(&testbed, full), on(&testbed, other)), (1, 5));

    report(&mut testbed, other, &[full_disk()]);
    let waiting = testbed.service(spec("waiting", 1));
    testbed.tick();
    let note = testbed.state.tasks_of(waiting).map(|task| task.note.clone()).collect::<String>();
    assert!(note.contains("disk pressure on 2 nodes"), "{note}");
    report(&mut testbed, full, &[]);
    testbed.settle();
    assert_eq!(on(&testbed, full), 2);
}

#[test]
fn a_task_whose_volume_is_on_a_node_under_disk_pressure_is_still_replaced_there() {
    let (mut testbed, ..) = upgraded();
    let db = with_task(spec("db", 1), |task| {
        task.containers[0].mounts.push(Mount::Volume {
            source: "data".into(),
            target: "/data".into(),
            read_only: false,
            no_copy: false,
            spec: VolumeSpec::default(),
            scope: Default::default(),
            upload: None,
        });
    });
    let service = testbed.service(db.clone());
    testbed.settle();
    testbed.report_all_running();
    let first = testbed.tasks(service)[0].clone();
    let home = first.node.expect("it is placed");
    report(&mut testbed, home, &[full_disk()]);
    testbed.update(with_task(db, |task| task.resources.limits.memory_bytes = 64 * MIB));
    testbed.settle();
    testbed.report(first.id, Observed::Shutdown);
    testbed.settle();
    let successor = testbed.state.tasks_of(service).find(|task| task.id != first.id).expect("a successor");
    assert_eq!(successor.node, Some(home), "{}", successor.note);
}

#[test]
fn limits_that_a_node_cannot_enforce_cause_a_warning() {
    let (mut testbed, node, _) = upgraded();
    report(&mut testbed, node, &[NodeCondition::new(Kind::Cgroup, "memory limits are not enforced", "")]);
    let unlimited = testbed.service(spec("unlimited", 1));
    let mut limited = spec("limited", 1);
    std::sync::Arc::make_mut(&mut limited.task).resources.limits.memory_bytes = 64 * MIB;
    let limited = testbed.service(limited);
    assert!(unenforced_limit_warnings(&testbed.state, unlimited).is_empty());
    assert_eq!(
        unenforced_limit_warnings(&testbed.state, limited),
        ["on node w1, memory limits are not enforced"]
    );
}

#[test]
fn only_the_widest_routes_are_kept() {
    let routes = ["10.0.1.0/24", "0.0.0.0/1", "10.0.0.0/16", "10.0.0.0/24", "192.0.2.7/32", "10.0.0.0/16"];
    let kept = widest_routes(routes.iter().map(|route| route.parse().expect("a subnet")));
    assert_eq!(format!("{kept:?}"), "[10.0.0.0/16, 192.0.2.7/32]");
    let hosts = (0..1000u32).map(|host| Subnet::new((0x0a00_0000 + host).into(), 32).expect("a subnet"));
    let private = "192.168.0.0/16".parse().expect("a subnet");
    let kept = widest_routes(hosts.chain([private]));
    assert!(kept.len() == ROUTES_MAX && kept.contains(&private));
}

#[test]
fn a_clock_is_a_problem_from_a_difference_of_one_minute() {
    let message = |seconds: i64| clock_skew_condition(seconds * 1000).map(|condition| condition.message);
    assert_eq!((message(59), message(-59)), (None, None));
    assert!(message(3 * 3600 - 60).is_some_and(|text| text.contains("about 3 hours ahead of")));
    assert!(message(-45 * 60).is_some_and(|text| text.contains("about 50 minutes behind")));
    assert!(clock_skew_condition(i64::MIN).is_some());
}

#[test]
fn failing_requests_are_one_problem_of_their_service() {
    let (mut testbed, one, other) = upgraded();
    let create = crate::admission::Request::CreateService { spec: spec("web", 1), networks: Vec::new() };
    testbed.submit(&create).unwrap();
    testbed.roll_out();
    let failing = [NodeCondition { service: "web".into(), ..NodeCondition::new(Kind::Route, "failing", "") }];
    assert!(report(&mut testbed, one, &failing) && report(&mut testbed, other, &failing));

    let mut problems = collect_problems(&testbed.state, testbed.now);
    problems.extend(crate::report::problems::route_problems(&testbed.state, &[], testbed.now));
    problems.retain(|problem| problem.kind == Kind::Route);
    assert_eq!(Vec::from_iter(problems.iter().map(|problem| problem.subject.name())), ["web"]);
}
