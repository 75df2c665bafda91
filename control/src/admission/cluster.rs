//! Cluster-wide requests and cluster initialization.

use super::node::{self, JoinRequest};
use super::{
    AdmissionResult, NetworkSpec, Rejection, RequestResult, network, no_cluster_error, out_of_sequence,
    validate,
};
use crate::ids::{ClusterId, NetworkId, NodeId};
use crate::level;
use crate::model::{Availability, Cluster, Description, GatewaySettings, JoinTokens, Meta, Role};
use crate::model::{SecretString, Settings, Subnet};
use crate::reconcile::address_pools::{self, DEFAULT_NETWORK, OccupiedRanges};
use crate::reconcile::allocator;
use crate::rules::certificates;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::time::Duration;

/// Maximum number of address pools.
const POOLS_MAX: usize = 64;

/// Maximum number of trusted proxy CIDR blocks. Each request is compared with all of them.
const TRUSTED_PROXIES_MAX: usize = 256;

/// The input from which a cluster is created. All secrets and `id_seed` are random.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterInit {
    /// The cluster's display name.
    pub name: String,
    /// The seed from which all object IDs are derived.
    pub id_seed: u64,
    /// The root certificate.
    pub ca_cert_pem: String,
    /// The key of the root certificate.
    pub ca_key_pem: SecretString,
    /// The join tokens.
    pub tokens: JoinTokens,
    /// The cluster's settings, usually the defaults.
    pub settings: Settings,
    /// The bootstrap node's hostname.
    pub hostname: String,
    /// The bootstrap node's advertise address, `ip:port`.
    pub addr: String,
    /// Whether the bootstrap node accepts tasks.
    pub availability: Availability,
    /// The bootstrap node's description.
    pub description: Description,
}

/// The ids of a cluster with this seed and of its bootstrap node. They are computed before the cluster exists because
/// its certificates need them. The bootstrap node's Raft member ID is [`RaftId::FIRST`](crate::RaftId::FIRST).
pub fn bootstrap_ids(id_seed: u64) -> (ClusterId, NodeId) {
    (ClusterId::mint(id_seed, 0), NodeId::mint(id_seed, 1))
}

/// The changes that create a cluster, its bootstrap node and its default network.
///
/// # Errors
/// If the state is not empty, or a setting or address is invalid.
pub fn init(state: &State, init: &ClusterInit, now: Timestamp) -> AdmissionResult {
    if state.cluster().is_some() {
        return Err(Rejection::FailedPrecondition(
            "this machine is already part of a cluster; run `rswarm leave --force` first".into(),
        ));
    }
    check_settings(&init.settings)?;
    let (id, bootstrap_node) = bootstrap_ids(init.id_seed);
    let default_network = NetworkId::mint(init.id_seed, 2);
    let meta = Meta { number: 0, version: 0, created_at: now, updated_at: now };
    let cluster = Cluster {
        id,
        meta,
        name: init.name.clone(),
        id_seed: init.id_seed,
        ca_cert_pem: init.ca_cert_pem.clone(),
        ca_key_pem: init.ca_key_pem.clone(),
        tokens: init.tokens.clone(),
        settings: init.settings.clone(),
        default_network,
        epoch: 1,
        level: level::reported_by_node(&init.description).min(level::LATEST),
        rotation: None,
        unlock_key: None,
        unlock_key_id: String::new(),
        manager_locks: Default::default(),
        holds: None,
    };
    let join = JoinRequest {
        secret: init.tokens.manager.clone(),
        hostname: init.hostname.clone(),
        addr: init.addr.clone(),
        availability: init.availability,
        description: init.description.clone(),
    };
    let node = node::build(bootstrap_node, 1, Role::Manager, &join, now)?;
    let subnet = default_network_subnet(init)?;
    let mtu = network::default_network_mtu(&init.description);
    let spec = NetworkSpec { attachable: true, mtu, ..NetworkSpec::new(DEFAULT_NETWORK) };
    let network = network::build(default_network, 2, &spec, subnet, allocator::VNI_MIN, now)?;
    let changes = vec![
        Change::Init(Box::new(cluster)),
        Change::CreateNode(Box::new(node)),
        Change::CreateNetwork(Box::new(network)),
    ];
    Ok((changes, RequestResult::Node(bootstrap_node)))
}

/// The subnet of the default network, which avoids the bootstrap node's address and routes.
fn default_network_subnet(init: &ClusterInit) -> Result<Subnet, Rejection> {
    let taken = Vec::from_iter(allocator::host_subnet(&init.addr));
    let occupied = OccupiedRanges { taken, routes: init.description.routes.clone() };
    if init.settings.address_pools != address_pools::default_pools() {
        check_routes(&init.settings, &occupied.routes)?;
    }
    occupied.subnet_for_default_network(&init.settings).ok_or_else(|| {
        let addr = &init.addr;
        Rejection::Invalid(format!(
            "every subnet of the address pools contains this node's advertise address {addr}"
        ))
    })
}

/// Rejects user-specified address pools if every subnet in them overlaps a host route.
fn check_routes(settings: &Settings, routes: &[Subnet]) -> Result<(), Rejection> {
    let pools = &settings.address_pools;
    let covering = routes.iter().find(|route| pools.iter().any(|pool| pool.overlaps(**route)));
    match (allocator::free_block(pools, settings.address_pool_prefix, routes), covering) {
        (None, Some(route)) => validate::invalid(format!(
            "every subnet of the address pools overlaps a route of a node, such as the route {route}; choose another \
             --default-addr-pool"
        )),
        _ => Ok(()),
    }
}

pub(super) fn rotate_token(state: &State, role: Role, secret: &SecretString) -> AdmissionResult {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    if secret.0.len() < 16 {
        return validate::invalid("a join secret must be at least 16 characters long");
    }
    let mut tokens = cluster.tokens.clone();
    match role {
        Role::Worker => tokens.worker = secret.clone(),
        Role::Manager => tokens.manager = secret.clone(),
    }
    if tokens.worker == tokens.manager {
        return validate::invalid("the worker and manager join tokens must differ");
    }
    Ok((vec![Change::SetTokens { version: cluster.meta.version, tokens }], RequestResult::Done))
}

pub(super) fn update_settings(
    state: &State,
    version: Option<u64>,
    settings: &Settings,
    now: Timestamp,
) -> AdmissionResult {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    if version.is_some_and(|version| version != cluster.meta.version) {
        return Err(out_of_sequence("cluster", &cluster.name));
    }
    check_settings(settings)?;
    crate::reconcile::namespaces::validate_policy(&settings.policy)?;
    if settings.rebalance_since.is_some() && state.feature_level() < level::REBALANCE {
        return Err(Rejection::FailedPrecondition(
            "rebalancing requires all managers to run this version; upgrade the others first".into(),
        ));
    }
    if settings.http_labels && state.feature_level() < level::HTTP_ROUTES {
        return Err(Rejection::FailedPrecondition(
            "routing by labels requires all managers to run this version; upgrade the others first".into(),
        ));
    }
    if let Some(acme) = settings.acme.as_ref().filter(|acme| cluster.settings.acme.as_ref() != Some(*acme)) {
        certificates::check_acme_settings(state, acme)?;
    }
    if settings.gateways != GatewaySettings::default() && state.feature_level() < level::HTTP_ROUTES {
        return Err(Rejection::FailedPrecondition(
            "gateway settings require all managers to run this version; upgrade the others first".into(),
        ));
    }
    super::http::check_settings(state, settings, &cluster.settings)?;
    if *settings == cluster.settings {
        return Ok((Vec::new(), RequestResult::Done));
    }
    let mut changes = vec![Change::SetSettings { version: cluster.meta.version, settings: settings.clone() }];
    changes.extend(certificates::apply_settings_change(state, &cluster.settings, settings));
    if settings.address_pools != cluster.settings.address_pools {
        check_routes(settings, &OccupiedRanges::from_state(state).routes)?;
        changes.extend(network::move_default_into_pools(state, settings, now)?);
    }
    Ok((changes, RequestResult::Done))
}

fn check_settings(settings: &Settings) -> Result<(), Rejection> {
    if settings.cert_expiry < Duration::from_secs(3600) {
        return validate::invalid("certificates must be valid for at least an hour");
    }
    if settings.task_history_limit > 1000 {
        return validate::invalid("the task history limit must not exceed 1000 per slot");
    }
    if settings.gateways.trusted.len() > TRUSTED_PROXIES_MAX {
        return validate::invalid(format!(
            "too many trusted proxy CIDR blocks (maximum {TRUSTED_PROXIES_MAX})"
        ));
    }
    let prefix = settings.address_pool_prefix;
    let Some(first) = settings.address_pools.first() else {
        return validate::invalid("at least one address pool is needed, for example 10.0.0.0/8");
    };
    if settings.address_pools.len() > POOLS_MAX {
        return validate::invalid(format!("too many address pools (maximum {POOLS_MAX})"));
    }
    if let Some(pool) = settings.address_pools.iter().find(|pool| network::is_reserved(**pool)) {
        return validate::invalid(format!(
            "address pool {pool} contains reserved addresses; choose a private range such as 10.64.0.0/16"
        ));
    }
    let small = settings.address_pools.iter().find(|pool| pool.prefix_len() > prefix);
    if !(8..=29).contains(&prefix) || small.is_some() {
        return validate::invalid(format!(
            "address pool {} cannot be split into /{prefix} subnets; use a mask length between the pool's prefix and 29",
            small.unwrap_or(first)
        ));
    }
    Ok(())
}
