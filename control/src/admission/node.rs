//! Admits node requests: join, open a session, update, leave and remove.

use super::{
    AdmissionResult, Rejection, RequestResult, find_node, network, no_cluster_error, out_of_sequence,
    validate,
};
use crate::ids::{NetworkId, NodeId, RaftId};
use crate::model::{
    Availability, Description, Labels, Meta, Node, NodeStatus, Role, SecretString, Taint, Toleration,
};
use crate::reconcile::root_ca;
use crate::rules::support;
use crate::state::{Change, RequestId, State};
use crate::time::Timestamp;
use crate::{reconcile::address_pools, reconcile::allocator, reconcile::conditions};
use std::net::SocketAddr;

/// An update to a node. Fields that are `None` are left unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeUpdate {
    /// The hostname, ID or ID prefix of the node to update.
    pub node: String,
    /// The version that the update is based on; `None` overwrites any version.
    pub version: Option<u64>,
    /// The new role.
    pub role: Option<Role>,
    /// The new availability.
    pub availability: Option<Availability>,
    /// Labels to set.
    pub labels_add: Labels,
    /// Labels to remove; missing ones are ignored.
    pub labels_rm: Vec<String>,
    /// Taints to set; each replaces one of the same key and effect.
    pub taints_add: Vec<Taint>,
    /// Taints to remove; missing ones are ignored.
    pub taints_rm: Vec<Toleration>,
}

/// A machine's request to become a node.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinRequest {
    /// The secret part of the machine's join token, which also decides its role.
    pub secret: SecretString,
    /// The machine's hostname.
    pub hostname: String,
    /// The address at which other nodes reach the machine, `ip:port`.
    pub addr: String,
    /// Whether the machine accepts tasks from the start.
    pub availability: Availability,
    /// The machine's description of itself.
    pub description: Description,
}

/// A daemon's request to open a session.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionRequest {
    /// The daemon's node.
    pub node: NodeId,
    /// The machine's hostname.
    pub hostname: String,
    /// The address at which other nodes reach the node, `ip:port`.
    pub addr: String,
    /// The node's description of itself.
    pub description: Description,
}

/// Maximum number of taints of a node.
const TAINTS_MAX: usize = 64;

pub(super) fn join(state: &State, join: &JoinRequest, now: Timestamp) -> AdmissionResult {
    let role = verify_join_token(state, join)?;
    if role == Role::Manager {
        support::check_manager_version(state, &join.hostname, &join.description)?;
    }
    root_ca::check_joining_node(state, &join.hostname, &join.description)?;
    let moved = network::relocate_default_network(state, &join.addr, &join.description, now);
    let replaced = moved.as_ref().and(state.cluster()).map(|cluster| cluster.default_network);
    check_addr_outside_networks(state, &join.addr, replaced)?;
    let number = state.next_number() + u64::from(moved.is_some());
    let id = NodeId::mint(state.id_seed(), number);
    let node = build(id, number, role, join, now)?;
    Ok((moved.into_iter().chain([Change::CreateNode(Box::new(node))]).collect(), RequestResult::Node(id)))
}

/// Verifies a machine's join token and returns the role that it grants.
pub(super) fn verify_join_token(state: &State, join: &JoinRequest) -> Result<Role, Rejection> {
    role_of_token(state, &join.secret)
}

/// The node that the join with this request ID has created, if it still exists. Only the machine that joined knows the ID.
pub fn joined_node(
    state: &State,
    secret: &SecretString,
    join: RequestId,
) -> Result<Option<NodeId>, Rejection> {
    role_of_token(state, secret)?;
    let Some(RequestResult::Node(id)) = state.stored_response(join) else { return Ok(None) };
    let created = state.node(id).filter(|node| Some(node.meta.created_at) == state.request_applied_at(join));
    Ok(created.map(|node| node.id))
}

fn role_of_token(state: &State, secret: &SecretString) -> Result<Role, Rejection> {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    // Both comparisons always run, so that their timing reveals nothing.
    let is_manager = constant_time_eq(secret, &cluster.tokens.manager);
    let is_worker = constant_time_eq(secret, &cluster.tokens.worker);
    match (is_manager, is_worker) {
        (true, _) => Ok(Role::Manager),
        (false, true) => Ok(Role::Worker),
        (false, false) => Err(Rejection::Denied(
            "the join token is invalid or has been rotated; print the current one with `rswarm join-token worker` \
             on a manager"
                .into(),
        )),
    }
}

pub(super) fn build(
    id: NodeId,
    number: u64,
    role: Role,
    join: &JoinRequest,
    now: Timestamp,
) -> Result<Node, Rejection> {
    check_hostname(&join.hostname)?;
    check_addr(&join.addr)?;
    Ok(Node {
        id,
        meta: Meta { number, version: 0, created_at: now, updated_at: now },
        hostname: join.hostname.clone(),
        addr: join.addr.clone(),
        role,
        raft: None,
        availability: join.availability,
        labels: Labels::new(),
        taints: Vec::new(),
        status: NodeStatus::Unknown,
        status_since: now,
        message: String::new(),
        // Fields that need a higher feature level are added when the node opens its first session.
        description: truncate_description(&join.description).downgrade_to_level(crate::level::OLDEST),
        session: 0,
        conditions: Vec::new(),
    })
}

pub(super) fn open_session(state: &State, session: &SessionRequest) -> AdmissionResult {
    let id = session.node;
    if let Some(rejected) = removed_node_error(state, id) {
        return Err(rejected);
    }
    let node = state
        .node(id)
        .ok_or_else(|| Rejection::Denied(format!("node {id} is not a member of this cluster")))?;
    if node.status == NodeStatus::Left {
        return Err(Rejection::Denied(format!("node {} has left the cluster", node.hostname)));
    }
    check_hostname(&session.hostname)?;
    check_addr(&session.addr)?;
    // Check only a changed address: a node can keep its existing address even if it is inside a container network.
    if node.addr != session.addr {
        check_addr_outside_networks(state, &session.addr, None)?;
    }
    if node.role == Role::Manager {
        support::check_manager_version(state, &session.hostname, &session.description)?;
    }
    let epoch = node.session + 1;
    let hostname = session.hostname.clone();
    let addr = session.addr.clone();
    let description = truncate_description(&session.description).downgrade_to_level(state.feature_level());
    Ok((
        vec![Change::OpenSession { node: id, epoch, hostname, addr, description }],
        RequestResult::Session { epoch },
    ))
}

/// Truncates the routes and shared paths in a node's description to the maximum that the cluster state stores.
fn truncate_description(description: &Description) -> Description {
    const SHARED_PATHS_MAX: usize = 64;
    let is_path = |path: &&String| path.starts_with('/') && path.len() <= 1024;
    let shared_paths =
        description.shared_paths.iter().filter(is_path).take(SHARED_PATHS_MAX).cloned().collect();
    Description {
        routes: conditions::widest_routes(description.routes.iter().copied()),
        shared_paths,
        ..description.clone()
    }
}

/// The error for a node that was removed from the cluster.
fn removed_node_error(state: &State, id: NodeId) -> Option<Rejection> {
    state.removed_at(id).map(|_| {
        Rejection::Denied(format!(
            "node {id} was removed from the cluster and cannot come back; run `rswarm leave --force` and join again"
        ))
    })
}

pub(super) fn update(state: &State, update: &NodeUpdate) -> AdmissionResult {
    let node = find_node(state, &update.node)?;
    if update.version.is_some_and(|version| version != node.meta.version) {
        return Err(out_of_sequence("node", &node.hostname));
    }
    validate::labels(update.labels_add.keys())?;
    let mut labels = node.labels.clone();
    labels.retain(|key, _| !update.labels_rm.contains(key));
    labels.extend(update.labels_add.clone());
    let taints = updated_taints(&node, update)?;
    let role = update.role.unwrap_or(node.role);
    let availability = update.availability.unwrap_or(node.availability);
    if role == Role::Worker {
        check_not_last_manager(state, &node, "demote")?;
    }
    if role == Role::Manager && node.role == Role::Worker && node.status == NodeStatus::Left {
        let name = &node.hostname;
        return Err(Rejection::FailedPrecondition(format!(
            "node {name} has left the cluster; it cannot be promoted"
        )));
    }
    if role == Role::Manager && node.role == Role::Worker {
        support::check_manager_version(state, &node.hostname, &node.description)?;
    }
    let response = RequestResult::Node(node.id);
    if role == node.role
        && availability == node.availability
        && labels == node.labels
        && taints == node.taints
    {
        return Ok((Vec::new(), response));
    }
    let id = node.id;
    let version = node.meta.version;
    Ok((vec![Change::UpdateNode { node: id, version, role, availability, labels, taints }], response))
}

/// The node's taints after the update, sorted.
fn updated_taints(node: &Node, update: &NodeUpdate) -> Result<Vec<Taint>, Rejection> {
    let mut taints = node.taints.clone();
    taints.retain(|taint| !update.taints_rm.iter().any(|removal| removal.tolerates(taint)));
    for added in &update.taints_add {
        if added.value.len() > 255 || added.value.chars().any(char::is_control) {
            return validate::invalid(format!("taint `{}`: its value is too long or unprintable", added.key));
        }
        taints.retain(|taint| (&taint.key, taint.effect) != (&added.key, added.effect));
        taints.push(added.clone());
    }
    if taints.len() > TAINTS_MAX {
        return validate::invalid(format!("too many taints on a node (maximum {TAINTS_MAX})"));
    }
    taints.sort();
    Ok(taints)
}

pub(super) fn remove(state: &State, text: &str, force: bool) -> AdmissionResult {
    let node = find_node(state, text)?;
    let name = &node.hostname;
    if node.role == Role::Manager {
        check_not_last_manager(state, &node, "remove")?;
        if !force {
            return Err(Rejection::FailedPrecondition(format!(
                "node {name} is a manager; demote it first with `rswarm node demote {name}`, or use --force"
            )));
        }
    }
    if !force && matches!(node.status, NodeStatus::Ready | NodeStatus::Suspect) {
        return Err(Rejection::FailedPrecondition(format!(
            "node {name} is not down; run `rswarm leave` on it first, or use --force"
        )));
    }
    let fenced = state.tasks_on(node.id).find(|task| task.is_live() && task.spec.is_fenced());
    if let Some(task) = fenced.filter(|_| !force) {
        return Err(Rejection::FailedPrecondition(format!(
            "task {} may still be running on node {name} and must not run twice; retry in a few seconds, when it is \
            guaranteed to have stopped, or use --force if you are sure that the machine is off",
            task.name()
        )));
    }
    let change = Change::RemoveNode { node: node.id, version: node.meta.version };
    Ok((vec![change], RequestResult::Node(node.id)))
}

pub(super) fn leave(state: &State, id: NodeId, force: bool) -> AdmissionResult {
    let Some(node) = state.node(id) else { return Ok((Vec::new(), RequestResult::Done)) };
    let mut changes = Vec::new();
    if node.role == Role::Manager {
        check_not_last_manager(state, node, "remove")?;
        if !force {
            return Err(Rejection::FailedPrecondition(format!(
                "this node is one of {} managers, which store the cluster's state; demote it first with \
                 `rswarm node demote {}`, or use --force",
                state.manager_count(),
                node.hostname,
            )));
        }
    }
    // Also for a worker: the version check makes either this request or a concurrent promotion stale.
    if node.role == Role::Manager || node.status != NodeStatus::Left {
        let version = node.meta.version;
        let role = Role::Worker;
        let availability = node.availability;
        changes.push(Change::UpdateNode {
            node: id,
            version,
            role,
            availability,
            labels: node.labels.clone(),
            taints: node.taints.clone(),
        });
    }
    if node.status != NodeStatus::Left {
        let message = "left the cluster".into();
        changes.push(Change::SetNodeStatus { node: id, was: node.status, status: NodeStatus::Left, message });
    }
    Ok((changes, RequestResult::Node(id)))
}

pub(super) fn reassign_raft_id(state: &State, id: NodeId, lost: Option<RaftId>) -> AdmissionResult {
    let Some(node) = state.node(id) else {
        return Err(removed_node_error(state, id)
            .unwrap_or_else(|| Rejection::NotFound(format!("unknown node {id}"))));
    };
    // Nothing to do if the node was demoted or already has another Raft member ID.
    let needed = node.role == Role::Manager && node.raft == lost;
    let change = needed.then_some(Change::Reseat { node: id, lost });
    Ok((change.into_iter().collect(), RequestResult::Node(id)))
}

/// Rejects removing or demoting the last manager, since the cluster's state would be lost.
fn check_not_last_manager(state: &State, node: &Node, what: &str) -> Result<(), Rejection> {
    if node.raft.is_some() && state.manager_count() == 1 {
        let name = &node.hostname;
        return Err(Rejection::FailedPrecondition(format!(
            "cannot {what} {name}: it is the last manager, and the cluster's state would be lost; promote another \
             node first"
        )));
    }
    Ok(())
}

fn check_hostname(hostname: &str) -> Result<(), Rejection> {
    let is_invalid = |c: char| c.is_whitespace() || c.is_control();
    if hostname.is_empty() || hostname.len() > 253 || hostname.chars().any(is_invalid) {
        return validate::invalid(format!("invalid hostname `{}`", hostname.escape_debug()));
    }
    Ok(())
}

fn check_addr(addr: &str) -> Result<(), Rejection> {
    let Ok(parsed) = addr.parse::<SocketAddr>() else {
        return validate::invalid(format!(
            "invalid address `{}`: expected IP:PORT, for example 192.0.2.1:2377",
            addr.escape_debug()
        ));
    };
    if parsed.ip().is_unspecified() || parsed.ip().is_multicast() || parsed.port() == 0 {
        return validate::invalid(format!(
            "other nodes cannot reach {addr}; specify an address of this machine with --advertise-addr"
        ));
    }
    Ok(())
}

/// Rejects a node address inside a container network, because node and container traffic would be misrouted.
fn check_addr_outside_networks(
    state: &State,
    addr: &str,
    replaced: Option<NetworkId>,
) -> Result<(), Rejection> {
    let Some(host) = allocator::host_subnet(addr) else { return Ok(()) };
    let mut networks = state.networks().filter(|network| Some(network.id) != replaced);
    let Some(network) = networks.find(|network| network.subnet.overlaps(host)) else { return Ok(()) };
    validate::invalid(format!(
        "the address {addr} is inside the container network {} ({}); specify \
        another address with --advertise-addr, or on a manager {}",
        network.name,
        network.subnet,
        address_pools::subnet_change_hint(network)
    ))
}

/// Compares in constant time, so that the duration does not reveal where the secrets differ.
fn constant_time_eq(a: &SecretString, b: &SecretString) -> bool {
    let a = a.0.as_bytes();
    let b = b.0.as_bytes();
    !b.is_empty() && a.len() == b.len() && a.iter().zip(b).fold(0, |differ, (x, y)| differ | (x ^ y)) == 0
}
