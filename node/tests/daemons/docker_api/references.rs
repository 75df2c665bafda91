//! The Docker API, the CLI and Compose files refer to networks, secrets and nodes in the same ways.

use super::{call_ok, call_with_headers, get};
use crate::sandbox::{Node, Sandbox, cluster};
use serde_json::{Value as Json, json};
use std::fs;

/// Edits the networks of `web` as `docker service update` does, and returns the warnings.
fn update_networks(node: &Node<'_>, edit: impl FnOnce(&mut Vec<Json>)) -> String {
    let call = |method, path: &str, body: &str| {
        let agent = "User-Agent: Docker-Client/28.2.2 (linux)\r\n";
        let (status, body) = call_with_headers(node, method, path, agent, body.as_bytes());
        assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
        serde_json::from_slice::<Json>(&body).expect("valid JSON")
    };
    let mut service = call("GET", "/services/web?insertDefaults=false", "");
    edit(service["Spec"]["TaskTemplate"]["Networks"].as_array_mut().expect("a list of networks"));
    let path = format!("/services/web/update?version={}", service["Version"]["Index"]);
    call("POST", &path, &service["Spec"].to_string())["Warnings"].to_string()
}

#[test]
fn the_docker_cli_can_replace_the_implicit_default_network() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    node.rswarm(&["network", "create", "private"]).success();
    let [default, private] =
        ["default", "private"].map(|name| json!({ "Target": get(node, &format!("/networks/{name}"))["Id"] }));
    let template = json!({ "ContainerSpec": { "Image": "rswarm/demo" } });
    let spec =
        json!({ "Name": "web", "Mode": { "Replicated": { "Replicas": 0 } }, "TaskTemplate": template });
    call_ok(node, "POST", "/services/create", &spec);
    let networks = || get(node, "/services/web")["Spec"]["TaskTemplate"]["Networks"].clone();

    update_networks(node, |listed| assert_eq!(*listed, [default]));
    assert_eq!(networks(), Json::Null, "other clients still read what they sent");
    update_networks(node, |listed| listed[0] = private.clone());
    assert_eq!(networks(), json!([private]));
    node.until("the update is complete", |node| {
        get(node, "/services/web")["UpdateStatus"]["State"] != "updating"
    });
    assert!(update_networks(node, Vec::clear).contains("joins the network `default`"));
}

#[test]
fn full_ids_and_self_work_in_compose_files_removals_and_filters() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let run = |line: &str| node.rswarm(&Vec::from_iter(line.split(' '))).success();
    let network = run("network create private");
    let secret = call_ok(node, "POST", "/secrets/create", &json!({ "Name": "key", "Data": "eA==" }));
    let secret = secret["ID"].as_str().expect("an ID");
    let project = json!({
        "services": { "web": { "image": "rswarm/demo", "networks": ["n"], "secrets": ["s"] } },
        "networks": { "n": { "external": true, "name": network.trim() } },
        "secrets": { "s": { "external": true, "name": secret } },
    });
    let file = sandbox.path("compose.yaml");
    fs::write(&file, project.to_string().replace(secret, &secret[..3])).expect("the directory is writable");
    node.rswarm(&["stack", "deploy", "-c", &file.to_string_lossy(), "shop"])
        .rejected(1, &["not found: secret"]);
    fs::write(&file, project.to_string()).expect("the directory is writable");
    run(&format!("stack deploy -c {} shop", file.display()));
    let template = || get(node, "/services/shop_web")["Spec"]["TaskTemplate"].take();
    assert_eq!(template()["Networks"][0]["Target"], network.trim());
    assert_eq!(template()["ContainerSpec"]["Secrets"][0]["SecretName"], "key");

    assert_eq!(run("service ps -q -f node=self shop_web").lines().count(), 1);
    run(&format!("service update -d --secret-rm {secret} shop_web"));
    assert_eq!(template()["ContainerSpec"]["Secrets"][0], Json::Null);
}
