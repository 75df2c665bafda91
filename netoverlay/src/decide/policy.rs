//! The access rules of a network. The table maps each address to a service. Source addresses can be trusted, because a
//! task cannot spoof another task's address.
//!
//! The kernel filters packets by the rules compiled here. The same rules, evaluated for one connection at a time,
//! find the existing connections that are no longer allowed.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use crate::table::{
    Access, AllowRule, Endpoint, GATEWAY_SERVICE, Network, NetworkId, PortMap, Protocol, Service, Table,
};

/// The rules of one network. Without rules, every task may connect to every other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// The task addresses and virtual IPs that are protected by access rules, each mapped to its service.
    pub protected_addresses: BTreeMap<Ipv4Addr, Arc<str>>,
    /// The protected addresses that belong to tasks.
    pub tasks: BTreeSet<Ipv4Addr>,
    /// The permitted clients of each service. Every service with a protected address has an entry.
    pub rules: BTreeMap<Arc<str>, BTreeSet<AllowRule>>,
    /// The tasks of each service that a rule permits as a client.
    pub members: BTreeMap<Arc<str>, BTreeSet<Ipv4Addr>>,
    /// Tasks of services that are gone, or have left the network, so that their rules are no longer known.
    pub orphaned_tasks: BTreeSet<Ipv4Addr>,
    /// Whether the network denies by default, so that addresses without rules accept no connections.
    pub isolated: bool,
    /// Whether connections to virtual IPs are checked again after DNAT, because the chosen task's rules may differ from
    /// the virtual IP's.
    pub rechecks_after_dnat: bool,
}

/// A connection, described by its first packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewConnection {
    /// The source address.
    pub source: Ipv4Addr,
    /// The destination address.
    pub destination: Ipv4Addr,
    /// The IP protocol.
    pub protocol: u8,
    /// The destination port; 0 if the protocol has none.
    pub port: u16,
}

/// The number of a protocol in an IP packet.
pub fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => 6,
        Protocol::Udp => 17,
    }
}

impl Policy {
    /// Compiles the access rules of `network` from the overlay table.
    pub fn new(table: &Table, network: &Network) -> Self {
        let on = |id: NetworkId| id == network.id;
        let services = || table.services.iter().filter(|service| on(service.network));
        let endpoints = || table.endpoints.iter().filter(|endpoint| on(endpoint.network));
        let mut policy = Self { isolated: network.isolated, ..Self::default() };
        let mut listed: BTreeMap<&str, bool> = BTreeMap::new();
        // Maps each task in a service subset to its key in `rules`; `None` if the task accepts all clients.
        let mut subset_keys: BTreeMap<Ipv4Addr, Option<Arc<str>>> = BTreeMap::new();
        let mut vips = BTreeSet::new();
        let mut open_vips = BTreeSet::new();
        let mut has_shared_vip = false;
        for service in services() {
            let own = allowed_clients(&service.access, network);
            listed.insert(&service.name, own.is_some());
            // Rules are keyed by `SERVICE.INDEX` for a subset, or by a virtual IP. Neither can collide with a service
            // name, which has no dots.
            for (index, subset) in service.subsets.iter().enumerate() {
                let allowed = allowed_clients(&subset.access, network);
                let key = allowed.map(|_| Arc::<str>::from(format!("{}.{index}", service.name)));
                subset_keys.extend(subset.tasks.iter().map(|task| (*task, key.clone())));
                policy.rules.extend(key.zip(allowed.map(|it| it.iter().cloned().collect())));
                policy.rechecks_after_dnat |= own.is_some() || allowed.is_some();
            }
            let name: Arc<str> = service.name.as_str().into();
            policy.rules.extend(own.map(|it| (name.clone(), it.iter().cloned().collect())));
            for (vip, ports) in service.vips() {
                has_shared_vip |= !vips.insert(vip);
                let Some(rules) = vip_rules(service, network, vip, ports) else {
                    open_vips.insert(vip);
                    continue;
                };
                let is_plain = ports.is_none() && service.subsets.is_empty();
                let key = if is_plain { name.clone() } else { vip.to_string().into() };
                policy.protected_addresses.insert(vip, key.clone());
                policy.rules.entry(key).or_default().extend(rules);
            }
        }
        // A shared virtual IP accepts what any of its services allows, and the chosen task's rules apply afterward.
        policy.rechecks_after_dnat |= has_shared_vip && !policy.protected_addresses.is_empty();
        for key in open_vips.iter().filter_map(|vip| policy.protected_addresses.remove(vip)) {
            policy.rules.remove(&key);
        }
        let closed = |endpoint: &Endpoint| match &endpoint.service {
            None => network.isolated,
            // An HTTP gateway's address needs no rules of its own, because nothing listens on it.
            Some(service) if **service == *GATEWAY_SERVICE => network.isolated,
            // Fail closed for a service that was removed or has left the network, because its rules are no longer
            // known.
            Some(service) => listed.get(&**service).copied().unwrap_or(true),
        };
        let is_gone = |service: &Arc<str>| !listed.contains_key(&**service);
        let orphaned = endpoints().filter(|endpoint| endpoint.service.as_ref().is_some_and(is_gone));
        let addresses =
            |endpoint: &Endpoint| [Some(endpoint.address), endpoint.primary.map(|primary| primary.address)];
        policy.orphaned_tasks = orphaned.flat_map(addresses).flatten().collect();
        for endpoint in endpoints() {
            let own = || closed(endpoint).then(|| endpoint.service.clone().unwrap_or_default());
            let Some(service) = subset_keys.get(&endpoint.address).cloned().unwrap_or_else(own) else {
                continue;
            };
            policy.rules.entry(service.clone()).or_default();
            policy
                .protected_addresses
                .extend(endpoint.primary.map(|primary| (primary.address, service.clone())));
            policy.protected_addresses.insert(endpoint.address, service);
            policy.tasks.insert(endpoint.address);
        }
        let allowed_services: BTreeSet<Arc<str>> =
            policy.rules.values().flatten().map(|allow| allow.service.clone()).collect();
        let grouped = services().filter(|service| !service.groups.is_empty());
        let groups: BTreeMap<&str, &[String]> = grouped.map(|it| (&*it.name, &*it.groups)).collect();
        for endpoint in endpoints() {
            let Some(service) = endpoint.service.as_deref() else { continue };
            let names =
                groups.get(service).copied().unwrap_or_default().iter().map(String::as_str).chain([service]);
            for name in names.filter_map(|name| allowed_services.get(name)) {
                policy.members.entry(name.clone()).or_default().insert(endpoint.address);
            }
        }
        for (group, tasks) in services().flat_map(|service| &service.task_groups) {
            let name = allowed_services.get(group.as_str()).filter(|_| !tasks.is_empty());
            policy.members.extend(name.map(|name| (name.clone(), tasks.clone())));
        }
        policy
    }

    /// Whether there is nothing to enforce.
    pub fn is_empty(&self) -> bool {
        !self.isolated && self.protected_addresses.is_empty()
    }

    /// Whether a task may open this connection to an address of the network.
    pub fn allows(&self, connection: NewConnection) -> bool {
        let Some(service) = self.protected_addresses.get(&connection.destination) else {
            return !self.isolated;
        };
        let matches_connection = |allow: &AllowRule| {
            let port = allow.port.map(|(protocol, port)| (protocol_number(protocol), port));
            self.members.get(&allow.service).is_some_and(|members| members.contains(&connection.source))
                && port.is_none_or(|port| port == (connection.protocol, connection.port))
        };
        self.rules.get(service).is_some_and(|rules| rules.iter().any(matches_connection))
    }

    /// Whether an existing connection must be closed because it is no longer allowed. A connection of a task that is
    /// leaving stays open, because no rule about it has changed.
    pub fn must_close(&self, connection: NewConnection) -> bool {
        let leaves = |address: &Ipv4Addr| self.orphaned_tasks.contains(address);
        self.protected_addresses.contains_key(&connection.destination)
            && !leaves(&connection.destination)
            && !leaves(&connection.source)
            && !self.allows(connection)
    }
}

/// The allow rules for a task with this access setting; `None` if it accepts all clients.
fn allowed_clients<'a>(access: &'a Access, network: &Network) -> Option<&'a [AllowRule]> {
    match access {
        Access::Open => network.isolated.then_some(&[]),
        Access::Only(allowed) => Some(allowed),
    }
}

/// The allow rules of a virtual IP, which are the union of its tasks' rules; `None` if it accepts all clients.
fn vip_rules(
    service: &Service,
    network: &Network,
    vip: Ipv4Addr,
    ports: Option<&PortMap>,
) -> Option<BTreeSet<AllowRule>> {
    let name = service.endpoint_at(vip);
    let subsets = service.subsets.iter().filter_map(|subset| match name {
        Some(name) => Some((&subset.access, Some(subset.named.get(name)?))),
        None => Some((&subset.access, None)),
    });
    let mut rules = BTreeSet::new();
    for (access, ports) in subsets.chain([(&service.access, ports)]) {
        let allowed = allowed_clients(access, network)?;
        match ports {
            Some(ports) => rules.extend(rules_before_mapping(allowed, ports)),
            None => rules.extend(allowed.iter().cloned()),
        }
    }
    Some(rules)
}

/// Rewrites allow rules from container ports to virtual IP ports, because connections are checked before port mapping.
fn rules_before_mapping(allowed: &[AllowRule], ports: &PortMap) -> BTreeSet<AllowRule> {
    let mut rules: BTreeSet<_> = allowed.iter().filter(|rule| rule.port.is_none()).cloned().collect();
    for (&(protocol, port), &target) in ports {
        let matching = allowed.iter().filter(|rule| rule.port == Some((protocol, target)));
        rules.extend(matching.map(|rule| AllowRule { port: Some((protocol, port)), ..rule.clone() }));
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::NodeId;

    const TCP: u8 = 6;
    const UDP: u8 = 17;
    const ICMP: u8 = 1;

    fn ip(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 50, 0, last)
    }

    fn net() -> NetworkId {
        NetworkId::new(9).unwrap()
    }

    fn service(name: &str, vip: u8, access: Access) -> Service {
        Service { access, ..Service::new(net(), name, ip(vip)) }
    }

    fn only(rules: &[(&str, Option<(Protocol, u16)>)]) -> Access {
        Access::Only(
            rules.iter().map(|(name, port)| AllowRule { service: (*name).into(), port: *port }).collect(),
        )
    }

    /// Addresses: `web` has .10 and .11, `db` .20, `cache` .30, and a removed service .40. The service of .50 is
    /// unknown.
    fn policy(isolated: bool) -> Policy {
        let network = Network { isolated, ..Network::new(net(), ip(0), 24) };
        let task = |last, service: Option<&str>| Endpoint {
            service: service.map(Into::into),
            ..Endpoint::new(net(), ip(last), NodeId::new("a"))
        };
        let db = only(&[("web", Some((Protocol::Tcp, 5432))), ("cache", None), ("nobody", None)]);
        let table = Table {
            endpoints: vec![
                task(10, Some("web")),
                task(11, Some("web")),
                task(20, Some("db")),
                task(30, Some("cache")),
                task(40, Some("gone")),
                task(50, None),
            ],
            services: vec![
                service("web", 100, Access::Open),
                service("db", 101, db),
                service("cache", 102, only(&[])),
            ],
            ..Table::default()
        };
        Policy::new(&table, &network)
    }

    #[test]
    fn connections_are_allowed_by_the_rules() {
        // Source, destination, protocol and port; then whether that is allowed on a default-allow network, and on an
        // isolated one.
        let table = [
            (10, 20, TCP, 5432, true, true),
            (11, 101, TCP, 5432, true, true),
            (10, 20, TCP, 80, false, false),
            (10, 20, UDP, 5432, false, false),
            (10, 20, ICMP, 0, false, false),
            (30, 20, TCP, 80, true, true),
            (30, 101, ICMP, 0, true, true),
            (20, 20, TCP, 5432, false, false),
            (50, 20, TCP, 5432, false, false),
            (40, 20, TCP, 5432, false, false),
            (20, 10, TCP, 80, true, false),
            (20, 100, TCP, 80, true, false),
            (10, 11, TCP, 80, true, false),
            (10, 30, TCP, 80, false, false),
            (20, 102, TCP, 80, false, false),
            (10, 40, TCP, 80, false, false),
            (10, 50, TCP, 80, true, false),
            (10, 99, TCP, 80, true, false),
        ];
        let open = policy(false);
        let isolated = policy(true);
        for (from, to, protocol, port, on_open, on_isolated) in table {
            let connection = NewConnection { source: ip(from), destination: ip(to), protocol, port };
            assert_eq!(open.allows(connection), on_open, "{connection:?}");
            assert_eq!(isolated.allows(connection), on_isolated, "{connection:?} on an isolated network");
        }
    }

    #[test]
    fn connections_end_when_no_longer_allowed_but_not_because_a_task_is_leaving() {
        // `web` has lost its port, `gone` is being stopped, and .99 has exited.
        let table = [
            (10, 20, 80, true),
            (10, 20, 5432, false),
            (10, 101, 80, true),
            (20, 30, 80, true),
            (40, 20, 5432, false),
            (10, 40, 80, false),
            (10, 99, 80, false),
        ];
        for (from, to, port, ends) in table {
            let connection = NewConnection { source: ip(from), destination: ip(to), protocol: TCP, port };
            for isolated in [false, true] {
                assert_eq!(
                    policy(isolated).must_close(connection),
                    ends,
                    "{connection:?}, isolated: {isolated}"
                );
            }
        }
    }

    #[test]
    fn a_gateway_reaches_the_port_of_a_route_and_keeps_its_connections_when_that_goes() {
        let task = |last, service: &str| Endpoint {
            service: Some(service.into()),
            ..Endpoint::new(net(), ip(last), NodeId::new("a"))
        };
        let db = service("db", 101, only(&[(GATEWAY_SERVICE, Some((Protocol::Tcp, 80)))]));
        let endpoints = vec![task(20, "db"), task(250, GATEWAY_SERVICE)];
        let table = Table { endpoints, services: vec![db], ..Table::default() };
        let policy = Policy::new(&table, &Network::new(net(), ip(0), 24));
        let connection = |port| NewConnection { source: ip(250), destination: ip(20), protocol: TCP, port };
        assert!(policy.allows(connection(80)) && !policy.allows(connection(81)));
        assert!(!policy.must_close(connection(81)));
        assert!(
            !policy.protected_addresses.contains_key(&ip(250)),
            "without gateways, open networks need no rules"
        );
    }

    #[test]
    fn without_rules_there_is_nothing_to_enforce() {
        assert!(!policy(false).is_empty() && !policy(true).is_empty());
        assert!(Policy::default().is_empty());
        let policy = Policy::default();
        let anybody = ip(7);
        assert!(policy.allows(NewConnection { source: anybody, destination: anybody, protocol: 1, port: 0 }));
    }
}
