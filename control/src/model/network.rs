//! Overlay networks.

use super::{Declaration, Labels, Meta, Subnet, local_name, namespace_of};
use crate::ids::NetworkId;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// The name that selects host networking, unless a cluster network has this name.
pub const HOST_NETWORK: &str = "host";
/// The network over which Kubernetes workloads reach other namespaces. Only cluster admins attach services to it.
pub const CLUSTER_NETWORK: &str = "kube-system/cluster";

declare! {
    /// A network that spans the nodes.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Network [level 1] [wire Network] {
        /// The network's id; never reused.
        pub id: NetworkId,
        /// Version and timestamps.
        pub meta: Meta,
        /// The name, unique among networks.
        pub name: String,
        /// The network's id on the wire (VNI), which separates its packets from those of other networks: 24 bits,
        /// from 4096 up.
        pub vni: u32,
        /// The subnet for task addresses and virtual IPs.
        pub subnet: Subnet,
        /// The default gateway of containers on the network.
        pub gateway: Ipv4Addr,
        /// The MTU of containers on the network, in bytes.
        pub mtu: u32,
        /// User-defined labels.
        pub labels: Labels,
        /// Whether standalone containers may attach.
        pub attachable: bool,
        /// Whether containers are cut off from networks outside the cluster.
        pub internal: bool,
        /// Whether tasks accept connections only from services on their service's allow list.
        pub isolated: bool [level 4],
        /// The apply set (such as a stack) that the network belongs to, if any.
        pub declaration: Option<Declaration> [level 6],
        /// The part of the subnet from which addresses are allocated; `None` is all of it.
        pub ip_range: Option<Subnet> [level 7],
        /// The namespaces that have yet to accept an offer to use the network.
        pub offered_to: BTreeSet<String> [level 7],
        /// The other namespaces whose services may join the network.
        pub shared_with: BTreeSet<String> [level 7],
    }
}

impl Network {
    /// Whether the services of a namespace may join the network.
    pub fn is_usable_by(&self, namespace: &str) -> bool {
        namespace_of(&self.name) == namespace || self.shared_with.contains(namespace)
    }

    /// Whether this is its namespace's default network, which services join if they specify no network.
    pub fn is_default(&self) -> bool {
        local_name(&self.name) == "default"
    }
}
