//! Published ports.

use super::container::parse_string;
use super::{Applied, Cursor, Draft, Key, no_op, parse_object};
use crate::short::{parse_host_ip, parse_protocol, port_pairs};
use rswarm_control::model::{PortMode, PortSpec, Protocol};
use std::collections::BTreeSet;

pub(super) const KEYS: &[Key<Draft>] = &[
    (
        "expose",
        Applied(no_op),
        "the default port for Traefik labels; services on the same network can reach all of each other's ports",
    ),
    ("ports", Applied(parse_ports), "with ranges and addresses"),
];

pub(super) struct Port {
    address: String,
    published: String,
    target: String,
    protocol: Protocol,
    mode: PortMode,
}

pub(super) const PORT_KEYS: &[Key<Port>] = &[
    ("app_protocol", Applied(no_op), "connections are forwarded regardless of protocol"),
    ("host_ip", Applied(|from, into| into.address = parse_string(from)), "nodes listen on this address only"),
    ("mode", Applied(|from, into| into.mode = from.parse_enum().unwrap_or(PortMode::Ingress)), ""),
    ("name", Applied(no_op), "port names are ignored"),
    (
        "protocol",
        Applied(|from, into| into.protocol = from.parse_with(parse_protocol).unwrap_or(Protocol::Tcp)),
        "",
    ),
    ("published", Applied(|from, into| into.published = parse_string(from)), ""),
    ("target", Applied(|from, into| into.target = parse_string(from)), ""),
];

fn parse_ports(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
        if item.reject_accidental_mapping(':', |key| key.starts_with(char::is_alphabetic)) {
            continue;
        }
        let port = if item.is_map() {
            let address = String::new();
            let published = String::new();
            let target = String::new();
            let mut port =
                Port { address, published, target, protocol: Protocol::Tcp, mode: PortMode::Ingress };
            parse_object(&item, &[PORT_KEYS], &mut port);
            Some(port)
        } else {
            item.parse_with(parse_short_form)
        };
        match port.map(|port| expand_ranges(&port)) {
            Some(Ok(ports)) => into.endpoint.ports.extend(ports),
            Some(Err(why)) => item.reject(why),
            None => {}
        }
    }
    // Remove duplicate ports, such as one published on both `0.0.0.0` and `::`, each of which means all IPv4 and IPv6
    // addresses.
    let mut seen = BTreeSet::new();
    into.endpoint.ports.retain(|port| {
        port.published.is_none() || seen.insert((port.published, port.target, port.protocol, port.host_ip))
    });
}

/// Parses the short port syntax: `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`.
fn parse_short_form(text: &str) -> Result<Port, String> {
    let (ports, protocol_name) = text.rsplit_once('/').unwrap_or((text, "tcp"));
    let (rest, target) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (address, published) = rest.rsplit_once(':').unwrap_or(("", rest));
    Ok(Port {
        address: address.to_owned(),
        published: published.to_owned(),
        target: target.to_owned(),
        protocol: parse_protocol(protocol_name)?,
        mode: PortMode::Ingress,
    })
}

/// Expands the published and target ranges into single ports. All published ports may share one target.
fn expand_ranges(port: &Port) -> Result<Vec<PortSpec>, String> {
    let host_ip = parse_host_ip(&port.address)?;
    let spec = |published, target| PortSpec {
        published,
        target,
        protocol: port.protocol,
        mode: port.mode,
        proxy_protocol: false,
        host_ip,
    };
    let published = if port.published == "0" { "" } else { port.published.as_str() };
    let pairs = port_pairs(published, &port.target)?.into_iter();
    Ok(pairs.map(|(published, target)| spec(published, target)).collect())
}
