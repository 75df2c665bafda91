//! Docker clients get back what they sent, and never JSON whose meaning differs from the spec.

use crate::round_trip::{drop_keys, possible, written};
use crate::strategies::Sample;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use rswarm_control::NetworkId;
use rswarm_control::admission::{NetworkRef, apply_job_defaults};
use rswarm_control::model::{Mode, Platform, Service, ServiceSpec};
use rswarm_formats::docker::read::{self, AbsentKeys};
use rswarm_formats::docker::spelling::{self, ClientView};
use rswarm_formats::docker::value::Value;
use serde_json::{Value as Json, json};
use std::sync::Arc;

const DEFAULT_NETWORK: NetworkId = NetworkId(u64::MAX);
/// Objects whose keys are chosen by users.
const MAPS: [&str; 4] = ["Labels", "Options", "Sysctls", "DependsOn"];

/// The spec that the cluster stores for a request.
fn submit(request: &Json, before: Option<&ServiceSpec>) -> ServiceSpec {
    let absent = before.map_or(AbsentKeys::Default, AbsentKeys::Kept);
    let (draft, sent, _) =
        read::parse_submitted_service(request, absent).unwrap_or_else(|error| panic!("{error}"));
    let mut spec = draft.resolve_networks(str::parse::<NetworkRef>).expect("networks are named by their IDs");
    apply_job_defaults(&mut spec);
    spelling::record(&mut spec, sent, before, |name| name.parse().ok());
    let has_chosen_platforms = spec.has_chosen_platforms();
    let task = Arc::make_mut(&mut spec.task);
    if task.networks.is_empty() && !task.uses_host_network() {
        task.networks.push(DEFAULT_NETWORK);
    }
    let container = &mut task.containers[0];
    for (_, file) in container.options.file_references_mut() {
        file.version = file.version.max(1);
    }
    if !container.image.is_empty() && !container.image.contains('@') && container.image_digest.is_none() {
        container.image_digest = Some(if before.is_some() { "sha256:new" } else { "sha256:old" }.into());
        if !has_chosen_platforms {
            task.placement.platforms = vec![Platform { os: "linux".into(), arch: "amd64".into() }];
        }
    }
    spec
}

fn returned(spec: &ServiceSpec, with_defaults: bool) -> Json {
    let any = Service::sample().new_tree(&mut TestRunner::deterministic()).expect("a service").current();
    let service = Service { spec: spec.clone(), autoscale: None, ..any };
    let view = ClientView { with_defaults, default_network: Some(DEFAULT_NETWORK), ..ClientView::default() };
    let json = Value::from(spelling::render_service(&service, view, |_, at| at.to_string())).to_json();
    serde_json::from_str::<Json>(&json).expect("it is JSON")["Spec"].take()
}

/// The first path at which `returned` lacks a value that was sent.
fn missing(sent: &Json, returned: &Json, path: &str) -> Option<String> {
    match (sent, returned) {
        (Json::Object(object), _) => {
            object.iter().find_map(|(key, value)| missing(value, &returned[key], &format!("{path}/{key}")))
        }
        (Json::Array(sent), Json::Array(returned)) if sent.len() == returned.len() => sent
            .iter()
            .zip(returned)
            .find_map(|(sent, returned)| missing(sent, returned, &format!("{path}/*"))),
        _ if sent == returned || sent.is_null() || sent == "" => None,
        _ => Some(format!("{path}: sent {sent}, got {returned}")),
    }
}

/// Writes values in other ways that mean the same, and omits settings, as `choose` decides.
fn vary(json: &mut Json, choose: &mut impl FnMut() -> bool) {
    const OPTIONAL: [&str; 12] = [
        "UpdateConfig",
        "RollbackConfig",
        "RestartPolicy",
        "Delay",
        "Monitor",
        "Window",
        "Order",
        "Platforms",
        "StopGracePeriod",
        "TotalCompletions",
        "Protocol",
        "UID",
    ];
    match json {
        Json::Array(values) => values.iter_mut().for_each(|value| vary(value, choose)),
        Json::Object(object) => {
            object.retain(|key, _| !(OPTIONAL.contains(&key.as_str()) && choose()));
            for (key, value) in object.iter_mut().filter(|(key, _)| !MAPS.contains(&key.as_str())) {
                let replace =
                    |value: &Json, from, to| json!(value.as_str().map(|it| it.replacen(from, to, 1)));
                match (key.as_str(), &mut *value) {
                    _ if choose() => {}
                    ("Constraints", Json::Array(all)) => {
                        all.iter_mut().for_each(|it| *it = replace(it, "role==", "role == "))
                    }
                    ("CapabilityAdd", Json::Array(all)) => {
                        all.iter_mut().for_each(|it| *it = replace(it, "CAP_", ""))
                    }
                    ("Aliases" | "Ulimits", Json::Array(all)) => all.reverse(),
                    ("Env", Json::Array(all)) => all.push(json!("UNSET")),
                    ("Propagation", _) => *value = replace(value, "r", ""),
                    ("ContainerSpec", _) => value["Isolation"] = json!("default"),
                    ("Mounts", Json::Array(all)) => {
                        all.iter_mut().for_each(|it| it["Consistency"] = json!("cached"))
                    }
                    ("Ports", Json::Array(all)) => all.iter_mut().for_each(|it| it["Name"] = json!("http")),
                    _ => {}
                }
                vary(value, choose);
            }
        }
        _ => {}
    }
}

fn lowercase_keys(json: &Json) -> Json {
    match json {
        Json::Array(values) => values.iter().map(lowercase_keys).collect(),
        Json::Object(object) => {
            let value =
                |key: &str, it: &Json| if MAPS.contains(&key) { it.clone() } else { lowercase_keys(it) };
            object.iter().map(|(key, it)| (key.to_lowercase(), value(key, it))).collect()
        }
        other => other.clone(),
    }
}

/// A request with any of Docker's fields, in any spelling.
fn request() -> impl Strategy<Value = Json> {
    (ServiceSpec::sample(), prop::collection::vec(any::<bool>(), 61)).prop_map(|(spec, choices)| {
        let mut json = written(&possible(spec));
        let mut choices = choices.into_iter().cycle();
        drop_keys(&mut json);
        vary(&mut json, &mut || choices.next() == Some(true));
        json
    })
}

proptest! {
    #[test]
    fn every_value_is_returned_as_it_was_sent(request in request(), with_defaults: bool) {
        let spec = submit(&lowercase_keys(&request), None);
        prop_assert_eq!(&spec, &submit(&request, None));
        prop_assert_eq!(missing(&request, &returned(&spec, with_defaults), ""), None);
    }

    /// Another client has replaced everything in the spec except its spelling.
    #[test]
    fn sending_back_what_was_returned_changes_nothing(
        request in request(),
        other in prop::option::of(request()),
        with_defaults: bool,
    ) {
        let spelling = submit(&request, None).spelling;
        let mut spec = submit(other.as_ref().unwrap_or(&request), None);
        let own = spec.spelling.as_mut().expect("it was recorded");
        own.differences = spelling.expect("it was recorded").differences;
        let again = submit(&returned(&spec, with_defaults), Some(&spec));
        prop_assert_eq!(ServiceSpec { spelling: spec.spelling.clone(), ..again }, spec);
    }
}

fn web() -> Json {
    json!({
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "nginx:1",
                "Secrets": [{ "SecretID": "000000000000s", "SecretName": "key", "File": { "Name": "key", "Mode": 256 } }],
            },
            "RestartPolicy": { "Condition": "any", "MaxAttempts": 5 },
            "Placement": { "Constraints": ["node.role == manager"] },
        },
    })
}

#[test]
fn what_the_cluster_adds_is_not_returned() {
    let returned = returned(&submit(&web(), None), false);
    for key in ["ContainerSpec", "RestartPolicy", "Placement", "Networks"] {
        assert_eq!(returned["TaskTemplate"][key], web()["TaskTemplate"][key], "{key}");
    }
    assert_eq!(returned["Mode"], json!({ "Replicated": { "Replicas": 1 } }), "Docker fills this in");
}

#[test]
fn changes_by_other_clients_show_through() {
    let mut spec = submit(&web(), None);
    spec.mode = Mode::Replicated { replicas: 3 };
    Arc::make_mut(&mut spec.task).networks.push(NetworkId(1));
    let json = returned(&spec, false);
    assert_eq!(json["Mode"]["Replicated"]["Replicas"], 3);
    assert_eq!(json["TaskTemplate"]["Networks"].as_array().map(Vec::len), Some(2));
    assert_eq!(json["TaskTemplate"]["Placement"]["Constraints"][0], "node.role == manager");
    Arc::make_mut(&mut spec.task).placement.constraints =
        vec!["node.role==worker".parse().expect("it is valid")];
    assert_eq!(returned(&spec, false)["TaskTemplate"]["Placement"]["Constraints"][0], "node.role==worker");
}

#[test]
fn only_a_forced_update_resolves_a_tag_again() {
    let before = submit(&web(), None);
    let mut request = web();
    request["Mode"] = json!({ "replicated": { "Replicas": 0 } });
    assert_eq!(submit(&request, Some(&before)).task, before.task);
    request["TaskTemplate"]["ForceUpdate"] = json!(1);
    assert_eq!(submit(&request, Some(&before)).task.containers[0].pinned_image(), "nginx:1@sha256:new");
}

#[test]
fn an_empty_restart_policy_is_filled_in_as_docker_does() {
    let mut request = web();
    request["TaskTemplate"]["RestartPolicy"] = json!({});
    let policy = &returned(&submit(&request, None), false)["TaskTemplate"]["RestartPolicy"];
    assert_eq!(policy, &json!({ "Condition": "any", "MaxAttempts": 0 }));
}

#[test]
fn what_the_cli_normalizes_replaces_no_task() {
    let request = |image: &str, volumes: [&str; 2]| {
        let mounts =
            volumes.map(|name| json!({ "Type": "volume", "Source": name, "Target": format!("/{name}") }));
        json!({ "Name": "web", "TaskTemplate": { "ContainerSpec": { "Image": image, "Mounts": mounts } } })
    };
    let before = submit(&request("docker.io/library/nginx@sha256:1", ["b", "a"]), None);
    for (image, volumes, is_same) in [
        ("nginx:latest@sha256:1", ["a", "b"], true),
        ("nginx:latest@sha256:2", ["a", "b"], false),
        ("nginx:latest@sha256:1", ["a", "c"], false),
    ] {
        let after = submit(&request(image, volumes), Some(&before));
        assert_eq!(after.task == before.task, is_same, "{image} with {volumes:?}");
    }
}
