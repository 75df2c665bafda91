//! Node problems: down, unresponsive, or drained but not empty; and CA rotations blocked by unreachable nodes.

use super::{Kind, Problem, Severity, Subject};
use crate::model::{Availability, Node, NodeStatus, Role};
use crate::state::State;
use crate::time::Timestamp;
use crate::{level, reconcile::liveness, reconcile::root_ca, report::drain};
use std::time::Duration;

/// Time in which a new node should send its first heartbeat.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of names in a message.
const NAMES_MAX: usize = 5;

pub(super) fn node_problems(state: &State, now: Timestamp) -> Vec<Problem> {
    let mut problems: Vec<Problem> =
        state.nodes().filter_map(|node| liveness_problem(state, node, now)).collect();
    problems.extend(state.nodes().filter_map(|node| membership_problem(node)));
    problems.extend(state.nodes().filter_map(|node| drain_problem(state, node)));
    problems.extend(rescheduling_pause_problem(state, now));
    problems.extend(ca_rotation_problem(state));
    problems.extend(upgrade_problem(state));
    problems
}

fn new_problem(node: &Node, severity: Severity, kind: Kind, since: Timestamp, text: String) -> Problem {
    let subject = Subject::Node(node.hostname.clone(), node.id);
    let command = format!("rswarm why {}", node.hostname);
    Problem { severity, kind, subject, since: Some(since), message: text, command }
}

fn liveness_problem(state: &State, node: &Node, now: Timestamp) -> Option<Problem> {
    let since = node.status_since;
    match node.status {
        NodeStatus::Ready if node.description.shutting_down => {
            let text = "is shutting down; it accepts tasks again after a reboot or a daemon restart".into();
            Some(new_problem(node, Severity::Warning, Kind::Drain, node.meta.updated_at, text))
        }
        NodeStatus::Down if node.description.shutting_down => {
            let text = "has shut down; tasks with local volumes wait for it to boot".into();
            Some(new_problem(node, Severity::Degraded, Kind::NodeLost, since, text))
        }
        NodeStatus::Down => {
            let waiting = state.tasks_on(node.id).filter(|task| {
                task.is_live() && task.is_wanted() && task.slot.node().is_none() && state.keeps_slot(task)
            });
            let text = match waiting.count() {
                0 => "is not responding; its tasks are rescheduled on other nodes where possible".into(),
                1 => "is not responding; 1 task is waiting for it to return".into(),
                waiting => format!("is not responding; {waiting} tasks are waiting for it to return"),
            };
            Some(new_problem(node, Severity::Degraded, Kind::NodeLost, since, text))
        }
        NodeStatus::Suspect if node.description.restarting => {
            let text = "its daemon has stopped; its tasks will be rescheduled unless it restarts soon".into();
            Some(new_problem(node, Severity::Warning, Kind::NodeSilent, since, text))
        }
        NodeStatus::Suspect => {
            let text = "is missing heartbeats and will be marked down if they do not resume".into();
            Some(new_problem(node, Severity::Warning, Kind::NodeSilent, since, text))
        }
        NodeStatus::Unknown if node.meta.created_at.after(FIRST_HEARTBEAT_TIMEOUT) <= now => {
            let text = "has joined but has never sent a heartbeat".into();
            Some(new_problem(node, Severity::Warning, Kind::NodeSilent, node.meta.created_at, text))
        }
        NodeStatus::Unknown | NodeStatus::Ready | NodeStatus::Left => None,
    }
}

/// Whether the cluster was re-created (forced or restored) without this manager.
fn is_dropped_from_raft(node: &Node) -> bool {
    node.role == Role::Manager && node.raft.is_none()
}

fn membership_problem(node: &Node) -> Option<Problem> {
    if !is_dropped_from_raft(node) {
        return None;
    }
    let text = "was offline when the cluster was re-created and is no longer a Raft member: run `rswarm rejoin` on it";
    Some(new_problem(node, Severity::Degraded, Kind::NoVote, node.meta.updated_at, text.into()))
}

/// Reports nodes that support fewer features than others.
fn upgrade_problem(state: &State) -> Option<Problem> {
    let nodes =
        || state.nodes().filter(|node| !matches!(node.status, NodeStatus::Left | NodeStatus::Unknown));
    let newest = nodes().max_by_key(|node| level::reported_by_node(&node.description))?;
    let is_older = |node: &Node| {
        node.description.engine_version != newest.description.engine_version
            && level::reported_by_node(&node.description) < level::reported_by_node(&newest.description)
    };
    let older = nodes().filter(|node| is_older(node)).count();
    (older > 0).then(|| Problem {
        severity: Severity::Warning,
        kind: Kind::Host,
        subject: Subject::Cluster,
        since: None,
        message: format!(
            "the upgrade to {} is unfinished on {older} of {} nodes, so its new options may be rejected",
            newest.description.engine_version,
            nodes().count()
        ),
        command: "rswarm node ls".into(),
    })
}

/// Reports a drained node that still has tasks.
fn drain_problem(state: &State, node: &Node) -> Option<Problem> {
    if node.availability != Availability::Drain {
        return None;
    }
    let remaining = drain::remaining_tasks(state, node.id);
    let first = remaining.first()?;
    let suffix = match remaining.len() - 1 {
        0 => String::new(),
        suffix => format!("; and {suffix} more"),
    };
    let text = format!("is drained but still has {}: {}{suffix}", first.name, first.message);
    Some(new_problem(node, Severity::Warning, Kind::Drain, node.meta.updated_at, text))
}

fn rescheduling_pause_problem(state: &State, now: Timestamp) -> Option<Problem> {
    let rescheduling_pause = liveness::rescheduling_pause_from_state(state, now)
        .filter(|rescheduling_pause| rescheduling_pause.until.is_none())?;
    let silent = rescheduling_pause.unresponsive_nodes;
    let nodes = rescheduling_pause.nodes;
    let pause_secs = liveness::RESCHEDULING_PAUSE.as_secs();
    let suspects = || state.nodes().filter(|node| node.status == NodeStatus::Suspect);
    // Use a different message after a cluster restore, since nodes then return only if an administrator rejoins them.
    let (text, command) = if suspects().any(|node| is_dropped_from_raft(node)) {
        (
            format!(
                "{silent} of {nodes} nodes have not rejoined since the cluster was re-created: their tasks will be \
                 rescheduled after {pause_secs} s, or as soon as you remove the nodes"
            ),
            "rswarm node ls",
        )
    } else {
        (
            format!(
                "{silent} of {nodes} nodes stopped responding at the same time, which suggests a network failure: \
                 rescheduling is paused for {pause_secs} s"
            ),
            "rswarm network doctor",
        )
    };
    Some(Problem {
        severity: Severity::Degraded,
        kind: Kind::ManySilent,
        subject: Subject::Cluster,
        since: suspects().map(|node| node.status_since).min(),
        message: text,
        command: command.into(),
    })
}

/// Reports a CA rotation that is blocked by unreachable nodes until an administrator deals with them.
fn ca_rotation_problem(state: &State) -> Option<Problem> {
    let rotation = root_ca::rotation_progress(state)?;
    let awaited = rotation.pending_nodes.iter().filter_map(|node| state.node(*node));
    let unreachable: Vec<&str> =
        awaited.filter(|node| node.status != NodeStatus::Ready).map(|node| node.hostname.as_str()).collect();
    let node_list = unreachable.iter().take(NAMES_MAX).copied().collect::<Vec<_>>().join(", ");
    let node_list = match unreachable.len().saturating_sub(NAMES_MAX) {
        _ if unreachable.is_empty() => return None,
        0 => node_list,
        more => format!("{node_list} and {more} more"),
    };
    Some(Problem {
        severity: Severity::Warning,
        kind: Kind::Rotation,
        subject: Subject::Cluster,
        since: Some(rotation.began_at),
        message: format!("CA rotation is waiting for {node_list}; the old root certificate is still trusted"),
        command: "rswarm ca".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Testbed;

    #[test]
    fn an_upgrade_is_reported_until_the_last_node_has_it() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        let nodes: Vec<_> = testbed.state.nodes().map(|node| node.id).collect();
        let mut install = |node, version: &str, level| {
            testbed.alter(node, |node| {
                node.status = NodeStatus::Ready;
                node.description.engine_version = version.into();
                node.description.level = level;
            });
            upgrade_problem(&testbed.state).map(|problem| problem.message)
        };
        install(nodes[0], "0.2.0", 7);
        assert_eq!(install(nodes[1], "0.2.0", 7), None);
        assert!(install(nodes[0], "0.3.0", 8).unwrap().contains("0.3.0 is unfinished on 1 of 2 nodes"));
        assert_eq!(install(nodes[1], "0.3.0", 8), None);
    }
}
