use super::*;
use crate::admission::{Request, RequestResult, admit};
use crate::model::{DeclaredService, EnvVar, FileObjectSpec, FileReference, Joined, NetworkSpec, Observed};
use crate::state::UNREFERENCED_PAYLOAD_TTL;
use crate::testing::{Testbed, spec, testbed, with_task};

fn conf(payload: PayloadId) -> FileObjectSpec {
    FileObjectSpec { name: "conf".into(), payload, ..FileObjectSpec::default() }
}

/// A service with an environment variable and a config as a file.
fn web(value: &str) -> DeclaredService {
    let spec = with_task(spec("web", 1), |task| {
        let container = &mut task.containers[0];
        container.env = vec![EnvVar { name: "A".into(), value: value.into() }];
        let name = "conf".into();
        let mode = FileReference::DEFAULT_MODE;
        container.options.configs = vec![FileReference { name, mode, ..FileReference::default() }];
    });
    DeclaredService { spec, fields: ["env", "configs"].map(str::to_owned).into(), networks: Vec::new() }
}

fn plain(name: &str) -> DeclaredService {
    DeclaredService { spec: spec(name, 1), fields: BTreeSet::new(), networks: Vec::new() }
}

fn shop(file_objects: Vec<FileObjectSpec>, services: Vec<DeclaredService>) -> DeclaredSet {
    DeclaredSet { owner: "shop".into(), file_objects, services, prune: true, ..DeclaredSet::default() }
}

fn apply(testbed: &mut Testbed, set: DeclaredSet) {
    testbed.submit(&Request::ApplySet(set)).expect("it is admitted");
}

fn deploy(testbed: &mut Testbed, set: DeclaredSet) {
    apply(testbed, set);
    testbed.roll_out();
}

fn rollback(testbed: &mut Testbed, to: Option<u64>) -> String {
    testbed.message(&Request::RollbackSet { owner: "shop".into(), to })
}

/// The service's environment variable, config content and replica count.
fn runs(testbed: &Testbed) -> (String, String, Option<u32>) {
    let spec = &testbed.state.service_by_name("web").expect("it exists").spec;
    let container = &spec.task.containers[0];
    let payload = testbed.state.payload(container.options.configs[0].payload).expect("its bytes are kept");
    let text = String::from_utf8_lossy(&payload.bytes.0).into_owned();
    (container.env[0].value.clone(), text, spec.mode.replicas())
}

fn releases(testbed: &Testbed) -> Vec<(u64, Option<u64>)> {
    let releases = testbed.state.releases_of("shop").into_iter();
    releases.map(|release| (release.number, release.rollback_to)).collect()
}

#[test]
fn a_rollback_returns_specs_and_configs_and_leaves_what_is_not_declared() {
    let mut testbed = testbed();
    for (value, text) in [("1", "old"), ("2", "new")] {
        let payload = testbed.payload(text.as_bytes());
        deploy(&mut testbed, shop(vec![conf(payload)], vec![web(value)]));
    }
    testbed.scale("web", 5);
    assert_eq!(runs(&testbed), ("2".into(), "new".into(), Some(5)));
    assert_eq!(rollback(&mut testbed, None), "done");
    assert_eq!(runs(&testbed), ("1".into(), "old".into(), Some(5)));
    assert_eq!(releases(&testbed), [(1, None), (2, None), (3, Some(1))]);
    assert_eq!(rollback(&mut testbed, Some(2)), "done");
    assert_eq!(runs(&testbed), ("2".into(), "new".into(), Some(5)));
    assert_eq!(releases(&testbed).last(), Some(&(4, Some(2))));
}

#[test]
fn a_release_stores_the_actual_values_of_redacted_variables() {
    let mut testbed = testbed();
    for (value, text) in [("one", "old"), (hidden::REDACTED, "new"), ("two", "newer")] {
        let payload = testbed.payload(text.as_bytes());
        let mut web = web(value);
        Arc::make_mut(&mut web.spec.task).containers[0].env[0].name = "PASSWORD".into();
        apply(&mut testbed, shop(vec![conf(payload)], vec![web]));
    }
    assert_eq!(rollback(&mut testbed, Some(2)), "done");
    assert_eq!(runs(&testbed), ("one".into(), "new".into(), Some(1)));
}

#[test]
fn an_unchanged_set_creates_no_log_entry_or_release() {
    let mut testbed = testbed();
    let payload = testbed.payload(b"text");
    let set = shop(vec![conf(payload)], vec![web("1")]);
    apply(&mut testbed, set.clone());
    let nothing = Ok((Vec::new(), RequestResult::Done));
    let request = Request::By { author: "ann".into(), request: Box::new(Request::ApplySet(set)) };
    assert_eq!(admit(&testbed.state, &request, testbed.now), nothing);
    let request = Request::RollbackSet { owner: "shop".into(), to: Some(1) };
    assert_eq!(admit(&testbed.state, &request, testbed.now), nothing);
}

#[test]
fn a_release_gives_a_service_one_new_revision() {
    let mut testbed = testbed();
    for (value, text) in [("1", "old"), ("2", "new")] {
        let payload = testbed.payload(text.as_bytes());
        deploy(&mut testbed, shop(vec![conf(payload)], vec![web(value)]));
    }
    let service = testbed.state.service_by_name("web").expect("it exists").clone();
    assert_eq!((service.revision, service.previous.len()), (2, 1));
    assert_eq!(
        testbed.message(&Request::RollbackService { service: "web".into(), version: None, to: None }),
        "done"
    );
    assert_eq!(runs(&testbed), ("1".into(), "old".into(), Some(1)));
}

#[test]
fn payloads_referenced_only_by_a_release_are_retained() {
    let mut testbed = testbed();
    let payload = testbed.payload(b"old");
    deploy(&mut testbed, shop(vec![conf(payload)], vec![web("1")]));
    apply(&mut testbed, shop(Vec::new(), Vec::new()));
    assert_eq!(testbed.state.file_objects().count(), 0);
    let unnamed = testbed.payload(b"never named");
    testbed.pass(UNREFERENCED_PAYLOAD_TTL * 2);
    testbed.tick();
    assert!(testbed.state.payload(unnamed).is_none());
    assert_eq!(rollback(&mut testbed, None), "done");
    assert_eq!(runs(&testbed), ("1".into(), "old".into(), Some(1)));
}

#[test]
fn a_rollback_returns_to_the_version_of_a_config_outside_the_set_on_request() {
    let mut testbed = testbed();
    let [old, new] = ["old", "new"].map(|text| testbed.payload(text.as_bytes()));
    testbed.submit(&Request::CreateFileObject(conf(old))).expect("a free name");
    deploy(&mut testbed, shop(Vec::new(), vec![web("1")]));
    let kind = FileObjectKind::Config;
    let file_object = "conf".to_owned();
    testbed
        .submit(&Request::UpdateFileObject {
            kind,
            file_object,
            version: None,
            labels: None,
            payload: Some(new),
        })
        .expect("it exists");
    apply(&mut testbed, shop(Vec::new(), vec![web("2")]));
    assert_eq!(runs(&testbed), ("2".into(), "new".into(), Some(1)));
    assert_eq!(rollback(&mut testbed, None), "done");
    assert_eq!(runs(&testbed), ("1".into(), "new".into(), Some(1)));
    let options = crate::admission::RequestOptions { restores_secrets: true, ..Default::default() };
    assert_eq!(
        testbed.message(&Request::RollbackSet { owner: "shop".into(), to: Some(1) }.with_options(options)),
        "done"
    );
    assert_eq!(runs(&testbed), ("1".into(), "old".into(), Some(1)));
    let current = testbed.state.file_objects().next().expect("it exists").current_version().1.payload;
    assert_eq!(current, new, "other services may use it");
}

#[test]
fn the_last_ten_releases_are_kept() {
    let mut testbed = testbed();
    assert!(rollback(&mut testbed, None).starts_with("NotFound: shop has no releases"));
    for number in 1..=12 {
        let services = (0..number % 2 + 1).map(|service| plain(&format!("s{service}")));
        apply(&mut testbed, shop(Vec::new(), services.collect()));
    }
    let numbers: Vec<u64> = releases(&testbed).iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, (3..=12).collect::<Vec<_>>());
    let output = rollback(&mut testbed, Some(2));
    assert!(
        output.starts_with("NotFound: ") && output.contains("release 2; available releases: 3, 4"),
        "{output}"
    );
}

#[test]
fn a_rollback_keeps_objects_that_an_unpruned_release_left_alone() {
    let mut testbed = testbed();
    for services in [vec![plain("a")], vec![plain("b")], vec![plain("c")]] {
        deploy(&mut testbed, DeclaredSet { prune: false, ..shop(Vec::new(), services) });
    }
    assert_eq!(rollback(&mut testbed, None), "done");
    let names: BTreeSet<&str> = testbed.state.services().map(|service| service.spec.name.as_str()).collect();
    assert_eq!(names, ["a", "b"].into());
}

#[test]
fn all_objects_of_an_owner_are_removed_with_its_releases() {
    let mut testbed = testbed();
    let payload = testbed.payload(b"text");
    testbed.service(spec("other", 1));
    let mut cron = spec("shop_cron", 1);
    cron.labels.insert("com.docker.stack.namespace".into(), "shop".into());
    testbed.service(cron);
    let mut set = shop(vec![conf(payload)], vec![web("1")]);
    set.networks = vec![NetworkSpec::new("back")];
    set.services[0].networks = vec![Joined { network: "back".into(), ..Joined::default() }];
    apply(&mut testbed, set);
    assert_eq!(testbed.state.services().count(), 3, "a set only prunes objects that were declared");
    testbed.settle();
    let remove = Request::RemoveSet { owner: "shop".into() };
    assert_eq!(testbed.message(&remove), "done");
    let names: Vec<&str> = testbed.state.services().map(|service| service.spec.name.as_str()).collect();
    assert_eq!(
        (names, testbed.state.file_objects().count(), releases(&testbed).len()),
        (vec!["other"], 0, 0)
    );
    assert!(testbed.state.network_by_name("back").is_some(), "a task still uses it");
    let task = testbed.state.tasks().find(|task| task.service_name == "web").expect("it still runs").id;
    testbed.report(task, Observed::Shutdown);
    testbed.tick();
    assert!(testbed.state.network_by_name("back").is_none());
    assert_eq!(testbed.message(&remove), "NotFound: no such stack: shop");
}
