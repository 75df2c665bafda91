//! Conditions: the problems that a node finds on its own machine, such as a full disk or a blocked port. The node
//! reports all of them whenever one changes, together with its routes, and the leader records the report.

use crate::ids::{NodeId, ServiceId};
use crate::level;
use crate::model::problem_kind::Kind;
use crate::model::{Node, NodeCondition, NodeStatus, Subnet};
use crate::reconcile::scheduler::satisfies_constraints;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::fmt;
use std::time::Duration;

/// Maximum number of recorded conditions of a node.
pub const CONDITIONS_MAX: usize = 32;
/// Maximum number of IP routes recorded for a node. The routes with the shortest prefixes are kept.
pub const ROUTES_MAX: usize = 256;
/// Maximum length of each text field of a condition, in characters.
const TEXT_CHARS_MAX: usize = 600;
/// How long a node must have been ready before failures to reach it are reported.
pub const PEER_GRACE: Duration = Duration::from_secs(10);

impl NodeCondition {
    /// A condition that has not been recorded yet.
    pub fn new(kind: Kind, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { kind: kind.word().into(), message: message.into(), fix: fix.into(), ..Self::default() }
    }

    /// The kind of problem; [`Kind::Host`] for a kind introduced by a later version.
    pub fn kind(&self) -> Kind {
        Kind::of(&self.kind).unwrap_or(Kind::Host)
    }

    /// Whether two conditions describe the same problem, regardless of when they were recorded.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.kind, &self.message, self.peer, &self.service)
            == (&other.kind, &other.message, other.peer, &other.service)
    }
}

impl fmt::Display for NodeCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fix.as_str() {
            "" => f.write_str(&self.message),
            fix => write!(f, "{}. Fix: {fix}", self.message),
        }
    }
}

impl Node {
    /// Whether the node's disk is so full that it receives no new tasks.
    pub fn has_disk_pressure(&self) -> bool {
        self.conditions.iter().any(|condition| condition.kind() == Kind::Disk)
    }
}

/// Returns the change that records a node's reported conditions and IP routes, or `None` if they are unchanged or the
/// feature level is too low.
pub fn record_report(
    state: &State,
    node: NodeId,
    routes: &[Subnet],
    reported: &[NodeCondition],
    now: Timestamp,
) -> Option<Change> {
    let recorded = state.node(node).filter(|_| state.feature_level() >= level::NODE_CONDITIONS)?;
    let is_peer_reportable = |peer| is_peer_reportable(state, peer, now);
    let relevant = reported.iter().filter(|condition| condition.peer.is_none_or(is_peer_reportable));
    let relevant = relevant.filter(|condition| condition.service.is_empty() || state.stores_history());
    let mut conditions: Vec<NodeCondition> = relevant.map(|condition| sanitize(condition, now)).collect();
    // Sort disk pressure first, so that it survives truncation, because scheduling depends on it.
    conditions.sort_by(|a, b| (a.kind() != Kind::Disk, a).cmp(&(b.kind() != Kind::Disk, b)));
    conditions.dedup();
    conditions.truncate(CONDITIONS_MAX);
    for condition in &mut conditions {
        let before = recorded.conditions.iter().find(|before| before.is_same(condition));
        condition.since = before.map_or(now, |before| before.since);
    }
    let routes = widest_routes(routes.iter().copied());
    let is_changed = conditions != recorded.conditions || routes != recorded.description.routes;
    is_changed.then_some(Change::NoteHost { node, routes, conditions })
}

/// Whether failures to reach `peer` should be reported. A lost node is already reported as a separate problem, which
/// every other node would only repeat.
pub fn is_peer_reportable(state: &State, peer: NodeId, now: Timestamp) -> bool {
    let peer = state.node(peer).filter(|peer| peer.status == NodeStatus::Ready);
    peer.is_some_and(|peer| peer.status_since.after(PEER_GRACE) <= now)
}

/// The conditions of a node itself that still apply. If the node is not ready, its conditions may be stale.
pub fn active_conditions<'a>(state: &'a State, node: &'a Node) -> impl Iterator<Item = &'a NodeCondition> {
    let is_ready = move |id| state.node(id).is_some_and(|node| node.status == NodeStatus::Ready);
    node.conditions.iter().filter(move |condition| {
        condition.service.is_empty() && is_ready(node.id) && condition.peer.is_none_or(is_ready)
    })
}

/// The routes to record, sorted: at most [`ROUTES_MAX`], and none contained in another. Prefixes shorter than /8 are
/// omitted, because VPNs use them in place of a default route.
pub fn widest_routes(routes: impl Iterator<Item = Subnet>) -> Vec<Subnet> {
    let mut routes: Vec<Subnet> = routes.filter(|route| route.prefix_len() >= 8).collect();
    routes.sort();
    routes.dedup_by(|inner, outer| outer.overlaps(*inner));
    routes.sort_by_key(|route| route.prefix_len());
    routes.truncate(ROUTES_MAX);
    routes.sort();
    routes
}

/// Warnings about nodes on which a service may run without its resource limits.
pub(crate) fn unenforced_limit_warnings(state: &State, service: ServiceId) -> Vec<String> {
    const NODES_MAX: usize = 3;
    let Some(task) = state.service(service).map(|service| &service.spec.task) else { return Vec::new() };
    if (0..task.containers.len()).all(|index| task.container_resources(index).0 == Default::default()) {
        return Vec::new();
    }
    let nodes = state.nodes().filter(|node| satisfies_constraints(&task.placement, node));
    let unenforced = nodes.filter_map(|node| {
        let condition = active_conditions(state, node).find(|condition| condition.kind() == Kind::Cgroup)?;
        Some(format!("on node {}, {condition}", node.hostname))
    });
    unenforced.take(NODES_MAX).collect()
}

/// The condition for a node whose clock is this many milliseconds behind the cluster's time, or ahead of it if
/// negative. `None` if the difference does not matter.
pub fn clock_skew_condition(offset_ms: i64) -> Option<NodeCondition> {
    // Round the amount coarsely, so that the message stays stable while the offset keeps shrinking.
    let amount = match offset_ms.unsigned_abs() / 60_000 {
        0 => return None,
        1..10 => "a few minutes".to_owned(),
        minutes @ 10..90 => format!("about {} minutes", (minutes + 5) / 10 * 10),
        minutes @ 90..2880 => format!("about {} hours", (minutes + 30) / 60),
        minutes => format!("about {} days", (minutes + 720) / 1440),
    };
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    Some(NodeCondition::new(
        Kind::Clock,
        format!("the cluster's time is {amount} {direction} this node's clock"),
        "synchronize the clocks of all nodes with `timedatectl set-ntp true`; the cluster's time then approaches the \
         leader's clock, at once if it is days ahead",
    ))
}

/// Strips control characters and limits the length: workers are not trusted, and the texts end up in terminals.
fn sanitize(condition: &NodeCondition, since: Timestamp) -> NodeCondition {
    let text = |text: &str| text.chars().filter(|c| !c.is_control()).take(TEXT_CHARS_MAX).collect();
    let NodeCondition { kind, message, fix, peer, service, .. } = condition;
    NodeCondition {
        kind: text(kind),
        message: text(message),
        fix: text(fix),
        peer: *peer,
        since,
        service: text(service),
    }
}

#[cfg(test)]
mod tests;
