use super::*;
use crate::admission::{Request, SessionRequest};
use crate::ids::NodeId;
use crate::model::{Availability, Description, Desired, Mount, RestartCondition, VolumeSpec};
use crate::state::{Change, Report};
use crate::testing::{Testbed, spec, with_task};

fn plan(tasks: &[(&str, &[&str], u64)]) -> (StopPlan, BTreeSet<TaskId>) {
    let settings = tasks.iter().zip(1..).map(|((service, depends_on, seconds), id)| {
        let depends_on = depends_on.iter().map(ToString::to_string).collect();
        let grace = Duration::from_secs(*seconds);
        (TaskId(id), StopSettings { service: service.to_string(), depends_on, grace_period: grace })
    });
    let plan = StopPlan(settings.collect());
    let all = plan.0.keys().copied().collect();
    (plan, all)
}

#[test]
fn dependents_stop_first_and_the_bound_covers_every_wave() {
    let (plan, all) = plan(&[("db", &[], 60), ("api", &["db"], 5), ("web", &["api"], 1), ("cron", &[], 3)]);
    assert_eq!(plan.stoppable_tasks(&all), [3, 4].map(TaskId).into());
    assert_eq!(plan.stoppable_tasks(&[1, 2, 4].map(TaskId).into()), [2, 4].map(TaskId).into());
    assert_eq!(plan.max_duration(all, Duration::from_secs(100)), Duration::from_secs(368));
}

#[test]
fn a_cycle_or_an_unknown_task_does_not_hold_up_a_shutdown() {
    let (plan, all) = plan(&[("a", &["b"], 1), ("b", &["a"], 2)]);
    assert_eq!(plan.stoppable_tasks(&all), all);
    assert_eq!(plan.stoppable_tasks(&[1, 9].map(TaskId).into()), [1, 9].map(TaskId).into());
    assert_eq!(plan.grace_period(TaskId(9)), DEFAULT_GRACE_PERIOD);
}

fn open_session(testbed: &mut Testbed, id: NodeId, shutting_down: bool) {
    let node = testbed.state.node(id).expect("a member").clone();
    let description = Description { shutting_down, ..node.description.clone() };
    let session =
        SessionRequest { node: id, hostname: node.hostname.clone(), addr: node.addr.clone(), description };
    testbed.submit(&Request::OpenSession(session)).expect("a member");
    testbed.tick();
}

fn evict(testbed: &mut Testbed, task: &Task) {
    let report = Report { ready: Some(false), ..testbed.report_of(task.id, Observed::Running) };
    testbed.commit(vec![Change::Report(report)]).expect("a report applies");
    testbed.tick();
}

fn two_nodes() -> Testbed {
    let mut testbed = Testbed::new();
    testbed.node("n1", 64);
    testbed.node("n2", 64);
    testbed.upgrade();
    testbed
}

#[test]
fn an_evicted_task_is_replaced_elsewhere_whatever_its_restart_policy() {
    let mut testbed = two_nodes();
    let service =
        testbed.service(with_task(spec("web", 1), |task| task.restart.condition = RestartCondition::None));
    testbed.settle();
    let old = testbed.tasks(service).remove(0);
    let node = old.node.expect("it is placed");
    open_session(&mut testbed, node, true);
    assert_eq!(testbed.tasks(service).len(), 1, "it serves until its node evicts it");

    evict(&mut testbed, &old);
    let [old, new] = &testbed.tasks(service)[..] else { panic!("no replacement") };
    assert_eq!(old.desired, Desired::Shutdown);
    assert!(new.node.is_some_and(|other| other != node));
    assert_eq!((new.restarts, new.failures), (0, 0));
    assert_eq!(testbed.state.node(node).expect("a member").availability, Availability::Active);
}

#[test]
fn a_task_with_a_local_volume_waits_until_its_node_has_booted() {
    let mut testbed = two_nodes();
    let source = "data".to_owned();
    let target = "/data".to_owned();
    let volume = VolumeSpec::default();
    let mount = Mount::Volume {
        source,
        target,
        read_only: false,
        no_copy: false,
        spec: volume,
        scope: Default::default(),
        upload: None,
    };
    let service = testbed.service(with_task(spec("db", 1), |task| task.containers[0].mounts = vec![mount]));
    testbed.settle();
    let old = testbed.tasks(service).remove(0);
    let node = old.node.expect("it is placed");
    open_session(&mut testbed, node, true);
    evict(&mut testbed, &old);
    testbed.report(old.id, Observed::Shutdown);
    testbed.tick();
    let waiting = testbed.tasks(service).remove(1);
    assert!(waiting.node.is_none() && waiting.note.contains("shutting down"), "{waiting:?}");

    open_session(&mut testbed, node, false);
    let new = testbed.tasks(service).remove(1);
    assert_eq!((new.node, new.desired), (Some(node), Desired::Running));
}

#[test]
fn a_cluster_of_an_older_level_stores_nothing_of_a_shutdown() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 64);
    assert!(testbed.state.feature_level() < crate::level::NODE_SHUTDOWN);
    open_session(&mut testbed, node, true);
    assert!(!testbed.state.node(node).expect("a member").description.shutting_down);
}
