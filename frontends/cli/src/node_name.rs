//! Checks the name of a node that a command of any kind is given.

use crate::Failure;
use anyhow::Result;
use rswarm_client::Client;
use rswarm_client::decode_all;
use rswarm_control::model::Node;

/// Checks that a filter names a node, by its hostname or the start of its ID.
pub async fn check_exists(client: &mut Client, name: &str) -> Result<()> {
    let nodes: Vec<Node> = decode_all(client.nodes().await?.nodes)?;
    let exists = nodes.iter().any(|node| node.hostname == name || node.id.to_string().starts_with(name));
    if exists { Ok(()) } else { Err(no_such_node(name).into()) }
}

/// The error for a name that matches no node.
pub fn no_such_node(name: &str) -> Failure {
    Failure::general(format!("no such node: `{name}`")).with_help("`rswarm node ls` shows the nodes")
}
