use crate::model::{Availability, Node, NodeCondition, Observed, RestartCondition, UpdateOrder};
use crate::report::problems::Kind;
use crate::testing::{Testbed, spec, with_task};
use std::time::Duration;

#[test]
fn a_task_leaves_a_drained_node_although_its_predecessor_has_completed() {
    let mut testbed = Testbed::new();
    let first_node = testbed.node("n1", 64);
    let mut web = with_task(spec("web", 1), |task| task.restart.condition = RestartCondition::OnFailure);
    web.update.order = UpdateOrder::StartFirst;
    let web = testbed.service(web);
    testbed.settle();
    let newest = |testbed: &Testbed| {
        let tasks = testbed.state.tasks_of(web);
        tasks.max_by_key(|task| task.meta.number).expect("it has a task").clone()
    };

    let predecessor = newest(&testbed);
    let second_node = testbed.node("n2", 64);
    testbed.alter(first_node, |node| node.availability = Availability::Drain);
    testbed.tick();
    let successor = newest(&testbed);
    assert_eq!(successor.node, Some(second_node));
    testbed.report(predecessor.id, Observed::Completed);
    testbed.report(successor.id, Observed::Running);
    testbed.tick();

    testbed.alter(first_node, |node| node.availability = Availability::Active);
    testbed.alter(second_node, |node| node.availability = Availability::Drain);
    testbed.tick();
    assert_eq!(newest(&testbed).node, Some(first_node));
}

#[test]
fn an_update_stops_at_most_one_task_on_a_tainted_node() {
    for (has_new_image, serving) in [(false, 2), (true, 3)] {
        let taint = "maintenance:NoSchedule".parse().expect("a taint");
        assert_eq!(serving_after_update(has_new_image, |node| node.taints.extend([taint])), serving);
    }
}

#[test]
fn an_update_stops_at_most_one_task_on_a_node_with_a_full_disk() {
    for (has_new_image, serving) in [(false, 2), (true, 3)] {
        let condition = NodeCondition { kind: Kind::Disk.word().into(), ..NodeCondition::default() };
        assert_eq!(serving_after_update(has_new_image, |node| node.conditions.push(condition)), serving);
    }
}

/// Updates three replicas after a change to their only node, and counts those that serve ten minutes later.
fn serving_after_update(has_new_image: bool, change: impl FnOnce(&mut Node)) -> usize {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 64);
    let web = testbed.service(spec("web", 3));
    testbed.settle();
    testbed.alter(node, change);
    testbed.update(with_task(spec("web", 3), |task| {
        task.force += 1;
        if has_new_image {
            task.containers[0].image = "newer".into();
        }
    }));
    for _ in 0..60 {
        testbed.settle();
        for task in testbed.tasks(web).iter().filter(|task| task.is_live() && !task.is_wanted()) {
            testbed.report(task.id, Observed::Shutdown);
        }
        testbed.pass(Duration::from_secs(10));
        testbed.heartbeats.record_heartbeat(node, testbed.now);
    }
    testbed.state.tasks_of(web).filter(|task| task.is_serving() && !testbed.state.is_lost(task)).count()
}
