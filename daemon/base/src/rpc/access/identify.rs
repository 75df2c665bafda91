//! Determines a call's client from the connection and from the headers that the peer is trusted to set.
//!
//! - A manager forwards its client's identity. Without one, the call is the manager's own.
//! - A worker forwards a task ID. The task must run on that worker, and its role comes from the state.
//! - A worker's call without a task comes from a client on its host, which can read as a viewer.

use super::{Peer, Roles};
use crate::rpc::forward::{CALLER_HEADER, HOP_HEADER};
use crate::rpc::rules::{Nodes, Rule};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use prost::Message as _;
use rswarm_control::ids::NodeId;
use rswarm_control::model::{ALL_NAMESPACES, AccessRole, Grant, Identity, IdentityKind};
use rswarm_control::rules::access::Caller;
use rswarm_control::state::State;
use rswarm_proto::headers::{CLIENT_ADDRESS, FRONT_END, is_open_to_workers};
use rswarm_proto::v1 as pb;
use tonic::Status;

/// Header with the identity on whose behalf a manager forwards a call.
pub const IDENTITY_HEADER: &str = "rswarm-identity";
/// Header with the task on whose behalf a worker forwards a call.
pub const TASK_HEADER: &str = "rswarm-task";

/// Encodes an identity as the value of [`IDENTITY_HEADER`].
pub fn encode_identity(identity: &Identity) -> HeaderValue {
    let text = BASE64_STANDARD.encode(pb::Identity::from(identity).encode_to_vec());
    HeaderValue::try_from(text).expect("Base64 is ASCII")
}

fn decode_identity(value: &HeaderValue) -> Option<Identity> {
    pb::Identity::decode(BASE64_STANDARD.decode(value).ok()?.as_slice()).ok()?.try_into().ok()
}

/// What a request's headers say about its client.
pub(super) struct Claims {
    /// The `Authorization` header.
    pub(super) token: Option<HeaderValue>,
    identity: Option<HeaderValue>,
    task: Option<HeaderValue>,
    address: Option<HeaderValue>,
    is_docker: bool,
}

impl Claims {
    /// Extracts the identity headers and removes them from the request, so that they cannot be forwarded to a node that
    /// would trust them because of this node's certificate.
    pub(super) fn take(headers: &mut HeaderMap, peer: &Peer, roles: &dyn Roles) -> Self {
        let node = if let Peer::Remote { node, .. } = peer { *node } else { None };
        if node.is_none() {
            headers.remove(HOP_HEADER);
        }
        if headers.contains_key(CALLER_HEADER) && !node.is_some_and(|node| roles.is_raft_member(node)) {
            headers.remove(CALLER_HEADER);
        }
        Self {
            token: headers
                .remove(AUTHORIZATION)
                .filter(|_| matches!(peer, Peer::Client(_) | Peer::OwnProcess(_))),
            identity: headers.remove(IDENTITY_HEADER).filter(|_| node.is_some()),
            task: headers.remove(TASK_HEADER),
            address: headers.remove(CLIENT_ADDRESS).filter(|_| matches!(peer, Peer::OwnProcess(_))),
            is_docker: headers.get(FRONT_END).is_some_and(|name| name == "docker"),
        }
    }

    /// Whether another manager forwarded this call on behalf of its client.
    pub(super) fn is_forwarded(&self) -> bool {
        self.identity.is_some()
    }

    /// The identity of a call's client, unless an API token replaces it.
    pub(super) fn identify(
        &self,
        path: &str,
        rule: Rule,
        peer: &Peer,
        roles: &dyn Roles,
    ) -> Result<Identity, Status> {
        let mut identity = match peer {
            Peer::Client(identity) | Peer::OwnProcess(identity) | Peer::Container { identity, .. } => {
                Identity::clone(identity)
            }
            Peer::Remote { node: Some(node), .. }
                if !peer.is_expired() && rule.is_forwardable() && !roles.is_removed(*node) =>
            {
                self.identify_node_caller(*node, path, roles)?.ok_or_else(|| rejection(path, peer))?
            }
            Peer::Remote { .. } => return Err(rejection(path, peer)),
        };
        if self.is_docker {
            "docker".clone_into(&mut identity.front_end);
        }
        if let Some(address) = self.address.as_ref().and_then(|value| value.to_str().ok()) {
            address.clone_into(&mut identity.address);
        }
        Ok(identity)
    }

    /// Returns the identity on whose behalf `node` makes a call, or `None` if the node may not make it.
    fn identify_node_caller(
        &self,
        node: NodeId,
        path: &str,
        roles: &dyn Roles,
    ) -> Result<Option<Identity>, Status> {
        if let Some(value) = &self.identity {
            // Reject a forwarded identity unless the node is still a manager. Falling through would give the client of
            // a just-demoted manager a worker's permissions instead of its own.
            if !roles.is_manager(node) {
                return Err(Status::permission_denied(format!(
                    "node {node} is not a manager, or has just been demoted; run the command on a manager"
                )));
            }
            return Ok(decode_identity(value));
        }
        let state = roles.cluster_state();
        let hostname = state.as_ref().and_then(|state| Some(state.node(node)?.hostname.clone()));
        let hostname = hostname.unwrap_or_else(|| node.to_string());
        let identity = match &self.task {
            Some(task) => state.and_then(|state| task_identity(&state, node, task)).ok_or_else(|| {
                Status::permission_denied("this task has no access to the cluster, or has stopped")
            })?,
            None if roles.is_manager(node) => Caller::root().identity,
            None if roles.is_member(node) && is_open_to_workers(path) => Identity {
                grants: vec![Grant::new(AccessRole::Viewer, ALL_NAMESPACES)],
                ..Identity::new(IdentityKind::Node, &hostname)
            },
            None => return Ok(None),
        };
        Ok(Some(Identity { address: hostname, ..identity }))
    }
}

fn task_identity(state: &State, node: NodeId, task: &HeaderValue) -> Option<Identity> {
    let id: rswarm_control::ids::ContainerId = task.to_str().ok()?.parse().ok()?;
    let task = state.task(id.task);
    let task = task.filter(|task| task.node == Some(node) && task.is_live())?;
    task.spec.containers.get(usize::from(id.index))?.options.socket_identity(&task.service_name)
}

/// Authorizes a node-to-node call: the peer must be one of the `allowed` nodes.
pub(super) fn check_node(path: &str, allowed: Nodes, peer: &Peer, roles: &dyn Roles) -> Result<(), Status> {
    let Peer::Remote { node, .. } = *peer else { return Err(rejection(path, peer)) };
    let is_allowed = match (allowed, node) {
        (Nodes::Joining, _) => true,
        (_, None) => false,
        // Raft calls are allowed even with an expired certificate: only a leader can renew certificates, so the
        // managers must be able to elect one first.
        (Nodes::RaftMembers, Some(node)) if roles.is_raft_member(node) => true,
        (Nodes::RaftMembers, Some(node)) => return Err(node_denial(path, node)),
        _ if peer.is_expired() => false,
        (Nodes::Members, Some(node)) => roles.is_member(node),
        (Nodes::PossibleMembers, Some(node)) => roles.is_member(node) || roles.cluster_state().is_none(),
        (Nodes::Certified, Some(node)) => !roles.is_removed(node),
        (Nodes::Managers, Some(node)) => roles.is_manager(node),
    };
    if is_allowed { Ok(()) } else { Err(rejection(path, peer)) }
}

fn rejection(path: &str, peer: &Peer) -> Status {
    match peer {
        _ if peer.is_expired() => Status::unauthenticated(format!(
            "{path} requires an unexpired certificate; check the clocks of both machines"
        )),
        Peer::Remote { node: Some(node), .. } => node_denial(path, *node),
        _ => Status::unauthenticated(format!("{path} needs a certificate of this cluster")),
    }
}

fn node_denial(path: &str, node: NodeId) -> Status {
    Status::permission_denied(format!("node {node} may not call {path}"))
}
