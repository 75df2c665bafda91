//! The output for nodes.

use crate::output::{Struct, Value};
use crate::usage::Usages;
use rswarm_control::model::Node;
use rswarm_formats::docker::{Keys as _, node as shown};
use rswarm_formats::named::Named as _;
use rswarm_proto::v1 as pb;

pub use rswarm_formats::docker::node::Manager;

/// A node, as `node inspect` shows it. `remaining` are the tasks that are still on a drained node. `usages`
/// holds reservations and measured usage, if they are known.
pub fn node(
    node: &Node,
    manager: Option<Manager>,
    remaining: &[&pb::Remaining],
    usages: Option<&Usages>,
) -> Value {
    shown::node(node, manager, node.status.name(), "")
        .maybe("Reserved", usages.map(|usages| usages.reserved(node).keys()))
        .maybe("Usage", usages.and_then(|usages| usages.view(node)))
        .maybe("Remaining", remaining.iter().map(left).collect::<Vec<_>>())
        .into()
}

fn left(left: &&pb::Remaining) -> Struct {
    Struct::new("remaining").with("Task", &left.name).with("TaskID", &left.task_id).with("Why", &left.why)
}
