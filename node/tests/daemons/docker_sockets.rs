//! The Docker API socket inside a container on a worker. The tests connect to it through the container's root
//! directory.

use crate::sandbox::{Node, Sandbox, TIMEOUT, cluster};
use serde_json::{Value as Json, json};
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

/// The root of the only container that runs on a node, as this machine sees it.
fn root(node: &Node<'_>) -> Option<PathBuf> {
    let containers = fs::read_dir(node.sandbox.path(&node.name).join("containers")).ok()?;
    let roots = containers.flatten().filter_map(|entry| {
        let state = fs::read(entry.path().join("state.json")).ok()?;
        let state: Json = serde_json::from_slice(&state).ok()?;
        Some(PathBuf::from(format!("/proc/{}/root", state["pid"].as_i64()?)))
    });
    let mut running = roots.filter(|root| root.join("etc").exists());
    running.next().filter(|_| running.next().is_none())
}

/// The status and the body of a response at the container's socket; `None` if there is none.
fn call(node: &Node<'_>, method: &str, path: &str, body: &Json) -> Option<(u16, Json)> {
    let mut stream = UnixStream::connect(root(node)?.join("run/docker.sock")).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    let body = if body.is_null() { String::new() } else { body.to_string() };
    // In HTTP/1.0, the server closes the connection after the response.
    let request = format!("{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).unwrap_or_default()))
}

/// The names of the services that the container sees.
pub fn services(node: &Node<'_>) -> Option<Vec<String>> {
    let (status, listed) = call(node, "GET", "/v1.41/services", &Json::Null)?;
    let names = listed.as_array()?.iter().filter_map(|service| service["Spec"]["Name"].as_str());
    (status == 200).then(|| names.map(str::to_owned).collect())
}

#[test]
fn a_container_on_a_worker_sees_the_cluster_and_changes_it_only_as_admin() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let on_worker = format!("node.id=={}", nodes[1].node_id());
    let mount = "type=bind,src=/var/run/docker.sock,dst=/run/docker.sock";
    let create =
        ["service", "create", "--name", "watcher", "--constraint", on_worker.as_str(), "--mount", mount];
    let env = ["--env", "DB_PASSWORD=hunter2", "--env", "COLOR=blue", "rswarm/demo"];
    nodes[0].rswarm(&[&create[..], &env].concat()).success();
    let sees_itself = |node: &Node<'_>| services(node).is_some_and(|names| names == ["watcher"]);
    nodes[1].until("the container sees the cluster", sees_itself);

    let (_, tasks) = call(&nodes[1], "GET", "/tasks", &Json::Null).expect("a response");
    let env = &tasks[0]["Spec"]["ContainerSpec"]["Env"];
    assert_eq!(env, &json!(["DB_PASSWORD=***", "COLOR=blue"]));
    let hostname = fs::read_to_string(root(&nodes[1]).expect("the process is running").join("etc/hostname"))
        .expect("it has one");
    let own = call(&nodes[1], "GET", &format!("/containers/{}/json", hostname.trim()), &Json::Null);
    assert_eq!(own.map(|(status, _)| status), Some(200), "a container finds itself by its hostname");
    let other = json!({ "Name": "other", "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo" } } });
    let (status, error) = call(&nodes[1], "POST", "/services/create", &other).expect("a response");
    let message = error["message"].as_str().unwrap_or_default();
    assert!(status == 403 && message.contains("rswarm.api=admin"), "{status} {error}");

    let before = root(&nodes[1]);
    nodes[1].stop();
    assert_eq!(services(&nodes[1]), None, "nobody listens");
    nodes[1].start();
    nodes[1].until("the same path leads to the next daemon", sees_itself);
    assert_eq!(root(&nodes[1]), before, "the container was replaced");

    nodes[0].rswarm(&["service", "update", "--update-monitor", "1s", "--api", "admin", "watcher"]).success();
    let creates = |node: &Node<'_>| {
        call(node, "POST", "/services/create", &other).is_some_and(|(status, _)| status == 201)
    };
    nodes[1].until("an admin creates a service", creates);
    nodes[0].rswarm(&["service", "rm", "watcher", "other"]).success();
    nodes[1].until("the socket is removed with its container", |node| {
        !node.sandbox.path(&node.name).join("containers/.memory").exists()
    });
}

#[test]
fn a_read_only_mount_of_the_real_socket_is_a_viewer_that_sees_no_passwords() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let share =
        ["--opt", "type=cifs", "--opt", "device=//127.0.0.1/team", "--opt", "o=username=u,password=hunter2"];
    node.rswarm(&[&["volume", "create"][..], &share, &["team"]].concat()).success();
    let mount = "type=bind,src=/run/rswarm/docker.sock,dst=/run/docker.sock,ro";
    let create = ["service", "create", "--name", "watcher", "--mount", mount];
    node.rswarm(&[&create[..], &["--env", "DSN=host=db password=hunter2", "rswarm/demo"]].concat()).success();
    node.until("the container sees the cluster", |node| services(node).is_some());
    for path in ["/services", "/tasks", "/containers/watcher.1/json", "/volumes", "/v1.41/system/df"] {
        let (_, json) = call(node, "GET", path, &Json::Null).expect("a response");
        assert!(json.to_string().contains("***") && !json.to_string().contains("hunter2"), "{path}: {json}");
    }
    let created = call(node, "POST", "/networks/create", &json!({ "Name": "front" }));
    assert_eq!(created.map(|(status, _)| status), Some(403));
    for path in ["/build", "/build/prune", "/grpc", "/session", "/commit?container=watcher.1"] {
        assert_eq!(call(node, "POST", path, &Json::Null).map(|(status, _)| status), Some(403), "{path}");
    }
}
