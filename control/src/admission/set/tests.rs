use super::*;
use crate::admission::Request;
use crate::model::{EnvVar, Joined, Mode, NetworkSpec, PortMode, ServiceSpec};
use crate::report::dry_run::simulate;
use crate::testing::{Testbed, port, spec, testbed, with_task};
use std::collections::BTreeMap;
use std::sync::Arc;

fn service(spec: ServiceSpec, fields: &[&str]) -> DeclaredService {
    let fields = fields.iter().map(|field| (*field).to_owned()).collect();
    DeclaredService { spec, fields, networks: Vec::new() }
}

fn on(network: &str, service: DeclaredService) -> DeclaredService {
    let fields = service.fields.into_iter().chain(["networks".to_owned()]).collect();
    let joined = Joined { network: network.into(), aliases: ["db".to_owned()].into(), address: None };
    DeclaredService { networks: vec![joined], fields, ..service }
}

fn shop(networks: &[&str], services: Vec<DeclaredService>) -> DeclaredSet {
    DeclaredSet {
        owner: "shop".into(),
        origin: "compose.yaml".into(),
        networks: networks.iter().map(|name| NetworkSpec::new(*name)).collect(),
        services,
        file_objects: Vec::new(),
        prune: true,
        ..Default::default()
    }
}

fn env(mut task_of: ServiceSpec, value: &str) -> ServiceSpec {
    let variable = EnvVar { name: "A".into(), value: value.into() };
    Arc::make_mut(&mut task_of.task).containers[0].env = vec![variable];
    task_of
}

/// Applies a set, and returns the outcome for each object.
fn apply(testbed: &mut Testbed, set: &DeclaredSet) -> Result<Vec<String>, String> {
    let before = testbed.state.clone();
    testbed.submit(&Request::ApplySet(set.clone())).map_err(|rejected| rejected.to_string())?;
    let output = object_outcomes(&before, &testbed.state, set);
    Ok(output
        .iter()
        .map(|ObjectOutcome { kind, name, change: done, .. }| format!("{kind} {name} {done}"))
        .collect())
}

#[test]
fn a_set_is_one_entry_whose_objects_refer_to_each_other() {
    let mut testbed = testbed();
    let set = shop(
        &["shop_back"],
        vec![on("shop_back", service(spec("shop_db", 1), &[])), service(spec("shop_web", 2), &[])],
    );
    let index = testbed.state.applied_index();
    let output = apply(&mut testbed, &set).expect("it is admitted");
    assert_eq!(output, ["network shop_back created", "service shop_db created", "service shop_web created"]);
    assert_eq!(testbed.state.applied_index(), index + 1);
    let network = testbed.state.network_by_name("shop_back");
    let db = testbed.state.service_by_name("shop_db");
    let network = network.expect("it exists").id;
    let db = db.expect("it exists");
    assert_eq!(db.spec.task.networks, [network]);
    assert!(db.spec.endpoint.aliases[&network].contains("db"));
    let again = DeclaredSet { origin: "3f2a91c".into(), ..set };
    let output = apply(&mut testbed, &again).expect("it is admitted");
    assert!(output.iter().all(|line| line.ends_with(" unchanged")), "{output:?}");
}

#[test]
fn one_invalid_object_rejects_the_set_and_is_named() {
    let mut testbed = testbed();
    testbed.service(ServiceSpec { endpoint: endpoint(80), ..spec("proxy", 1) });
    let web = ServiceSpec { endpoint: endpoint(80), ..spec("web", 1) };
    let before = testbed.state.clone();
    let output =
        apply(&mut testbed, &shop(&["back"], vec![service(web, &["ports"])])).expect_err("the port is taken");
    assert!(output.starts_with("service web: ") && output.contains("80"), "{output}");
    assert_eq!(testbed.state, before);
    let twice = shop(&[], vec![service(spec("web", 1), &[]), service(spec("web", 2), &[])]);
    assert_eq!(apply(&mut testbed, &twice), Err("service web is declared twice".into()));
    let unknown =
        apply(&mut testbed, &shop(&[], vec![service(spec("web", 1), &["colour"])])).expect_err("no field");
    assert!(unknown.contains("`colour`") && unknown.contains("replicas"), "{unknown}");
}

fn endpoint(published: u16) -> crate::model::EndpointSpec {
    crate::model::EndpointSpec {
        ports: vec![port(Some(published), 80, PortMode::Ingress)],
        ..Default::default()
    }
}

#[test]
fn a_port_moves_from_one_service_of_a_set_to_another_in_any_order() {
    let mut testbed = testbed();
    let with = |name: &str, published: Option<u16>| {
        let endpoint = published.map_or_else(Default::default, endpoint);
        service(ServiceSpec { endpoint, ..spec(name, 1) }, &["ports"])
    };
    apply(&mut testbed, &shop(&[], vec![with("a", None), with("b", Some(80))])).expect("the port is free");
    apply(&mut testbed, &shop(&[], vec![with("a", Some(80)), with("b", None)])).expect("b gives it up");
    apply(&mut testbed, &shop(&[], vec![with("c", Some(80))])).expect("a is going to be removed");
    let published = |testbed: &Testbed| -> BTreeMap<String, usize> {
        testbed
            .state
            .services()
            .map(|service| (service.spec.name.clone(), service.endpoint.ports.len()))
            .collect()
    };
    assert_eq!(published(&testbed), [("a".into(), 1), ("b".into(), 0), ("c".into(), 0)].into());
    testbed.roll_out();
    assert_eq!(published(&testbed), [("c".into(), 1)].into());
}

#[test]
fn undeclared_fields_are_kept_and_formerly_declared_fields_are_reset() {
    let mut testbed = testbed();
    let web = |fields: &[&str], value: &str| shop(&[], vec![service(env(spec("web", 1), value), fields)]);
    apply(&mut testbed, &web(&["env"], "1")).expect("it is admitted");
    testbed.scale("web", 5);
    let of = |testbed: &Testbed| testbed.state.service_by_name("web").expect("it exists").spec.clone();
    apply(&mut testbed, &web(&["env"], "2")).expect("it is admitted");
    assert_eq!(
        (of(&testbed).mode, &of(&testbed).task.containers[0].env[0].value[..]),
        (Mode::Replicated { replicas: 5 }, "2")
    );
    apply(&mut testbed, &web(&["env", "replicas"], "2")).expect("it is admitted");
    assert_eq!(of(&testbed).mode, Mode::Replicated { replicas: 1 });
    apply(&mut testbed, &shop(&[], vec![service(spec("web", 1), &[])])).expect("it is admitted");
    assert!(of(&testbed).task.containers[0].env.is_empty());
}

#[test]
fn objects_that_a_set_no_longer_names_are_removed_and_a_network_after_its_last_task() {
    let mut testbed = testbed();
    testbed.service(spec("other", 1));
    apply(&mut testbed, &shop(&["back"], vec![on("back", service(spec("db", 1), &[]))]))
        .expect("it is admitted");
    testbed.settle();
    let kept = DeclaredSet { prune: false, ..shop(&[], Vec::new()) };
    assert_eq!(apply(&mut testbed, &kept), Ok(Vec::new()));
    let output = apply(&mut testbed, &shop(&[], Vec::new())).expect("it is admitted");
    assert_eq!(output, ["service db removed", "network back leaving"]);
    testbed.tick();
    let task = testbed.state.tasks().find(|task| task.service_name == "db").expect("it still runs").id;
    assert!(testbed.state.network_by_name("back").is_some());
    testbed.report(task, crate::model::Observed::Shutdown);
    testbed.tick();
    assert!(testbed.state.network_by_name("back").is_none());
    assert!(testbed.state.service_by_name("other").is_some(), "it belongs to no set");
}

#[test]
fn a_set_adopts_only_unowned_objects() {
    let mut testbed = testbed();
    testbed.service(spec("web", 3));
    let set = shop(&[], vec![service(spec("web", 1), &[])]);
    assert_eq!(apply(&mut testbed, &set), Ok(vec!["service web updated".into()]));
    assert_eq!(
        testbed.state.service_by_name("web").expect("it exists").spec.mode,
        Mode::Replicated { replicas: 3 }
    );
    let other = DeclaredSet { owner: "blog".into(), ..set };
    let output = apply(&mut testbed, &other).expect_err("it belongs to shop");
    assert!(output.contains("service web: it belongs to shop"), "{output}");
}

#[test]
fn a_network_keeps_what_cannot_be_changed() {
    let mut testbed = testbed();
    let mut set = shop(&["back"], Vec::new());
    apply(&mut testbed, &set).expect("it is admitted");
    set.networks[0].internal = true;
    let output = apply(&mut testbed, &set).expect_err("containers would lose their connections");
    assert!(output.starts_with("network back: cannot change its setting `internal` from false"), "{output}");
}

#[test]
fn a_network_gets_its_new_labels_and_keeps_its_subnet() {
    let mut testbed = testbed();
    let mut set = shop(&["back"], Vec::new());
    apply(&mut testbed, &set).expect("it is admitted");
    let subnet = testbed.state.network_by_name("back").expect("it exists").subnet;
    set.networks[0].labels.insert("team".into(), "blue".into());
    set.networks[0].prefix = Some(subnet.prefix_len() - 1);
    assert_eq!(apply(&mut testbed, &set), Ok(vec!["network back updated".into()]));
    let network = testbed.state.network_by_name("back").expect("it exists");
    assert_eq!((&network.labels, network.subnet), (&set.networks[0].labels, subnet));
    assert_eq!(apply(&mut testbed, &set), Ok(vec!["network back unchanged".into()]));
}

#[test]
fn the_default_network_belongs_to_no_set() {
    let mut testbed = testbed();
    let mut set = shop(&[crate::admission::DEFAULT_NETWORK], Vec::new());
    set.networks[0].attachable = true;
    assert_eq!(apply(&mut testbed, &set), Ok(vec!["network default unchanged".into()]));
    assert_eq!(apply(&mut testbed, &shop(&[], Vec::new())), Ok(Vec::new()));
    assert!(testbed.state.network_by_name(crate::admission::DEFAULT_NETWORK).is_some());
}

#[test]
fn a_service_that_was_removed_by_hand_is_created_again() {
    let mut testbed = testbed();
    let set = shop(&[], vec![service(spec("db", 1), &[]), service(spec("web", 1), &[])]);
    apply(&mut testbed, &set).expect("it is admitted");
    testbed.submit(&Request::RemoveService { service: "web".into() }).expect("it exists");
    let output = apply(&mut testbed, &set).expect("it is admitted");
    assert_eq!(output, ["service db unchanged", "service web created"]);
}

#[test]
fn a_dry_run_shows_the_whole_set_and_changes_nothing() {
    let mut testbed = testbed();
    let set = shop(&["back"], vec![on("back", service(with_task(spec("db", 2), |_| {}), &[]))]);
    let before = testbed.state.clone();
    let (outcome, _) =
        simulate(&testbed.state, &Request::ApplySet(set.clone()), testbed.now).expect("it is admitted");
    assert!(outcome.converges && outcome.placements.len() == 2, "{outcome:?}");
    let output: BTreeSet<&str> =
        outcome.differences.iter().map(|difference| difference.of.as_str()).collect();
    assert_eq!(output, ["network back", "service db"].into());
    assert_eq!(testbed.state, before);
    apply(&mut testbed, &set).expect("it is admitted");
}

#[test]
fn a_cluster_with_old_managers_has_no_sets() {
    let mut testbed = Testbed::new();
    let output = apply(&mut testbed, &shop(&["back"], Vec::new())).expect_err("the level is too low");
    assert!(output.contains("upgrade all managers"), "{output}");
}
