//! Issues certificates to machines with a join token, and to nodes that present their old certificate.

use super::control::{rejected, request_id};
use anyhow::Result;
use rswarm_base::identity::ca;
use rswarm_base::rpc::Reply;
use rswarm_base::rpc::access::{self, Peer};
use rswarm_base::rpc::forward::{self, CALLER_HEADER};
use rswarm_containers::wall_clock;
use rswarm_control::admission::{self, RequestResult};
use rswarm_control::model::{AuditRecord, Availability, Cluster, Identity, IdentityKind, Node, SecretString};
use rswarm_control::state::RequestId;
use rswarm_manager::Manager;
use rswarm_manager::manager_list::{ManagerList, trusted_roots};
use rswarm_proto::Problem;
use rswarm_proto::v1 as pb;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tonic::{Request, Response, Status};

const NOT_LEADER: &str = "this manager is not the leader; only the leader renews certificates, and the node must \
    present its old certificate to it directly";

/// The gRPC service `Join`.
pub struct Join {
    manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>,
}

impl Join {
    /// Creates the service. `manager` returns the manager currently running on this node, if any.
    pub fn new(manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>) -> Self {
        Self { manager }
    }
}

#[tonic::async_trait]
impl pb::join_server::Join for Join {
    async fn issue_certificate(
        &self,
        request: Request<pb::IssueCertificateRequest>,
    ) -> Reply<pb::IssueCertificateResponse> {
        let manager = (self.manager)().ok_or_else(|| Status::unavailable("this node is not a manager"))?;
        let caller = client_address(&request)?;
        let authenticated = access::calling_node(&request).ok();
        let is_forwarded = request.metadata().contains_key(forward::HOP_HEADER);
        let request_id = request_id(&request)?;
        let request = request.into_inner();
        if request.csr_pem.len() > 16 << 10 {
            return Err(Status::invalid_argument("the certificate signing request is too long"));
        }
        let node = match (request.secret.is_empty(), authenticated) {
            (false, _) => admit(&manager, request_id, &request, caller).await?,
            // Reject a forwarded renewal, because it carries the forwarding manager's certificate instead of the
            // node's.
            (true, Some(_)) if is_forwarded => return Err(Status::failed_precondition(NOT_LEADER)),
            (true, Some(node)) => {
                let state = manager.cluster().read_linearizable().await?;
                let existing = state.node(node).cloned();
                existing
                    .ok_or_else(|| Status::permission_denied("the node is not a member of the cluster"))?
            }
            (true, None) => return Err(Status::unauthenticated("a join token is required")),
        };
        issue(&manager, &node, &request.csr_pem).map(Response::new)
    }

    async fn cancel_join(&self, request: Request<pb::CancelJoinRequest>) -> Reply<pb::CancelJoinResponse> {
        let manager = (self.manager)().ok_or_else(|| Status::unavailable("this node is not a manager"))?;
        let pb::CancelJoinRequest { secret, join_request_id } = request.into_inner();
        let join = join_request_id
            .parse()
            .map_err(|error| Status::invalid_argument(format!("join_request_id: {error}")))?;
        let state = manager.cluster().read_linearizable().await?;
        let node = admission::joined_node(&state, &SecretString(secret), join).map_err(rejected)?;
        if let Some(node) = node.and_then(|node| state.node(node)) {
            let request = Box::new(admission::Request::RemoveNode { node: node.id.to_string(), force: true });
            manager.cluster().admit(&request.with_data_policy(admission::DataPolicy::Keep)).await?;

            let identity = Identity::new(IdentityKind::Node, &node.hostname);
            let record = rswarm_control::rules::audit::record(&identity, "node.remove", "", &node.hostname);
            rswarm_base::audit_queue::push(AuditRecord { detail: "its join failed".into(), ..record });
        }
        Ok(Response::new(pb::CancelJoinResponse {}))
    }
}

/// The client's address, as seen by the manager that received the call first.
fn client_address(request: &Request<pb::IssueCertificateRequest>) -> Result<Option<IpAddr>, Status> {
    Ok(match access::peer(request)? {
        Peer::Client(_) | Peer::OwnProcess(_) | Peer::Container { .. } => None,
        // Only a manager forwards calls, and only a manager's header with the client's address is trusted.
        Peer::Remote { node: Some(_), addr, .. } => {
            let value =
                request.metadata().get(CALLER_HEADER).and_then(|text| text.to_str().ok()?.parse().ok());
            Some(value.unwrap_or_else(|| addr.ip()))
        }
        Peer::Remote { node: None, addr, .. } => Some(addr.ip()),
    })
}

async fn admit(
    manager: &Manager,
    request_id: Option<RequestId>,
    request: &pb::IssueCertificateRequest,
    caller: Option<IpAddr>,
) -> Result<Arc<Node>, Status> {
    let addr = advertise_addr(&request.addr, caller)?;
    let description = request.description.clone().unwrap_or_default();
    let join = admission::Request::Join(admission::JoinRequest {
        secret: SecretString(request.secret.clone()),
        hostname: request.hostname.clone(),
        addr: addr.to_string(),
        availability: match request.availability() {
            pb::Availability::Unspecified => Availability::Active,
            other => {
                other.try_into().map_err(|problem: Problem| Status::invalid_argument(problem.to_string()))?
            }
        },
        description: description
            .try_into()
            .map_err(|error| Status::invalid_argument(format!("description.{error}")))?,
    });
    let admitted = manager.cluster().admit_once(request_id, &join).await.map_err(Status::from);
    audit_join(&request.hostname, caller, admitted.as_ref().err());
    let (response, _) = admitted?;
    let RequestResult::Node(id) = response else {
        return Err(Status::internal("the join did not create a node"));
    };
    let state = manager.cluster().state();
    state.node(id).cloned().ok_or_else(|| Status::internal("the node was removed right after it joined"))
}

/// Writes an audit record for a successful join, or for an attempt with an invalid token.
fn audit_join(hostname: &str, address: Option<IpAddr>, error: Option<&Status>) {
    let (kind, name, detail) = match error {
        None => (IdentityKind::Node, hostname, ""),
        Some(error) if error.code() == tonic::Code::PermissionDenied => {
            (IdentityKind::Anonymous, "", "the join token is invalid")
        }
        Some(_) => return,
    };
    let address = address.map(|address| address.to_string()).unwrap_or_default();
    let record = rswarm_control::rules::audit::record(
        &Identity { address, ..Identity::new(kind, name) },
        "node.join",
        "",
        name,
    );
    rswarm_base::audit_queue::push(AuditRecord {
        denied: error.is_some(),
        detail: detail.to_owned(),
        ..record
    });
}

/// The address at which other nodes reach the joining node: its advertise address, or the request's source address
/// if the advertise address is unspecified.
fn advertise_addr(value: &str, caller: Option<IpAddr>) -> Result<SocketAddr, Status> {
    let addr: SocketAddr = value
        .parse()
        .map_err(|_| Status::invalid_argument(format!("`{value}` is not an address of the form ip:port")))?;
    match (addr.ip().is_unspecified(), caller) {
        (false, _) => Ok(addr),
        (true, Some(ip)) => Ok(SocketAddr::new(ip, addr.port())),
        (true, None) => Err(Status::invalid_argument(
            "specify an address that other nodes can reach with --advertise-addr",
        )),
    }
}

fn issue(manager: &Manager, node: &Node, csr_pem: &str) -> Result<pb::IssueCertificateResponse, Status> {
    let state = manager.cluster().state();
    let cluster = state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialized"))?;
    let (cert_pem, cross_pem) = sign(cluster, &node.id.to_string(), csr_pem)
        .map_err(|error| Status::invalid_argument(format!("{error:#}")))?;
    let list = ManagerList::from_cluster(manager.cluster()).for_node(&node.id.to_string(), Some(node));
    Ok(pb::IssueCertificateResponse {
        node_id: node.id.to_string(),
        cluster_id: cluster.id.to_string(),
        cert_pem,
        ca_pem: cluster.ca_cert_pem.clone(),
        role: pb::Role::from(node.role).into(),
        raft_id: node.raft.map_or(0, |member_id| member_id.0),
        managers: list.managers,
        epoch: list.epoch,
        unlock_key: list.unlock_key,
        addr: node.addr.clone(),
        cross_pem: cross_pem.unwrap_or_default(),
        roots: Some(trusted_roots(cluster)),
    })
}

/// Signs a node certificate. If the issuer is not the root CA that join tokens pin, also returns the cross-signed
/// certificate that links the two.
pub(super) fn sign(cluster: &Cluster, node: &str, csr_pem: &str) -> Result<(String, Option<String>)> {
    let signer = cluster.signing_ca();
    let root = ca::RootCa { cert_pem: signer.cert_pem.to_owned(), key_pem: signer.key_pem.0.clone() };
    let lifetime = cluster.settings.cert_expiry;
    let cert_pem = root.sign(csr_pem, node, &cluster.id.to_string(), wall_clock::now(), lifetime)?;
    Ok((cert_pem, signer.cross_pem.map(str::to_owned)))
}
