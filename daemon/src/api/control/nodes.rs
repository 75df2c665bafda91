//! Handles requests about nodes.

use super::{Control, is_already_applied, rejected, request_id, version};
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{
    DataPolicy, NodeUpdate, Request as AdmissionRequest, RequestResult, find_node,
};
use rswarm_control::model::{Availability, NodeStatus, Role};
use rswarm_control::reconcile::volumes;
use rswarm_control::report::drain;
use rswarm_control::rules::access::View;
use rswarm_proto::Problem;
use rswarm_proto::v1 as pb;
use tonic::{Request, Response, Status};

impl Control {
    pub(super) async fn handle_list_nodes(
        &self,
        request: Request<pb::ListNodesRequest>,
    ) -> Reply<pb::ListNodesResponse> {
        let view_state = self.read_state(&request).await?;
        let state = &view_state.state;
        let leader = rswarm_manager::leader_hint(&self.manager()?.cluster().log().status());
        let voters = self.manager()?.cluster().voters();
        let voting = || voters.values().filter_map(|voter| state.node(voter.node));
        let demoted = voting().filter(|node| node.role == Role::Worker);
        view_state.respond(pb::ListNodesResponse {
            nodes: state.nodes().map(|node| (&**node).into()).collect(),
            self_id: (self.local_node_id)(),
            leader_id: leader.map(|leader| leader.node).unwrap_or_default(),
            demoted_voters: demoted.map(|node| node.id.to_string()).collect(),
            reachable_managers: voting()
                .filter(|node| node.raft.is_none_or(|id| voters.contains_key(&id)))
                .filter(|node| matches!(node.status, NodeStatus::Ready | NodeStatus::Unknown))
                .map(|node| node.id.to_string())
                .filter(|node| (self.is_replicating)(node))
                .collect(),
            remaining: remaining_drain_tasks(state),
        })
    }

    pub(super) async fn handle_update_node(
        &self,
        request: Request<pb::UpdateNodeRequest>,
    ) -> Reply<pb::UpdateNodeResponse> {
        let request_id = request_id(&request)?;
        let update = parse_node_update(request.into_inner())?;
        let state = self.read_linearizable().await?;
        let repeated = is_already_applied(&state, request_id);
        let before = find_node(&state, &update.node).map_err(rejected)?;
        let update = NodeUpdate { node: before.id.to_string(), ..update };
        let role = update.role;
        let (_, state) = self.admit(request_id, AdmissionRequest::UpdateNode(update)).await?;
        let node =
            state.node(before.id).ok_or_else(|| Status::not_found("the node has just been removed"))?;
        let changed = repeated || node.meta.version != before.meta.version;
        let vote_pending = role == Some(Role::Manager) && !self.wait_for_vote(&node.id.to_string()).await?;
        Ok(Response::new(pb::UpdateNodeResponse { node: Some((&**node).into()), changed, vote_pending }))
    }

    pub(super) async fn handle_remove_node(
        &self,
        request: Request<pb::RemoveNodeRequest>,
    ) -> Reply<pb::RemoveNodeResponse> {
        let request_id = request_id(&request)?;
        let pb::RemoveNodeRequest { node, force, keep_volumes } = request.into_inner();
        let state = self.read_linearizable().await?;
        if let Some(response) = request_id.and_then(|id| state.stored_response(id)) {
            if let RequestResult::Node(removed) = response {
                self.manager()?.cluster().wait_for_vote_removal(removed).await?;
            }
            return Ok(Response::new(pb::RemoveNodeResponse { id: node, warnings: Vec::new() }));
        }
        let id = find_node(&state, &node).map_err(rejected)?.id;
        let operation =
            with_keep_volumes(keep_volumes, AdmissionRequest::RemoveNode { node: id.to_string(), force });
        let (_, after) = self.admit(request_id, operation).await?;
        let mut warnings = volumes::data_loss_warnings(&state, &after, id);
        warnings.extend(rswarm_control::reconcile::backups::removal_warning(&state, id));
        Ok(Response::new(pb::RemoveNodeResponse { id: id.to_string(), warnings }))
    }

    pub(super) async fn handle_leave(
        &self,
        request: Request<pb::LeaveClusterRequest>,
    ) -> Reply<pb::LeaveClusterResponse> {
        let request_id = request_id(&request)?;
        let pb::LeaveClusterRequest { node, force, keep_volumes } = request.into_inner();
        let node = node
            .parse()
            .map_err(|error| Status::invalid_argument(format!("invalid node `{node}`: {error}")))?;
        let before = self.cluster()?.state();
        let (_, after) = self
            .admit(request_id, with_keep_volumes(keep_volumes, AdmissionRequest::Leave { node, force }))
            .await?;
        Ok(Response::new(pb::LeaveClusterResponse {
            warnings: volumes::data_loss_warnings(&before, &after, node),
        }))
    }
}

pub(in crate::api) fn parse_node_update(request: pb::UpdateNodeRequest) -> Result<NodeUpdate, Status> {
    let availability = request.availability.map(|_| Availability::try_from(request.availability()));
    let availability = availability
        .transpose()
        .map_err(|problem: Problem| Status::invalid_argument(format!("availability: {problem}")))?;
    Ok(NodeUpdate {
        role: request.role.map(|_| parse_role(request.role())).transpose()?,
        node: request.node,
        version: version(request.version),
        availability,
        labels_add: request.labels_add.into_iter().collect(),
        labels_rm: request.labels_rm,
        taints_add: parse_all("taints_add", &request.taints_add)?,
        taints_rm: parse_all("taints_rm", &request.taints_rm)?,
    })
}

pub(super) fn parse_role(value: pb::Role) -> Result<Role, Status> {
    Role::try_from(value).map_err(|problem: Problem| Status::invalid_argument(format!("role: {problem}")))
}

/// Parses the strings of a repeated field.
fn parse_all<T: std::str::FromStr<Err: std::fmt::Display>>(
    field: &str,
    texts: &[String],
) -> Result<Vec<T>, Status> {
    let read = |text: &String| text.parse().map_err(|error| format!("{field}: {error}"));
    texts.iter().map(read).collect::<Result<_, _>>().map_err(Status::invalid_argument)
}

/// The tasks that are still on drained nodes, with the reason.
fn remaining_drain_tasks(state: &View) -> Vec<pb::Remaining> {
    let drained = state.nodes().filter(|node| node.availability == Availability::Drain);
    let remaining = drained.flat_map(|node| {
        let remaining = drain::remaining_tasks(state, node.id).into_iter();
        remaining.map(|remaining| pb::Remaining {
            node_id: node.id.to_string(),
            task_id: remaining.task.to_string(),
            name: remaining.name,
            why: remaining.message,
        })
    });
    remaining.collect()
}

fn with_keep_volumes(keep_volumes: bool, operation: AdmissionRequest) -> AdmissionRequest {
    if keep_volumes { operation.with_data_policy(DataPolicy::Keep) } else { operation }
}
