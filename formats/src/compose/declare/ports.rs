//! Published ports.

use super::container::text;
use super::{Applied, Cursor, Draft, Key, no_op, object};
use crate::short::{host_ip, port_pairs, protocol};
use rswarm_control::model::{PortMode, PortSpec, Protocol};
use std::collections::BTreeSet;

pub(super) const KEYS: &[Key<Draft>] = &[
    (
        "expose",
        Applied(no_op),
        "the default port for Traefik labels; services on the same network can reach all of each other's ports",
    ),
    ("ports", Applied(ports), "with ranges and addresses"),
];

pub(super) struct Port {
    address: String,
    published: String,
    target: String,
    protocol: Protocol,
    mode: PortMode,
}

pub(super) const PORT: &[Key<Port>] = &[
    ("app_protocol", Applied(no_op), "connections are forwarded regardless of protocol"),
    ("host_ip", Applied(|from, into| into.address = text(from)), "nodes listen on this address only"),
    ("mode", Applied(|from, into| into.mode = from.choice().unwrap_or(PortMode::Ingress)), ""),
    ("name", Applied(no_op), "port names are ignored"),
    ("protocol", Applied(|from, into| into.protocol = from.parsed(protocol).unwrap_or(Protocol::Tcp)), ""),
    ("published", Applied(|from, into| into.published = text(from)), ""),
    ("target", Applied(|from, into| into.target = text(from)), ""),
];

fn ports(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
        let port = if item.is_map() {
            let (address, published, target) = (String::new(), String::new(), String::new());
            let mut port =
                Port { address, published, target, protocol: Protocol::Tcp, mode: PortMode::Ingress };
            object(&item, &[PORT], &mut port);
            Some(port)
        } else {
            item.parsed(short)
        };
        match port.map(|port| expanded(&port)) {
            Some(Ok(ports)) => into.endpoint.ports.extend(ports),
            Some(Err(why)) => item.reject(why),
            None => {}
        }
    }
    // `0.0.0.0` and `::` both stand for all addresses, of either family.
    let mut seen = BTreeSet::new();
    into.endpoint.ports.retain(|port| {
        port.published.is_none() || seen.insert((port.published, port.target, port.protocol, port.host_ip))
    });
}

/// `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`
fn short(text: &str) -> Result<Port, String> {
    let (ports, named) = text.rsplit_once('/').unwrap_or((text, "tcp"));
    let (rest, target) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (address, published) = rest.rsplit_once(':').unwrap_or(("", rest));
    Ok(Port {
        address: address.to_owned(),
        published: published.to_owned(),
        target: target.to_owned(),
        protocol: protocol(named)?,
        mode: PortMode::Ingress,
    })
}

/// Expands the published and target ranges into single ports. All published ports may share one target.
fn expanded(port: &Port) -> Result<Vec<PortSpec>, String> {
    let host_ip = host_ip(&port.address)?;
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
