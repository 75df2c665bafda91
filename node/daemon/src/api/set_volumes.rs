//! The volumes of a set, such as a stack: they lie on many nodes, and the leader asks each to remove its own.

use super::control::Control;
use super::fan_out;
use pb::remove_set_volumes_response::{Kept, Removed};
use rswarm_control::model::{Node, NodeStatus};
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;

impl Control {
    pub(super) async fn drop_volumes(
        &self,
        request: pb::RemoveSetVolumesRequest,
    ) -> Result<pb::RemoveSetVolumesResponse, Status> {
        let pb::RemoveSetVolumesRequest { owner, names, external } = request;
        if owner.is_empty() {
            return Err(Status::invalid_argument("owner: is missing"));
        }
        let state = self.fresh().await?;
        let nodes: Vec<Arc<Node>> =
            state.nodes().filter(|node| node.status != NodeStatus::Left).cloned().collect();
        let (down, nodes): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| node.status == NodeStatus::Down);
        let needed = rswarm_control::volumes::needed_beside(&state, &owner);
        let ask = pb::RemoveVolumesRequest { owner: owner.clone(), needed, external: external.clone() };
        let dialer = self.dialer()?;
        let answers = fan_out::each(&dialer, nodes, move |mut agent| {
            let ask = ask.clone();
            async move { agent.remove_volumes(ask).await }
        });
        let answers = answers.await;
        let mut told = pb::RemoveSetVolumesResponse::default();
        let mut known: BTreeSet<String> = names.into_iter().collect();
        let mut silent: Vec<(Arc<Node>, Kept)> = Vec::new();
        for (node, answer) in answers {
            let kept = |why: String| Kept { node: node.hostname.clone(), why, lost: false };
            match answer {
                Ok(pb::RemoveVolumesAnswer { removed, kept: others }) => {
                    known.extend(removed.iter().cloned());
                    told.removed.extend(
                        removed.into_iter().map(|name| Removed { node: node.hostname.clone(), name }),
                    );
                    told.kept.extend(others.into_iter().map(kept));
                }
                Err(why) => {
                    let kept = kept(why);
                    silent.push((node, kept));
                }
            }
        }
        silent.extend(down.into_iter().map(|node| {
            let kept = Kept { node: node.hostname.clone(), why: "the node is down".to_owned(), lost: true };
            (node, kept)
        }));
        // The managers know only the names of the volumes there.
        let prefix = format!("{owner}_");
        let is_own =
            |name: &String| (name.starts_with(&prefix) || known.contains(name)) && !external.contains(name);
        silent.retain(|(node, _)| state.volumes_on(node.id).is_some_and(|names| names.iter().any(is_own)));
        told.kept.extend(silent.into_iter().map(|(_, kept)| kept));
        Ok(told)
    }
}
