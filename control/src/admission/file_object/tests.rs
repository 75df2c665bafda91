use super::*;
use crate::admission::{DeclaredService, DeclaredSet, Request, admit};
use crate::ids::{ServiceId, TaskId};
use crate::level;
use crate::model::{EnvVar, Mode, Observed, OnChange, RestartCondition, TaskSpec};
use crate::report::dry_run::{SlotChange, simulate};
use crate::testing::{Testbed, spec, testbed, with_task};
use std::time::Duration;

const CONFIG: FileObjectKind = FileObjectKind::Config;
const SECRET: FileObjectKind = FileObjectKind::Secret;

fn described(kind: FileObjectKind, name: &str, payload: PayloadId) -> FileObjectSpec {
    FileObjectSpec { kind, name: name.into(), payload, ..FileObjectSpec::default() }
}

fn create(testbed: &mut Testbed, kind: FileObjectKind, name: &str, bytes: &str) -> FileObjectId {
    let payload = testbed.payload(bytes.as_bytes());
    match testbed.submit(&Request::CreateFileObject(described(kind, name, payload))) {
        Ok(RequestResult::FileObject(id)) => id,
        other => panic!("{other:?}"),
    }
}

fn new_bytes(kind: FileObjectKind, name: &str, payload: PayloadId) -> Request {
    Request::UpdateFileObject {
        kind,
        file_object: name.into(),
        version: None,
        labels: None,
        payload: Some(payload),
    }
}

fn change(testbed: &mut Testbed, name: &str, bytes: &str) {
    let payload = testbed.payload(bytes.as_bytes());
    testbed.submit(&new_bytes(CONFIG, name, payload)).expect("it exists");
}

fn file(name: &str, on_change: OnChange) -> FileReference {
    FileReference {
        name: name.into(),
        mode: FileReference::DEFAULT_MODE,
        on_change,
        ..FileReference::default()
    }
}

/// A service whose containers have these configs.
fn with_configs(name: &str, replicas: u32, configs: &[FileReference]) -> ServiceSpec {
    with_task(spec(name, replicas), |task| task.containers[0].options.configs = configs.to_vec())
}

fn with_config(name: &str, replicas: u32, config: &str) -> ServiceSpec {
    with_configs(name, replicas, &[file(config, OnChange::Restart)])
}

/// The version of a service's first config.
fn version(testbed: &Testbed, service: &str) -> u64 {
    let service = testbed.state.service_by_name(service).expect("it exists");
    service.spec.task.containers[0].options.configs[0].version
}

fn versions(testbed: &Testbed, name: &str) -> Vec<u64> {
    let file_object = testbed.state.file_object_by_name(CONFIG, name).expect("it exists");
    file_object.versions.keys().copied().collect()
}

#[test]
fn names_are_those_that_docker_allows() {
    let mut testbed = testbed();
    let payload = testbed.payload(b"hunter2");
    let mut message =
        |kind, name: &str| testbed.message(&Request::CreateFileObject(described(kind, name, payload)));
    for name in ["a", "db.password", "A_b-c.9", &"x".repeat(64)] {
        assert_eq!(message(SECRET, name), "done", "{name}");
    }
    for name in ["", ".a", "a-", "a b", "a/b/c", "é", &"x".repeat(65)] {
        let message = message(SECRET, name);
        assert!(message.starts_with("Invalid: ") && message.contains("invalid secret name `"), "{message}");
    }
    assert!(message(SECRET, "a").starts_with("AlreadyExists: a secret named a already exists ("));
    assert_eq!(message(CONFIG, "a"), "done", "kinds have names of their own");
    assert_eq!(message(FileObjectKind::Credential, "registry.example:5000"), "done");
    assert!(message(FileObjectKind::Credential, "registry.example/app").contains("invalid registry"));
}

#[test]
fn sizes_have_the_limits_of_docker() {
    let mut testbed = testbed();
    for (kind, max) in [(SECRET, 500 * 1024 - 1), (CONFIG, 1000 * 1024 - 1)] {
        let payload = testbed.payload(&vec![1; max]);
        assert_eq!(testbed.message(&Request::CreateFileObject(described(kind, "most", payload))), "done");
    }
    let payload = testbed.payload(&[1; 500 * 1024]);
    assert_eq!(
        testbed.message(&Request::CreateFileObject(described(SECRET, "more", payload))),
        "Invalid: secret more: the data is too large: 512000 bytes (maximum 511999)"
    );
    assert_eq!(
        testbed.message(&Request::AddPayload(RedactedBytes(vec![1; 1000 * 1024].into()))),
        "Invalid: the data is too large: 1024000 bytes (maximum 1023999)"
    );
    let payload = testbed.payload(b"");
    let message = testbed.message(&Request::CreateFileObject(described(CONFIG, "none", payload)));
    assert_eq!(message, "done");
}

#[test]
fn identical_payloads_are_stored_once() {
    let mut testbed = testbed();
    create(&mut testbed, CONFIG, "app", "one");
    let (changes, response) =
        admit(&testbed.state, &Request::AddPayload(RedactedBytes(b"one".as_slice().into())), testbed.now)
            .expect("some bytes");
    let file_object = testbed.state.file_object_by_name(CONFIG, "app").expect("it exists");
    assert_eq!(
        (changes, response),
        (Vec::new(), RequestResult::Payload(file_object.current_version().1.payload))
    );
    let same = new_bytes(CONFIG, "app", file_object.current_version().1.payload);
    assert_eq!(admit(&testbed.state, &same, testbed.now).expect("it exists").0, []);
}

#[test]
fn secrets_and_configs_require_upgraded_managers() {
    let mut testbed = Testbed::new();
    let message = testbed.message(&Request::AddPayload(RedactedBytes(b"one".as_slice().into())));
    assert!(message.contains("upgrade all managers first"), "{message}");
    assert_eq!(level::required_by_task(&with_config("web", 1, "app").task), level::SECRETS_AND_CONFIGS);
}

#[test]
fn a_new_payload_reaches_all_its_services_in_one_log_entry() {
    let mut testbed = testbed();
    create(&mut testbed, CONFIG, "app", "one");
    create(&mut testbed, CONFIG, "other", "another");
    for (service, config) in [("web", "app"), ("api", "app"), ("db", "other")] {
        testbed.service(with_config(service, 1, config));
    }
    let mut job = with_task(with_config("job", 1, "app"), |task| {
        task.restart.condition = RestartCondition::OnFailure;
    });
    job.mode = Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO };
    testbed.service(job);
    let payload = testbed.payload(b"two");
    let index = testbed.state.applied_index();
    testbed.submit(&new_bytes(CONFIG, "app", payload)).expect("it exists");
    assert_eq!(testbed.state.applied_index(), index + 1);
    let now = ["web", "api", "db", "job"].map(|service| version(&testbed, service));
    assert_eq!(now, [2, 2, 1, 1], "a job would run once more");
    let is_standalone = with_task(spec("shell", 1), |task| task.containers[0].options.standalone = true);
    let web = testbed.state.service_by_name("web").expect("it exists");
    assert!(pins_file_object_versions(
        &testbed.state,
        &Service { spec: is_standalone, ..Service::clone(web) }
    ));
}

#[test]
fn a_service_keeps_its_version_until_the_content_changes_and_returns_to_it() {
    let mut testbed = testbed();
    create(&mut testbed, CONFIG, "app", "one");
    testbed.service(with_config("web", 1, "app"));
    testbed.roll_out();
    change(&mut testbed, "app", "two");
    let rollback = |to| Request::RollbackService { service: "web".into(), version: None, to };
    testbed.submit(&rollback(None)).expect("there is an earlier spec");
    assert_eq!(version(&testbed, "web"), 1);
    let current = testbed.state.service_by_name("web").expect("it exists").spec.clone();
    testbed.update(with_task(current, |task| task.force = 1));
    assert_eq!(version(&testbed, "web"), 1, "nobody asked for another");
    change(&mut testbed, "app", "three");
    assert_eq!(version(&testbed, "web"), 3);
    testbed.tick();
    testbed.submit(&rollback(Some(1))).expect("it is remembered");
    let task = &testbed.state.service_by_name("web").expect("it exists").spec.task;
    let payload = task.payload_ids().next().and_then(|payload| testbed.state.payload(payload));
    assert_eq!(payload.expect("it is kept").bytes.0[..], b"one"[..]);
}

#[test]
fn file_object_in_use_cannot_be_removed_and_rollback_works_after_removal() {
    let mut testbed = testbed();
    create(&mut testbed, CONFIG, "app", "one");
    testbed.service(with_config("web", 1, "app"));
    testbed.roll_out();
    let remove = Request::RemoveFileObject { kind: CONFIG, file_object: "app".into() };
    assert_eq!(
        testbed.message(&remove),
        "FailedPrecondition: config app is in use by service web; remove it from that service first"
    );
    testbed.update(spec("web", 1));
    assert_eq!(testbed.message(&remove), "done");
    testbed.pass(UNREFERENCED_PAYLOAD_TTL * 2);
    testbed.tick();
    testbed
        .submit(&Request::RollbackService { service: "web".into(), version: None, to: None })
        .expect("its bytes are kept");
    let current = testbed.state.service_by_name("web").expect("it exists").spec.clone();
    testbed.update(with_task(current, |task| task.force = 1));
    assert_eq!(version(&testbed, "web"), 1);
    let message =
        testbed.message(&Request::CreateService { spec: with_config("new", 1, "app"), networks: vec![] });
    assert_eq!(message, "NotFound: no such config: app");
}

#[test]
fn versions_are_kept_as_long_as_a_revision_or_a_live_task_has_them() {
    let mut testbed = testbed();
    create(&mut testbed, CONFIG, "app", "1");
    let web = testbed.service(with_config("web", 0, "app"));
    for number in 2..=14 {
        change(&mut testbed, "app", &number.to_string());
        testbed.tick();
    }
    assert_eq!(versions(&testbed, "app"), (4..=14).collect::<Vec<_>>(), "ten revisions and the current spec");
    assert_eq!(testbed.state.payloads().count(), 11);
    testbed.scale("web", 1);
    testbed.settle();
    let task = testbed.tasks(web)[0].id;
    testbed.submit(&Request::RemoveService { service: "web".into() }).expect("it exists");
    change(&mut testbed, "app", "15");
    testbed.tick();
    assert_eq!(versions(&testbed, "app"), [14, 15], "the task has not ended yet");
    testbed.report(task, Observed::Shutdown);
    testbed.tick();
    assert_eq!(versions(&testbed, "app"), [15]);
    assert_eq!(testbed.state.payloads().count(), 1);
}

#[test]
fn reverting_to_an_earlier_payload_does_not_duplicate_it() {
    let mut testbed = testbed();
    create(&mut testbed, CONFIG, "app", "one");
    testbed.service(with_config("web", 0, "app"));
    for bytes in ["two", "one", "two", "one"] {
        change(&mut testbed, "app", bytes);
        testbed.tick();
    }
    assert_eq!(versions(&testbed, "app"), [4, 5]);
    assert_eq!(testbed.state.payloads().count(), 2);
    assert_eq!(
        testbed.message(&Request::RollbackService { service: "web".into(), version: None, to: Some(1) }),
        "done"
    );
}

#[test]
fn unreferenced_payloads_are_dropped_after_ten_minutes() {
    let mut testbed = testbed();
    let first = testbed.payload(b"one");
    testbed.pass(Duration::from_secs(360));
    testbed.tick();
    let second = testbed.payload(b"one");
    assert_ne!(first, second, "the first ones will soon be gone");
    testbed.pass(Duration::from_secs(239));
    testbed.tick();
    assert!(testbed.state.payload(first).is_some());
    testbed.pass(Duration::from_secs(1));
    testbed.tick();
    let left: Vec<PayloadId> = testbed.state.payloads().map(|payload| payload.id).collect();
    assert_eq!(left, [second]);
    let message = testbed.message(&Request::CreateFileObject(described(CONFIG, "app", first)));
    assert!(message.starts_with("Conflict: the uploaded data of config app has expired"), "{message}");
}

#[test]
fn payloads_of_rejected_requests_are_bounded() {
    let mut testbed = testbed();
    let named = create(&mut testbed, CONFIG, "app", "one");
    let all: Vec<PayloadId> = (0..70).map(|number| testbed.payload(&vec![number; 1_000_000])).collect();
    testbed.tick();
    let left: Vec<bool> = all.iter().map(|payload| testbed.state.payload(*payload).is_some()).collect();
    assert_eq!(left, (0..70).map(|number| number >= 3).collect::<Vec<_>>(), "the last 64 MiB are kept");
    let current = testbed.state.file_object(named).expect("it exists").current_version().1.payload;
    assert!(testbed.state.payload(current).is_some());
}

#[test]
fn secrets_and_configs_are_found_by_id_id_prefix_and_name() {
    let mut testbed = testbed();
    let id = create(&mut testbed, CONFIG, "app.conf", "one");
    let text = id.to_string();
    for (number, known) in ["app.conf", &text, &text[..5]].into_iter().enumerate() {
        assert_eq!(find_file_object(&testbed.state, CONFIG, known).expect(known).id, id);
        testbed.service(with_config(&format!("s{number}"), 1, known));
        let service = testbed.state.service_by_name(&format!("s{number}")).expect("it exists");
        let file = &service.spec.task.containers[0].options.configs[0];
        assert_eq!((file.file_object, &file.name[..], file.version), (id, "app.conf", 1));
    }
    let message =
        find_file_object(&testbed.state, SECRET, "app.conf").expect_err("it is a config").to_string();
    assert_eq!(message, "no such secret: app.conf");
}

#[test]
fn the_services_of_a_set_use_its_file_objects_by_name() {
    let mut testbed = testbed();
    let [one, two, key] = [&b"one"[..], b"two", b"key"].map(|bytes| testbed.payload(bytes));
    let service = |spec: ServiceSpec| DeclaredService {
        spec,
        fields: ["configs".to_owned(), "secrets".to_owned()].into(),
        networks: Vec::new(),
    };
    let web = with_task(with_config("web", 1, "app"), |task| {
        task.containers[0].options.secrets = vec![file("key", OnChange::Restart)];
    });
    let set = |app, services| {
        Request::ApplySet(DeclaredSet {
            owner: "shop".into(),
            file_objects: vec![described(CONFIG, "app", app), described(SECRET, "key", key)],
            services,
            prune: true,
            ..DeclaredSet::default()
        })
    };
    let index = testbed.state.applied_index();
    testbed.submit(&set(one, vec![service(web.clone())])).expect("each finds the other");
    assert_eq!((testbed.state.applied_index(), version(&testbed, "web")), (index + 1, 1));
    let again = admit(&testbed.state, &set(one, vec![service(web.clone())]), testbed.now);
    assert_eq!(again.expect("nothing is wrong with it").0, []);

    testbed.submit(&set(two, vec![service(web)])).expect("it is admitted");
    assert_eq!((testbed.state.applied_index(), version(&testbed, "web")), (index + 2, 2));
    assert_eq!(testbed.state.service_by_name("web").expect("it exists").revision, 2, "it is updated once");

    let nothing = DeclaredSet { owner: "shop".into(), prune: true, ..DeclaredSet::default() };
    testbed.submit(&Request::ApplySet(nothing)).expect("the service goes first");
    assert_eq!((testbed.state.file_objects().count(), testbed.state.services().count()), (0, 0));
}

#[test]
fn a_dry_run_shows_versions_and_the_services_that_are_updated() {
    let mut testbed = testbed();
    create(&mut testbed, SECRET, "db_password", "hunter2");
    let web = with_task(spec("web", 1), |task| {
        task.containers[0].options.secrets = vec![file("db_password", OnChange::Restart)];
    });
    let create = Request::CreateService { spec: web.clone(), networks: vec![] };
    let (new, _) = simulate(&testbed.state, &create, testbed.now).expect("it is admitted");
    testbed.service(web);
    testbed.settle();
    let payload = testbed.payload(b"correct horse");
    let update = new_bytes(SECRET, "db_password", payload);
    let (changed, _) = simulate(&testbed.state, &update, testbed.now).expect("it is admitted");
    let output: Vec<String> = changed.differences.iter().map(ToString::to_string).collect();
    assert_eq!(
        output,
        [
            "~ service web: task.containers[0].profile.secrets[0].version 1 → 2",
            "~ secret db_password: version 1 → 2",
        ]
    );
    let slot_changes: Vec<_> =
        changed.placements.iter().map(|placement| (&placement.name[..], placement.change)).collect();
    assert_eq!(slot_changes, [("web.1", SlotChange::Replaced)]);
    let all = format!("{new:?} {changed:?}");
    for hidden in ["hunter2", "correct horse", "payload", &payload.to_string()] {
        assert!(!all.contains(hidden), "{hidden} is in {all}");
    }
}

/// The tasks of a service that should be running.
fn wanted(testbed: &Testbed, service: ServiceId) -> Vec<TaskId> {
    let tasks = testbed.tasks(service);
    tasks.iter().filter(|task| task.is_live() && task.is_wanted()).map(|task| task.id).collect()
}

#[test]
fn a_task_is_replaced_only_if_the_on_change_policy_requires_it() {
    let mut testbed = testbed();
    for name in ["app", "tls"] {
        create(&mut testbed, CONFIG, name, name);
    }
    let configs = [file("app", OnChange::Signal("HUP".into())), file("tls", OnChange::Restart)];
    let web = testbed.service(with_configs("web", 2, &configs));
    testbed.settle();
    let before = wanted(&testbed, web);
    assert_eq!(before.len(), 2);

    change(&mut testbed, "app", "new");
    testbed.tick();
    assert_eq!(wanted(&testbed, web), before);
    for task in testbed.tasks(web) {
        assert_eq!(task.spec.containers[0].options.configs[0].version, 2, "it has the new file");
    }
    change(&mut testbed, "tls", "new");
    testbed.tick();
    assert_ne!(wanted(&testbed, web), before);

    let old = &testbed.state.service_by_name("web").expect("it exists").spec.task;
    let mut both = TaskSpec::clone(old);
    both.containers[0].options.configs[0].version += 1;
    assert!(old.can_update_in_place_to(&both));
    both.containers[0].env.push(EnvVar { name: "A".into(), value: "1".into() });
    assert!(!old.can_update_in_place_to(&both), "something else differs");
}
