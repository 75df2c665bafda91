use super::*;
use crate::model::{Mount, NodeStatus, OnNodeLoss, ServiceSpec, VolumeSpec};
use crate::state::NewTask;
use crate::testing::{Testbed, spec, with_task};

fn report_volumes(testbed: &mut Testbed, node: NodeId, names: &[&str]) -> bool {
    let note = record_reported_volumes(&testbed.state, node, names.iter().copied());
    note.map(|change| testbed.commit(vec![change]).expect("it is never stale")).is_some()
}

fn mounting(name: &str, replicas: u32, volume: &str) -> ServiceSpec {
    with_task(spec(name, replicas), |task| {
        task.containers[0].mounts.push(Mount::Volume {
            source: volume.into(),
            target: "/data".into(),
            read_only: false,
            no_copy: false,
            spec: VolumeSpec::default(),
            scope: Default::default(),
            upload: None,
        });
    })
}

#[test]
fn the_replicas_of_a_manifest_share_one_copy_of_a_claim_but_not_of_a_template() {
    use crate::model::{DeclaredService, DeclaredSet, Manifest};
    for (volume, expected_nodes) in [("data", 1), ("data-{{.Task.Slot}}", 2)] {
        let mut testbed = Testbed::new();
        testbed.node("n1", 1024);
        testbed.node("n2", 1024);
        testbed.upgrade();
        let service = DeclaredService {
            spec: mounting("db", 2, volume),
            fields: Default::default(),
            networks: Vec::new(),
        };
        let owner = "shop".into();
        let origin = Manifest::ORIGIN_PREFIX.into();
        let set = DeclaredSet { owner, origin, services: vec![service], ..Default::default() };
        let (changes, _) =
            crate::admission::admit(&testbed.state, &crate::admission::Request::ApplySet(set), testbed.now)
                .unwrap();
        testbed.commit(changes).unwrap();
        testbed.tick();
        let nodes = std::collections::BTreeSet::from_iter(testbed.state.tasks().filter_map(|task| task.node));
        assert_eq!(nodes.len(), expected_nodes, "{volume}");
    }
}

#[test]
fn a_nodes_volumes_are_recorded_once_and_as_differences() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 1024);
    assert!(!report_volumes(&mut testbed, node, &["data"]), "some managers would not understand it");
    testbed.upgrade();
    assert!(report_volumes(&mut testbed, node, &["data", "logs", "no name", "x"]));
    assert!(!report_volumes(&mut testbed, node, &["logs", "data"]), "nothing periodic enters the log");
    let change = record_reported_volumes(&testbed.state, node, ["data", "more"]).expect("it is news");
    let gained = vec!["more".to_owned()];
    let lost = vec!["logs".to_owned()];
    assert_eq!(change, Change::NoteVolumes { node, gained, lost });
    let version = testbed.state.node(node).expect("a member").meta.version;
    testbed.commit(vec![change]).expect("it is never stale");
    assert_eq!(
        testbed.state.node(node).expect("a member").meta.version,
        version,
        "an administrator is not disturbed"
    );
    assert_eq!(State::restore(testbed.state.snapshot()), testbed.state);
    assert!(report_volumes(&mut testbed, node, &[]));
    assert_eq!(testbed.state.volumes().count(), 0);
}

#[test]
fn a_node_cannot_fill_the_state() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 1024);
    testbed.upgrade();
    let names: Vec<String> = (0..VOLUMES_MAX + 50).map(|number| format!("volume-{number:05}")).collect();
    report_volumes(&mut testbed, node, &names.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(testbed.state.volumes_on(node).map(BTreeSet::len), Some(VOLUMES_MAX));
    let change = Change::NoteVolumes { node, gained: vec!["one-more".into()], lost: vec![] };
    testbed.commit(vec![change]).expect("it is never stale");
    assert_eq!(testbed.state.volumes_on(node).map(BTreeSet::len), Some(VOLUMES_MAX));
}

#[test]
fn before_level_7_a_user_is_warned_of_files_that_a_service_will_not_find() {
    let mut testbed = Testbed::new();
    let nodes = ["n1", "n2"].map(|name| testbed.node(name, 1024));
    for node in testbed.state.nodes().map(|node| node.id).collect::<Vec<_>>() {
        testbed.alter(node, |node| node.description.level = level::VOLUME_LOCATIONS);
    }
    testbed.tick();
    report_volumes(&mut testbed, nodes[1], &["data", "shard-2"]);
    let elsewhere = |spec| {
        with_task(spec, |task| {
            task.placement.constraints.push("node.hostname==n1".parse().expect("a constraint"));
        })
    };
    assert_eq!(missing_data_warnings(&testbed.state, &mounting("db", 1, "data"), None), [""; 0]);
    assert_eq!(
        missing_data_warnings(&testbed.state, &elsewhere(mounting("db", 1, "data")), None),
        ["there are files in volume data on n2, which its constraints exclude: db starts with an empty one"]
    );
    let sharded = elsewhere(mounting("db", 2, "shard-{{.Task.Slot}}"));
    assert!(missing_data_warnings(&testbed.state, &sharded, None)[0].contains("shard-2 on n2"));
    assert_eq!(
        missing_data_warnings(&testbed.state, &elsewhere(mounting("db", 1, "shard-{{.Task.Slot}}")), None),
        [""; 0]
    );

    testbed.alter(nodes[1], |node| node.status = NodeStatus::Down);
    let waits = missing_data_warnings(&testbed.state, &mounting("db", 1, "data"), None);
    assert_eq!(waits, ["the files of volume data are on n2, which is down: db waits for it"]);
    assert_eq!(
        missing_data_warnings(&testbed.state, &mounting("db", 1, "data"), Some(&mounting("db", 1, "data"))),
        [""; 0]
    );
    let replaced = with_task(mounting("db", 1, "data"), |task| task.on_node_loss = Some(OnNodeLoss::Replace));
    assert!(missing_data_warnings(&testbed.state, &replaced, None)[0].contains("on n2, which is down"));
    report_volumes(&mut testbed, nodes[0], &["data"]);
    assert_eq!(
        missing_data_warnings(&testbed.state, &elsewhere(mounting("db", 1, "data")), None),
        [""; 0],
        "n1 has one, too"
    );
}

#[test]
fn a_node_that_is_removed_takes_its_volumes_with_it() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 1024);
    testbed.upgrade();
    report_volumes(&mut testbed, node, &["data"]);
    testbed
        .submit(&crate::admission::Request::RemoveNode { node: "n1".into(), force: true })
        .expect("a worker");
    assert_eq!(testbed.state.volumes().count(), 0);
    let change = Change::NoteVolumes { node, gained: vec!["data".into()], lost: vec![] };
    testbed.commit(vec![change]).expect("it is never stale");
    assert_eq!(testbed.state.volumes().count(), 0);
}

#[test]
fn the_volume_of_any_slot_is_reserved() {
    let mut testbed = Testbed::new();
    testbed.upgrade();
    testbed.service(mounting("db", 1, "pg15{{.Task.Slot}}-data"));
    testbed.service(mounting("kv", 1, "kv-{{.Task.Index}}"));

    for (name, expected) in
        [("pg1512-data", true), ("kv-0", true), ("kv-7", true), ("kv-7b", false), ("pg16-data", false)]
    {
        assert_eq!(is_reserved(&testbed.state, name), expected, "{name}");
    }
}

#[test]
fn a_task_id_that_a_stale_plan_gave_to_another_service_concerns_the_volumes_of_both() {
    let mut testbed = Testbed::new();
    testbed.upgrade();
    let db = testbed.service(mounting("db", 1, "rows"));
    let queue = testbed.service(mounting("queue", 1, "jobs"));
    let without_tasks = testbed.state.clone();
    let first_task = testbed.tick().changes.into_iter().find_map(|change| match change {
        Change::CreateTask(task) => Some(task),
        _ => None,
    });
    let first_task = first_task.expect("both services lack a task");

    let [planned, committed] = [db, queue].map(|service| {
        testbed.state = without_tasks.clone();
        let task = NewTask { service, ..first_task.clone() };
        testbed.commit(vec![Change::CreateTask(task)]).expect("its number is unused");
        testbed.state.clone()
    });
    let both = BTreeSet::from(["jobs".into(), "rows".into()]);
    assert_eq!(ChangedVolumes::between(&planned, &committed), ChangedVolumes::Around(both));
}
