//! Results that tools act on: specs that read back as they were sent, slots, filters, sizes, events and inspect fields.

use super::{assert_rejected, call, call_ok, filters, get};
use crate::sandbox::{Node, Sandbox, cluster};
use serde_json::{Value as Json, json};
use std::time::{SystemTime, UNIX_EPOCH};

fn list(node: &Node<'_>, path: &str, filter: &Json) -> Vec<Json> {
    serde_json::from_value(get(node, &format!("{path}?filters={}", filters(filter)))).expect("a list")
}

#[test]
fn a_spec_reads_back_as_it_was_sent_after_a_restart_and_a_change_by_another_client() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 0);
    let mut template = json!({
        "ContainerSpec": { "Image": "rswarm/demo", "Isolation": "default", "CapabilityAdd": ["NET_ADMIN"] },
        "Placement": { "Constraints": ["node.role == manager"] },
    });
    let port = json!({ "Name": "http", "TargetPort": 80, "PublishMode": "host" });
    let spec = |template: &Json| {
        json!({ "name": "web", "TaskTemplate": template, "mode": { "replicated": { "Replicas": 0 } },
                "EndpointSpec": { "Ports": [port] } })
    };
    call_ok(&nodes[0], "POST", "/services/create", &spec(&template));
    template["Placement"]["Constraints"][0] = json!("node.role  ==  manager");
    let version = get(&nodes[0], "/services/web")["Version"]["Index"].clone();
    call_ok(&nodes[0], "POST", &format!("/services/web/update?version={version}"), &spec(&template));
    nodes[0].rswarm(&["service", "rollback", "web"]).rejected(1, &["previous spec"]);
    nodes[0].rswarm(&["service", "update", "--label-add", "a=b", "web"]).success();
    nodes[0].stop();
    nodes[0].start();
    nodes[0].until("it has a leader", |node| call(node, "GET", "/services/web", &Json::Null).0 == 200);
    for service in [get(&nodes[0], "/services/web"), get(&nodes[0], "/services")[0].take()] {
        for key in ["ContainerSpec", "Placement", "Networks"] {
            assert_eq!(service["Spec"]["TaskTemplate"][key], template[key], "{key}");
        }
        assert_eq!(service["Spec"]["Mode"], json!({ "Replicated": { "Replicas": 0 } }));
        assert_eq!(service["Spec"]["Labels"], json!({ "a": "b" }));
        let port = &service["Endpoint"]["Ports"][0];
        assert_eq!((&port["Name"], &port["PublishedPort"]), (&json!("http"), &json!(30000)));
    }
}

#[test]
fn the_slots_of_a_job_begin_at_zero_and_a_task_is_not_a_container() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let mode = json!({ "ReplicatedJob": { "MaxConcurrent": 2 } });
    let spec = json!({ "Name": "job", "Mode": mode, "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo" } } });
    call_ok(node, "POST", "/services/create", &spec);
    node.until("both containers run", |node| list(node, "/containers/json", &json!({})).len() == 2);
    let tasks = list(node, "/tasks", &json!({}));
    let mut slots: Vec<u64> = tasks.iter().map(|task| task["Slot"].as_u64().unwrap_or(0)).collect();
    slots.sort_unstable();
    assert_eq!(slots, [0, 1]);
    let task = tasks[0]["ID"].as_str().expect("an ID");
    assert_rejected(node, "GET", &format!("/containers/{task}/json"), &Json::Null, 404, "No such container");
    get(node, &format!("/containers/{task}/top"));
}

#[test]
fn filters_sizes_events_and_details_describe_the_container() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_secs_f64();
    let since = format!("{:.3}", now());
    let container = json!({
        "Image": "rswarm/demo",
        "Env": ["STAGE=a b"],
        "Mounts": [{ "Type": "volume", "Source": "data", "Target": "/data" }],
        "Healthcheck": { "Test": ["TCP", "80"], "Interval": 100_000_000, "Retries": 1000 },
    });
    let template = json!({ "ContainerSpec": container, "LogDriver": { "Options": { "env": "STAGE" } } });
    let spec = json!({ "Name": "web", "TaskTemplate": template, "EndpointSpec": { "Ports": [{ "TargetPort": 80 }] } });
    call_ok(node, "POST", "/services/create", &spec);
    let found = |filter: Json| list(node, "/containers/json", &filter).len();
    node.until("it is healthy", |_| found(json!({ "health": ["healthy"], "expose": ["80"] })) == 1);
    assert_eq!((found(json!({ "name": [r"db|web\.[0-9]"] })), found(json!({ "expose": ["81"] }))), (1, 0));
    let invalid = filters(&json!({ "status": ["up"] }));
    assert_rejected(
        node,
        "GET",
        &format!("/containers/json?filters={invalid}"),
        &Json::Null,
        400,
        "status=up",
    );

    let details = get(node, "/containers/web.1/json");
    assert_eq!(details["Config"]["Healthcheck"]["Test"], json!(["TCP", "80"]));
    assert_eq!(details["Config"]["ExposedPorts"]["80/tcp"], json!({}));
    let log = details["State"]["Health"]["Log"].as_array().expect("a log");
    assert_eq!(log.last().map(|result| &result["ExitCode"]), Some(&json!(0)));
    let id = details["Id"].as_str().expect("an ID");
    assert!(get(node, "/networks/default")["Containers"][id]["IPv4Address"].is_string());
    let (_, logs) = call(node, "GET", "/containers/web.1/logs?stdout=1&stderr=1&details=1", &Json::Null);
    assert!(String::from_utf8_lossy(&logs).contains("STAGE=a%20b "), "{logs:?}");

    for directory in ["data", "etc"] {
        let path = format!("/proc/{}/root/{directory}/file", details["State"]["Pid"]);
        std::fs::write(path, vec![1; 1 << 20]).expect("the container's files are writable");
    }
    let usage = get(node, "/system/df");
    let sizes = [&usage["VolumeUsage"]["TotalSize"], &usage["ContainerUsage"]["TotalSize"]];
    let listed = get(node, "/containers/json?size=1");
    for size in sizes.into_iter().chain([&listed[0]["SizeRw"]]) {
        assert!(size.as_u64().is_some_and(|bytes| (1 << 20..2 << 20).contains(&bytes)), "{size}");
    }

    for action in ["pause", "unpause", "stop"] {
        call_ok(node, "POST", &format!("/containers/{id}/{action}"), &Json::Null);
    }
    assert!(call_ok(node, "POST", &format!("/containers/{id}/wait"), &Json::Null)["StatusCode"].is_number());
    let wanted =
        filters(&json!({ "type": ["container", "volume"], "event": ["create", "pause", "unpause", "stop"] }));
    let path = format!("/events?since={since}&until={:.3}&filters={wanted}", now() + 0.001);
    let (_, lines) = call(node, "GET", &path, &Json::Null);
    let events = serde_json::Deserializer::from_slice(&lines).into_iter::<Json>().flatten();
    let events: Vec<String> =
        events.map(|it| format!("{} {}", it["Type"], it["Action"]).replace('"', "")).collect();
    let events: Vec<&String> = events.iter().filter(|event| *event != "container create").collect();
    assert_eq!(events, ["volume create", "container pause", "container unpause", "container stop"]);
}

#[test]
fn pruning_spares_what_is_new_or_has_an_excluded_label() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    for kind in ["networks", "volumes"] {
        call_ok(
            node,
            "POST",
            &format!("/{kind}/create"),
            &json!({ "name": "kept", "labels": { "keep": "" } }),
        );
        call_ok(node, "POST", &format!("/{kind}/create"), &json!({ "name": "other" }));
    }
    let prune = |kind: &str, filter: Json| {
        call_ok(node, "POST", &format!("/v1.41/{kind}/prune?filters={}", filters(&filter)), &Json::Null)
    };
    assert_eq!(prune("networks", json!({ "until": ["24h"] }))["NetworksDeleted"], json!([]));
    assert_eq!(prune("networks", json!({ "label!": ["keep"] }))["NetworksDeleted"], json!(["other"]));
    assert_eq!(prune("volumes", json!({ "label!": ["keep"] }))["VolumesDeleted"], json!(["other"]));
    let of_compose = json!({ "Name": "app_default", "Labels": { "com.docker.compose.network": "default" } });
    assert_rejected(node, "POST", "/networks/create", &of_compose, 501, "rswarm up");
}

#[test]
fn escape_sequences_in_a_spec_do_not_reach_the_terminal() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let label = "note=x\x1b[2J";
    let constraint = "node.labels.a==\x1b[2J";
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "web",
        "--label",
        label,
        "--constraint",
        constraint,
        "rswarm/demo",
    ];
    nodes[0].rswarm(&create).success();
    let commands: [&[&str]; 3] = [
        &["why", "web"],
        &["service", "ps", "--no-trunc", "web"],
        &["service", "inspect", "--pretty", "web"],
    ];
    for command in commands {
        nodes[0].until("it prints the text", |node| node.rswarm(command).out.contains("\\u001b[2J"));
        assert!(!nodes[0].rswarm(command).out.contains('\x1b'), "{command:?}");
    }
    let exact = nodes[0].rswarm(&["service", "inspect", "--format", "{{.Spec.Labels.note}}", "web"]);
    assert_eq!(exact.out, "x\x1b[2J\n", "a script gets the value itself");
}
