//! Evaluates constraints, preferences and taints on a node.

use super::{Constraint, ConstraintKey, ConstraintOp, Effect, Node, Placement, Taint, canonical_arch};
use std::borrow::Cow;

/// Whether `node` meets `constraint`. Comparisons ignore case.
pub fn meets_constraint(constraint: &Constraint, node: &Node) -> bool {
    let value = node_attribute(&constraint.key, node);
    let equal = constraint.values.iter().any(|expected| match constraint.key {
        ConstraintKey::PlatformArch => value == canonical_arch(expected),
        _ => value.eq_ignore_ascii_case(expected),
    });
    match constraint.op {
        ConstraintOp::Equal => equal,
        ConstraintOp::NotEqual => !equal,
    }
}

/// The node's value for this key; empty if it has none.
pub fn node_attribute<'a>(key: &ConstraintKey, node: &'a Node) -> Cow<'a, str> {
    let label = |labels: &'a super::Labels, key| labels.get(key).map_or("", String::as_str);
    match key {
        ConstraintKey::NodeId => node.id.to_string().into(),
        ConstraintKey::Hostname => node.hostname.as_str().into(),
        ConstraintKey::Role => node.role.to_string().into(),
        ConstraintKey::Label(key) => label(&node.labels, key).into(),
        ConstraintKey::EngineLabel(key) => label(&node.description.labels, key).into(),
        ConstraintKey::PlatformOs => node.description.os.as_str().into(),
        ConstraintKey::PlatformArch => canonical_arch(&node.description.arch).into(),
    }
}

/// Whether the service's images were built for the node's platform.
pub fn supports_node_platform(placement: &Placement, node: &Node) -> bool {
    let os = &node.description.os;
    let arch = &node.description.arch;
    placement.platforms.is_empty() || placement.platforms.iter().any(|platform| platform.runs_on(os, arch))
}

/// Whether a task with these rules may stay on a node, judged by the node's labels and taints.
pub fn may_stay_on_node(placement: &Placement, node: &Node) -> bool {
    let is_evicted = untolerated_taints(placement, node).any(|taint| taint.effect == Effect::NoExecute);
    !is_evicted && placement.constraints.iter().all(|constraint| meets_constraint(constraint, node))
}

/// The taints of a node that a task with these rules does not tolerate.
pub fn untolerated_taints<'a>(placement: &'a Placement, node: &'a Node) -> impl Iterator<Item = &'a Taint> {
    let tolerated =
        |taint: &&Taint| placement.tolerations.iter().any(|toleration| toleration.tolerates(taint));
    node.taints.iter().filter(move |taint| !tolerated(taint))
}
