//! The Docker API on real daemons, tested with plain HTTP and with the Docker CLI if it is installed.

mod fidelity;
mod references;
mod shepherd;
mod tls;

use crate::sandbox::{Node, Sandbox, TIMEOUT, cluster};
use serde_json::{Value as Json, json};
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// The socket for Docker's clients.
pub(crate) fn socket(node: &Node<'_>) -> PathBuf {
    node.socket().with_file_name("docker.sock")
}

/// The status and the body of a response.
fn call(node: &Node<'_>, method: &str, path: &str, body: &Json) -> (u16, Vec<u8>) {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    call_with_bytes(node, method, path, body.as_bytes())
}

pub(crate) fn call_with_bytes(node: &Node<'_>, method: &str, path: &str, body: &[u8]) -> (u16, Vec<u8>) {
    call_with_headers(node, method, path, "", body)
}

fn call_with_headers(
    node: &Node<'_>,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
) -> (u16, Vec<u8>) {
    node.until("Docker's clients can connect", |node| socket(node).exists());
    let mut stream = UnixStream::connect(socket(node)).expect("the server listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a nonzero timeout");
    // In HTTP/1.0, the server closes the connection after the response.
    let request = format!("{method} {path} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[request.as_bytes(), body].concat()).expect("the write succeeds");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("the daemon responds");
    let end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("response headers") + 4;
    let head = String::from_utf8_lossy(&response[..end]).into_owned();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, response.split_off(end))
}

/// The JSON of a response to a request that must succeed.
#[track_caller]
pub(crate) fn call_ok(node: &Node<'_>, method: &str, path: &str, body: &Json) -> Json {
    let (status, text) = call(node, method, path, body);
    let text = String::from_utf8_lossy(&text);
    assert!((200..300).contains(&status), "{method} {path}: {status} {text}");
    if text.is_empty() { Json::Null } else { serde_json::from_str(&text).expect("valid JSON") }
}

#[track_caller]
pub(crate) fn get(node: &Node<'_>, path: &str) -> Json {
    call_ok(node, "GET", path, &Json::Null)
}

#[track_caller]
pub(crate) fn assert_rejected(
    node: &Node<'_>,
    method: &str,
    path: &str,
    body: &Json,
    expected: u16,
    detail: &str,
) {
    let (status, text) = call(node, method, path, body);
    let text = String::from_utf8_lossy(&text);
    assert_eq!(status, expected, "{method} {path}: {text}");
    let json: Json = serde_json::from_str(&text).expect("valid JSON");
    assert!(json["message"].as_str().is_some_and(|message| message.contains(detail)), "{text}");
}

/// Percent-encodes filters for a query string.
fn filters(json: &Json) -> String {
    json.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect()
}

#[test]
fn a_daemon_does_not_take_over_a_socket_in_use() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.daemon("n1");
    node.until("Docker's clients can connect", |node| UnixStream::connect(socket(node)).is_ok());
    let mut second = node.daemon_command();
    let second = sandbox.netns.run(|| second.output()).expect("the namespace exists");
    assert!(!second.expect("the binary runs").status.success(), "both use the same directories");
    assert!(UnixStream::connect(socket(&node)).is_ok(), "the first daemon has lost its socket");

    node.stop();
    assert!(!socket(&node).exists(), "the socket must be removed");
    let other = UnixListener::bind(socket(&node)).expect("the path is free");
    node.start();
    node.stop();
    assert!(socket(&node).exists(), "the socket belongs to the other program");
    drop(other);
}

#[test]
fn a_service_is_created_changed_and_removed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let spec = json!({
        "Name": "web",
        "Labels": { "tier": "front" },
        "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo", "Env": ["A=1"] } },
        "Mode": { "Replicated": { "Replicas": 1 } },
    });
    let created = call_ok(node, "POST", "/v1.41/services/create", &spec);
    let id = created["ID"].as_str().expect("an id").to_owned();
    assert_rejected(node, "POST", "/services/create", &spec, 409, "web");

    let label = filters(&json!({ "label": { "tier=front": true } }));
    let listed = get(node, &format!("/v1.41/services?status=true&filters={label}"));
    assert_eq!((listed[0]["ID"].as_str(), listed.as_array().map(Vec::len)), (Some(id.as_str()), Some(1)));
    assert_eq!(listed[0]["ServiceStatus"]["DesiredTasks"], 1);
    let vip = listed[0]["Endpoint"]["VirtualIPs"][0]["Addr"].as_str().unwrap_or_default().to_owned();
    assert!(vip.contains('/'), "clients want a mask: {vip}");

    let current = filters(&json!({ "service": ["web"], "_up-to-date": ["true"] }));
    let tasks = || get(node, &format!("/tasks?filters={current}"));
    node.until("its task runs", |_| tasks()[0]["Status"]["State"] == "running");
    let task = tasks()[0].clone();
    assert_eq!((task["ServiceID"].as_str(), task["Slot"].as_u64()), (Some(id.as_str()), Some(1)));
    let address = task["NetworksAttachments"][0]["Addresses"][0].as_str().unwrap_or_default().to_owned();
    assert!(address.contains('/'), "clients want a mask: {address}");

    let mut service = get(node, "/services/web?insertDefaults=false");
    let container = &service["Spec"]["TaskTemplate"]["ContainerSpec"];
    assert_eq!((&container["Env"], container.get("StopGracePeriod")), (&json!(["A=1"]), None));
    let update = format!("/services/{id}/update?version={}", service["Version"]["Index"]);
    service["Spec"]["Labels"]["tier"] = json!("back");
    call_ok(node, "POST", &update, &service["Spec"]);
    assert_rejected(node, "POST", &update, &service["Spec"], 500, "update out of sequence");
    let service = get(node, "/services/web");
    assert_eq!(service["Spec"]["Labels"]["tier"], "back");
    assert_eq!(service["PreviousSpec"]["Labels"]["tier"], "front");
    assert_eq!(tasks()[0]["ID"], task["ID"], "a label replaces no task");
    // Lists take a separate code path, which sends less data and serializes shared parts once.
    let task_path = format!("/tasks/{}", task["ID"].as_str().unwrap_or_default());
    node.until("list and inspect responses match", |node| {
        get(node, "/tasks")[0] == get(node, &task_path)
            && get(node, "/services")[0] == get(node, "/services/web")
    });

    let update = format!("/services/{id}/update?rollback=previous&version={}", service["Version"]["Index"]);
    call_ok(node, "POST", &update, &service["Spec"]);
    assert_eq!(get(node, "/services/web")["Spec"]["Labels"]["tier"], "front");

    call_ok(node, "DELETE", "/services/web", &Json::Null);
    assert_rejected(node, "GET", "/services/web", &Json::Null, 404, "web");
}

#[test]
fn log_frames_identify_their_task() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let spec = json!({ "Name": "web", "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo" } } });
    call_ok(node, "POST", "/services/create", &spec);
    let read = |path: &str| call(node, "GET", path, &Json::Null).1;
    let has = |output: &[u8], part: &str| String::from_utf8_lossy(output).contains(part);
    let path = "/services/web/logs?stdout=1&stderr=1&details=1&tail=all";
    node.until("its output arrives", |_| has(&read(path), "HTTP on port"));
    let output = read(path);
    assert!(matches!(output[..4], [1 | 2, 0, 0, 0]), "{output:?}");
    let length = u32::from_be_bytes([output[4], output[5], output[6], output[7]]) as usize;
    assert_eq!(output[7 + length], b'\n', "a frame is a line");
    let tasks = get(node, "/tasks");
    let id = tasks[0]["ID"].as_str().expect("an id");
    assert!(has(&output, &format!(",com.docker.swarm.task.id={id} ")), "{output:?}");
    assert!(has(&read(&format!("/tasks/{id}/logs?stdout=1&stderr=1")), "HTTP on port"));
    assert_rejected(node, "GET", "/services/web/logs", &Json::Null, 400, "at least one stream");
}

#[test]
fn other_objects_are_created_and_removed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let config = |data: &str| json!({ "Name": "site", "Labels": {}, "Data": data });
    call_ok(node, "POST", "/configs/create", &config("b25l"));
    let version = get(node, "/configs/site")["Version"]["Index"].clone();
    call_ok(node, "POST", &format!("/configs/site/update?version={version}"), &config("dHdv"));
    assert_eq!(get(node, "/configs")[0]["Spec"]["Data"], "dHdv", "new data is a new version");
    call_ok(node, "POST", "/secrets/create", &json!({ "Name": "key", "Data": "aHVudGVyMg==" }));
    assert_eq!(get(node, "/secrets/key")["Spec"].get("Data"), None, "secrets do not come back");

    let network =
        json!({ "Name": "back", "Driver": "overlay", "Labels": { "a": "b" }, "CheckDuplicate": true });
    let id = call_ok(node, "POST", "/networks/create", &network)["Id"].clone();
    assert_eq!(get(node, "/networks/back?verbose=true")["Id"], id);
    let file =
        json!({ "ConfigName": "site", "File": { "Name": "/site", "UID": "0", "GID": "0", "Mode": 292 } });
    let spec = json!({
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": { "Image": "rswarm/demo", "Configs": [file] },
            "Networks": [{ "Target": "back", "Aliases": ["www"] }],
        },
        "Mode": { "Replicated": { "Replicas": 0 } },
    });
    call_ok(node, "POST", "/services/create", &spec);
    assert_eq!(get(node, "/services/web")["Spec"]["TaskTemplate"]["Networks"][0]["Target"], id);
    assert_eq!(call_ok(node, "POST", "/networks/prune", &Json::Null)["NetworksDeleted"], json!([]));
    assert_rejected(node, "DELETE", "/configs/site", &Json::Null, 400, "web");
    call_ok(node, "DELETE", "/services/web", &Json::Null);
    for path in ["/configs/site", "/secrets/key", "/networks/back"] {
        call_ok(node, "DELETE", path, &Json::Null);
        assert_rejected(node, "GET", path, &Json::Null, 404, "");
    }

    let volume = call_ok(node, "POST", "/volumes/create", &json!({ "Name": "data", "Labels": { "a": "b" } }));
    assert_eq!(volume, get(node, "/volumes/data"));
    assert_eq!(get(node, "/volumes")["Volumes"], json!([volume]));
    call_ok(node, "DELETE", "/volumes/data", &Json::Null);
    assert_rejected(node, "DELETE", "/volumes/data", &Json::Null, 404, "data");
}

#[test]
fn images_that_no_registry_has_are_found_on_managers() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 2, 0);
    // No registry listens at this address.
    let name = "127.0.0.1:9/box";
    call_ok(&nodes[1], "POST", &format!("/images/rswarm/demo/tag?repo={name}&tag=1"), &Json::Null);
    let digest = |node: &Node<'_>, name: &str| {
        let found = get(node, &format!("/distribution/{name}/json"));
        found["Descriptor"]["digest"].as_str().map(str::to_owned)
    };
    let found = digest(&nodes[0], &format!("{name}:1"));
    assert!(found.is_some_and(|digest| digest.starts_with("sha256:")));
    assert_eq!(digest(&nodes[0], "rswarm/demo").as_deref(), Some(""), "each node has its own");
    assert_rejected(
        &nodes[0],
        "GET",
        &format!("/distribution/{name}:2/json"),
        &Json::Null,
        404,
        "127.0.0.1:9",
    );
}

#[test]
fn the_platforms_that_a_client_names_with_a_digest_are_kept() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    // No registry listens at this address.
    let image = |digit: &str| format!("127.0.0.1:9/box:1@sha256:{}", digit.repeat(64));
    let platforms = json!([{ "Architecture": "amd64", "OS": "linux" }]);
    let spec = json!({
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": { "Image": image("1") },
            "Placement": { "Platforms": platforms },
        },
        "Mode": { "Replicated": { "Replicas": 0 } },
    });
    call_ok(node, "POST", "/services/create", &spec);
    let mut service = get(node, "/services/web");
    assert_eq!(service["Spec"]["TaskTemplate"]["Placement"]["Platforms"], platforms);
    service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = json!(image("2"));
    let update = format!("/services/web/update?version={}", service["Version"]["Index"]);
    call_ok(node, "POST", &update, &service["Spec"]);
    let task = get(node, "/services/web")["Spec"]["TaskTemplate"].clone();
    assert_eq!(
        (&task["ContainerSpec"]["Image"], &task["Placement"]["Platforms"]),
        (&json!(image("2")), &platforms)
    );
}

#[test]
fn a_worker_shows_the_cluster_without_secrets_and_rejects_changes() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let manager = &nodes[0];
    let worker = &nodes[1];
    let env = ["DB_PASSWORD=hunter2", "COLOR=blue"];
    let spec = json!({
        "Name": "web",
        "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo", "Env": env } },
        "Mode": { "Replicated": { "Replicas": 0 } },
    });
    call_ok(manager, "POST", "/services/create", &spec);
    call_ok(manager, "POST", "/configs/create", &json!({ "Name": "site", "Data": "b25l" }));
    let seen =
        |node: &Node<'_>| get(node, "/services/web")["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"].clone();
    assert_eq!((seen(manager), seen(worker)), (json!(env), json!(["DB_PASSWORD=***", "COLOR=blue"])));
    let config = get(worker, "/configs/site")["Spec"].clone();
    assert_eq!((config["Name"].as_str(), config.get("Data")), (Some("site"), None));
    assert_eq!(get(worker, "/nodes").as_array().map(Vec::len), Some(2));

    let service = get(worker, "/services/web");
    let update = format!("/services/web/update?version={}", service["Version"]["Index"]);
    call_ok(manager, "POST", &update, &service["Spec"]);
    assert_eq!(seen(manager), json!(env), "a hidden value that is written back stays as it is");

    let message = "This node is not a swarm manager. This node is a worker";
    assert_rejected(worker, "POST", "/services/create", &spec, 503, message);
    assert_rejected(worker, "DELETE", "/services/web", &Json::Null, 503, "127.0.0.1:2377");
    assert_rejected(worker, "GET", "/swarm", &Json::Null, 503, message);
}

#[test]
fn a_worker_reads_the_logs_of_its_own_tasks_and_the_events_of_the_cluster() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let manager = &nodes[0];
    let worker = &nodes[1];
    let spec = json!({
        "Name": "web",
        "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo" } },
        "Mode": { "Global": {} },
    });
    call_ok(manager, "POST", "/services/create", &spec);
    manager.until("both nodes have a task", |manager| {
        let tasks = get(manager, "/tasks");
        let tasks = tasks.as_array().into_iter().flatten();
        tasks.filter(|task| task["Status"]["State"] == "running").count() == 2
    });
    let tasks = get(manager, "/tasks");
    let here = worker.node_id();
    let task = |is_here: bool| {
        let mut all = tasks.as_array().expect("a list").iter();
        let found = all.find(|task| (task["NodeID"] == here.as_str()) == is_here).expect("one for each node");
        found["ID"].as_str().expect("an id").to_owned()
    };
    let own = task(true);
    let other = task(false);

    let read = |path: &str| {
        let output = call(worker, "GET", &format!("{path}?stdout=1&stderr=1&details=1"), &Json::Null).1;
        String::from_utf8_lossy(&output).into_owned()
    };
    worker.until("its own output arrives", |_| read("/services/web/logs").contains("HTTP on port"));
    let output = read("/services/web/logs");
    let (of_own, of_other): (Vec<&str>, Vec<&str>) = output.lines().partition(|line| line.contains(&own));
    assert!(of_own.iter().any(|line| line.contains("HTTP on port")), "{output}");
    assert!(matches!(of_other[..], [note] if note.contains(&other) && note.contains("omitted")), "{output}");
    assert!(read(&format!("/tasks/{own}/logs")).contains("HTTP on port"));
    let other_logs = format!("/tasks/{other}/logs?stdout=1");
    assert_rejected(
        worker,
        "GET",
        &other_logs,
        &Json::Null,
        403,
        "a worker can only read the logs of its own tasks",
    );

    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_secs();
    let wanted = filters(&json!({ "type": ["service"], "event": ["create"] }));
    let path = format!("/events?since=1&until={}&filters={wanted}", now + 1);
    let report: Json = serde_json::from_slice(&call(worker, "GET", &path, &Json::Null).1).expect("one event");
    assert_eq!(report["Actor"]["Attributes"]["name"], "web");
}

/// Runs the Docker CLI against a node.
struct Docker<'node, 'sandbox>(&'node Node<'sandbox>);

impl Docker<'_, '_> {
    fn is_installed() -> bool {
        let is_installed = Command::new("docker").arg("--version").output().is_ok();
        if !is_installed {
            rswarm_testing::skip_missing_program!("the docker command is not installed");
        }
        is_installed
    }

    /// The standard output of a command that must succeed.
    #[track_caller]
    fn run(&self, args: &[&str]) -> String {
        let Self(node) = self;
        node.until("Docker's clients can connect", |node| socket(node).exists());
        let mut command = Command::new("docker");
        command.arg("--host").arg(format!("unix://{}", socket(node).display())).args(args);
        // The settings of the user who runs the test have no influence.
        command.env("DOCKER_CONFIG", node.sandbox.path("docker"));
        command.env_remove("DOCKER_CONTEXT").env_remove("DOCKER_HOST");
        let output = command.output().expect("the process is running");
        assert!(output.status.success(), "docker {args:?}: {output:?}");
        String::from_utf8(output.stdout).expect("valid UTF-8")
    }
}

#[test]
fn the_docker_command_runs_services() {
    let Some(sandbox) = Sandbox::open().filter(|_| Docker::is_installed()) else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let docker = Docker(&nodes[0]);
    // Both commands wait until the tasks are stable.
    docker.run(&["service", "create", "--name", "web", "--update-monitor", "1s", "rswarm/demo"]);
    docker.run(&["service", "update", "--env-add", "A=1", "web"]);
    assert_eq!(docker.run(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"]), "web 1/1\n");
    let format = ["--format", "{{.Name}} {{.DesiredState}}"];
    let running = [&["service", "ps", "-f", "desired-state=running"][..], &format, &["web"]].concat();
    assert_eq!(docker.run(&running), "web.1 Running\n");
    let env = ["service", "inspect", "--format", "{{.Spec.TaskTemplate.ContainerSpec.Env}}", "web"];
    assert_eq!(docker.run(&env), "[A=1]\n");
    let output = || docker.run(&["service", "logs", "web"]);
    nodes[0].until("its output arrives", |_| output().contains("HTTP on port"));
    docker.run(&["service", "rm", "web"]);
    assert_eq!(docker.run(&["service", "ls", "-q"]), "");
}

#[test]
fn the_docker_command_deploys_a_stack_again_after_a_file_has_changed() {
    let Some(sandbox) = Sandbox::open().filter(|_| Docker::is_installed()) else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let docker = Docker(&nodes[0]);
    let file = sandbox.path("compose.yaml");
    let site = sandbox.path("site.conf");
    let text = "
version: '3.8'
services:
  web:
    image: rswarm/demo
    networks: [back]
    configs: [site]
networks:
  back:
configs:
  site:
    file: ./site.conf
";
    fs::write(&file, text).expect("a file");
    let file = file.to_str().expect("a UTF-8 path");
    let deploy = |file_object: &str| {
        fs::write(&site, file_object).expect("a file");
        docker.run(&["stack", "deploy", "--resolve-image", "never", "-c", file, "shop"])
    };
    let config = || get(&nodes[0], "/configs/shop_site")["Spec"]["Data"].clone();
    deploy("one");
    assert_eq!(config(), "b25l");
    nodes[0].until("its task runs", |node| get(node, "/tasks")[0]["Status"]["State"] == "running");
    deploy("two");
    assert_eq!(config(), "dHdv");
    // The network is removed while the last task still runs.
    docker.run(&["stack", "rm", "shop"]);
    assert_eq!(docker.run(&["stack", "ls", "--format", "{{.Name}}"]), "");
    assert_eq!(docker.run(&["network", "ls", "-f", "name=shop", "--format", "{{.Name}}"]), "");
}

#[test]
fn pruning_containers_rejects_an_invalid_until() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let path = |until: &str| format!("/containers/prune?filters=%7B%22until%22:[%22{until}%22]%7D");
    assert_eq!(call_ok(&node, "POST", &path("10m"), &Json::Null)["ContainersDeleted"], json!([]));
    assert_rejected(&node, "POST", &path("soon"), &Json::Null, 400, "is not a time");
}
