//! Renders networks in Docker's JSON.

use super::value::{Struct, Value};
use rswarm_control::model::Network;
use std::net::Ipv4Addr;

/// An address in CIDR notation, as Docker's API writes it. Clients reject the whole response if the prefix length is
/// missing.
pub fn address(at: Ipv4Addr, network: Option<&Network>) -> String {
    format!("{at}/{}", network.map_or(32, |network| network.subnet.prefix_len()))
}

/// Renders a network as it appears in a task's network attachments.
pub fn render_attached(network: &Network) -> Struct {
    let driver = Struct::new("Driver").with("Name", "overlay");
    let block = Struct::new("IPAMConfig")
        .with("Subnet", network.subnet.to_string())
        .with("Gateway", network.gateway.to_string());
    let spec = Struct::new("NetworkSpec")
        .with("Name", &network.name)
        .with("Labels", &network.labels)
        .with("DriverConfiguration", driver.clone())
        .with_nonempty("Internal", network.internal)
        .with_nonempty("Attachable", network.attachable)
        .with("Scope", "swarm");
    let ipam = Struct::new("IPAMOptions")
        .with("Driver", Struct::new("Driver").with("Name", "default"))
        .with("Configs", vec![block]);
    super::base_object("Network", network.id, &network.meta)
        .with("Spec", spec)
        .with("DriverState", driver)
        .with("IPAMOptions", ipam)
}

/// A network, as `network inspect` shows it.
pub fn render_network(network: &Network) -> Value {
    network_struct(network).into()
}

/// As [`render_network`], for callers that add fields.
pub fn network_struct(network: &Network) -> Struct {
    let config = Struct::new("IPAMConfig")
        .with("Subnet", network.subnet.to_string())
        .with("Gateway", network.gateway.to_string())
        .with_nonempty("IPRange", network.ip_range.map(|range| range.to_string()));
    let ipam = Struct::new("IPAM").with("Driver", "default").with("Config", vec![config]);
    let options =
        [("com.docker.network.driver.mtu", network.mtu.to_string()), ("vni", network.vni.to_string())];
    let options = options.map(|(key, value)| (key.to_owned(), Value::Str(value)));
    Struct::new("Network")
        .with("Name", &network.name)
        .with("Id", network.id.to_string())
        .with("Created", Value::time_ms(network.meta.created_at.0))
        .with("Scope", "swarm")
        .with("Driver", "overlay")
        .with("EnableIPv6", false)
        .with("IPAM", ipam)
        .with("Internal", network.internal)
        .with("Isolated", network.isolated)
        .with_nonempty("OfferedTo", Vec::from_iter(network.offered_to.iter().cloned()))
        .with_nonempty("SharedWith", Vec::from_iter(network.shared_with.iter().cloned()))
        .with("Attachable", network.attachable)
        .with("Ingress", false)
        .with("Options", Value::Map(options.into_iter().collect()))
        .with("Labels", &network.labels)
}
