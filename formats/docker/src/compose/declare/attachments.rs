//! A service's network attachments and aliases.

use super::names::{check_dns_label, sanitize_for_display};
use super::objects::{DEFAULT_NETWORK, NO_IPV6_WARNING, find, private_network_key};
use super::{Applied, Cursor, Draft, Key, Noted, Rejected, no_op, parse_object};
use rswarm_control::admission::Joined;
use rswarm_control::model::{HOST_NETWORK, PortMode};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::rc::Rc;

pub(super) const KEYS: &[Key<Draft>] = &[
    ("container_name", Applied(parse_container_name), "an alias of the service on its networks"),
    ("mac_address", Rejected, "the cluster assigns addresses; remove this key"),
    (
        "network_mode",
        Applied(parse_network_mode),
        "`host`, `bridge`, `none` (an internal network for its own tasks alone), or `service:NAME` to run in the tasks of that service",
    ),
    ("networks", Applied(networks), "with `aliases` and `ipv4_address`"),
];

/// The maximum number of aliases on a network.
const ALIASES_MAX: usize = 32;

/// The settings of a service on one network.
#[derive(Default)]
pub(super) struct Attachment {
    aliases: BTreeSet<String>,
    address: Option<Ipv4Addr>,
}

pub(super) const NETWORK_KEYS: &[Key<Attachment>] = &[
    ("aliases", Applied(|from, into| into.aliases.extend(from.strings())), ""),
    ("driver_opts", Rejected, "network attachment options are not supported; remove this key"),
    ("gw_priority", Noted, "has no effect on outbound traffic"),
    ("interface_name", Rejected, "the cluster assigns interface names; remove this key"),
    (
        "ipv4_address",
        Applied(parse_ipv4_address),
        "for a service with one task, on a network with a `subnet`",
    ),
    ("ipv6_address", Noted, NO_IPV6_WARNING),
    ("link_local_ips", Rejected, "the cluster assigns addresses; remove this key"),
    ("mac_address", Rejected, "the cluster assigns addresses; remove this key"),
    ("priority", Applied(no_op), "a service joins all its networks at once"),
];

fn parse_ipv4_address(from: &Cursor<'_>, into: &mut Attachment) {
    let parse = |text: &str| {
        text.parse().map_err(|_| format!("`{}` is not an IPv4 address", sanitize_for_display(text)))
    };
    into.address =
        Some(from).filter(|from| !from.is_empty_or_false()).and_then(|from| from.parse_with(parse));
}

fn parse_container_name(from: &Cursor<'_>, into: &mut Draft) {
    let Some(name) = from.text() else { return };
    match name.split('.').try_for_each(|label| check_dns_label("container", label)) {
        Ok(()) => drop(into.aliases.insert(name.to_owned())),
        Err(_) if name.is_empty() => {}
        Err(_) => from
            .warn("the container name is not a DNS name, so other containers cannot reach the service by it"),
    }
}

fn parse_network_mode(from: &Cursor<'_>, into: &mut Draft) {
    match from.text() {
        None | Some("" | "bridge" | "default") => {}
        Some(HOST_NETWORK) => into.uses_host_network = true,
        Some(mode) if mode.starts_with("service:") => {}
        Some("none") => {}
        Some(other) => from.reject(format!(
            "`{}` is not supported: use `service:NAME`, or attach both to the same network",
            sanitize_for_display(other)
        )),
    }
}

fn networks(from: &Cursor<'_>, into: &mut Draft) {
    let entries = if from.is_map() {
        from.entries()
    } else {
        from.items().into_iter().filter_map(|item| Some((item.text()?, item))).collect()
    };
    for (key, value) in entries {
        let mut attachment = Attachment::default();
        if value.is_map() {
            parse_object(&value, &[NETWORK_KEYS], &mut attachment);
        }
        join(&value, key, attachment, into);
    }
}

fn join(from: &Cursor<'_>, key: &str, attachment: Attachment, into: &mut Draft) {
    let objects = Rc::clone(&into.objects);
    let Some(network) = find(&objects.networks, "networks", from, key) else { return };
    if network.is_external && network.name == HOST_NETWORK {
        into.uses_host_network = true;
        return;
    }
    if network.is_external {
        into.external.insert(("network", network.name.clone()));
    }
    if attachment.address.is_some() && !network.is_external && network.value.subnet.is_none() {
        from.reject(format!(
            "`ipv4_address` needs a subnet; add `ipam.config` to the network `{}`",
            sanitize_for_display(key)
        ));
    }
    into.networks.insert(key.to_owned(), attachment);
}

/// Adds the default network, and checks for conflicts with the host network.
pub(super) fn finalize_networks(from: &Cursor<'_>, key: &str, into: &mut Draft) {
    let private = private_network_key(key);
    if into.objects.networks.contains_key(&private) {
        if into.uses_host_network || !into.networks.is_empty() {
            from.reject("`network_mode: none` cannot be combined with `networks`; remove one of them");
        }
        if !std::mem::take(&mut into.endpoint.ports).is_empty() {
            from.warn("`ports` has no effect with `network_mode: none`");
        }
        join(from, &private, Attachment::default(), into);
    }
    if !into.uses_host_network && into.networks.is_empty() {
        join(from, DEFAULT_NETWORK, Attachment::default(), into);
    }
    if !into.uses_host_network {
        return;
    }
    if !into.networks.is_empty() {
        from.reject("the host network cannot be combined with other networks; remove one of them");
    }
    if into.endpoint.ports.iter().any(|port| port.mode == PortMode::Ingress) {
        from.warn(
            "`ports` has no effect on the host network, where the application binds its ports directly",
        );
        into.endpoint.ports.retain(|port| port.mode == PortMode::Host);
    }
}

/// Parses `x-endpoints`: a named endpoint such as `web=80:8080`, or a list of them.
pub(super) fn parse_named_endpoints(from: &Cursor<'_>, into: &mut Draft) {
    let items = from.get("x-endpoints").map(|value| value.one_or_many()).unwrap_or_default();
    into.endpoint.named = items.iter().filter_map(|item| item.parse_with(str::parse)).collect();
    if let Some(misplaced) = from.get("deploy").and_then(|deploy| deploy.get("x-endpoints")) {
        misplaced.warn("`x-endpoints` has no effect under `deploy`; move it up, beside `image`");
    }
}

/// The service's networks with their aliases. Its Compose key is an alias on all of them.
pub(super) fn parse_attachments(from: &Cursor<'_>, draft: &Draft, key: &str) -> Vec<Joined> {
    if draft.uses_host_network {
        return vec![Joined { network: HOST_NETWORK.to_owned(), aliases: BTreeSet::new(), address: None }];
    }
    let join = |(network, attachment): (&String, &Attachment)| {
        let network = draft.objects.networks.get(network)?.name.clone();
        let mut aliases: BTreeSet<String> = attachment.aliases.union(&draft.aliases).cloned().collect();
        // Add the service's Compose key as an alias, unless it is an invalid hostname such as `_base`.
        aliases.extend(
            key.split('.').all(|label| check_dns_label("service", label).is_ok()).then(|| key.to_owned()),
        );
        aliases.remove(&from.scope.service_name(key));
        if aliases.len() > ALIASES_MAX {
            from.reject(format!("a service can have at most {ALIASES_MAX} aliases on a network"));
        }
        Some(Joined { network, aliases, address: attachment.address })
    };
    draft.networks.iter().filter_map(join).collect()
}
