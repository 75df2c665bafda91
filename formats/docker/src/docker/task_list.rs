//! Renders task lists. Thousands of tasks share a few specs and networks, so each spec and network is serialized once.

use super::network::render_attached;
use super::task::{render_spec, render_task_with};
use super::value::{Struct, Value};
use rswarm_control::model::{Network, Service, Task, TaskSpec};
use rswarm_control::{NetworkId, ServiceId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Renders the tasks of one list, with the same JSON as [`render_task`](super::task::render_task).
#[derive(Debug)]
pub struct TaskList {
    networks: BTreeMap<NetworkId, Network>,
    rendered_networks: BTreeMap<NetworkId, Struct>,
    /// The last rendered spec for each service and version, shared by all tasks of that service and version.
    specs: BTreeMap<(ServiceId, u64), (Arc<TaskSpec>, Struct)>,
}

impl TaskList {
    /// Creates a renderer for tasks on these networks.
    pub fn new(networks: BTreeMap<NetworkId, Network>) -> Self {
        let joined =
            networks.iter().map(|(id, network)| (*id, render_attached(network).preserialize())).collect();
        Self { networks, rendered_networks: joined, specs: BTreeMap::new() }
    }

    /// Renders one task, reusing cached JSON for its spec and networks. `service` is `None` if the service no longer
    /// exists.
    pub fn render_task(&mut self, task: &Task, service: Option<&Service>) -> Value {
        let version = (task.service, task.spec_version);
        let spec = match self.specs.get(&version) {
            Some((known, written)) if Arc::ptr_eq(known, &task.spec) => written.clone(),
            _ => {
                let written = render_spec(task, service).preserialize();
                self.specs.insert(version, (task.spec.clone(), written.clone()));
                written
            }
        };
        render_task_with(task, service, spec, &self.networks, |network| {
            self.rendered_networks[&network.id].clone()
        })
    }
}
