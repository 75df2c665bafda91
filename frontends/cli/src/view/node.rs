//! Formats nodes for `inspect` and JSON output.

use crate::output::{Struct, Value};
use crate::usage::NodeUsages;
use rswarm_control::model::Node;
use rswarm_formats::docker::{Keys as _, node as docker_node};
use rswarm_formats::named::Named as _;
use rswarm_proto::v1 as pb;

pub use rswarm_formats::docker::node::Manager;

/// A node, as `node inspect` shows it. `remaining` are the tasks that are still on a drained node. `usages`
/// holds reservations and measured usage, if they are known.
pub fn node_view(
    node: &Node,
    manager: Option<Manager>,
    remaining: &[&pb::Remaining],
    usages: Option<&NodeUsages>,
) -> Value {
    docker_node::render_node(node, manager, node.status.name(), "")
        .with_nonempty("Reserved", usages.map(|usages| usages.reserved_on(node).keys()))
        .with_nonempty("Usage", usages.and_then(|usages| usages.usage_view(node)))
        .with_nonempty("Remaining", remaining.iter().map(remaining_task_view).collect::<Vec<_>>())
        .into()
}

fn remaining_task_view(task: &&pb::Remaining) -> Struct {
    Struct::new("remaining").with("Task", &task.name).with("TaskID", &task.task_id).with("Why", &task.why)
}
