//! Target labels, with the names and values that Prometheus derives from Docker's API.

use rswarm_control::model::{self, Network, Node, PortMode, Protocol, Service, Slot, Task};
use rswarm_control::rules::scrape;
use rswarm_formats::docker::container_id::container_id;
use rswarm_formats::docker::node::state as node_state;
use rswarm_formats::docker::node::{Manager, host_part};
use rswarm_formats::docker::task::{desired_state, state};
use rswarm_formats::docker::value::Value;
use rswarm_formats::named::Named as _;
use std::collections::BTreeMap;

/// The labels of a target, by name.
#[derive(Default)]
pub(super) struct Labels(BTreeMap<String, Value>);

impl From<Labels> for Value {
    fn from(labels: Labels) -> Self {
        Self::Map(labels.0)
    }
}

impl Labels {
    fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.0.insert(format!("__meta_dockerswarm_{name}"), Value::Str(value.into()));
        self
    }

    /// Adds the labels that users have given to an object of this kind.
    fn with_user_labels(self, kind: &str, labels: &model::Labels) -> Self {
        labels.iter().fold(self, |result, (key, value)| {
            let key = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            result.with(&format!("{kind}_label_{key}"), value)
        })
    }

    /// Adds the labels of a service, and its metrics path.
    pub(super) fn with_service(self, service: &Service) -> Self {
        let spec = &service.spec;
        let port = scrape::port(service);
        // Leave the mode empty for jobs, for which Prometheus's Swarm discovery has no mode name.
        let mode = if spec.mode.is_job() { "" } else { spec.mode.name() };
        let mut labels = self
            .with("service_id", service.id.to_string())
            .with("service_name", &spec.name)
            .with("service_mode", mode)
            .with_user_labels("service", &spec.labels);
        // Prometheus creates a target per published port. Here, the metrics port is the only target.
        let published = service.endpoint.ports.iter().filter(|published| published.protocol == Protocol::Tcp);
        if let Some(published) = published.min_by_key(|published| Some(published.target) != port) {
            let mode = match published.mode {
                PortMode::Ingress => "ingress",
                PortMode::Host => "host",
            };
            labels = labels.with("task_port_publish_mode", mode);
        }
        if let Some(path) = spec.labels.get(scrape::PATH_LABEL).filter(|path| !path.is_empty()) {
            labels.0.insert("__metrics_path__".to_owned(), path.into());
        }
        labels
    }

    pub(super) fn with_task(self, task: &Task) -> Self {
        let slot = match task.slot {
            Slot::Replica(number) => number,
            Slot::Node(_) => 0,
        };
        let labels = self
            .with("task_id", task.id.to_string())
            .with("task_container_id", container_id(task.id))
            .with("task_slot", slot.to_string())
            .with("task_state", state(task.observed))
            .with("task_desired_state", desired_state(task));
        match task.spec.containers.first() {
            Some(container) => labels.with_user_labels("container", &container.labels),
            None => labels,
        }
    }

    pub(super) fn with_network(self, network: &Network) -> Self {
        self.with("network_id", network.id.to_string())
            .with("network_name", &network.name)
            .with("network_scope", "swarm")
            .with("network_internal", network.internal.to_string())
            .with("network_ingress", "false")
            .with_user_labels("network", &network.labels)
    }

    pub(super) fn with_node(self, node: &Node) -> Self {
        self.with("node_id", node.id.to_string())
            .with("node_hostname", &node.hostname)
            .with("node_address", host_part(&node.addr))
            .with("node_role", node.role.to_string())
            .with("node_status", node_state(node.status))
            .with("node_availability", node.availability.name())
            .with("node_platform_os", &node.description.os)
            .with("node_platform_architecture", &node.description.arch)
            .with_user_labels("node", &node.labels)
    }

    /// Adds the discovery labels for a scrape target that is a node.
    pub(super) fn with_node_target(self, node: &Node, manager: Option<Manager>) -> Self {
        let labels = self.with_node(node).with("node_engine_version", &node.description.engine_version);
        let Some(Manager { leader, reachable }) = manager else { return labels };
        labels
            .with("node_manager_leader", leader.to_string())
            .with("node_manager_reachability", if reachable { "reachable" } else { "unreachable" })
            .with("node_manager_address", &node.addr)
    }
}
