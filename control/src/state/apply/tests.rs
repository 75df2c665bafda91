use crate::model::*;
use crate::state::{Change, EventKind, Object, ObjectEvent, Owner, State};
use crate::testing::{Testbed, init, port, spec, with_task};

/// A cluster with two nodes and a service of two running tasks.
fn running() -> (Testbed, crate::ServiceId) {
    let mut testbed = Testbed::new();
    testbed.node("n1", 1024);
    testbed.node("n2", 1024);
    let service = testbed.service(spec("web", 2));
    testbed.settle();
    (testbed, service)
}

#[test]
fn a_stale_proposal_changes_nothing_but_the_index() {
    let (mut testbed, service) = running();
    let task = testbed.tasks(service)[0].id;
    let before = testbed.state.snapshot();
    let changes = vec![
        Change::SetDesired { task, desired: Desired::Shutdown },
        Change::SetDesired { task, desired: Desired::Running },
    ];
    let stale = testbed.commit(changes).expect_err("wishes do not go back");
    assert!(stale.to_string().contains("is already shutdown"), "{stale}");
    let after = testbed.state.snapshot();
    assert_eq!(after.index, before.index + 1);
    assert_eq!(crate::Snapshot { index: before.index, ..after }, before);
}

#[test]
fn a_decision_on_an_older_version_is_stale() {
    let (mut testbed, id) = running();
    let service = testbed.state.service(id).expect("it exists").clone();
    let changed = with_task(service.spec.clone(), |task| task.force += 1);
    let update = Change::UpdateService {
        service: id,
        version: service.meta.version,
        spec: Box::new(changed),
        endpoint: service.endpoint.clone(),
        author: String::new(),
        rollback: None,
        reversal: None,
    };
    testbed.commit(vec![update.clone()]).expect("the first is in time");
    testbed.commit(vec![update]).expect_err("the second is not");
}

#[test]
fn two_objects_never_get_one_number() {
    let mut testbed = Testbed::new();
    let create = |testbed: &Testbed, name: &str| {
        let request = crate::admission::Request::CreateService { spec: spec(name, 1), networks: vec![] };
        crate::admission::admit(&testbed.state, &request, testbed.now).expect("a good spec").0
    };
    let one = create(&testbed, "one");
    let other = create(&testbed, "other");
    testbed.commit(one).expect("the first takes the number");
    testbed.commit(other).expect_err("the second has to ask again");
}

#[test]
fn reports_only_move_a_task_forward() {
    let (mut testbed, service) = running();
    let task = testbed.tasks(service)[0].clone();
    testbed.report(task.id, Observed::Starting);
    assert_eq!(testbed.state.task(task.id).expect("it exists").observed, Observed::Running);
    testbed.report(task.id, Observed::Failed);
    testbed.report(task.id, Observed::Shutdown);
    assert_eq!(testbed.state.task(task.id).expect("it exists").observed, Observed::Failed);
}

#[test]
fn a_node_can_only_report_its_own_tasks() {
    let (mut testbed, service) = running();
    let tasks = testbed.tasks(service);
    let one = &tasks[0];
    let other = &tasks[1];
    let mut report = testbed.report_of(one.id, Observed::Failed);
    report.node = other.node.expect("it has a node");
    testbed.commit(vec![Change::Report(report)]).expect("reports are never stale");
    assert_eq!(testbed.state.task(one.id).expect("it exists").observed, Observed::Running);
}

#[test]
fn an_older_session_is_stale() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 1024);
    let hostname = "n1".to_owned();
    let addr = "192.0.2.9:2377".to_owned();
    let open = Change::OpenSession { node, epoch: 1, hostname, addr, description: Description::default() };
    testbed.commit(vec![open]).expect_err("epoch 1 was taken when it joined");
}

#[test]
fn raft_ids_are_never_reused() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 1024);
    let mut seats = Vec::new();
    for role in [Role::Manager, Role::Worker, Role::Manager] {
        let version = testbed.state.node(node).expect("a member").meta.version;
        let availability = Availability::Active;
        let labels = Labels::new();
        testbed
            .commit(vec![Change::UpdateNode { node, version, role, availability, labels, taints: vec![] }])
            .expect("in time");
        seats.push(testbed.state.node(node).expect("a member").raft.map(|raft| raft.0));
    }
    assert_eq!(seats, [Some(2), None, Some(3)]);
}

#[test]
fn two_demotions_at_once_leave_a_manager() {
    let mut testbed = Testbed::new();
    let node = testbed.node("m2", 1024);
    let bootstrap_node = crate::admission::bootstrap_ids(init().id_seed).1;
    let set = |testbed: &Testbed, node, role| {
        let version = testbed.state.node(node).expect("a member").meta.version;
        let availability = Availability::Active;
        let labels = Labels::new();
        Change::UpdateNode { node, version, role, availability, labels, taints: vec![] }
    };
    let promote = set(&testbed, node, Role::Manager);
    testbed.commit(vec![promote]).expect("in time");
    let one = set(&testbed, bootstrap_node, Role::Worker);
    let other = set(&testbed, node, Role::Worker);
    testbed.commit(vec![one]).expect("one manager is left");
    testbed.commit(vec![other]).expect_err("none would be left");
}

#[test]
fn an_earlier_decision_does_not_end_a_newer_desired_state() {
    let (mut testbed, service) = running();
    let begun = |at: u64, gentle| Rebalance {
        since: crate::Timestamp(at),
        author: String::new(),
        left: 8,
        gentle,
        moving: std::collections::BTreeMap::new(),
    };
    let set = |since: Option<u64>, rebalance| Change::SetRebalance {
        service,
        since: since.map(crate::Timestamp),
        rebalance,
    };
    testbed.commit(vec![set(None, Some(begun(1, true)))]).expect("none goes on");
    testbed
        .commit(vec![set(None, Some(begun(2, true)))])
        .expect_err("one goes on, and nobody has asked for another");
    testbed.commit(vec![set(None, Some(begun(3, false)))]).expect("a user may always ask");
    testbed.commit(vec![set(Some(1), None)]).expect_err("it would end the user's");
    testbed.commit(vec![set(Some(3), None)]).expect("it ends the one that was meant");
    assert_eq!(testbed.state.service(service).expect("it exists").rebalance, None);
}

#[test]
fn a_terminated_task_releases_its_addresses() {
    let (mut testbed, service) = running();
    let task = testbed.tasks(service)[0].clone();
    let (network, address) = task.addresses[0];
    assert_eq!(testbed.state.address_owner(network, address), Some(Owner::Task(task.id)));
    testbed.report(task.id, Observed::Failed);
    assert_eq!(testbed.state.address_owner(network, address), None);
}

#[test]
fn a_removed_service_frees_its_name_address_and_ports_at_once() {
    let mut testbed = Testbed::new();
    let mut wanted = spec("web", 1);
    wanted.endpoint.ports.push(port(Some(80), 80, PortMode::Ingress));
    for _ in 0..20 {
        let id = testbed.service(wanted.clone());
        testbed.tick();
        let version = testbed.state.service(id).expect("it exists").meta.version;
        testbed.commit(vec![Change::RemoveService { service: id, version }]).expect("in time");
        testbed.tick();
    }
    let snapshot = testbed.state.snapshot();
    assert_eq!((snapshot.services.len(), snapshot.tasks.len()), (0, 0));
    assert_eq!(testbed.state.addresses.len(), 0, "nothing leaks");
}

#[test]
fn former_specs_are_kept_up_to_a_limit() {
    let (mut testbed, id) = running();
    for force in 1..=15 {
        let service = testbed.state.service(id).expect("it exists").clone();
        let spec = with_task(service.spec.clone(), |task| task.force = force);
        let version = service.meta.version;
        let endpoint = service.endpoint.clone();
        let update = Change::UpdateService {
            service: id,
            version,
            spec: Box::new(spec),
            endpoint,
            author: String::new(),
            rollback: None,
            reversal: None,
        };
        testbed.commit(vec![update]).expect("in time");
    }
    let service = testbed.state.service(id).expect("it exists");
    let numbers: Vec<u64> = service.previous.iter().map(|revision| revision.number).collect();
    assert_eq!(numbers, (6..=15).collect::<Vec<_>>());
    assert_eq!((service.revision, service.spec_version), (16, 16));
}

#[test]
fn tasks_share_the_spec_of_their_service() {
    let (testbed, service) = running();
    let tasks = testbed.tasks(service);
    assert!(std::sync::Arc::ptr_eq(&tasks[0].spec, &tasks[1].spec));
}

#[test]
fn watchers_learn_which_objects_changed() {
    let (mut testbed, service) = running();
    let task = testbed.tasks(service)[0].clone();
    let change = Change::SetDesired { task: task.id, desired: Desired::Shutdown };
    let applied = testbed.commit(vec![change]).expect("in time");
    assert_eq!(applied.events, [ObjectEvent { object: Object::Task(task.id), kind: EventKind::Updated }]);
}

#[test]
fn a_cluster_is_initialized_only_once() {
    let mut testbed = Testbed::new();
    let (changes, _) =
        crate::admission::init(&State::default(), &init(), testbed.now).expect("an empty state");
    testbed.commit(changes).expect_err("there is one already");
    let cluster = testbed.state.cluster().expect("it exists");
    assert_eq!(
        (cluster.id, testbed.state.nodes().next().expect("the founder").id),
        crate::admission::bootstrap_ids(7)
    );
    assert_eq!(
        testbed.state.network(cluster.default_network).expect("it exists").subnet.to_string(),
        "10.0.0.0/16"
    );
}

#[test]
fn a_secret_is_not_printed() {
    let testbed = Testbed::new();
    let printed = format!("{:?}", testbed.state);
    assert!(!printed.contains("wwww") && !printed.contains("\"key\""), "{printed}");
}

#[test]
fn forcing_a_new_cluster_leaves_one_manager_and_rejoining_ones_get_new_raft_ids() {
    let mut testbed = Testbed::new();
    let other = testbed.node("m2", 1024);
    let bootstrap_node = crate::admission::bootstrap_ids(init().id_seed).1;
    let node = |testbed: &Testbed, id| testbed.state.node(id).expect("a member").clone();
    let set = |testbed: &Testbed, role, availability| {
        let version = node(testbed, other).meta.version;
        let labels = Labels::new();
        Change::UpdateNode { node: other, version, role, availability, labels, taints: vec![] }
    };
    let promote = set(&testbed, Role::Manager, Availability::Active);
    testbed.commit(vec![promote]).expect("in time");
    let raft_id = node(&testbed, bootstrap_node).raft;

    let addr = "192.0.2.99:2377";
    let anew = crate::rules::membership::begin_epoch(&testbed.state, 1 << 32, bootstrap_node, addr)
        .expect("it is news");
    testbed.commit(vec![anew.clone()]).expect("a later incarnation");
    testbed.commit(vec![anew]).expect_err("it is so already");
    assert!(crate::rules::membership::begin_epoch(&testbed.state, 1 << 32, bootstrap_node, addr).is_none());
    assert_eq!(
        (node(&testbed, bootstrap_node).raft, node(&testbed, bootstrap_node).addr.as_str()),
        (raft_id, addr)
    );
    assert_eq!((node(&testbed, other).raft, node(&testbed, other).role), (None, Role::Manager));
    assert_eq!(testbed.state.manager_count(), 1);

    // An unrelated change to the manager does not give it a Raft member ID.
    let drain = set(&testbed, Role::Manager, Availability::Drain);
    testbed.commit(vec![drain]).expect("in time");
    assert_eq!(node(&testbed, other).raft, None);
    let reseat = Change::Reseat { node: other, lost: None };
    testbed.commit(vec![reseat.clone()]).expect("it has none");
    assert_eq!(
        node(&testbed, other).raft.map(|raft_id| raft_id.0),
        Some(3),
        "never one that was given before"
    );
    testbed.commit(vec![reseat]).expect_err("it has one now");

    // The last Raft member cannot be demoted, even if there are other managers outside the Raft group.
    let lost = node(&testbed, other).raft;
    testbed.commit(vec![Change::Reseat { node: other, lost }]).expect("its log was lost");
    assert_eq!(node(&testbed, other).raft.map(|raft_id| raft_id.0), Some(4));
}
