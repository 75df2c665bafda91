//! Compares the discovery labels with the Docker API JSON from which Prometheus derives its own.

use super::*;
use rswarm_control::model::{
    Availability, ContainerSpec, Description, Desired, Endpoint, Labels as Own, Meta, NodeStatus, Observed,
    PortMode, Protocol, PublishedPort, ResourceClaims, Role, ServiceSpec, Slot, TaskSpec, TaskStatus,
};
use rswarm_control::{TaskId, Timestamp};
use rswarm_formats::docker;
use rswarm_formats::docker::node::state;
use serde_json::Value as Json;
use std::net::Ipv4Addr;
use std::sync::Arc;

fn labels(labels: &[(&str, &str)]) -> Own {
    labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

fn node() -> Node {
    Node {
        id: NodeId(5),
        meta: Meta::default(),
        hostname: "one".into(),
        addr: "192.0.2.1:2377".into(),
        role: Role::Manager,
        raft: None,
        availability: Availability::Active,
        labels: labels(&[("zone", "a")]),
        taints: Vec::new(),
        status: NodeStatus::Ready,
        status_since: Timestamp(1),
        message: String::new(),
        description: Description {
            os: "linux".into(),
            arch: "x86_64".into(),
            engine_version: "1.2".into(),
            ..Description::default()
        },
        session: 1,
        conditions: Vec::new(),
    }
}

fn network() -> Network {
    Network {
        id: NetworkId(6),
        meta: Meta::default(),
        name: "shop_front".into(),
        vni: 4096,
        subnet: "10.0.1.0/24".parse().expect("a subnet"),
        gateway: Ipv4Addr::new(10, 0, 1, 1),
        mtu: 1400,
        labels: labels(&[("tier", "1")]),
        attachable: true,
        internal: false,
        isolated: false,
        declaration: None,
        ip_range: None,
        offered_to: Default::default(),
        shared_with: Default::default(),
    }
}

fn service() -> Service {
    let mut spec = ServiceSpec::new("shop_web", 2, ContainerSpec::new("nginx"));
    spec.labels = labels(&[("prometheus.port", "9090"), ("prometheus.path", "/stats")]);
    let published = PublishedPort {
        published: 8000,
        target: 80,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        host_ip: None,
    };
    Service {
        stop: None,
        id: ServiceId(2),
        meta: Meta::default(),
        spec,
        author: String::new(),
        spec_since: Timestamp(1),
        revision: 1,
        previous: Vec::new(),
        spec_version: 1,
        run_of: None,
        record: None,
        skips_run: false,
        version_since: Timestamp(1),
        expired_at: None,
        endpoint: Endpoint { ports: vec![published], ..Endpoint::default() },
        update_status: None,
        rebalance: None,
        declaration: None,
        held: false,
        autoscale: None,
        pins_host_paths: false,
        pending: None,
        rollout: Default::default(),
    }
}

fn task() -> Task {
    let mut container = ContainerSpec::new("nginx");
    container.labels = labels(&[("com.docker.stack.namespace", "shop")]);
    Task {
        id: TaskId(1),
        meta: Meta::default(),
        service: ServiceId(2),
        service_name: "shop_web".into(),
        slot: Slot::Replica(2),
        spec: Arc::new(TaskSpec { containers: vec![container], ..TaskSpec::default() }),
        spec_version: 1,
        node: Some(NodeId(5)),
        desired: Desired::Running,
        observed: Observed::Running,
        status: TaskStatus::default(),
        addresses: vec![(NetworkId(6), Ipv4Addr::new(10, 0, 1, 3))],
        claims: ResourceClaims::new(),
        note: String::new(),
        start_at: Timestamp::default(),
        restarts: 0,
        failures: 0,
        history: Vec::new(),
    }
}

fn json(value: &Value) -> Json {
    serde_json::from_str(&value.to_json()).expect("it is JSON")
}

/// Checks that a target's labels are exactly the given values from Docker's JSON, plus those that Prometheus sets.
fn compare(group: &Json, from_docker: &[(&str, &Json, &str)], others: &[(&str, &str)]) {
    let mut expected: BTreeMap<String, String> =
        others.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    for (name, object, json_pointer) in from_docker {
        let value =
            object.pointer(json_pointer).unwrap_or_else(|| panic!("{name}: no {json_pointer} in {object}"));
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        expected.insert(format!("__meta_dockerswarm_{name}"), value);
    }
    let labels: BTreeMap<String, String> =
        serde_json::from_value(group["labels"].clone()).expect("all labels are texts");
    assert_eq!(labels, expected);
}

#[test]
fn a_task_has_the_labels_that_prometheus_makes_of_dockers_api() {
    let networks = BTreeMap::from([(NetworkId(6), network())]);
    let of_docker = [
        json(&docker::task::render_task(&task(), Some(&service()), &networks)),
        json(&docker::service::render_service(&service())),
        json(&docker::node::render_node(&node(), None, state(node().status), "").into()),
        json(&docker::network::render_network(&network())),
    ];
    let scraped = ScrapeTargets {
        services: BTreeMap::from([(ServiceId(2), service())]),
        tasks: vec![task()],
        nodes: BTreeMap::from([(NodeId(5), node())]),
        networks,
    };
    let group = json(&scraped.target_group(&task(), None).expect("it gives metrics"));
    assert_eq!(group["targets"], serde_json::json!(["10.0.1.3:9090"]));
    let [task, service, node, network] = &of_docker;
    let from_docker = [
        ("task_id", task, "/ID"),
        ("task_container_id", task, "/Status/ContainerStatus/ContainerID"),
        ("task_slot", task, "/Slot"),
        ("task_state", task, "/Status/State"),
        ("task_desired_state", task, "/DesiredState"),
        ("task_port_publish_mode", service, "/Endpoint/Ports/0/PublishMode"),
        (
            "container_label_com_docker_stack_namespace",
            task,
            "/Spec/ContainerSpec/Labels/com.docker.stack.namespace",
        ),
        ("service_id", service, "/ID"),
        ("service_name", service, "/Spec/Name"),
        ("service_label_prometheus_port", service, "/Spec/Labels/prometheus.port"),
        ("service_label_prometheus_path", service, "/Spec/Labels/prometheus.path"),
        ("node_id", node, "/ID"),
        ("node_hostname", node, "/Description/Hostname"),
        ("node_address", node, "/Status/Addr"),
        ("node_role", node, "/Spec/Role"),
        ("node_status", node, "/Status/State"),
        ("node_availability", node, "/Spec/Availability"),
        ("node_platform_os", node, "/Description/Platform/OS"),
        ("node_platform_architecture", node, "/Description/Platform/Architecture"),
        ("node_label_zone", node, "/Spec/Labels/zone"),
        ("network_id", network, "/Id"),
        ("network_name", network, "/Name"),
        ("network_scope", network, "/Scope"),
        ("network_internal", network, "/Internal"),
        ("network_ingress", network, "/Ingress"),
        ("network_label_tier", network, "/Labels/tier"),
    ];
    let others = [("__meta_dockerswarm_service_mode", "replicated"), ("__metrics_path__", "/stats")];
    compare(&group, &from_docker, &others);
}

#[test]
fn a_node_has_the_labels_that_prometheus_makes_of_dockers_api() {
    let rest = pb::ListNodesResponse { leader_id: NodeId(5).to_string(), ..Default::default() };
    let of_docker =
        docker::node::render_node(&node(), manager_status(&node(), &rest), state(node().status), "");
    let of_docker = json(&of_docker.into());
    let nodes = Nodes { all: vec![node()], managers: rest };
    let group = json(&nodes.target_group(&node(), 9324).expect("it has an address"));
    assert_eq!(group["targets"], serde_json::json!(["192.0.2.1:9324"]));
    let from_docker = [
        ("node_id", "/ID"),
        ("node_hostname", "/Description/Hostname"),
        ("node_address", "/Status/Addr"),
        ("node_role", "/Spec/Role"),
        ("node_status", "/Status/State"),
        ("node_availability", "/Spec/Availability"),
        ("node_platform_os", "/Description/Platform/OS"),
        ("node_platform_architecture", "/Description/Platform/Architecture"),
        ("node_engine_version", "/Description/Engine/EngineVersion"),
        ("node_manager_leader", "/ManagerStatus/Leader"),
        ("node_manager_reachability", "/ManagerStatus/Reachability"),
        ("node_manager_address", "/ManagerStatus/Addr"),
        ("node_label_zone", "/Spec/Labels/zone"),
    ];
    compare(&group, &from_docker.map(|(name, json_pointer)| (name, &of_docker, json_pointer)), &[]);
}
