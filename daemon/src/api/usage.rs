//! Resource usage of the nodes, which the leader collects from each node on demand.

use super::control::Control;
use super::fan_out;
use rswarm_control::model::{Node, NodeStatus};
use rswarm_control::rules::access::View;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use tonic::Status;

impl Control {
    /// Queries the named nodes, or all nodes of the cluster.
    pub(super) async fn collect_usage(&self, request: pb::UsageRequest) -> Result<pb::UsageReport, Status> {
        let state = self.read_linearizable().await?;
        let pb::UsageRequest { nodes: selected, ask: node_request } = request;
        let node_request = pb::UseRequest { namespace_seconds: 0, ..node_request.unwrap_or_default() };
        let is_selected = |node: &&Arc<Node>| match selected.as_slice() {
            [] => node.status != NodeStatus::Left,
            selected => selected.contains(&node.id.to_string()),
        };
        let nodes: Vec<Arc<Node>> = state.nodes().filter(is_selected).cloned().collect();
        // Skip nodes that are known to be down, since the request would only time out.
        let (down, nodes): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| matches!(node.status, NodeStatus::Down | NodeStatus::Left));
        let result =
            fan_out::call_each(
                &self.dialer()?,
                nodes,
                |mut agent| async move { agent.r#use(node_request).await },
            )
            .await;
        let nodes = result.into_iter().map(|(node, result)| {
            let node = node.id.to_string();
            match result
                .map(|used| if self.caller().sees_everything() { used } else { visible_usage(&state, used) })
            {
                Ok(used) => pb::NodeUsage { node, r#use: Some(used), problem: String::new() },
                Err(error) => pb::NodeUsage { node, problem: error, r#use: None },
            }
        });
        let down = down.into_iter().map(|node| pb::NodeUsage {
            node: node.id.to_string(),
            problem: "the node is down".into(),
            r#use: None,
        });
        Ok(pb::UsageReport { nodes: nodes.chain(down).collect() })
    }
}

/// Filters a node's usage report down to the node's totals and the tasks and services that the caller may see.
fn visible_usage(view: &View, mut used: pb::NodeUse) -> pb::NodeUse {
    let has_task = |id: &str| id.parse().is_ok_and(|id| view.task(id).is_some());
    used.each.retain(|task, _| has_task(task));
    if let Some(history) = &mut used.history {
        history.series.retain(|series| series.task.is_empty() || has_task(&series.task));
    }
    for step in &mut used.traffic {
        step.services.retain(|service, _| view.service_by_name(service).is_some());
    }
    if let Some(http) = &mut used.http {
        http.counts.retain(|count| view.service_by_name(&count.service).is_some());
    }
    used
}
