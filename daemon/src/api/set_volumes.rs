//! Removes the volumes of a stack. They are spread over many nodes, so the leader asks each node to remove its own.

use super::control::Control;
use super::fan_out;
use pb::remove_set_volumes_response::{Kept, Removed};
use rswarm_control::model::{Node, NodeStatus};
use rswarm_control::rules::access::Action;
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;

impl Control {
    pub(super) async fn remove_stack_volumes(
        &self,
        request: pb::RemoveSetVolumesRequest,
    ) -> Result<pb::RemoveSetVolumesResponse, Status> {
        let pb::RemoveSetVolumesRequest { owner, names, external, only } = request;
        if owner.is_empty() {
            return Err(Status::invalid_argument("owner: is missing"));
        }
        self.authorize_object(Action::WriteVolume, &owner)?;
        let state = self.read_linearizable().await?;
        let nodes: Vec<Arc<Node>> =
            state.nodes().filter(|node| node.status != NodeStatus::Left).cloned().collect();
        let (down, nodes): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| node.status == NodeStatus::Down);
        let needed = rswarm_control::reconcile::volumes::used_by_other_owners(&state, &owner);
        let node_request =
            pb::RemoveVolumesRequest { owner: owner.clone(), needed, external: external.clone(), only };
        let dialer = self.dialer()?;
        self.audit_call("stack.remove-volumes", &owner, String::new());
        let responses = fan_out::call_each(&dialer, nodes, move |mut agent| {
            let node_request = node_request.clone();
            async move { agent.remove_volumes(node_request).await }
        });
        let responses = responses.await;
        let mut response = pb::RemoveSetVolumesResponse::default();
        let mut owned: BTreeSet<String> = names.into_iter().collect();
        let mut unreachable: Vec<(Arc<Node>, Kept)> = Vec::new();
        for (node, reply) in responses {
            let kept = |why: String| Kept { node: node.hostname.clone(), why, lost: false };
            match reply {
                Ok(pb::RemoveVolumesResponse { removed, kept: others, spared }) => {
                    response.spared.extend(spared);
                    owned.extend(removed.iter().cloned());
                    response.removed.extend(
                        removed.into_iter().map(|name| Removed { node: node.hostname.clone(), name }),
                    );
                    response.kept.extend(others.into_iter().map(kept));
                }
                Err(why) => {
                    let kept = kept(why);
                    unreachable.push((node, kept));
                }
            }
        }
        unreachable.extend(down.into_iter().map(|node| {
            let kept = Kept { node: node.hostname.clone(), why: "the node is down".to_owned(), lost: true };
            (node, kept)
        }));
        // Report an unreachable node only if it has a volume of this stack. Ownership is judged by name, because the
        // managers know only the names of a node's volumes.
        let prefix = format!("{owner}_");
        let is_own =
            |name: &String| (name.starts_with(&prefix) || owned.contains(name)) && !external.contains(name);
        unreachable
            .retain(|(node, _)| state.volumes_on(node.id).is_some_and(|names| names.iter().any(is_own)));
        response.kept.extend(unreachable.into_iter().map(|(_, kept)| kept));
        Ok(response)
    }
}
