//! Requests about networks.

use super::{
    AdmissionResult, NetworkSpec, Rejection, RequestResult, find_network, no_cluster_error, references,
    validate,
};
use crate::ids::NetworkId;
use crate::model::{Description, Meta, Network, NodeStatus, Settings, Subnet, local_name, same_namespace};
use crate::reconcile::address_pools::{self, OccupiedRanges};
use crate::rules::support;
use crate::state::{Change, State};
use crate::time::Timestamp;
use crate::{level, reconcile::allocator, reconcile::conditions};

/// A network's MTU in bytes if the user sets none and no node reports one.
const DEFAULT_MTU: u32 = 1_400;
/// The overlay MTU that results from QUIC's minimum path MTU, in bytes. Smaller values reported by nodes are ignored.
const REPORTED_MTU_MIN: u32 = 1_158;
/// The overlay MTU of a node on Ethernet, in bytes.
const ETHERNET_MTU: u32 = 1_430;

pub(super) fn create(state: &State, spec: &NetworkSpec, now: Timestamp) -> AdmissionResult {
    allocate(state, &NetworkSpec { name: references::stored_name(state, &spec.name)?, ..spec.clone() }, now)
}

/// Creates a network whose namespace need not exist yet.
pub(super) fn allocate(state: &State, spec: &NetworkSpec, now: Timestamp) -> AdmissionResult {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    validate::name("network", local_name(&spec.name))?;
    validate::labels(spec.labels.keys())?;
    if spec.isolated {
        support::check_network_policies(state)?;
    }
    if spec.ip_range.is_some() {
        support::require_feature_level(state, level::COMPOSE, "the IP range of a network")?;
    }
    if let Some(other) = state.network_by_name(&spec.name) {
        let name = &spec.name;
        let id = other.id;
        return Err(Rejection::AlreadyExists(format!("a network named {name} already exists ({id})")));
    }
    crate::rules::host_network::check_not_shadowed(state, &spec.name)?;
    let subnet = match spec.subnet {
        Some(subnet) => check_subnet(state, subnet, &spec.name)?,
        None => address_pools::free_subnet(state, &cluster.settings, spec.prefix).ok_or_else(|| {
            Rejection::FailedPrecondition(
                "all subnets of the cluster's address pools are in use; specify a subnet, or add a pool with `rswarm update \
                 --default-addr-pool`".into(),
            )
        })?,
    };
    let vni = allocator::free_vni(state)
        .ok_or_else(|| Rejection::FailedPrecondition("all network ids are in use".into()))?;
    let number = state.next_number();
    let id = NetworkId::mint(state.id_seed(), number);
    let members = state.nodes().filter(|node| node.status != NodeStatus::Left);
    let reported_mtu = members.filter_map(|node| reported_mtu(&node.description)).min();
    let spec = NetworkSpec { mtu: spec.mtu.or(reported_mtu), ..spec.clone() };
    let network = build(id, number, &spec, subnet, vni, now)?;
    Ok((vec![Change::CreateNetwork(Box::new(network))], RequestResult::Network(id)))
}

/// The overlay MTU that a node reports for its link.
fn reported_mtu(description: &Description) -> Option<u32> {
    Some(description.packet_max).filter(|max| *max >= REPORTED_MTU_MIN)
}

/// The MTU of the default network. It depends only on the bootstrap node's link, because no other nodes exist yet.
pub(super) fn default_network_mtu(bootstrap_node: &Description) -> Option<u32> {
    reported_mtu(bootstrap_node).map(|max| max.min(ETHERNET_MTU))
}

pub(super) fn build(
    id: NetworkId,
    number: u64,
    spec: &NetworkSpec,
    subnet: Subnet,
    vni: u32,
    now: Timestamp,
) -> Result<Network, Rejection> {
    let gateway = spec.gateway.or_else(|| allocator::default_gateway(subnet));
    let gateway = gateway.filter(|gateway| subnet.contains(*gateway)).ok_or_else(|| {
        Rejection::Invalid(format!("the gateway must be an address of the subnet {subnet}"))
    })?;
    if let Some(range) =
        spec.ip_range.filter(|it| !subnet.contains(it.base()) || it.prefix_len() < subnet.prefix_len())
    {
        return validate::invalid(format!("the range {range} must be within the subnet {subnet}"));
    }
    let mtu = spec.mtu.unwrap_or(DEFAULT_MTU);
    if !(576..=65_000).contains(&mtu) {
        return validate::invalid(format!("invalid MTU {mtu}: must be between 576 and 65000"));
    }
    Ok(Network {
        id,
        meta: Meta { number, version: 0, created_at: now, updated_at: now },
        name: spec.name.clone(),
        vni,
        subnet,
        gateway,
        mtu,
        labels: spec.labels.clone(),
        attachable: spec.attachable,
        internal: spec.internal,
        isolated: spec.isolated,
        declaration: None,
        ip_range: spec.ip_range,
        offered_to: Default::default(),
        shared_with: Default::default(),
    })
}

pub(super) fn update(state: &State, text: &str, isolated: bool) -> AdmissionResult {
    let network = find_network(state, text)?;
    let response = RequestResult::Network(network.id);
    if network.isolated == isolated {
        return Ok((Vec::new(), response));
    }
    support::check_network_policies(state)?;
    let version = network.meta.version;
    Ok((vec![Change::UpdateNetwork { network: network.id, version, isolated }], response))
}

pub(super) fn remove(state: &State, text: &str) -> AdmissionResult {
    let network = find_network(state, text)?;
    let name = &network.name;
    if network.is_default() {
        return Err(Rejection::FailedPrecondition(format!(
            "network {name} is the default network and cannot be removed, but `rswarm network update \
             --subnet auto {name}` replaces it"
        )));
    }
    Ok((vec![remove_unused(state, &network)?], RequestResult::Network(network.id)))
}

pub(super) fn remove_unused(state: &State, network: &Network) -> Result<Change, Rejection> {
    match state.describe_network_user(network.id) {
        Some(user) => {
            Err(Rejection::FailedPrecondition(format!("network {} is in use by {user}", network.name)))
        }
        None => Ok(Change::RemoveNetwork { network: network.id }),
    }
}

/// Replaces the default network with one that has this subnet, or a free subnet from the pools.
pub(super) fn replace_default(
    state: &State,
    text: &str,
    subnet: Option<Subnet>,
    now: Timestamp,
) -> AdmissionResult {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    let network = find_network(state, text)?;
    let name = &network.name;
    if !network.is_default() {
        let hint = address_pools::subnet_change_hint(&network);
        return validate::invalid(format!(
            "only the default network's subnet can be changed; for {name}, {hint}"
        ));
    }
    support::require_feature_level(state, level::ADDRESS_POOLS, "moving the default network")?;
    let subnet = match subnet {
        Some(subnet) => check_subnet(state, subnet, name)?,
        None => free_default_subnet(OccupiedRanges::from_state(state), &cluster.settings, &network)?,
    };
    if subnet == network.subnet {
        return Ok((Vec::new(), RequestResult::Network(network.id)));
    }
    if let Some(user) = state.describe_network_user(network.id) {
        return Err(Rejection::FailedPrecondition(format!(
            "network {name} is in use by {user}; move its services to another network with `rswarm service update \
             --network-add OTHER --network-rm {name}`, or remove them"
        )));
    }
    let replacement = replacement_network(state, &network, subnet, now)?;
    let response = RequestResult::Network(replacement.id);
    let changes = if network.id == cluster.default_network {
        vec![Change::ReplaceDefaultNetwork(Box::new(replacement))]
    } else {
        vec![Change::RemoveNetwork { network: network.id }, Change::CreateNetwork(Box::new(replacement))]
    };
    Ok((changes, response))
}

/// If the default network is unused and outside the new pools, returns the change that moves it into them.
pub(super) fn move_default_into_pools(
    state: &State,
    settings: &Settings,
    now: Timestamp,
) -> Result<Option<Change>, Rejection> {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    let Some(network) = state.network(cluster.default_network) else { return Ok(None) };
    if address_pools::is_in_pools(network.subnet, settings)
        || state.describe_network_user(network.id).is_some()
    {
        return Ok(None);
    }
    support::require_feature_level(state, level::ADDRESS_POOLS, "moving the default network")?;
    let subnet = free_default_subnet(OccupiedRanges::from_state(state), settings, network)?;
    Ok(Some(Change::ReplaceDefaultNetwork(Box::new(replacement_network(state, network, subnet, now)?))))
}

/// If the default network is still unused and overlaps a joining node's address or routes, returns the change that
/// moves it. This is needed because the first node cannot know the routes of later nodes.
pub(super) fn relocate_default_network(
    state: &State,
    addr: &str,
    description: &Description,
    now: Timestamp,
) -> Option<Change> {
    let cluster = state.cluster().filter(|_| state.feature_level() >= level::ADDRESS_POOLS)?;
    let network = state
        .network(cluster.default_network)
        .filter(|network| state.describe_network_user(network.id).is_none())?;
    let mut routes = conditions::widest_routes(description.routes.iter().copied());
    routes.extend(allocator::host_subnet(addr));
    if !routes.iter().any(|route| route.overlaps(network.subnet)) {
        return None;
    }
    let mut occupied = OccupiedRanges::from_state(state);
    occupied.routes.extend(routes);
    let subnet = free_default_subnet(occupied, &cluster.settings, network).ok()?;
    Some(Change::ReplaceDefaultNetwork(Box::new(replacement_network(state, network, subnet, now).ok()?)))
}

fn free_default_subnet(
    mut occupied: OccupiedRanges,
    settings: &Settings,
    current: &Network,
) -> Result<Subnet, Rejection> {
    occupied.taken.retain(|used| *used != current.subnet);
    let is_routed = |subnet: &Subnet| occupied.routes.iter().any(|route| route.overlaps(*subnet));
    let subnet = if current.name == address_pools::DEFAULT_NETWORK {
        occupied.subnet_for_default_network(settings)
    } else {
        occupied.subnet_for_namespace(settings)
    };
    subnet.filter(|subnet| !is_routed(subnet)).ok_or_else(|| {
        Rejection::FailedPrecondition(
            "the address pools have no free subnet outside the nodes' routes; choose other pools with `rswarm update \
             --default-addr-pool`"
                .into(),
        )
    })
}

/// A copy of `current` with a different subnet. It gets a new ID, so that nodes do not confuse the two networks.
fn replacement_network(
    state: &State,
    current: &Network,
    subnet: Subnet,
    now: Timestamp,
) -> Result<Network, Rejection> {
    let vni = allocator::free_vni(state)
        .ok_or_else(|| Rejection::FailedPrecondition("all network ids are in use".into()))?;
    let number = state.next_number();
    let spec = NetworkSpec {
        mtu: Some(current.mtu),
        labels: current.labels.clone(),
        attachable: current.attachable,
        isolated: current.isolated,
        ..NetworkSpec::new(&current.name)
    };
    let network = build(NetworkId::mint(state.id_seed(), number), number, &spec, subnet, vni, now)?;
    Ok(Network {
        offered_to: current.offered_to.clone(),
        shared_with: current.shared_with.clone(),
        ..network
    })
}

/// Whether a block contains addresses that containers cannot have.
pub(super) fn is_reserved(block: Subnet) -> bool {
    let reserved = [([0, 0, 0, 0], 8), ([127, 0, 0, 0], 8), ([169, 254, 0, 0], 16), ([224, 0, 0, 0], 4)];
    let mut reserved =
        reserved.into_iter().filter_map(|(base, prefix)| Subnet::new(base.into(), prefix).ok());
    reserved.any(|reserved| reserved.overlaps(block))
}

/// Checks the subnet of the new network `name`, which replaces any other of that name.
fn check_subnet(state: &State, subnet: Subnet, name: &str) -> Result<Subnet, Rejection> {
    if !(8..=29).contains(&subnet.prefix_len()) {
        return validate::invalid(format!("subnet {subnet}: the prefix length must be between 8 and 29"));
    }
    if is_reserved(subnet) {
        return validate::invalid(format!("subnet {subnet} is reserved and cannot be used for containers"));
    }
    if let Some((node, address)) =
        allocator::node_addresses(state).find(|(_, address)| subnet.overlaps(*address))
    {
        return Err(Rejection::FailedPrecondition(format!(
            "subnet {subnet} contains {}, the address of node {}, which containers would be unable to reach; choose \
             another subnet",
            address.base(),
            node.hostname
        )));
    }
    match state.networks().find(|other| other.subnet.overlaps(subnet) && other.name != name) {
        Some(other) if !same_namespace(name, &other.name) => Err(Rejection::FailedPrecondition(format!(
            "subnet {subnet} overlaps with a network in another namespace; choose another, or omit it"
        ))),
        Some(other) => Err(Rejection::FailedPrecondition(format!(
            "subnet {subnet} overlaps with network {} ({})",
            other.name, other.subnet
        ))),
        None => Ok(subnet),
    }
}
