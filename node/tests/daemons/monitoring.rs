//! The built-in stack `monitoring` on a real daemon. Tests cannot pull its images, so they omit Grafana and use the
//! host's Prometheus if it is installed.

use crate::sandbox::{Node, Sandbox, cluster};
use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

/// An override file for the stack.
const EXPORTER: &str = "
services:
  exporter:
    ports: ['8080:8080', '9100:9100', '9323:9323']
  prometheus:
    deploy: {replicas: 0}
  grafana:
    deploy: {replicas: 0}
";

/// The response at a port; empty if there is none.
fn get(sandbox: &Sandbox, port: u16, path: &str) -> String {
    sandbox.exchange(port, &format!("GET {path}"), "localhost")
}

/// Deploys the stack with these changes. Returns the lines about its objects.
fn deploy(node: &Node<'_>, changes: &str) -> String {
    let file = node.sandbox.path("changes.yaml");
    fs::write(&file, changes).expect("a file");
    let file = file.to_str().expect("a UTF-8 path");
    node.rswarm(&["stack", "deploy", "--builtin", "monitoring", "-c", file, "--resolve-image", "never"])
        .success()
}

#[test]
fn the_monitoring_stack_serves_node_metrics_on_cluster_networks() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let output = deploy(&nodes[0], EXPORTER);
    assert!(output.contains("service monitoring_exporter created"), "{output}");

    let running = "rswarm_service_tasks{service=\"monitoring_exporter\",state=\"running\"} 1\n";
    nodes[0].until("all metrics are there", |_| get(&sandbox, 9323, "/metrics").contains(running));
    nodes[0].until("the cluster's metrics are served alone", |_| {
        let text = get(&sandbox, 9323, "/metrics?part=cluster");
        text.contains(running) && !text.contains("node_load1")
    });
    let containers = get(&sandbox, 8080, "/metrics");
    let machine = get(&sandbox, 9100, "/metrics");
    assert!(containers.contains("\ncontainer_memory_usage_bytes{id=\"/docker/"), "{containers}");
    assert!(machine.contains("\nnode_load1 ") && !machine.contains("\ncontainer_"), "{machine}");
    assert!(get(&sandbox, 9323, "/services").starts_with("HTTP/1.1 404 "));
    for text in [containers, machine, get(&sandbox, 9323, "/metrics")] {
        let (_, metrics) = text.split_once("\r\n\r\n").expect("headers and a body");
        // Metrics that mirror other exporters keep their camelCase names.
        let warnings = lint_metrics(metrics);
        assert!(warnings.lines().all(|line| line.ends_with("not 'camelCase'")), "{warnings}");
    }
    nodes[0].rswarm(&["stack", "rm", "monitoring"]).success();
}

#[test]
fn a_worker_serves_the_cluster_metrics_and_reports_a_missing_leader() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let scrape = |node: &Node<'_>| {
        let socket = node.socket();
        node.call(async move |_| {
            let response = rswarm_metrics::Metrics::new(socket).scrape("", "cluster").await;
            response.map(|(_, chunks)| chunks.concat()).unwrap_or_default()
        })
    };
    let create = "service create -d --name web --constraint node.labels.a==b rswarm/demo";
    nodes[0].rswarm(&Vec::from_iter(create.split(' '))).success();
    nodes[1].until("the worker reports on the cluster", |node| {
        let text = scrape(node);
        text.contains(r#"{service="web",state="pending"} 1"#)
            && text.matches("\nrswarm_node_up{").count() == 2
    });
    nodes[0].stop();
    nodes[1].until("it reports no leader", |node| scrape(node).ends_with("rswarm_cluster_has_leader 0\n"));
}

/// The warnings of `promtool check metrics`; empty if it is not installed.
fn lint_metrics(metrics: &str) -> String {
    let mut command = Command::new("promtool");
    command.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(mut promtool) = command.spawn() else {
        rswarm_testing::skip_missing_program!("promtool is not installed");
        return String::new();
    };
    let mut input = promtool.stdin.take().expect("an input");
    input.write_all(metrics.as_bytes()).expect("it reads everything");
    drop(input);
    let output = promtool.wait_with_output().expect("the process exits");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// The path of this machine's Prometheus, if it is installed.
fn prometheus() -> Option<String> {
    let found = Command::new("sh").args(["-c", "command -v prometheus"]).output().ok()?;
    let path = String::from_utf8(found.stdout).ok()?.trim().to_owned();
    if path.is_empty() {
        rswarm_testing::skip_missing_program!("prometheus is not installed");
        return None;
    }
    Some(path)
}

/// The stack with this machine's Prometheus at port 9090, and with further services.
fn with_prometheus(binary: &str, more: &str) -> String {
    // The binary needs the C library of this machine.
    let mounts = ["/lib64", "/lib", "/usr/lib", binary].map(|path| format!("'{path}:{path}:ro'")).join(", ");
    format!(
        "services:
  prometheus:
    image: rswarm/demo
    entrypoint: ['{binary}']
    volumes: [{mounts}]
    ports: ['9090:9090']
  grafana:
    deploy: {{replicas: 0}}
{more}"
    )
}

#[test]
fn prometheus_finds_the_nodes_by_the_stacks_own_configuration() {
    let Some((sandbox, binary)) = Sandbox::open().zip(prometheus()) else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let app = "  app: {image: rswarm/demo, deploy: {labels: {prometheus.port: '80'}}}\n";
    deploy(&nodes[0], &with_prometheus(&binary, app));
    let get_api = |path: &str| get(&sandbox, 9090, path);
    nodes[0].until("the exporter is found by its name", |_| {
        get_api("/api/v1/targets?state=active").contains(":9323/metrics")
    });
    nodes[0].until("its metrics are read", |_| {
        get_api("/api/v1/query?query=rswarm_raft_leader").contains("\"job\":\"rswarm\"")
    });
    nodes[0].until("the cluster's metrics are read", |_| {
        get_api("/api/v1/query?query=rswarm_node_up").contains("\"job\":\"rswarm-cluster\"")
    });
    nodes[0].until("a service is found by its label", |_| {
        get_api("/api/v1/query?query=up").contains("\"service\":\"monitoring_app\"")
    });
    assert!(get_api("/api/v1/rules").contains("\"name\":\"NoLeader\""), "{}", get_api("/api/v1/rules"));
    nodes[0].rswarm(&["stack", "rm", "monitoring"]).success();
}

/// A typical configuration for Docker Swarm: two exporters found by DNS, and services that opt in with a label.
/// Prometheus sees a task once on each of its networks. The last job uses the same rules with HTTP service discovery.
const SWARM_CONFIG: &str = r"
global: {scrape_interval: 1s}
scrape_configs:
  - job_name: cadvisor
    dns_sd_configs: [{names: [tasks.cadvisor], type: A, port: 8080, refresh_interval: 1s}]
  - job_name: node-exporter
    dns_sd_configs: [{names: [tasks.node-exporter], type: A, port: 9100, refresh_interval: 1s}]
  - job_name: tasks
    dockerswarm_sd_configs: [{host: 'unix:///var/run/docker.sock', role: tasks, refresh_interval: 1s}]
    relabel_configs: &relabel_configs
      - {source_labels: [__meta_dockerswarm_network_name], regex: monitoring_default, action: keep}
      - {source_labels: [__meta_dockerswarm_service_label_prometheus_port], regex: '.+', action: keep}
      - {source_labels: [__meta_dockerswarm_service_name], target_label: service}
  - job_name: http
    http_sd_configs: [{url: 'http://exporter:9323/v1/sd/tasks', refresh_interval: 3s}]
    relabel_configs: *relabel_configs
";

#[test]
fn a_configuration_for_other_exporters_finds_metrics_and_tasks() {
    let Some((sandbox, binary)) = Sandbox::open().zip(prometheus()) else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let file = sandbox.path("older.yml");
    fs::write(&file, SWARM_CONFIG).expect("a file");
    let more = format!(
        "  one: {{image: rswarm/demo, deploy: {{replicas: 2, labels: {{prometheus.port: '80'}}}}}}
  two: {{image: rswarm/demo, networks: [default, other], deploy: {{labels: {{prometheus.port: '80'}}}}}}
  three: {{image: rswarm/demo}}
networks: {{other: {{}}}}
configs: {{prometheus: {{file: {}}}}}
",
        file.display()
    );
    deploy(&nodes[0], &with_prometheus(&binary, &more));
    for (query, value) in [
        // This is how dashboards name the nodes of containers. The two metrics come from different exporters.
        (
            "count(container_last_seen * on (container_label_com_docker_swarm_node_id) \
             group_left (node_name) node_meta{node_name!=''}) > bool 0",
            1,
        ),
        ("count(up{job='tasks', service='monitoring_one'})", 2),
        ("count(up{job='tasks', service='monitoring_two'})", 1),
        ("count(up{job='tasks'})", 3),
        ("count(up{job='http'})", 3),
        ("count(up{job='http'} + on (instance, service) up{job='tasks'})", 3),
    ] {
        let escaped: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        nodes[0].until(query, |_| {
            let found = get(&sandbox, 9090, &format!("/api/v1/query?query={escaped}"));
            found.contains(&format!(",\"{value}\"]"))
        });
    }
    nodes[0].rswarm(&["stack", "rm", "monitoring"]).success();
}
