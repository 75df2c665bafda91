//! The view model of nodes, for the web UI and the dashboard.

use super::DisplayStatus;
use rswarm_control::NodeId;
use rswarm_control::model::{self, Availability, NodeStatus, Resources};
use rswarm_formats::named::Named as _;
use serde::Serialize;
use std::collections::BTreeMap;

/// A cluster node, prepared for display.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Node {
    /// The hostname.
    pub name: String,
    /// `manager` or `worker`.
    pub role: String,
    /// Whether the node is the leader.
    pub is_leader: bool,
    /// Selects the node's color and symbol.
    #[serde(rename = "mood")]
    pub display_status: DisplayStatus,
    /// The node's status: `ready`, `down`, …
    pub status: &'static str,
    /// The node's scheduling availability: `active`, `pause` or `drain`.
    pub availability: &'static str,
    /// When the node's status last changed.
    pub since_ms: u64,
    /// The reason for the node's status; may be empty.
    #[serde(rename = "words")]
    pub message: String,
    /// The node's CPU capacity, in nano-CPUs.
    pub nano_cpus: u64,
    /// The CPU reserved by the node's tasks, in nano-CPUs.
    pub reserved_nano_cpus: u64,
    /// The node's memory capacity.
    pub memory_bytes: u64,
    /// The memory reserved by the node's tasks.
    pub reserved_memory_bytes: u64,
}

impl Node {
    pub(super) fn new(node: &model::Node, is_leader: bool, reserved: Resources) -> Self {
        let capacity = node.description.capacity;
        Self {
            name: node.hostname.clone(),
            role: node.role.to_string(),
            is_leader,
            display_status: display_status(node),
            status: node.status.name(),
            availability: node.availability.name(),
            since_ms: node.status_since.0,
            message: node.message.clone(),
            nano_cpus: capacity.nano_cpus,
            reserved_nano_cpus: reserved.nano_cpus,
            memory_bytes: capacity.memory_bytes,
            reserved_memory_bytes: reserved.memory_bytes,
        }
    }
}

fn display_status(node: &model::Node) -> DisplayStatus {
    match (node.status, node.availability) {
        (NodeStatus::Ready, Availability::Active) => DisplayStatus::Good,
        (NodeStatus::Ready, Availability::Pause | Availability::Drain) | (NodeStatus::Left, _) => {
            DisplayStatus::Ended
        }
        (NodeStatus::Unknown | NodeStatus::Suspect, _) => DisplayStatus::Waiting,
        (NodeStatus::Down, _) => DisplayStatus::Bad,
    }
}

/// The resources that tasks have reserved, by node.
pub(super) fn reservations_by_node(tasks: &[model::Task]) -> BTreeMap<NodeId, Resources> {
    let mut nodes: BTreeMap<NodeId, Resources> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.is_live()) {
        let Some(node) = task.node else { continue };
        let sum = nodes.entry(node).or_default();
        let reservations = task.spec.total_reservations();
        sum.nano_cpus = sum.nano_cpus.saturating_add(reservations.nano_cpus);
        sum.memory_bytes = sum.memory_bytes.saturating_add(reservations.memory_bytes);
    }
    nodes
}
