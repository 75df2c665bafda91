//! A container's ports: exposed by its image or published by its service.

use super::{Container, Image};
use rswarm_proto::v1 as pb;
use serde_json::{Map, Value as Json, json};
use std::collections::BTreeMap;

/// A container's ports and protocols, each with its host port bindings.
///
/// As in Docker, ingress ports are omitted, because they route to the service rather than to one container.
pub(super) struct Ports(BTreeMap<(u32, String), Vec<Binding>>);

/// A host address and port.
type Binding = (String, u32);

impl Ports {
    pub(super) fn from_container(container: &Container, image: Option<&Image>) -> Self {
        Self::with_exposed(container, image.filter(|_| container.is_running_or_paused()))
    }

    /// A container's ports, including those that its image exposes even if it is not running.
    pub(super) fn with_exposed(container: &Container, image: Option<&Image>) -> Self {
        let mut ports: BTreeMap<(u32, String), Vec<Binding>> = BTreeMap::new();
        let exposed = image.and_then(|image| image.config["ExposedPorts"].as_object());
        for name in exposed.into_iter().flat_map(Map::keys) {
            let (port, protocol) = name.split_once('/').unwrap_or((name.as_str(), "tcp"));
            if let Ok(port) = port.parse::<u32>() {
                ports.entry((port, protocol.to_owned())).or_default();
            }
        }
        for port in &container.state.ports {
            let bindings = ports.entry((port.target, protocol(port).to_owned())).or_default();
            if port.mode() == pb::PortMode::Host {
                let address = if port.host_ip.is_empty() { "0.0.0.0" } else { &port.host_ip };
                bindings.push((address.to_owned(), port.published));
            }
        }
        Self(ports)
    }

    /// The ports as a set of names such as `80/tcp`.
    pub(super) fn names(&self) -> Json {
        Json::Object(
            self.0.keys().map(|(port, protocol)| (format!("{port}/{protocol}"), json!({}))).collect(),
        )
    }

    /// Whether any port matches the `expose` filter.
    pub(super) fn matches_filter(&self, filter: &str) -> bool {
        self.0.keys().any(|(port, protocol)| port_matches_filter(filter, *port, protocol))
    }

    /// The ports as shown in the container list.
    pub(super) fn list_json(&self) -> Json {
        let mut entries = Vec::new();
        for ((target, protocol), published) in &self.0 {
            if published.is_empty() {
                entries.push(json!({ "PrivatePort": target, "Type": protocol }));
            }
            for (address, port) in published {
                entries.push(json!({
                    "IP": address,
                    "PrivatePort": target,
                    "PublicPort": port,
                    "Type": protocol,
                }));
            }
        }
        Json::Array(entries)
    }

    /// The ports as shown by `inspect`, keyed by names such as `80/tcp`.
    pub(super) fn inspect_json(&self) -> Json {
        let port = |((target, protocol), published): (&(u32, String), &Vec<Binding>)| {
            let binding =
                |(address, port): &Binding| json!({ "HostIp": address, "HostPort": port.to_string() });
            let bindings: Vec<Json> = published.iter().map(binding).collect();
            (format!("{target}/{protocol}"), if bindings.is_empty() { Json::Null } else { bindings.into() })
        };
        Json::Object(self.0.iter().map(port).collect())
    }
}

fn protocol(port: &pb::PublishedPort) -> &'static str {
    if port.protocol() == pb::Protocol::Udp { "udp" } else { "tcp" }
}

/// Whether a container matches the `publish` filter, which names host ports such as `80`, `53/udp` or `8000-8080/tcp`.
pub(super) fn is_published(container: &Container, filter: &str) -> bool {
    let matches_host_port = |port: &pb::PublishedPort| {
        port.mode() == pb::PortMode::Host && port_matches_filter(filter, port.published, protocol(port))
    };
    container.state.ports.iter().any(matches_host_port)
}

fn port_matches_filter(filter: &str, port: u32, protocol: &str) -> bool {
    parse_filter(filter).is_some_and(|(range, kind)| kind == protocol && range.contains(&port))
}

/// Parses `80` or `8000-8080/udp` into the ports and the protocol.
pub(super) fn parse_filter(filter: &str) -> Option<(std::ops::RangeInclusive<u32>, &str)> {
    let (range, kind) = filter.split_once('/').unwrap_or((filter, "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    Some((first.parse().ok()?..=last.parse().ok()?, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_filter_must_be_a_port_or_a_range() {
        assert_eq!(
            ["80", "1-2/udp", "x", "80:80"].map(parse_filter),
            [Some((80..=80, "tcp")), Some((1..=2, "udp")), None, None]
        );
    }

    fn published(published: u32, target: u32, mode: pb::PortMode) -> pb::PublishedPort {
        pb::PublishedPort {
            published,
            target,
            protocol: pb::Protocol::Tcp.into(),
            mode: mode.into(),
            ..Default::default()
        }
    }

    #[test]
    fn only_ports_in_host_mode_belong_to_a_container() {
        let state = pb::Container {
            state: pb::container::State::Running.into(),
            ports: vec![published(8080, 80, pb::PortMode::Host), published(8443, 443, pb::PortMode::Ingress)],
            ..Default::default()
        };
        let mut container = Container { id: String::new(), state, task: None };
        let config = json!({ "ExposedPorts": { "80/tcp": {}, "53/udp": {} } });
        let image = Image { size_bytes: 0, id: String::new(), config };
        let ports = Ports::from_container(&container, Some(&image));
        assert_eq!(
            ports.list_json(),
            json!([
                { "PrivatePort": 53, "Type": "udp" },
                { "IP": "0.0.0.0", "PrivatePort": 80, "PublicPort": 8080, "Type": "tcp" },
                { "PrivatePort": 443, "Type": "tcp" },
            ])
        );
        assert_eq!(ports.inspect_json()["80/tcp"], json!([{ "HostIp": "0.0.0.0", "HostPort": "8080" }]));
        assert_eq!(ports.inspect_json()["443/tcp"], Json::Null);
        assert!(is_published(&container, "8000-8080/tcp") && !is_published(&container, "8443"));
        container.state = pb::Container::default();
        assert_eq!(Ports::from_container(&container, Some(&image)).list_json(), json!([]));
    }

    #[test]
    fn a_filter_may_be_a_range_with_a_protocol() {
        assert!(port_matches_filter("80", 80, "tcp") && port_matches_filter("50-60/udp", 53, "udp"));
        assert!(
            !port_matches_filter("80", 80, "udp")
                && !port_matches_filter("81-90", 80, "tcp")
                && !port_matches_filter("http", 80, "tcp")
        );
    }
}
