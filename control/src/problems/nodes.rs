//! Problems of nodes: lost, silent, or drained but not empty, and rotations that wait for absent nodes.

use super::{Kind, Problem, Severity, Subject};
use crate::model::{Availability, Node, NodeStatus, Role};
use crate::state::State;
use crate::time::Timestamp;
use crate::{authority, drain, liveness};
use std::time::Duration;

/// Time in which a new node should send its first heartbeat.
const FIRST_WORD: Duration = Duration::from_secs(60);
/// Maximum number of names in a message.
const NAMES_MAX: usize = 5;

pub(super) fn problems(state: &State, now: Timestamp) -> Vec<Problem> {
    let mut found: Vec<Problem> = state.nodes().filter_map(|node| silence(state, node, now)).collect();
    found.extend(state.nodes().filter_map(|node| vote(node)));
    found.extend(state.nodes().filter_map(|node| leftovers(state, node)));
    found.extend(brake(state, now));
    found.extend(rotation(state));
    found
}

fn of(node: &Node, severity: Severity, kind: Kind, since: Timestamp, words: String) -> Problem {
    let subject = Subject::Node(node.hostname.clone(), node.id);
    let command = format!("rswarm why {}", node.hostname);
    Problem { severity, kind, subject, since: Some(since), words, command }
}

fn silence(state: &State, node: &Node, now: Timestamp) -> Option<Problem> {
    let since = node.status_since;
    match node.status {
        NodeStatus::Ready if node.description.shutting_down => {
            let words =
                "is shutting down; it takes tasks again after a reboot or a restart of its daemon".into();
            Some(of(node, Severity::Warning, Kind::Drain, node.meta.updated_at, words))
        }
        NodeStatus::Down if node.description.shutting_down => {
            let words = "has shut down; tasks with local volumes wait for it to boot".into();
            Some(of(node, Severity::Degraded, Kind::NodeLost, since, words))
        }
        NodeStatus::Down => {
            let kept = state.tasks_on(node.id).filter(|task| {
                task.is_live() && task.is_wanted() && task.slot.node().is_none() && state.keeps_place(task)
            });
            let words = match kept.count() {
                0 => "does not answer; its tasks run elsewhere as far as others can take them".into(),
                1 => "does not answer; 1 task waits for it to come back".into(),
                kept => format!("does not answer; {kept} tasks wait for it to come back"),
            };
            Some(of(node, Severity::Degraded, Kind::NodeLost, since, words))
        }
        NodeStatus::Suspect if node.description.restarting => {
            let words = "its daemon has stopped; its tasks are replaced unless it restarts soon".into();
            Some(of(node, Severity::Warning, Kind::NodeSilent, since, words))
        }
        NodeStatus::Suspect => {
            let words = "is silent; it is lost if that goes on".into();
            Some(of(node, Severity::Warning, Kind::NodeSilent, since, words))
        }
        NodeStatus::Unknown if node.meta.created_at.after(FIRST_WORD) <= now => {
            let words = "has joined, and was never heard from".into();
            Some(of(node, Severity::Warning, Kind::NodeSilent, node.meta.created_at, words))
        }
        NodeStatus::Unknown | NodeStatus::Ready | NodeStatus::Left => None,
    }
}

/// Whether the cluster was started anew without this manager.
fn has_lost_its_vote(node: &Node) -> bool {
    node.role == Role::Manager && node.raft.is_none()
}

fn vote(node: &Node) -> Option<Problem> {
    if !has_lost_its_vote(node) {
        return None;
    }
    let words =
        "was away when the cluster was started anew, and has no vote: `rswarm rejoin` on it gives it one";
    Some(of(node, Severity::Degraded, Kind::NoVote, node.meta.updated_at, words.into()))
}

/// The remaining tasks of a drained node.
fn leftovers(state: &State, node: &Node) -> Option<Problem> {
    if node.availability != Availability::Drain {
        return None;
    }
    let left = drain::remaining(state, node.id);
    let first = left.first()?;
    let more = match left.len() - 1 {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    let words = format!("is drained, and still has {}: {}{more}", first.name, first.words);
    Some(of(node, Severity::Warning, Kind::Drain, node.meta.updated_at, words))
}

fn brake(state: &State, now: Timestamp) -> Option<Problem> {
    let brake = liveness::brake_by(state, now).filter(|brake| brake.until.is_none())?;
    let (silent, nodes, hold) = (brake.silent, brake.nodes, liveness::BRAKE_HOLD.as_secs());
    let suspects = || state.nodes().filter(|node| node.status == NodeStatus::Suspect);
    // After a restore, nodes only come back if somebody lets them rejoin.
    let (words, command) = match suspects().any(|node| has_lost_its_vote(node)) {
        true => (
            format!(
                "{silent} of {nodes} nodes have not come back since the cluster was started anew: their tasks are \
                 replaced after {hold} s, or as soon as you remove the nodes"
            ),
            "rswarm node ls",
        ),
        false => (
            format!(
                "{silent} of {nodes} nodes fell silent at once, which is more likely the network than the machines: \
                 nothing is replaced for {hold} s"
            ),
            "rswarm network doctor",
        ),
    };
    Some(Problem {
        severity: Severity::Degraded,
        kind: Kind::ManySilent,
        subject: Subject::Cluster,
        since: suspects().map(|node| node.status_since).min(),
        words,
        command: command.into(),
    })
}

/// A rotation that waits for absent nodes. It only continues when an administrator deals with them.
fn rotation(state: &State) -> Option<Problem> {
    let rotation = authority::progress(state)?;
    let awaited = rotation.awaited.iter().filter_map(|node| state.node(*node));
    let away: Vec<&str> =
        awaited.filter(|node| node.status != NodeStatus::Ready).map(|node| node.hostname.as_str()).collect();
    let named = away.iter().take(NAMES_MAX).copied().collect::<Vec<_>>().join(", ");
    let named = match away.len().saturating_sub(NAMES_MAX) {
        _ if away.is_empty() => return None,
        0 => named,
        more => format!("{named} and {more} more"),
    };
    Some(Problem {
        severity: Severity::Warning,
        kind: Kind::Rotation,
        subject: Subject::Cluster,
        since: Some(rotation.began_at),
        words: format!("the old root certificate is trusted until {named} have one of the new"),
        command: "rswarm ca".into(),
    })
}
