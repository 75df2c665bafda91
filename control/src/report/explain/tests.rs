use super::*;
use crate::ids::TaskId;
use crate::model::{AccessRole, Observed, Step};
use crate::rules::access::Caller;
use crate::state::{Change, Report};
use crate::testing::{MIB, Testbed, spec, with_task};
use std::time::Duration;

fn explanation_of(testbed: &Testbed, task: TaskId) -> Explanation {
    explain(&testbed.state, &testbed.heartbeats, testbed.now, ObjectRef::Task(task)).expect("it exists")
}

#[test]
fn the_scheduler_chooses_the_node_ranked_first() {
    for strategy in [crate::model::PlacementStrategy::Spread, crate::model::PlacementStrategy::BinPack] {
        let mut testbed = Testbed::new();
        for (host, memory) in [("n1", 64), ("n2", 96), ("n3", 128)] {
            testbed.node(host, memory);
        }
        let fill = |task: &mut crate::model::TaskSpec| {
            task.resources.reservations.memory_bytes = 16 * MIB;
            task.placement.strategy = Some(strategy);
        };
        for name in ["a", "b", "c"] {
            testbed.service(with_task(spec(name, 2), fill));
            testbed.tick();
            // The newest task was placed last, so its node is still the best for it.
            let last = testbed.state.tasks().max_by_key(|task| task.meta.number).expect("a task").id;
            let choice = explanation_of(&testbed, last).placement.expect("it has a node");
            assert!(choice.rank == 1 && choice.eligible_nodes >= 2, "{choice:?}");
            let decides = choice.criteria.last().expect("nodes differ by their ids at least");
            assert!(decides.is_decisive && choice.criteria.iter().filter(|c| c.is_decisive).count() == 1);
        }
    }
}

#[test]
fn a_node_that_no_longer_fits_is_reported() {
    let mut testbed = Testbed::new();
    let nodes = [testbed.node("n1", 64), testbed.node("n2", 64)];
    testbed.service(spec("web", 1));
    testbed.tick();
    let task = testbed.state.tasks().next().expect("a task").clone();
    let node = task.node.expect("it has a node");
    let other = nodes.iter().find(|other| **other != node).and_then(|other| testbed.state.node(*other));
    let other = other.expect("a member").hostname.clone();
    testbed.alter(node, |node| node.availability = crate::model::Availability::Pause);
    let choice = explanation_of(&testbed, task.id).placement.expect("it has a node");
    assert_eq!((choice.rank, choice.best_alternative.as_deref()), (0, Some(other.as_str())));
    assert_eq!(choice.rejection_reason, "1 node is paused");
}

#[test]
fn a_tasks_history_is_kept_in_order_and_bounded() {
    let mut testbed = Testbed::new();
    testbed.node("n1", 64);
    let service = testbed.service(spec("web", 1));
    testbed.tick();
    let task = testbed.tasks(service)[0].id;
    for observed in [Observed::Accepted, Observed::Preparing, Observed::Ready, Observed::Starting] {
        testbed.pass(Duration::from_millis(100));
        testbed.report(task, observed);
        testbed.report(task, observed);
    }
    testbed.report(task, Observed::Running);
    testbed.scale("web", 0);
    testbed.tick();
    let history = testbed.state.task(task).expect("it is being stopped").history.clone();
    let steps: Vec<String> = history
        .iter()
        .map(|step| match step.to {
            Step::Observed(observed) => observed.to_string(),
            Step::Desired(desired) => format!("wanted {desired}"),
        })
        .collect();
    let expected = "new pending assigned accepted preparing ready starting running";
    assert_eq!(steps[..8].join(" "), expected);
    assert_eq!(steps[8..], ["wanted remove"]);
    assert_eq!(&*history[8].why, "not needed any more: 0 are asked for");
    assert!(history.windows(2).all(|pair| pair[0].at <= pair[1].at && pair[0].index <= pair[1].index));
    // Every possible sequence of states fits.
    const { assert!(13 + 4 <= crate::model::Transition::MAX_PER_TASK) };
    // The histories of 30,000 tasks stay below 20 MiB, with nine steps each until they run.
    let bytes: usize = history[..8].iter().map(|step| size_of_val(step) + step.why.len()).sum();
    assert!(bytes * 30_000 < 20 * 1024 * 1024, "{bytes} a task");
}

#[test]
fn a_task_waits_for_its_addresses_where_a_network_has_none_left() {
    use crate::admission::{NetworkSpec, Request};
    let mut testbed = Testbed::new();
    let small = NetworkSpec { subnet: "10.9.0.0/29".parse().ok(), ..NetworkSpec::new("small") };
    testbed.submit(&Request::CreateNetwork(small)).expect("a free subnet");
    let request = Request::CreateService { spec: spec("web", 9), networks: vec!["small".into()] };
    testbed.submit(&request).expect("there is room for its virtual address");
    testbed.tick();
    let task =
        testbed.state.tasks().find(|task| task.observed == Observed::New).expect("not all have one").id;
    let waits = explanation_of(&testbed, task).waits;
    assert_eq!(waits[0].condition, "IP addresses: network small has no free address left in 10.9.0.0/29");
}

#[test]
fn a_rescheduling_pause_is_explained() {
    let mut testbed = Testbed::new();
    let nodes: Vec<NodeId> = (1..=6).map(|n| testbed.node(&format!("n{n}"), 64)).collect();
    testbed.service(spec("web", 6));
    testbed.settle();
    testbed.pass(Duration::from_secs(3));
    testbed.heartbeats.record_heartbeat(nodes[0], testbed.now);
    testbed.tick();
    let silent = explain(&testbed.state, &testbed.heartbeats, testbed.now, ObjectRef::Node(nodes[1]))
        .expect("a member");
    let wait = &silent.waits[0];
    assert!(
        wait.condition.contains("5 of 7 nodes stopped responding") || wait.condition.contains("5 of 6"),
        "{wait:?}"
    );
    assert!(wait.next.is_some_and(|next| next > testbed.now.after(Duration::from_secs(20))), "{wait:?}");
}

#[test]
fn events_are_bounded_and_survive_a_snapshot() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 64);
    let flip = |testbed: &mut Testbed, to| {
        let update = crate::admission::NodeUpdate {
            node: node.to_string(),
            availability: Some(to),
            ..Default::default()
        };
        testbed.submit(&crate::admission::Request::UpdateNode(update)).expect("a member");
    };
    for _ in 0..crate::state::events::EVENTS_MAX / 2 {
        flip(&mut testbed, crate::model::Availability::Pause);
        flip(&mut testbed, crate::model::Availability::Active);
    }
    assert_eq!(testbed.state.events().count(), crate::state::events::EVENTS_MAX);
    let oldest = testbed.state.events().next().expect("there are some").index;
    assert!(testbed.state.last_evicted_index() > 0 && testbed.state.last_evicted_index() < oldest);
    assert_eq!(State::restore(testbed.state.snapshot()), testbed.state);
}

fn explain_to(role: AccessRole, testbed: &Testbed, object: ObjectRef) -> Explanation {
    let state = Arc::new(testbed.state.clone());
    let view = crate::rules::access::view(&state, &Caller::user("ann", role, "default"));
    explain_in_view(&state, &view, &testbed.heartbeats, testbed.now, object).expect("it is visible")
}

#[test]
fn an_explanation_hides_the_output_of_a_health_check_from_a_viewer() {
    let mut testbed = Testbed::new();
    testbed.node("n1", 64);
    let web = testbed.service(spec("web", 1));
    testbed.settle();
    let task = testbed.tasks(web)[0].id;
    let report = testbed.report_of(task, Observed::Failed);
    let error = "unhealthy container: cannot log in with hunter2".into();
    testbed.commit(vec![Change::Report(Report { error, ..report })]).expect("it applies");
    testbed.tick();

    let shows_output = |role, object| format!("{:?}", explain_to(role, &testbed, object)).contains("hunter2");
    assert!(shows_output(AccessRole::Editor, ObjectRef::Task(task)));
    assert!(!shows_output(AccessRole::Viewer, ObjectRef::Task(task)));
    assert!(!shows_output(AccessRole::Viewer, ObjectRef::Service(web)));
}
