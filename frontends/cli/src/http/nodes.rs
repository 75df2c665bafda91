//! The nodes that serve HTTP: all of them, unless an administrator excludes some.

use anyhow::Result;
use rswarm_client::{Client, decode_all};
use rswarm_control::model::{Node, NodeStatus};
use rswarm_control::rules::http::has_gateway;

/// A warning that lists the nodes that serve HTTP, if some do not.
pub(super) async fn partial_coverage_warning(client: &mut Client) -> Result<Option<String>> {
    let nodes: Vec<Node> = decode_all(client.nodes().await?.nodes)?;
    Ok(render_warning(&nodes))
}

fn render_warning(nodes: &[Node]) -> Option<String> {
    let members = nodes.iter().filter(|node| node.status != NodeStatus::Left);
    let (serving, excluded): (Vec<&Node>, Vec<&Node>) = members.partition(|node| has_gateway(node));
    let names = |nodes: &[&Node]| {
        let mut names: Vec<&str> = nodes.iter().map(|node| node.hostname.as_str()).collect();
        names.sort_unstable();
        if names.is_empty() { "no node".to_owned() } else { names.join(", ") }
    };
    let warning =
        || format!("HTTP is disabled on {}: requests are served by {}", names(&excluded), names(&serving));
    (!excluded.is_empty()).then(warning)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use rswarm_control::level;
    use rswarm_control::model::HTTP_LABEL;

    #[test]
    fn nodes_that_are_left_out_are_named() {
        let mut nodes = ["n3", "n2", "n1"].map(|name| samples::sample_node(name, 1));
        nodes.iter_mut().for_each(|node| node.description.level = level::LATEST);
        assert_eq!(render_warning(&nodes), None);
        nodes[1].labels.insert(HTTP_LABEL.into(), "false".into());
        assert_eq!(
            render_warning(&nodes).as_deref(),
            Some("HTTP is disabled on n2: requests are served by n1, n3")
        );
    }
}
