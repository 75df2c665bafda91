//! Renders nodes in Docker's JSON.

use super::value::{Struct, Value};
use super::{Keys as _, base_object};
use crate::named::Named as _;
use rswarm_control::model::NodeStatus;
use rswarm_control::model::{GenericResource, GenericResources, Node};

/// A manager's status, as seen by the manager that handles the request.
#[derive(Clone, Copy, Debug)]
pub struct Manager {
    /// Whether the manager is the leader.
    pub leader: bool,
    /// Whether the manager can be reached.
    pub reachable: bool,
}

/// Renders a node. `state` is the status name to show, since Docker has fewer statuses than rswarm. `root` is the root
/// certificate that the node trusts, or empty.
pub fn render_node(node: &Node, manager: Option<Manager>, state: &str, root: &str) -> Struct {
    let spec = Struct::new("NodeSpec")
        .with("Labels", &node.labels)
        .with_nonempty("Taints", node.taints.iter().map(ToString::to_string).collect::<Vec<_>>())
        .with("Role", node.role.to_string())
        .with("Availability", node.availability.name());
    let description = &node.description;
    let platform =
        Struct::new("Platform").with("Architecture", &description.arch).with("OS", &description.os);
    let description = Struct::new("NodeDescription")
        .with("Hostname", &node.hostname)
        .with("Platform", platform)
        .with(
            "Resources",
            description
                .capacity
                .keys()
                .with_nonempty("GenericResources", render_generic_resources(&description.generic))
                .with_nonempty("Devices", description.devices.iter().cloned().collect::<Vec<_>>()),
        )
        .with(
            "Engine",
            Struct::new("EngineDescription")
                .with("EngineVersion", &description.engine_version)
                .with_nonempty("Labels", &description.labels),
        )
        .with_nonempty("TLSInfo", Struct::new("TLSInfo").with_nonempty("TrustRoot", root))
        .with("Kernel", &description.kernel)
        .with_nonempty("Warnings", description.warnings.as_slice());
    let status = Struct::new("NodeStatus")
        .with("State", state)
        .with_nonempty("Message", &node.message)
        .with("Addr", host_part(&node.addr))
        .with("Since", Value::time_ms(node.status_since.0));
    let manager = manager.map(|manager| {
        Struct::new("ManagerStatus")
            .with_nonempty("Leader", manager.leader)
            .with("Reachability", if manager.reachable { "reachable" } else { "unreachable" })
            .with("Addr", &node.addr)
    });
    base_object("Node", node.id, &node.meta)
        .with("Spec", spec)
        .with("Description", description)
        .with("Status", status)
        .with_nonempty("ManagerStatus", manager)
}

fn render_generic_resources(inventory: &GenericResources) -> Vec<Struct> {
    let render_named = |kind: &String, value: &String| {
        let named_spec = Struct::new("NamedGenericResource").with("Kind", kind).with("Value", value);
        Struct::new("GenericResource").with("NamedResourceSpec", named_spec)
    };
    let render_resource = |(kind, resource): (&String, &GenericResource)| match resource {
        GenericResource::Count(count) => {
            let discrete_spec =
                Struct::new("DiscreteGenericResource").with("Kind", kind).with("Value", *count);
            vec![Struct::new("GenericResource").with("DiscreteResourceSpec", discrete_spec)]
        }
        GenericResource::Named(names) => names.iter().map(|name| render_named(kind, name)).collect(),
    };
    inventory.iter().flat_map(render_resource).collect()
}

/// The host part of `host:port`, without the brackets around an IPv6 address.
pub fn host_part(addr: &str) -> &str {
    let (host, _) = addr.rsplit_once(':').unwrap_or((addr, ""));
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Docker's name for a node status.
pub fn state(status: NodeStatus) -> &'static str {
    match status {
        NodeStatus::Unknown => "unknown",
        NodeStatus::Ready => "ready",
        NodeStatus::Suspect => "disconnected",
        NodeStatus::Down | NodeStatus::Left => "down",
    }
}

#[cfg(test)]
mod tests {
    use super::host_part;

    #[test]
    fn a_host_has_neither_port_nor_brackets() {
        assert_eq!(
            [host_part("10.0.0.1:2377"), host_part("[fd00::1]:2377"), host_part("")],
            ["10.0.0.1", "fd00::1", ""]
        );
    }
}
