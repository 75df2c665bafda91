//! The overlay's desired state: every node, network, endpoint, service and published port, as one table with a
//! generation number. Only what the table lists is routable. Nodes that this node considers unresponsive are tracked
//! separately.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
};

/// The ID of a node, as authenticated by its certificate. Cheap to clone; ordered, because the node with the lower
/// ID dials.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(Arc<str>);

impl NodeId {
    /// Wraps the printable id of a node.
    pub fn new(id: impl AsRef<str>) -> Self {
        Self(Arc::from(id.as_ref()))
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The number of an overlay network, 24 bits wide because that is what a packet's header carries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NetworkId(u32);

impl NetworkId {
    /// The largest network number that fits into a packet's header.
    pub const MAX: u32 = 0x00ff_ffff;
    /// Reserved for the node-local network. The managers allocate numbers from 4096.
    pub const LOCAL: Self = Self(4095);

    /// Creates a network ID; `None` if `number` needs more than 24 bits.
    pub fn new(number: u32) -> Option<Self> {
        (number <= Self::MAX).then_some(Self(number))
    }

    /// Returns the network's number, which is at most [`NetworkId::MAX`].
    pub fn number(self) -> u32 {
        self.0
    }
}

impl fmt::Display for NetworkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06x}", self.0)
    }
}

impl fmt::Debug for NetworkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A node and the address of its overlay socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The node's ID.
    pub id: NodeId,
    /// The host address and UDP port on which the node receives overlay traffic.
    pub underlay: SocketAddr,
}

/// One overlay network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// The network's numeric ID.
    pub id: NetworkId,
    /// The network's name, which can be used as a DNS suffix: `web.shop_default`.
    pub name: String,
    /// First address of the subnet.
    pub subnet: Ipv4Addr,
    /// Length of the subnet's prefix in bits, at most 32.
    pub prefix: u8,
    /// The network's gateway and DNS server address, which is the same on every node.
    pub gateway: Ipv4Addr,
    /// The network's MTU, in bytes.
    pub mtu: u16,
    /// Whether the network is internal: its containers have no external connectivity.
    pub internal: bool,
    /// Whether tasks on this network accept only the connections that their services allow.
    pub isolated: bool,
    /// Whether several namespaces share the network. Service and network names are prefixed with their namespace:
    /// `shop/web`.
    pub shared: bool,
}

impl Network {
    /// Creates a network without access restrictions. Its gateway has the first address of the subnet, and its MTU is
    /// 1400 bytes.
    pub fn new(id: NetworkId, subnet: impl Into<Ipv4Addr>, prefix: u8) -> Self {
        let subnet = subnet.into();
        let gateway = (u32::from(subnet) | 1).into();
        Self {
            id,
            name: String::new(),
            subnet,
            prefix,
            gateway,
            mtu: 1400,
            internal: false,
            isolated: false,
            shared: false,
        }
    }

    /// Whether `address` lies in the subnet.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        Subnet::around(self.subnet, self.prefix).contains(address)
    }
}

/// The reserved service name for endpoints that are nodes' [HTTP gateways](RoutedPort) rather than tasks.
pub const GATEWAY_SERVICE: &str = "http.gateways";

/// The address of one task in one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The network that the address belongs to.
    pub network: NetworkId,
    /// The task's address.
    pub address: Ipv4Addr,
    /// The node on which the task runs.
    pub node: NodeId,
    /// The DNS names that resolve to this task only: `web.1`, its hostname and its container's name.
    pub names: Vec<String>,
    /// The task's service; `None` if unknown. A task whose service is not listed in the network accepts no new
    /// connections.
    pub service: Option<Arc<str>>,
    /// The task's address on another network, at which the members of this one reach it too.
    pub primary: Option<PrimaryAddress>,
}

/// The address by which a task with several is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PrimaryAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// The prefix length of its network, in bits.
    pub prefix_len: u8,
}

impl PrimaryAddress {
    /// The subnet of its network.
    pub fn subnet(self) -> Subnet {
        Subnet::around(self.address, self.prefix_len)
    }
}

/// An aligned block of addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subnet {
    /// The first address.
    pub base: Ipv4Addr,
    /// The length of the prefix in bits, at most 32.
    pub prefix_len: u8,
}

impl Subnet {
    fn around(address: Ipv4Addr, prefix_len: u8) -> Self {
        let prefix_len = prefix_len.min(32);
        let mask = u32::MAX.checked_shl(32 - u32::from(prefix_len)).unwrap_or(0);
        Self { base: (u32::from(address) & mask).into(), prefix_len }
    }

    /// Whether `address` lies in the block.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        Self::around(address, self.prefix_len) == self
    }
}

impl Endpoint {
    /// Creates an endpoint with no names and no known service.
    pub fn new(network: NetworkId, address: impl Into<Ipv4Addr>, node: NodeId) -> Self {
        Self { network, address: address.into(), node, names: Vec::new(), service: None, primary: None }
    }
}

/// A service in one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// The network to which the service is attached.
    pub network: NetworkId,
    /// The service's name.
    pub name: String,
    /// The service's DNS aliases in this network.
    pub aliases: Vec<String>,
    /// The service's stack, or empty. DNS lookups by the service's tasks prefer names in this stack to names in other
    /// stacks.
    pub stack: String,
    /// The service's virtual IP; `None` if its name resolves directly to its tasks' addresses.
    pub vip: Option<Ipv4Addr>,
    /// Whether a client's connections to the virtual IP go to the same task while that task accepts connections.
    pub client_affinity: bool,
    /// The addresses of the tasks that currently accept new connections.
    pub backends: Vec<Ipv4Addr>,
    /// Addresses of the tasks that keep their existing TCP connections but get no new connections.
    pub draining: Vec<Ipv4Addr>,
    /// The services that may connect to this service's tasks.
    pub access: Access,
    /// Additional names by which an [`AllowRule`] can refer to this service.
    pub groups: Vec<String>,
    /// How new connections are split between canary tasks and the other tasks.
    pub split: Option<Split>,
    /// The service's named endpoints (similar to Kubernetes Services), by lowercase name. In DNS, they take precedence
    /// over the service's name and aliases.
    pub named: BTreeMap<String, NamedEndpoint>,
    /// The SRV records of the service's named endpoints, by endpoint name.
    pub srv: BTreeMap<String, SrvPorts>,
    /// Groups of tasks whose access rules or named endpoints differ from the service's. A task is in at most one
    /// subset.
    pub subsets: Vec<Subset>,
    /// Named groups of this service's tasks, to which an [`AllowRule`] can refer.
    pub task_groups: BTreeMap<String, BTreeSet<Ipv4Addr>>,
}

/// The port for each SRV label of a named endpoint: `_http._tcp`, or `_tcp` for a port without a name.
pub type SrvPorts = BTreeMap<String, u16>;

/// A group of tasks whose access rules or named endpoints differ from the rest of their service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subset {
    /// The addresses of the tasks in this subset.
    pub tasks: BTreeSet<Ipv4Addr>,
    /// The services that may connect to the tasks in this subset.
    pub access: Access,
    /// The named endpoints that route to this subset's tasks, with their port maps. A headless endpoint has an empty
    /// port map.
    pub named: BTreeMap<String, PortMap>,
    /// The SRV records of this subset's tasks, by name of the headless endpoint.
    pub srv: BTreeMap<String, SrvPorts>,
}

/// The share of new connections that a canary gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    /// The percentage of new connections that go to the canary, from 0 to 100.
    pub percent: u8,
    /// The addresses of the canary's backends.
    pub canaries: BTreeSet<Ipv4Addr>,
}

/// The container port for each port of a virtual IP.
pub type PortMap = BTreeMap<(Protocol, u16), u16>;

/// What a named endpoint of a service resolves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamedEndpoint {
    /// A virtual IP that accepts only the ports in the map. Endpoints with the same name can share the virtual IP,
    /// which then routes to the tasks of all their services.
    Mapped(Ipv4Addr, PortMap),
    /// The name resolves directly to the addresses of the service's backends.
    Headless {
        /// The addresses of tasks that are not ready, but are published in DNS along with the backends.
        unready: Vec<Ipv4Addr>,
    },
    /// A CNAME record that points to the given DNS name.
    Cname(String),
    /// The addresses of servers outside the overlay.
    Addresses(Vec<Ipv4Addr>),
}

impl Service {
    /// A service without tasks, to which every task of the network may connect.
    pub fn new(network: NetworkId, name: &str, vip: impl Into<Ipv4Addr>) -> Self {
        Self {
            network,
            name: name.to_owned(),
            aliases: Vec::new(),
            stack: String::new(),
            vip: Some(vip.into()),
            client_affinity: false,
            backends: Vec::new(),
            draining: Vec::new(),
            access: Access::Open,
            groups: Vec::new(),
            split: None,
            named: BTreeMap::new(),
            srv: BTreeMap::new(),
            subsets: Vec::new(),
            task_groups: BTreeMap::new(),
        }
    }

    /// Returns the [`Subset`] that contains the task with this address, if any.
    pub fn subset_of(&self, task: Ipv4Addr) -> Option<&Subset> {
        self.subsets.iter().find(|it| it.tasks.contains(&task))
    }

    /// Whether the named endpoint `endpoint` routes to the task with this address.
    pub fn is_member(&self, endpoint: &str, task: Ipv4Addr) -> bool {
        self.subset_of(task).is_none_or(|it| it.named.contains_key(endpoint))
    }

    /// The name of the endpoint with this virtual IP.
    pub fn endpoint_at(&self, vip: Ipv4Addr) -> Option<&str> {
        let found =
            self.named.iter().find(|(_, it)| matches!(it, NamedEndpoint::Mapped(own, _) if *own == vip));
        found.map(|(name, _)| name.as_str())
    }

    /// The service's own virtual IP, and those of its named endpoints with their port maps.
    pub fn vips(&self) -> impl Iterator<Item = (Ipv4Addr, Option<&PortMap>)> {
        let mapped = self.named.values().filter_map(|endpoint| match endpoint {
            NamedEndpoint::Mapped(vip, ports) => Some((*vip, Some(ports))),
            NamedEndpoint::Headless { .. } | NamedEndpoint::Cname(_) | NamedEndpoint::Addresses(_) => None,
        });
        self.vip.map(|vip| (vip, None)).into_iter().chain(mapped)
    }
}

/// The services that may connect to the tasks of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Access {
    /// Every task on the network may connect.
    #[default]
    Open,
    /// Only the services that these rules allow may connect.
    Only(Vec<AllowRule>),
}

/// A rule that allows the tasks of one service to connect, optionally to a single port only.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AllowRule {
    /// The service whose tasks may connect.
    pub service: Arc<str>,
    /// The only allowed destination port; `None` allows all ports and protocols.
    pub port: Option<(Protocol, u16)>,
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

/// A task behind a published port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// The node on which the task runs.
    pub node: NodeId,
    /// The task's address in the network through which the port is routed.
    pub address: Ipv4Addr,
}

/// A port on which every node accepts connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedPort {
    /// The port on each node.
    pub port: u16,
    /// The only address on which the node listens; `None` means all.
    pub host_ip: Option<IpAddr>,
    /// The port's transport protocol.
    pub protocol: Protocol,
    /// The name of the port's service, for log messages.
    pub service: String,
    /// The network through which the tasks are reached.
    pub network: NetworkId,
    /// The container port to which traffic is forwarded.
    pub target_port: u16,
    /// The container port of each backend that does not listen on `target_port`, by address.
    pub target_overrides: BTreeMap<Ipv4Addr, u16>,
    /// Whether a connection begins with a header of the PROXY protocol, version 2.
    pub proxy_protocol: bool,
    /// Whether all connections from one client go to the same task.
    pub client_affinity: bool,
    /// The tasks that currently accept new connections.
    pub backends: Vec<Backend>,
    /// How new connections are split between canary tasks and the other tasks.
    pub split: Option<Split>,
}

impl PublishedPort {
    /// The address and port at which a backend is reached.
    pub fn target(&self, backend: &Backend) -> SocketAddrV4 {
        let port = self.target_overrides.get(&backend.address).copied().unwrap_or(self.target_port);
        SocketAddrV4::new(backend.address, port)
    }

    /// The key that identifies this port among the published ports of the same protocol.
    pub fn binding(&self) -> Binding {
        Binding { port: self.port, host_ip: self.host_ip }
    }
}

/// The number of a published port, and the address to which it is bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Binding {
    /// The published port number.
    pub port: u16,
    /// The host address to listen on; `None` means all addresses.
    pub host_ip: Option<IpAddr>,
}

/// A container port to which the HTTP gateway of every node may connect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutedPort {
    /// The network through which the tasks are reached.
    pub network: NetworkId,
    /// The container port to which traffic is forwarded.
    pub target_port: u16,
    /// The tasks that currently accept new connections.
    pub backends: Vec<Backend>,
}

/// The generation of the table that a node caches across a restart. Every table from the managers is newer.
pub const CACHED_GENERATION: u64 = 0;

/// The overlay's desired state: nodes, networks, endpoints, services and ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    /// Increases with every change; a table older than the current one is rejected.
    pub generation: u64,
    /// All nodes of the cluster, including this node.
    pub nodes: Vec<Node>,
    /// The networks this node needs.
    pub networks: Vec<Network>,
    /// All task endpoints in `networks`.
    pub endpoints: Vec<Endpoint>,
    /// All services in `networks`.
    pub services: Vec<Service>,
    /// All published ports.
    pub ports: Vec<PublishedPort>,
    /// The container ports that are reachable only through the HTTP gateways.
    pub routed_ports: Vec<RoutedPort>,
}

/// Why a table was rejected.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum InvalidTable {
    /// Two entries are the same, or claim the same address.
    #[error("the overlay's table lists {what} twice; list it once")]
    Duplicate {
        /// A description of the duplicate entry.
        what: String,
    },
    /// An entry refers to an entry that is not in the table.
    #[error("the overlay's table refers to {what}, but does not list it")]
    Missing {
        /// A description of the missing entry.
        what: String,
    },
    /// An address outside of its network's subnet.
    #[error("address {address} is outside the subnet of network {network}")]
    OutsideSubnet {
        /// The address that is outside the subnet.
        address: Ipv4Addr,
        /// The network in which the address is listed.
        network: NetworkId,
    },
    /// A table older than the current one.
    #[error("overlay table {given} is older than the current table {current}")]
    Stale {
        /// The generation of the rejected table.
        given: u64,
        /// The current generation.
        current: u64,
    },
}

impl Table {
    /// Checks that all references resolve, that no address has two owners, and that every address is in its subnet.
    pub fn check(&self) -> Result<(), InvalidTable> {
        let ensure_unique = |fresh: bool, describe: &dyn Fn() -> String| {
            if fresh { Ok(()) } else { Err(InvalidTable::Duplicate { what: describe() }) }
        };
        let mut nodes = BTreeSet::new();
        for node in &self.nodes {
            ensure_unique(nodes.insert(&node.id), &|| format!("node {}", node.id))?;
        }
        let mut networks = BTreeMap::new();
        for network in &self.networks {
            ensure_unique(networks.insert(network.id, network).is_none(), &|| {
                format!("network {}", network.id)
            })?;
        }
        let check_address = |network: NetworkId, address: Ipv4Addr| match networks.get(&network) {
            None => Err(InvalidTable::Missing { what: format!("network {network}") }),
            Some(found) if !found.contains(address) => Err(InvalidTable::OutsideSubnet { address, network }),
            Some(_) => Ok(()),
        };
        let mut addresses = BTreeSet::new();
        for network in &self.networks {
            check_address(network.id, network.gateway)?;
            addresses.insert((network.id, network.gateway));
        }
        for endpoint in &self.endpoints {
            check_address(endpoint.network, endpoint.address)?;
            if !nodes.contains(&endpoint.node) {
                return Err(InvalidTable::Missing { what: format!("node {}", endpoint.node) });
            }
            ensure_unique(addresses.insert((endpoint.network, endpoint.address)), &|| {
                format!("address {} of network {}", endpoint.address, endpoint.network)
            })?;
        }
        let mut shared = BTreeSet::new();
        for service in &self.services {
            for (vip, ports) in service.vips() {
                check_address(service.network, vip)?;
                if ports.is_some() && !shared.insert((service.network, vip, service.endpoint_at(vip))) {
                    continue;
                }
                ensure_unique(addresses.insert((service.network, vip)), &|| {
                    format!("address {vip} of network {}", service.network)
                })?;
            }
        }
        let mut ports = BTreeSet::new();
        for port in &self.ports {
            ensure_unique(ports.insert((port.protocol, port.binding())), &|| {
                format!("port {}/{}", port.port, port.protocol)
            })?;
        }
        Ok(())
    }

    /// The address that the gateway of `node` has on a network.
    pub fn gateway_of(&self, node: &NodeId, network: NetworkId) -> Option<Ipv4Addr> {
        let is_node_gateway = |endpoint: &&Endpoint| {
            endpoint.network == network
                && endpoint.node == *node
                && endpoint.service.as_deref() == Some(GATEWAY_SERVICE)
        };
        self.endpoints.iter().find(is_node_gateway).map(|endpoint| endpoint.address)
    }

    /// Looks up a network by ID.
    pub fn network(&self, id: NetworkId) -> Option<&Network> {
        self.networks.iter().find(|network| network.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net() -> NetworkId {
        NetworkId::new(7).expect("seven fits")
    }

    fn table() -> Table {
        Table {
            generation: 1,
            nodes: vec![Node { id: NodeId::new("a"), underlay: "10.0.0.1:2377".parse().unwrap() }],
            networks: vec![Network::new(net(), [10, 50, 0, 0], 24)],
            endpoints: vec![Endpoint::new(net(), [10, 50, 0, 2], NodeId::new("a"))],
            ..Table::default()
        }
    }

    #[test]
    fn a_sound_table_passes() {
        assert_eq!(table().check(), Ok(()));
    }

    #[test]
    fn an_address_has_one_owner() {
        let mut table = table();
        table.endpoints.push(table.endpoints[0].clone());
        assert!(matches!(table.check(), Err(InvalidTable::Duplicate { .. })));
        table.endpoints.pop();
        table.endpoints[0].address = [10, 50, 0, 1].into();
        assert!(
            matches!(table.check(), Err(InvalidTable::Duplicate { .. })),
            "the gateway's address is taken"
        );
    }

    #[test]
    fn an_address_outside_its_network_is_rejected() {
        let mut table = table();
        table.endpoints[0].address = [10, 51, 0, 2].into();
        assert!(matches!(table.check(), Err(InvalidTable::OutsideSubnet { .. })));
    }

    #[test]
    fn an_endpoint_on_an_unknown_node_is_rejected() {
        let mut table = table();
        table.endpoints[0].node = NodeId::new("b");
        assert!(matches!(table.check(), Err(InvalidTable::Missing { .. })));
    }

    #[test]
    fn network_numbers_have_24_bits() {
        assert!(NetworkId::new(0x00ff_ffff).is_some());
        assert!(NetworkId::new(0x0100_0000).is_none());
    }
}
