use super::*;
use crate::admission::NodeUpdate;
use crate::model::{Availability, Mode, UpdateOrder};
use crate::testing::{MIB, Testbed, port, spec, with_task};

fn message(outcome: &DryRunOutcome) -> Vec<String> {
    outcome
        .placements
        .iter()
        .map(|placement| {
            format!(
                "{} {}→{} {:?}",
                placement.name, placement.node_before, placement.node_after, placement.change
            )
        })
        .collect()
}

fn testbed(nodes: usize, memory_mib: u64) -> Testbed {
    let mut testbed = Testbed::new();
    for number in 1..=nodes {
        testbed.node(&format!("n{number}"), memory_mib);
    }
    testbed
}

fn run(testbed: &mut Testbed) {
    for _ in 0..5 {
        testbed.settle();
    }
}

#[test]
fn a_preview_shows_the_same_as_a_complete_dry_run() {
    let mut testbed = testbed(2, 1024);
    testbed.service(spec("old", 1));
    run(&mut testbed);
    let root = Caller::root();
    let create = Request::CreateService { spec: spec("web", 2), networks: Vec::new() };
    let remove = Request::RemoveService { service: "old".into() };

    for (request, expected) in [(create, "+ service web declared"), (remove, "- service old declared")] {
        let (complete, _) = simulate(&testbed.state, &request, testbed.now).expect("it is admitted");
        let (changes, _) =
            admit_as(&testbed.state, &root, None, &request, testbed.now).expect("it is admitted");
        let admitted = (&request, changes);
        let preview =
            simulate_admitted(&testbed.state, &root, admitted, DiffDepth::Preview, testbed.now, &|| false);
        let preview = preview.expect("it is simulated");

        let differences: Vec<String> = preview.differences.iter().map(ToString::to_string).collect();
        assert_eq!(differences, [expected]);
        assert!(complete.differences.len() > 1);
        assert_eq!(DryRunOutcome { differences: complete.differences.clone(), ..preview }, complete);
    }
}

#[test]
fn every_changed_field_is_reported_by_its_path() {
    let mut old = with_task(spec("web", 2), |task| {
        task.containers[0].args = vec!["a: b".into(), "c".into()];
        task.restart.max_attempts = Some(3);
    });
    old.labels.insert("a \"b\": c".into(), "1".into());
    let mut new = with_task(old.clone(), |task| {
        task.containers[0].image = "demo:2\n".into();
        task.containers[0].args[1] = "d".into();
        task.restart.max_attempts = None;
        task.resources.reservations.memory_bytes = 64 * MIB;
    });
    new.mode = Mode::Replicated { replicas: 5 };
    new.labels.insert("a \"b\": c".into(), "2".into());
    new.endpoint.ports.push(port(Some(80), 8080, crate::model::PortMode::Ingress));
    new.update.order = UpdateOrder::StartFirst;
    let differences = difference::diff_values("service web", Some(&old), Some(&new));
    let output: Vec<String> = differences.iter().map(ToString::to_string).collect();
    for expected in [
        "~ service web: mode.replicas 2 → 5",
        "~ service web: task.containers[0].image \"demo\" → \"demo:2\\n\"",
        "~ service web: task.containers[0].args[1] \"c\" → \"d\"",
        "~ service web: task.resources.reservations.memory_bytes 0 → 67108864",
        "~ service web: update.order StopFirst → StartFirst",
        "+ service web: endpoint.ports[0].target 8080",
    ] {
        assert!(output.contains(&expected.to_owned()), "{expected} is not in {output:#?}");
    }
    assert!(output.iter().any(|line| line.contains("max_attempts") && line.contains("3")), "{output:#?}");
    assert!(
        output.iter().any(|line| line.contains("labels.") && line.ends_with("\"1\" → \"2\"")),
        "{output:#?}"
    );
    assert_eq!(difference::diff_values("service web", Some(&old), Some(&old)), []);
}

#[test]
fn the_spelling_of_a_docker_request_is_not_a_difference() {
    let mut testbed = crate::testing::testbed();
    let spelled = |differences: &str| ServiceSpec {
        spelling: Some(crate::model::Spelling { differences: differences.into(), ..Default::default() }),
        ..spec("web", 1)
    };
    let id = testbed.service(spelled("PASSWORD=old"));
    assert!(testbed.state.service(id).is_some_and(|service| service.spec.spelling.is_some()));
    let differences = |request| simulate(&testbed.state, &request, testbed.now).expect("valid").0.differences;
    let service = "web".to_owned();
    let spec = spelled("PASSWORD=new");
    assert_eq!(differences(Request::UpdateService { service, version: None, spec, networks: vec![] }), []);
    let removed = differences(Request::RemoveService { service: "web".into() });
    assert!(!removed.is_empty() && !format!("{removed:?}").contains("PASSWORD"), "{removed:#?}");
}

#[test]
fn a_dry_run_changes_nothing_and_repeats_its_result() {
    let mut testbed = testbed(3, 64);
    testbed.service(spec("web", 3));
    run(&mut testbed);
    let before = testbed.state.clone();
    let request = Request::ScaleService { service: "web".into(), replicas: 1 };
    let (once, _) = simulate(&testbed.state, &request, testbed.now).expect("valid");
    let (again, _) = simulate(&testbed.state, &request, testbed.now).expect("valid");
    assert_eq!(once, again);
    assert_eq!(testbed.state, before);
    assert_eq!(once.placements.iter().filter(|placement| placement.change == SlotChange::Stops).count(), 2);
    assert!(once.converges);
    assert_eq!(once.describe_drift(&again), None);
}

#[test]
fn a_drain_lists_new_placements_and_peak_reservations() {
    let mut testbed = testbed(2, 100);
    let mut web = with_task(spec("web", 2), |task| task.resources.reservations.memory_bytes = 40 * MIB);
    web.update.order = UpdateOrder::StartFirst;
    testbed.service(web);
    run(&mut testbed);
    let node = testbed.state.nodes().find(|node| node.hostname == "n1").expect("a member").id;
    let availability = Some(Availability::Drain);
    let drain =
        Request::UpdateNode(NodeUpdate { node: node.to_string(), availability, ..NodeUpdate::default() });
    let (outcome, _) = simulate(&testbed.state, &drain, testbed.now).expect("valid");
    let moves = message(&outcome).into_iter().filter(|line| line.contains("n1→n2 Replaced")).count();
    assert_eq!(moves, 1, "{outcome:#?}");
    assert!(outcome.converges);
    let peak =
        |name: &str| outcome.peak_reservations.iter().find(|peak| peak.node == name).expect("it is touched");
    let memory = |resources: Resources| resources.memory_bytes / MIB;
    let n2 = peak("n2");
    assert_eq!(
        (memory(n2.before), memory(n2.peak), memory(n2.after), memory(n2.capacity)),
        (40, 80, 80, 100)
    );
    assert_eq!((memory(peak("n1").peak), memory(peak("n1").after)), (40, 0));
    assert_eq!(outcome.differences[0].to_string(), "~ node n1: availability Active → Drain");
}

#[test]
fn an_unschedulable_task_is_reported() {
    let mut testbed = testbed(1, 64);
    let big = with_task(spec("big", 2), |task| task.resources.reservations.memory_bytes = 40 * MIB);
    let request = Request::CreateService { spec: big, networks: vec![] };
    run(&mut testbed);
    let (outcome, _) = simulate(&testbed.state, &request, testbed.now).expect("valid");
    assert!(!outcome.converges);
    assert_eq!(message(&outcome), ["big.1 →n1 Starts", "big.2 → Starts"]);
    assert!(outcome.placements[1].pending_reason.contains("insufficient memory on 1 node"), "{outcome:?}");
}

#[test]
fn a_plan_names_changes_made_since() {
    let mut testbed = testbed(3, 64);
    testbed.service(spec("web", 2));
    run(&mut testbed);
    let request = Request::ScaleService { service: "web".into(), replicas: 3 };
    let (planned, _) = simulate(&testbed.state, &request, testbed.now).expect("valid");
    // An irrelevant change makes no difference.
    let labels_add = [("a".to_owned(), "b".to_owned())].into();
    testbed
        .submit(&Request::UpdateNode(NodeUpdate { node: "n1".into(), labels_add, ..NodeUpdate::default() }))
        .expect("a member");
    let (now, _) = simulate(&testbed.state, &request, testbed.now).expect("valid");
    assert_eq!(planned.describe_drift(&now), None);
    // The node on which the task would have been placed is paused.
    let goes = planned
        .placements
        .iter()
        .find(|placement| placement.change == SlotChange::Starts)
        .expect("one more")
        .node_after
        .clone();
    let availability = Some(Availability::Pause);
    testbed
        .submit(&Request::UpdateNode(NodeUpdate {
            node: goes.clone(),
            availability,
            ..NodeUpdate::default()
        }))
        .expect("a member");
    let (now, _) = simulate(&testbed.state, &request, testbed.now).expect("valid");
    let moved = planned.describe_drift(&now).expect("it matters");
    assert!(
        moved.starts_with("web.3 would be placed on n") && moved.ends_with(&format!("instead of {goes}")),
        "{moved}"
    );
    // Another user has scaled the service.
    testbed.scale("web", 4);
    let (now, _) = simulate(&testbed.state, &request, testbed.now).expect("valid");
    let moved = planned.describe_drift(&now).expect("it matters");
    assert!(moved.starts_with("its changes are no longer the same"), "{moved}");
}

#[test]
fn a_plan_of_an_earlier_version_lacks_only_the_defaults_of_new_fields() {
    let added = |path: &str, value: &str| Difference {
        of: "service web".into(),
        path: path.into(),
        before: String::new(),
        after: value.into(),
    };
    let plan = [added("name", "\"web\""), added("init", "true")];
    for (extra, is_drift) in [
        (added("keeps_unhealthy", "false"), false),
        (added("mounts[0].scope", "Auto"), false),
        (added("image_digest", "\"sha256:1\""), true),
        (added("init", "false"), true),
    ] {
        let now = [plan[0].clone(), plan[1].clone(), extra.clone()];
        assert_eq!(describe_mismatch(&plan, &now).is_some(), is_drift, "{extra}");
    }
    let update = [added("labels.a", "\"b\"")];
    assert!(describe_mismatch(&update, &[update[0].clone(), added("init", "false")]).is_some());
}

fn changed_slots(testbed: &Testbed, request: &Request) -> Vec<String> {
    let (outcome, _) = simulate(&testbed.state, request, testbed.now).expect("valid");
    message(&outcome).into_iter().filter(|line| !line.ends_with("Stays")).collect()
}

fn set_availability(node: &str, availability: Availability) -> Request {
    Request::UpdateNode(NodeUpdate {
        node: node.into(),
        availability: Some(availability),
        ..NodeUpdate::default()
    })
}

#[test]
fn a_plan_lists_the_pending_tasks_that_get_a_node() {
    let mut testbed = testbed(1, 64);
    testbed.submit(&set_availability("n1", Availability::Drain)).expect("a member");
    testbed.service(spec("web", 1));
    run(&mut testbed);
    assert_eq!(changed_slots(&testbed, &set_availability("n1", Availability::Active)), ["web.1 →n1 Starts"]);
}

#[test]
fn a_plan_omits_a_restart_that_is_due_anyway_unless_it_changes_the_task() {
    let mut testbed = testbed(1, 64);
    let web = testbed.service(spec("web", 2));
    run(&mut testbed);
    let scale = Request::ScaleService { service: "web".into(), replicas: 3 };
    let (planned, _) = simulate(&testbed.state, &scale, testbed.now).expect("valid");
    testbed.report(testbed.tasks(web)[0].id, crate::model::Observed::Failed);
    assert_eq!(changed_slots(&testbed, &scale), ["web.3 →n1 Starts"]);
    let (now, _) = simulate(&testbed.state, &scale, testbed.now).expect("valid");
    assert_eq!((planned.describe_drift(&now), now.describe_drift(&planned)), (None, None));

    let mut spec = testbed.state.service(web).expect("it exists").spec.clone();
    Arc::make_mut(&mut spec.task).force += 1;
    let restart = Request::UpdateService { service: "web".into(), version: None, spec, networks: vec![] };
    assert_eq!(changed_slots(&testbed, &restart), ["web.1 →n1 Starts", "web.2 n1→n1 Replaced"]);
}

#[test]
fn a_drain_during_an_update_lists_only_the_tasks_that_it_moves() {
    let mut testbed = testbed(3, 64);
    let web = testbed.service(spec("web", 3));
    run(&mut testbed);
    let spec = testbed.state.service(web).expect("it exists").spec.clone();
    testbed.update(with_task(spec, |task| task.containers[0].image = "demo:2".into()));
    let changed = changed_slots(&testbed, &set_availability("n3", Availability::Drain));
    assert!(changed.len() == 1 && changed[0].contains(" n3→"), "{changed:?}");
}

#[test]
fn a_plan_lists_the_tasks_that_get_a_new_file_without_a_restart() {
    use crate::model::{FileObjectKind, FileObjectSpec, FileReference, OnChange};
    let mut testbed = crate::testing::testbed();
    let kind = FileObjectKind::Config;
    let name = "settings".to_owned();
    let payload = testbed.payload(b"1");
    let config = FileObjectSpec { kind, name: name.clone(), payload, ..FileObjectSpec::default() };
    testbed.submit(&Request::CreateFileObject(config)).expect("valid");
    let file =
        FileReference { name: name.clone(), mode: 0o444, on_change: OnChange::Nothing, ..Default::default() };
    testbed.service(with_task(spec("web", 1), |task| task.containers[0].options.configs = vec![file]));
    run(&mut testbed);
    let payload = Some(testbed.payload(b"2"));
    let update = Request::UpdateFileObject { kind, file_object: name, version: None, labels: None, payload };
    assert_eq!(changed_slots(&testbed, &update), ["web.1 n1→n1 Updated"]);
}
