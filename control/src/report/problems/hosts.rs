//! Host problems: the conditions that nodes report, and host routes that overlap a network.

use super::{Kind, Problem, Severity, Subject};
use crate::level;
use crate::model::{Network, Node, NodeCondition, NodeStatus, Subnet};
use crate::state::State;
use crate::{reconcile::address_pools, reconcile::conditions};
use std::collections::BTreeMap;

/// Maximum number of node names in a message.
const NAMES_MAX: usize = 3;

pub(super) fn condition_problems(state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();
    for node in state.nodes() {
        let subject = || Subject::Node(node.hostname.clone(), node.id);
        problems.extend(
            conditions::active_conditions(state, node)
                .map(|condition| condition_problem(Some(state), subject(), condition)),
        );
    }
    problems.extend(state.nodes().filter_map(|node| outdated_overlay_problem(state, node)));
    let overlaps = subnet_overlaps(state, state.nodes().map(AsRef::as_ref));
    problems.extend(overlaps.iter().map(|condition| condition_problem(None, Subject::Cluster, condition)));
    problems
}

/// Reports a node whose version is too old for networking features that services use. Admission rejects those features
/// while the cluster has such a node, but an old node can still join afterward.
fn outdated_overlay_problem(state: &State, node: &Node) -> Option<Problem> {
    if node.status != NodeStatus::Ready
        || level::reported_by_node(&node.description) >= level::NAMED_ENDPOINTS
    {
        return None;
    }
    let ignored = state.services().find_map(|service| {
        let features = [
            (!service.spec.endpoint.named.is_empty(), "named endpoints"),
            (service.traffic_split().is_some(), "canary weights"),
            (service.ordering().is_some(), "the DNS names of ordered slots"),
        ];
        features.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
    })?;
    Some(Problem {
        severity: Severity::Degraded,
        kind: Kind::Network,
        subject: Subject::Node(node.hostname.clone(), node.id),
        since: None,
        message: format!("its rswarm version ignores {ignored}, which services use; upgrade it"),
        command: "rswarm node ls".into(),
    })
}

/// Converts a condition to the problem that `status` lists. If `state` is given, a peer is named by its hostname.
pub fn condition_problem(state: Option<&State>, subject: Subject, condition: &NodeCondition) -> Problem {
    let kind = condition.kind();
    let severity = match kind {
        Kind::Disk | Kind::Overlay | Kind::Port | Kind::Network | Kind::Egress | Kind::Kernel => {
            Severity::Degraded
        }
        _ => Severity::Warning,
    };
    let command = match kind {
        Kind::Overlay | Kind::Port | Kind::Network => "rswarm network doctor",
        _ => "rswarm doctor",
    };
    let since = Some(condition.since).filter(|since| since.0 != 0);
    let message = match condition.peer {
        Some(peer) => {
            let name = state.and_then(|state| state.node(peer)).map(|node| node.hostname.clone());
            format!("container traffic to node {}: {condition}", name.unwrap_or_else(|| peer.to_string()))
        }
        None => condition.to_string(),
    };
    Problem { severity, kind, subject, since, message, command: command.into() }
}

/// One condition for each network whose subnet overlaps a route of one of these nodes.
pub fn subnet_overlaps<'a>(state: &State, nodes: impl Iterator<Item = &'a Node>) -> Vec<NodeCondition> {
    let mut routes: BTreeMap<Subnet, Vec<&str>> = BTreeMap::new();
    for node in nodes.filter(|node| node.status != NodeStatus::Left) {
        for route in &node.description.routes {
            routes.entry(*route).or_default().push(&node.hostname);
        }
    }
    let overlap = |network: &Network| {
        let (route, names) = routes.iter().find(|(route, _)| network.subnet.overlaps(**route))?;
        let mut nodes = names[..names.len().min(NAMES_MAX)].join(", ");
        if names.len() > NAMES_MAX {
            nodes += &format!(" and {} more", names.len() - NAMES_MAX);
        }
        Some(address_pools::overlap_condition(network, *route, &nodes))
    };
    state.networks().filter_map(|network| overlap(network.as_ref())).collect()
}
