//! Metrics of a real daemon, read as Prometheus reads them.

use crate::sandbox::{Node, Sandbox, TIMEOUT, cluster};
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Instant;

/// The address in the daemon's configuration; it is in the sandbox's own network.
const ADDR: &str = "127.0.0.1:9323";

/// Sends a GET request, and returns the response's headers and body.
fn send_get(mut stream: impl Read + Write, path: &str, accept: &str) -> io::Result<(String, String)> {
    // In HTTP/1.0, the server closes the connection after the response.
    write!(stream, "GET {path} HTTP/1.0\r\nAccept: {accept}\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::InvalidData)?;
    Ok((head.to_lowercase(), body.to_owned()))
}

fn get(sandbox: &Sandbox, path: &str, accept: &str) -> io::Result<(String, String)> {
    let request = || {
        let stream = TcpStream::connect(ADDR)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        send_get(stream, path, accept)
    };
    sandbox.netns.run(request).expect("the namespace exists")
}

#[test]
fn a_node_serves_metrics_at_the_configured_address() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.daemon("n1");
    node.init("127.0.0.1").success();
    let rejected =
        get(&sandbox, "/metrics", "").expect_err("nothing listens unless the configuration says so");
    assert_eq!(rejected.kind(), io::ErrorKind::ConnectionRefused);
    node.stop();
    fs::write(node.config(), format!("metrics-addr = \"{ADDR}\"\n")).expect("a configuration file");
    node.start();

    node.until("it is in its cluster", |_| {
        get(&sandbox, "/health", "").is_ok_and(|(head, _)| head.contains(" 200 "))
    });
    node.rswarm(&["service", "create", "--detach", "--name", "web", "rswarm/demo"]).success();
    let text = || get(&sandbox, "/metrics", "").map(|(_, text)| text).unwrap_or_default();
    node.until("its leader counts the task", |_| {
        text().contains("rswarm_service_tasks{service=\"web\",state=\"running\"} 1\n")
    });
    let of_container = |text: &str, name: &str| {
        let mut lines = text.lines().filter(|line| line.starts_with(name));
        lines.any(|line| line.contains("container_label_com_docker_swarm_service_name=\"web\""))
    };
    node.until("the container is measured", |_| of_container(&text(), "container_memory_usage_bytes{"));
    let text = text();
    assert!(of_container(&text, "container_cpu_usage_seconds_total{"), "{text}");
    assert!(text.contains(&format!("node_meta{{node_id=\"{}\"", node.node_id())), "{text}");

    let (head, text) =
        get(&sandbox, "/metrics", "application/openmetrics-text;version=1.0.0").expect("metrics");
    assert!(head.contains("content-type: application/openmetrics-text; version=1.0.0"), "{head}");
    assert!(text.ends_with("# EOF\n"), "{text}");
    for path in ["/", "/services", "/v1.41/containers/json"] {
        let (head, _) = get(&sandbox, path, "").expect("a response");
        assert!(head.contains(" 404 "), "{path}: {head}");
    }

    let socket = node.socket().with_file_name("docker.sock");
    let stream = UnixStream::connect(socket).expect("Docker's clients can connect");
    let (head, text) = send_get(stream, "/metrics", "text/plain").expect("metrics");
    assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
    assert!(text.contains("rswarm_service_tasks"), "{text}");
}

/// A target of Prometheus, as `relabel_configs` for Docker Swarm see it: its service, its task, and its address without the
/// port.
type Target = [String; 3];

/// The targets of Prometheus' HTTP service discovery.
fn http_sd_targets(sandbox: &Sandbox) -> Vec<Target> {
    let text = get(sandbox, "/v1/sd/tasks", "application/json").map(|(_, text)| text).unwrap_or_default();
    let groups: Vec<Json> = serde_json::from_str(&text).unwrap_or_default();
    let target = |group: &Json| {
        let label = |name: &str| {
            let value = group["labels"][format!("__meta_dockerswarm_{name}")].as_str();
            value.unwrap_or_default().to_owned()
        };
        let addr = group["targets"][0].as_str().unwrap_or_default();
        [label("service_name"), label("task_id"), addr.trim_end_matches(":80").to_owned()]
    };
    let mut found: Vec<Target> = groups.iter().map(target).collect();
    found.sort();
    found
}

/// The targets that Prometheus derives from the Docker API: one for each network of each task.
fn docker_sd_targets(node: &Node<'_>) -> Vec<Target> {
    let listed = |path: &str| -> Vec<Json> {
        let stream = UnixStream::connect(node.socket().with_file_name("docker.sock")).expect("a connection");
        let (_, text) = send_get(stream, path, "application/json").expect("a response");
        serde_json::from_str(&text).expect("a list")
    };
    let text = |json: &Json| json.as_str().unwrap_or_default().to_owned();
    let services = listed("/services");
    let tasks = listed("/tasks");
    let mut found = Vec::new();
    for task in &tasks {
        let service =
            services.iter().find(|service| service["ID"] == task["ServiceID"]).expect("its service");
        for network in task["NetworksAttachments"].as_array().into_iter().flatten() {
            let addr = text(&network["Addresses"][0]);
            let addr = addr.split('/').next().unwrap_or_default().to_owned();
            found.push([text(&service["Spec"]["Name"]), text(&task["ID"]), addr]);
        }
    }
    found
}

#[test]
fn http_service_discovery_lists_nodes_and_the_tasks_of_labeled_services() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.machine("n1");
    fs::write(node.config(), format!("metrics-addr = \"{ADDR}\"\n")).expect("a configuration file");
    node.start();
    node.init("127.0.0.1").success();
    node.until("the target list is empty", |_| {
        get(&sandbox, "/v1/sd/tasks", "").is_ok_and(|(head, text)| {
            head.contains(" 200 ") && head.contains("content-type: application/json") && text == "[]"
        })
    });

    for network in ["front", "back"] {
        node.rswarm(&["network", "create", network]).success();
    }
    let create = |name: &str, options: &[&str]| {
        let create = ["service", "create", "--detach", "--name", name, "--network", "front"];
        node.rswarm(&[&create[..], options, &["rswarm/demo"]].concat()).success();
    };
    let label = "prometheus.port=80";
    create("one", &["--replicas", "2", "--label", label]);
    create("two", &["--network", "back", "--label", label]);
    create("three", &["--label", "prometheus.path=/metrics"]);
    node.until("all tasks run", |node| {
        let running = |name: &str| format!("service=\"{name}\",state=\"running\"");
        let text = scrape(node);
        [("one", 2.0), ("two", 1.0), ("three", 1.0)]
            .iter()
            .all(|(name, count)| sum(&text, "rswarm_service_tasks", &running(name)) == Some(*count))
    });
    node.until("each task of two services is a target", |_| {
        http_sd_targets(&sandbox).iter().map(|[service, ..]| service.as_str()).eq(["one", "one", "two"])
    });
    let by_docker = docker_sd_targets(&node);
    assert_eq!(by_docker.iter().filter(|[service, ..]| service == "two").count(), 2, "it has two networks");
    for target in http_sd_targets(&sandbox) {
        assert!(by_docker.contains(&target), "{target:?} is not among {by_docker:?}");
    }

    let (_, nodes) = get(&sandbox, "/v1/sd/nodes", "").expect("a response");
    let nodes: Json = serde_json::from_str(&nodes).expect("a list");
    assert_eq!(nodes[0]["targets"], serde_json::json!([ADDR]));
    assert_eq!(nodes[0]["labels"]["__meta_dockerswarm_node_id"], node.node_id());
}

/// Scrapes the metrics from the node's Docker socket; empty on failure.
fn scrape(node: &Node<'_>) -> String {
    let socket = node.socket().with_file_name("docker.sock");
    let response = UnixStream::connect(socket).and_then(|stream| {
        stream.set_read_timeout(Some(TIMEOUT))?;
        send_get(stream, "/metrics", "")
    });
    response.map(|(_, text)| text).unwrap_or_default()
}

/// The sum of a metric's series that have this label; `None` without such a series.
fn sum(text: &str, metric: &str, label: &str) -> Option<f64> {
    let series = text.lines().filter_map(|line| line.strip_prefix(metric)?.strip_prefix('{'));
    let values =
        series.filter(|line| line.contains(label)).filter_map(|line| line.rsplit_once(' ')?.1.parse().ok());
    values.fold(None, |sum, value: f64| Some(sum.unwrap_or_default() + value))
}

/// The number of tasks of the service `web` in this state.
fn tasks(text: &str, state: &str) -> Option<f64> {
    sum(text, "rswarm_service_tasks", &format!("service=\"web\",state=\"{state}\""))
}

#[test]
fn a_service_is_counted_until_it_is_removed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let create = ["service", "create", "--detach", "--name", "web", "--replicas", "5"];
    nodes[0].rswarm(&[&create[..], &["--replicas-max-per-node", "3", "rswarm/demo"]].concat()).success();
    nodes[0].until("three of five tasks are scheduled", |node| {
        let text = scrape(node);
        ["desired", "running", "pending"].map(|state| tasks(&text, state))
            == [Some(5.0), Some(3.0), Some(2.0)]
    });
    let waiting_seconds =
        |node: &Node<'_>| sum(&scrape(node), "rswarm_service_waiting_seconds", "service=\"web\"");
    let before = waiting_seconds(&nodes[0]).unwrap_or_default();
    nodes[0].until("the reason is reported", |node| {
        scrape(node).contains("rswarm_service_waiting_seconds{service=\"web\",reason=\"max-per-node\"}")
    });
    nodes[0].until("they wait longer", |node| waiting_seconds(node).is_some_and(|now| now > before));
    nodes[0].rswarm(&["service", "rm", "web"]).success();
    nodes[0].until("nothing is left of the service", |node| {
        let text = scrape(node);
        text.contains("\nswarm_manager_services_total 0\n") && !text.contains("\"web\"")
    });
}

#[test]
fn tasks_are_counted_once_when_the_leader_changes() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 3, 0);
    nodes[0].rswarm(&["service", "create", "--name", "web", "--replicas", "2", "rswarm/demo"]).success();
    let is_leader = |node: &Node<'_>| scrape(node).contains("\nrswarm_raft_leader 1\n");
    nodes[0].until("there is a leader", |_| nodes.iter().any(is_leader));
    let leader = nodes.iter().position(is_leader).expect("a leader");
    let mut lost = nodes.remove(leader);
    let desired_tasks = |node: &Node<'_>| tasks(&scrape(node), "desired");
    lost.until("it counts the tasks", |node| desired_tasks(node) == Some(2.0));
    assert_eq!(nodes.iter().find_map(desired_tasks), None, "only the leader counts tasks");
    let mut daemon = lost.child.take().expect("the process is running");
    daemon.kill().and_then(|()| daemon.wait()).expect("the process has exited");
    nodes[0].until("its successor counts them", |_| {
        let sum: f64 = nodes.iter().filter_map(desired_tasks).sum();
        assert!(sum == 0.0 || sum == 2.0, "{sum} tasks are desired");
        sum == 2.0
    });
}

#[test]
fn task_metrics_match_the_actual_usage() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    nodes[0].rswarm(&["service", "create", "--name", "web", "-p", "8080:80", "rswarm/demo"]).success();
    let used = |name: &str| {
        let label = "container_label_com_docker_swarm_service_name=\"web\"";
        sum(&scrape(&nodes[0]), name, label).unwrap_or_default()
    };
    let memory = 64 << 20;
    let started_at = Instant::now();
    let before = used("container_cpu_usage_seconds_total");
    for request in ["GET /burn?mem=64m", "GET /cpu?seconds=60"] {
        nodes[0].until(request, |_| sandbox.exchange(8080, request, "localhost").contains(" 200 "));
    }
    nodes[0].until("its memory is counted", |_| {
        let [rss, working_set, all] = ["rss", "working_set_bytes", "usage_bytes"]
            .map(|name| used(&format!("container_memory_{name}")) as u64);
        // The other two metrics include page cache.
        assert!(rss < 2 * memory, "{rss}");
        rss >= memory && working_set >= memory && all >= working_set
    });
    // Other processes may leave it only a small share of a CPU.
    nodes[0].until("the task's CPU time is counted", |_| {
        let now = used("container_cpu_usage_seconds_total") - before;
        let passed = started_at.elapsed().as_secs_f64();
        assert!(now < passed + 0.5, "a single thread has used {now} s in {passed} s");
        now > 0.2
    });
}

#[test]
fn many_requests_cause_one_measurement_a_second() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    nodes[0].until("the node serves metrics", |node| !scrape(node).is_empty());
    let started_at = Instant::now();
    let times: BTreeSet<String> = (0..200)
        .map(|_| {
            let text = scrape(&nodes[0]);
            let time = text.lines().find(|line| line.starts_with("node_time_seconds "));
            time.expect("the time of the measurement").to_owned()
        })
        .collect();
    let seconds = started_at.elapsed().as_secs() as usize;
    // The first may be older than the requests.
    assert!(times.len() <= seconds + 2, "{} measurements in {seconds} s", times.len());
}
