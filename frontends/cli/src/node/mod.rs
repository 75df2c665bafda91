//! `rswarm node`

pub mod demote;
pub mod inspect;
pub mod ls;
pub mod promote;
pub mod ps;
pub mod rm;
pub mod update;

use super::output::table::capitalize;
use crate::node_name::no_such_node;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use clap::ValueEnum;
use rswarm_client::{Client, decode_all};
use rswarm_control::model::{Availability, Node, NodeStatus};
use rswarm_formats::named::Named as _;
use std::fmt;
use std::io::Write as _;

group! {
    /// Manage nodes (also `node drain`, `cordon` and `uncordon`)
    NodeCommand {
        #[command(visible_alias = "list")]
        Ls(ls::Ls),
        Inspect(inspect::Inspect),
        Ps(ps::Ps),
        Update(update::Update),
        Promote(promote::Promote),
        Demote(demote::Demote),
        #[command(visible_alias = "remove")]
        Rm(rm::Rm),
    }
}

impl NodeCommand {
    /// Whether one of the command's nodes is `self`.
    pub(crate) fn names_self(&self) -> bool {
        let nodes: &[String] = match self {
            Self::Ls(_) => &[],
            Self::Inspect(command) => &command.nodes,
            Self::Ps(command) => &command.nodes,
            Self::Update(command) => std::slice::from_ref(&command.node),
            Self::Promote(command) => &command.nodes,
            Self::Demote(command) => &command.nodes,
            Self::Rm(command) => &command.nodes,
        };
        nodes.iter().any(|node| node == "self")
    }
}

/// The availability of a node, as an option's value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum AvailabilityArg {
    /// The node gets new tasks
    #[default]
    Active,
    /// The node keeps its tasks and gets no new ones
    Pause,
    /// The node's tasks move to other nodes
    Drain,
}

impl From<AvailabilityArg> for pb::Availability {
    fn from(arg: AvailabilityArg) -> Self {
        match arg {
            AvailabilityArg::Active => Self::Active,
            AvailabilityArg::Pause => Self::Pause,
            AvailabilityArg::Drain => Self::Drain,
        }
    }
}

/// The role of a node, as an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RoleArg {
    /// Runs tasks
    Worker,
    /// Runs tasks and stores the cluster state
    Manager,
}

impl From<RoleArg> for pb::Role {
    fn from(arg: RoleArg) -> Self {
        match arg {
            RoleArg::Worker => Self::Worker,
            RoleArg::Manager => Self::Manager,
        }
    }
}

impl fmt::Display for RoleArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        })
    }
}

/// The status as tables show it.
pub fn status_name(status: NodeStatus) -> String {
    capitalize(status.name())
}

/// The availability as tables show it.
pub fn availability_name(availability: Availability) -> String {
    capitalize(availability.name())
}

/// Finds a node by ID, ID prefix, hostname or `self`.
pub fn find<'a>(nodes: &'a [Node], self_id: &str, name: &str) -> Result<&'a Node, Failure> {
    if name.is_empty() {
        return Err(Failure::general("the node name is empty").with_help("`rswarm node ls` shows the nodes"));
    }
    let name = if name == "self" { self_id } else { name };
    let by_id: Vec<&Node> = nodes.iter().filter(|node| node.id.to_string().starts_with(name)).collect();
    let by_name: Vec<&Node> = nodes.iter().filter(|node| node.hostname == name).collect();
    let exact = nodes.iter().find(|node| node.id.to_string() == name);
    match (exact, by_name.as_slice(), by_id.as_slice()) {
        (Some(node), _, _) => Ok(node),
        (None, [node], _) | (None, [], [node]) => Ok(*node),
        (None, [], []) => Err(no_such_node(name)),
        _ => {
            Err(Failure::general(format!("`{name}` matches multiple nodes"))
                .with_help("specify the node by ID"))
        }
    }
}

/// All nodes, converted and validated, with the rest of the manager's response.
async fn list_nodes(client: &mut Client) -> Result<(Vec<Node>, pb::ListNodesResponse)> {
    let mut response = client.nodes().await?;
    let nodes = decode_all(std::mem::take(&mut response.nodes))?;
    Ok((nodes, response))
}

/// Puts unreachable managers first, since the quorum needs the others until they are gone, and the manager that serves
/// this command last.
async fn sort_for_demotion(client: &mut Client, names: &mut [String]) -> Result<()> {
    let list = client.nodes().await?;
    let nodes: Vec<Node> = decode_all(list.nodes)?;
    names.sort_by_cached_key(|name| {
        let id = find(&nodes, &list.self_id, name).ok()?.id.to_string();
        Some((id == list.self_id, list.reachable_managers.contains(&id)))
    });
    Ok(())
}

/// Sets the role of each node in turn. A failure does not stop the others.
async fn set_role(cx: &mut Context, nodes: &[String], role: pb::Role) -> Result<()> {
    let (success_message, unchanged_message) = match role {
        pb::Role::Manager => ("promoted to a manager", "is already a manager"),
        _ => ("demoted to a worker", "is already a worker"),
    };
    let mut client = cx.client().await?;
    let mut nodes = nodes.to_vec();
    if role == pb::Role::Worker && nodes.len() > 1 {
        sort_for_demotion(&mut client, &mut nodes).await?;
    }
    cx.run_for_each(&nodes, async |cx, node| {
        let resolved = client.resolve_node_name(node).await?;
        let request = pb::UpdateNodeRequest { node: resolved, role: Some(role.into()), ..Default::default() };
        let response = client.control.update_node(request).await.into_message();
        let response = response.with_context(|| format!("cannot change the role of `{node}`"))?;
        if response.changed {
            writeln!(cx.out, "Node {node} {success_message}.")?
        } else {
            writeln!(cx.out, "Node {node} {unchanged_message}.")?
        }
        if response.vote_pending {
            let vote =
                if role == pb::Role::Manager { "is not a Raft voter yet" } else { "is still a Raft voter" };
            writeln!(cx.err, "Node {node} {vote}; the managers will keep retrying. See `rswarm status`.")?;
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;

    #[test]
    fn nodes_are_found_by_id_prefix_name_and_self() {
        let nodes =
            [samples::sample_node("n1", 1), samples::sample_node("n2", 36), samples::sample_node("n2", 37)];
        let found =
            |name| find(&nodes, "0000000000011", name).map(|node| node.id.0).map_err(|e| e.to_string());
        assert_eq!(found("n1"), Ok(1));
        assert_eq!(found("0000000000010"), Ok(36));
        assert_eq!(found("self"), Ok(37));
        assert_eq!(found("n2"), Err("`n2` matches multiple nodes".into()));
        assert_eq!(found("0000"), Err("`0000` matches multiple nodes".into()));
        assert_eq!(found("nope"), Err("no such node: `nope`".into()));
    }
}
