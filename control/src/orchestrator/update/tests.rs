use crate::model::{Availability, Observed, RestartCondition, UpdateOrder};
use crate::testing::{Testbed, spec, with_task};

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
