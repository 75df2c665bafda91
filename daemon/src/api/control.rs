//! Handles requests about the cluster's objects. Runs on the leader, to which other managers forward calls.

mod autoscale;
mod caller;
mod canaries;
mod kubernetes;
mod per_call;
mod services;
mod settings;

pub(super) use kubernetes::ManifestController;
pub(crate) use kubernetes::NamespaceLocks;

use super::certificates;
use super::file_objects;
use super::local::format_join_tokens;
use super::logs::{self, LogSelection, LogTarget};
use super::requests::Committed;
use super::set;
use super::watch;
use super::{local_tasks, pools, rotation, routes};
use crate::member::Member;
use rswarm_base::host::HostServices;
use rswarm_base::identity::token;
use rswarm_base::rpc::access::{ConfirmedState, calling_node};
use rswarm_base::rpc::dial::Dialer;
use rswarm_base::rpc::stale::{self, ReadView};
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_control::admission::{
    DataPolicy, NetworkSpec, NodeUpdate, Rejection, Request as AdmissionRequest, RequestResult, find_network,
    find_node, find_running_task, find_service, no_such_service_or_task,
};
use rswarm_control::model::{Availability, NodeStatus, Role, SecretString, Service, ServiceSpec, local_name};
use rswarm_control::rules::access::{self, Action, Caller, View};
use rswarm_control::state::{ParseRequestIdError, RequestId, State};
use rswarm_control::{reconcile::address_pools, reconcile::volumes, report::drain};
use rswarm_manager::Manager;
use rswarm_manager::cluster::{CallerCluster, rejection_status};
use rswarm_proto::Problem;
use rswarm_proto::headers::{REQUEST_ID, STALE};
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

/// Implements the cluster-level gRPC services on behalf of one caller.
#[derive(Clone)]
pub struct Control {
    caller: Arc<Caller>,
    member: Arc<dyn Fn() -> Option<Arc<Member>> + Send + Sync>,
    manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>,
    dialer: Arc<dyn Fn() -> Option<Arc<Dialer>> + Send + Sync>,
    pub(super) local_node_id: Arc<dyn Fn() -> String + Send + Sync>,
    pub(super) host_services: Arc<dyn Fn() -> Option<HostServices> + Send + Sync>,
    /// Whether a manager is keeping up with the Raft log, as last reported by the leader.
    is_replicating: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

/// How long a promotion waits for the vote, in Raft heartbeat intervals.
const PROMOTION_HEARTBEATS: u32 = 50;

impl Control {
    /// Creates the service for this node's control port.
    pub fn for_member(member: &Arc<Member>) -> Self {
        let member = member.clone();
        Self::new(Arc::new(move || Some(member.clone())))
    }

    /// Creates a service that acts as a cluster admin, and calls `member` on each request to get the node's current
    /// cluster membership.
    pub fn new(member: Arc<dyn Fn() -> Option<Arc<Member>> + Send + Sync>) -> Self {
        let member_for_manager = member.clone();
        let member_for_dialer = member.clone();
        let member_for_host = member.clone();
        let member_for_agent = member.clone();
        Self {
            caller: Arc::new(Caller::root()),
            member: member.clone(),
            manager: Arc::new(move || member_for_manager()?.manager()),
            dialer: Arc::new(move || Some(member_for_dialer()?.dialer().clone())),
            host_services: Arc::new(move || Some(member_for_host()?.host_services().clone())),
            is_replicating: Arc::new(move |node| {
                member_for_agent().is_none_or(|member| member.agent().lagging_since(node).is_none())
            }),
            local_node_id: Arc::new(move || {
                member().map(|member| member.node.to_string()).unwrap_or_default()
            }),
        }
    }

    pub(super) fn member(&self) -> Result<Arc<Member>, Status> {
        (self.member)().ok_or_else(|| Status::unavailable("this node is leaving the cluster"))
    }

    pub(super) fn manager(&self) -> Result<Arc<Manager>, Status> {
        (self.manager)().ok_or_else(|| Status::unavailable("this node is not a manager"))
    }

    pub(super) fn cluster(&self) -> Result<CallerCluster, Status> {
        Ok(self.manager()?.cluster().for_caller(self.caller.clone()))
    }

    /// Waits until a promoted node votes, so that it is safe to stop another manager. Returns `false` on timeout.
    async fn wait_for_vote(&self, node: &str) -> Result<bool, Status> {
        let log = self.manager()?.cluster().log().clone();
        let votes = |status: &rswarm_raft::Status| {
            !status.joint && status.voters.iter().any(|voter| voter.node == node)
        };
        Ok(log.wait(log.status().heartbeat_interval * PROMOTION_HEARTBEATS, votes).await.is_some())
    }

    pub(super) async fn read_linearizable(&self) -> Result<View, Status> {
        self.cluster()?.read_linearizable().await
    }

    /// The state to serve a read from. The read is linearizable unless the client allows stale reads.
    pub(super) async fn read_state<T>(&self, request: &Request<T>) -> Result<ReadView, Status> {
        let cluster = self.cluster()?;
        if request.metadata().get(STALE).is_none() {
            let is_current = request.extensions().get::<ConfirmedState>().is_some();
            let state = if is_current { cluster.state() } else { cluster.read_linearizable().await? };
            return Ok(ReadView { state, age: None });
        }
        let state = match (self.member)() {
            Some(member) => access::view(
                &local_tasks::with_local_reports(self.unrestricted_state()?, &member),
                &self.caller,
            ),
            None => cluster.state(),
        };
        let age = Some(stale::state_age(&state, &self.manager()?.cluster().log().status()));
        Ok(ReadView { state, age })
    }

    pub(super) fn dialer(&self) -> Result<Arc<Dialer>, Status> {
        (self.dialer)().ok_or_else(|| Status::unavailable("this node is leaving the cluster"))
    }

    pub(super) async fn admit(
        &self,
        request_id: Option<RequestId>,
        operation: AdmissionRequest,
    ) -> Result<(RequestResult, View), Status> {
        self.submit(request_id, operation).await.map(|committed| (committed.result, committed.state))
    }
}

/// The client's request ID, which is used to detect retries.
pub(super) fn request_id<T>(request: &Request<T>) -> Result<Option<RequestId>, Status> {
    let Some(value) = request.metadata().get(REQUEST_ID) else { return Ok(None) };
    let id = value.to_str().ok().and_then(|text| text.parse().ok());
    let invalid = || Status::invalid_argument(format!("{REQUEST_ID}: {ParseRequestIdError}"));
    id.map(Some).ok_or_else(invalid)
}

/// Whether the request was already applied. If so, its objects might have changed or been removed since.
pub(super) fn is_already_applied(state: &State, request_id: Option<RequestId>) -> bool {
    request_id.is_some_and(|id| state.stored_response(id).is_some())
}

pub(super) fn rejected(error: Rejection) -> Status {
    rejection_status(&error)
}

pub(super) fn version(value: u64) -> Option<u64> {
    Some(value).filter(|version| *version != 0)
}

pub(super) fn parse_spec(value: Option<pb::ServiceSpec>) -> Result<ServiceSpec, Status> {
    let value = value.ok_or_else(|| Status::invalid_argument("spec: is missing"))?;
    ServiceSpec::try_from(value).map_err(|error| Status::invalid_argument(format!("spec.{error}")))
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

pub(super) fn parse_node_update(request: pb::UpdateNodeRequest) -> Result<NodeUpdate, Status> {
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

pub(super) fn with_author(author: String, operation: AdmissionRequest) -> AdmissionRequest {
    AdmissionRequest::By { author, request: Box::new(operation) }
}

fn with_keep_volumes(keep_volumes: bool, operation: AdmissionRequest) -> AdmissionRequest {
    if keep_volumes { operation.with_data_policy(DataPolicy::Keep) } else { operation }
}

fn update_service_response(
    Committed { state, entry, .. }: &Committed,
    before: &Service,
    repeated: bool,
    warnings: Vec<String>,
) -> pb::UpdateServiceResponse {
    let (version, revision) =
        state.service(before.id).map_or((0, 0), |service| (entry.version(service), service.revision));
    let changed = repeated
        || state.service(before.id).is_none_or(|service| service.meta.version != before.meta.version);
    let id = before.id.to_string();
    let images = Vec::new();
    pb::UpdateServiceResponse { id, changed, warnings, version, revision, images }
}

fn parse_role(value: pb::Role) -> Result<Role, Status> {
    Role::try_from(value).map_err(|problem: Problem| Status::invalid_argument(format!("role: {problem}")))
}

fn join_tokens(state: &View) -> Result<pb::GetJoinTokensResponse, Status> {
    let cluster = state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialized"))?;
    let tokens = format_join_tokens(&cluster.ca_cert_pem, &cluster.tokens);
    let (worker, manager) = tokens.map_err(|error| Status::internal(format!("{error:#}")))?;
    Ok(pb::GetJoinTokensResponse { worker, manager })
}

#[tonic::async_trait]
impl pb::control_server::Control for Control {
    async fn get_cluster(&self, request: Request<pb::GetClusterRequest>) -> Reply<pb::GetClusterResponse> {
        let view_state = self.read_state(&request).await?;
        let cluster = view_state
            .state
            .cluster()
            .ok_or_else(|| Status::unavailable("the cluster is not initialized"))?;
        view_state.respond(pb::GetClusterResponse {
            cluster_id: cluster.id.to_string(),
            name: cluster.name.clone(),
            created_at_ms: cluster.meta.created_at.0,
            ca_cert_pem: cluster.ca_cert_pem.clone(),
            ca_digest: rotation::digest(cluster)?,
            rotation: rotation::rotation_progress(&view_state.state),
            version: cluster.meta.version,
            updated_at_ms: cluster.meta.updated_at.0,
            task_history_limit: cluster.settings.task_history_limit,
            cert_expiry_ns: cluster.settings.cert_expiry.as_nanos() as u64,
            address_pools: cluster.settings.address_pools.iter().map(ToString::to_string).collect(),
            address_pool_prefix: cluster.settings.address_pool_prefix.into(),
            autolock: !cluster.unlock_key_id.is_empty(),
            http_labels: cluster.settings.http_labels,
            acme: cluster.settings.acme.as_ref().map(Into::into),
            certificates: certificates::ordered_certificates(&view_state.state),
            gateways: Some((&cluster.settings.gateways).into()),
            http: rswarm_control::supports_http_options(&view_state.state)
                .ok()
                .map(|()| (&cluster.settings.http).into()),
        })
    }

    async fn list_routes(&self, request: Request<pb::ListRoutesRequest>) -> Reply<pb::ListRoutesResponse> {
        // Read the state as root, because a route's status depends on the routes, ports and certificates of all
        // namespaces.
        let view_state = self.for_caller(Arc::new(Caller::root())).read_state(&request).await?;
        let response = routes::list_for(&view_state.state, &self.caller, request.get_ref())?;
        view_state.respond(response)
    }

    async fn renew_certificates(
        &self,
        request: Request<pb::RenewCertificatesRequest>,
    ) -> Reply<pb::RenewCertificatesResponse> {
        self.renew(request).await.map(Response::new)
    }

    async fn get_internal_ca(
        &self,
        _: Request<pb::GetInternalCaRequest>,
    ) -> Reply<pb::GetInternalCaResponse> {
        self.internal_ca().await.map(Response::new)
    }

    async fn rotate_root(&self, request: Request<pb::RotateRootRequest>) -> Reply<pb::RotateRootResponse> {
        let request_id = request_id(&request)?;
        let next = rotation::generate_next_root(&*self.read_linearizable().await?)?;
        let (_, state) = self.admit(request_id, AdmissionRequest::RotateRoot(next)).await?;
        let digest = rotation::current_progress(&state)?.digest;
        Ok(Response::new(pb::RotateRootResponse { digest }))
    }

    async fn end_rotation(&self, request: Request<pb::EndRotationRequest>) -> Reply<pb::EndRotationResponse> {
        self.admit(request_id(&request)?, AdmissionRequest::EndRotation).await?;
        Ok(Response::new(pb::EndRotationResponse {}))
    }

    async fn watch_rotation(
        &self,
        _: Request<pb::WatchRotationRequest>,
    ) -> Reply<Stream<pb::RotationProgress>> {
        let cluster = self.cluster()?;
        cluster.read_linearizable().await?;
        let (sender, receiver) = mpsc::channel(16);
        rswarm_base::background::spawn(rotation::stream_progress(cluster, sender));
        Ok(Response::new(stream_from_channel(receiver)))
    }

    async fn update_cluster(
        &self,
        request: Request<pb::UpdateClusterRequest>,
    ) -> Reply<pb::UpdateClusterResponse> {
        let request_id = request_id(&request)?;
        let request = request.into_inner();
        let state = self.update_settings(request_id, &request).await?;
        let warning = request.address_pools.and_then(|_| address_pools::default_network_warning(&state));
        Ok(Response::new(pb::UpdateClusterResponse { warnings: warning.into_iter().collect() }))
    }

    async fn get_join_tokens(
        &self,
        _: Request<pb::GetJoinTokensRequest>,
    ) -> Reply<pb::GetJoinTokensResponse> {
        let tokens = join_tokens(&self.read_linearizable().await?)?;
        self.audit_call("join-token.read", "", String::new());
        Ok(Response::new(tokens))
    }

    async fn rotate_join_token(
        &self,
        request: Request<pb::RotateJoinTokenRequest>,
    ) -> Reply<pb::GetJoinTokensResponse> {
        let request_id = request_id(&request)?;
        let role = parse_role(request.into_inner().role())?;
        let (_, state) = self
            .admit(
                request_id,
                AdmissionRequest::RotateToken {
                    role,
                    secret: SecretString(token::generate_secret(random_bytes())),
                },
            )
            .await?;
        join_tokens(&state).map(Response::new)
    }

    async fn list_nodes(&self, request: Request<pb::ListNodesRequest>) -> Reply<pb::ListNodesResponse> {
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

    async fn update_node(&self, request: Request<pb::UpdateNodeRequest>) -> Reply<pb::UpdateNodeResponse> {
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

    async fn remove_node(&self, request: Request<pb::RemoveNodeRequest>) -> Reply<pb::RemoveNodeResponse> {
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

    async fn create_service(
        &self,
        request: Request<pb::CreateServiceRequest>,
    ) -> Reply<pb::CreateServiceResponse> {
        self.handle_create_service(request).await
    }

    async fn update_service(
        &self,
        request: Request<pb::UpdateServiceRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        self.handle_update_service(request).await
    }

    async fn rollback_service(
        &self,
        request: Request<pb::RollbackServiceRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        self.handle_rollback_service(request).await
    }

    async fn pause_update(
        &self,
        request: Request<pb::PauseUpdateRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        self.handle_pause_update(request).await
    }

    async fn rebalance(&self, request: Request<pb::RebalanceRequest>) -> Reply<pb::RebalanceResponse> {
        self.handle_rebalance(request).await
    }

    async fn remove_service(
        &self,
        request: Request<pb::RemoveServiceRequest>,
    ) -> Reply<pb::RemoveServiceResponse> {
        self.handle_remove_service(request).await
    }

    async fn list_services(
        &self,
        request: Request<pb::ListServicesRequest>,
    ) -> Reply<pb::ListServicesResponse> {
        self.handle_list_services(request).await
    }

    async fn list_tasks(&self, request: Request<pb::ListTasksRequest>) -> Reply<pb::ListTasksResponse> {
        self.handle_list_tasks(request).await
    }

    async fn create_network(
        &self,
        request: Request<pb::CreateNetworkRequest>,
    ) -> Reply<pb::CreateNetworkResponse> {
        let request_id = request_id(&request)?;
        let request = request.into_inner();
        let requested =
            NetworkSpec::try_from(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (response, _) = self.admit(request_id, AdmissionRequest::CreateNetwork(requested)).await?;
        let RequestResult::Network(id) = response else {
            return Err(Status::internal("no network was created"));
        };
        Ok(Response::new(pb::CreateNetworkResponse { id: id.to_string() }))
    }

    async fn update_network(
        &self,
        request: Request<pb::UpdateNetworkRequest>,
    ) -> Reply<pb::UpdateNetworkResponse> {
        let request_id = request_id(&request)?;
        let pb::UpdateNetworkRequest { network, isolated, subnet } = request.into_inner();
        if !subnet.is_empty() {
            if isolated.is_some() {
                return Err(Status::invalid_argument(
                    "change the subnet and the isolation in separate requests",
                ));
            }
            let subnet = (subnet != "auto").then(|| pools::parse_subnet("subnet", &subnet)).transpose()?;
            let (response, state) =
                self.admit(request_id, AdmissionRequest::ReplaceDefaultNetwork { network, subnet }).await?;
            let RequestResult::Network(id) = response else {
                return Err(Status::internal("no network was replaced"));
            };
            let name = state.network(id).map(|network| network.name.clone()).unwrap_or_default();
            return Ok(Response::new(pb::UpdateNetworkResponse { id: id.to_string(), name }));
        }
        let network = find_network(&*self.read_linearizable().await?, &network).map_err(rejected)?;
        let id = network.id.to_string();
        let name = network.name.clone();
        let isolated = isolated.unwrap_or(network.isolated);
        self.admit(request_id, AdmissionRequest::UpdateNetwork { network: id.clone(), isolated }).await?;
        Ok(Response::new(pb::UpdateNetworkResponse { id, name }))
    }

    async fn remove_network(
        &self,
        request: Request<pb::RemoveNetworkRequest>,
    ) -> Reply<pb::RemoveNetworkResponse> {
        let request_id = request_id(&request)?;
        let network = request.into_inner().network;
        let state = self.read_linearizable().await?;
        if is_already_applied(&state, request_id) {
            return Ok(Response::new(pb::RemoveNetworkResponse { id: network.clone(), name: network }));
        }
        let network = find_network(&state, &network).map_err(rejected)?;
        let id = network.id.to_string();
        let name = network.name.clone();
        self.admit(request_id, AdmissionRequest::RemoveNetwork { network: id.clone() }).await?;
        Ok(Response::new(pb::RemoveNetworkResponse { id, name }))
    }

    async fn list_networks(
        &self,
        request: Request<pb::ListNetworksRequest>,
    ) -> Reply<pb::ListNetworksResponse> {
        let view_state = self.read_state(&request).await?;
        let state = &view_state.state;
        let names = request.into_inner().networks;
        let networks = if names.is_empty() {
            state.networks().cloned().collect()
        } else {
            let found = names.iter().map(|name| find_network(state, name));
            found.collect::<Result<Vec<_>, _>>().map_err(rejected)?
        };
        let networks = networks.iter().map(|network| (&**network).into()).collect();
        view_state.respond(pb::ListNetworksResponse { networks })
    }

    async fn add_payload(&self, request: Request<pb::AddPayloadRequest>) -> Reply<pb::AddPayloadResponse> {
        self.handle_add_payload(request).await.map(Response::new)
    }

    async fn create_file_object(
        &self,
        request: Request<pb::CreateFileObjectRequest>,
    ) -> Reply<pb::CreateFileObjectResponse> {
        self.handle_create_file_object(request).await.map(Response::new)
    }

    async fn update_file_object(
        &self,
        request: Request<pb::UpdateFileObjectRequest>,
    ) -> Reply<pb::UpdateFileObjectResponse> {
        self.handle_update_file_object(request).await.map(Response::new)
    }

    async fn remove_file_object(
        &self,
        request: Request<pb::RemoveFileObjectRequest>,
    ) -> Reply<pb::RemoveFileObjectResponse> {
        self.handle_remove_file_object(request).await.map(Response::new)
    }

    async fn list_file_objects(
        &self,
        request: Request<pb::ListFileObjectsRequest>,
    ) -> Reply<pb::ListFileObjectsResponse> {
        let view_state = self.read_state(&request).await?;
        let mut request = request.into_inner();
        request.with_bytes &= !self.is_called_by_worker();
        let state = view_state.state.clone();
        let count = if request.file_objects.is_empty() {
            state.file_objects().count()
        } else {
            request.file_objects.len()
        };
        view_state.respond(
            rswarm_base::background::build_list(count, move || file_objects::list(&state, &request))
                .await??,
        )
    }

    async fn apply_set(&self, request: Request<pb::DeclaredSet>) -> Reply<pb::ApplySetResponse> {
        self.change_set(request.map(What::ApplySet)).await.map(Response::new)
    }

    async fn list_sets(&self, request: Request<pb::ListSetsRequest>) -> Reply<pb::ListSetsResponse> {
        let view_state = self.read_state(&request).await?;
        view_state.respond(set::list(&view_state.state, &request.get_ref().owners)?)
    }

    async fn rollback_set(&self, request: Request<pb::RollbackSetRequest>) -> Reply<pb::ApplySetResponse> {
        self.change_set(request.map(What::RollbackSet)).await.map(Response::new)
    }

    async fn remove_set(&self, request: Request<pb::RemoveSetRequest>) -> Reply<pb::ApplySetResponse> {
        self.change_set(request.map(What::RemoveSet)).await.map(Response::new)
    }

    async fn change_project(
        &self,
        request: Request<pb::ChangeProjectRequest>,
    ) -> Reply<pb::ApplySetResponse> {
        self.change_set(request.map(What::ChangeProject)).await.map(Response::new)
    }

    async fn remove_set_volumes(
        &self,
        request: Request<pb::RemoveSetVolumesRequest>,
    ) -> Reply<pb::RemoveSetVolumesResponse> {
        self.remove_stack_volumes(request.into_inner()).await.map(Response::new)
    }

    async fn watch_service(
        &self,
        request: Request<pb::WatchServiceRequest>,
    ) -> Reply<Stream<pb::ServiceProgress>> {
        let cluster = self.cluster()?;
        let state = cluster.read_linearizable().await?;
        let request = request.into_inner();
        let service = match find_service(&state, &request.service) {
            Ok(service) => Some(service.id),
            Err(Rejection::NotFound(_)) if request.removal => {
                let id = local_name(&request.service).parse().ok();
                id.filter(|id| self.caller.sees_everything() || state.tasks_of(*id).next().is_some())
            }
            Err(error) => return Err(rejected(error)),
        };
        let (sender, receiver) = mpsc::channel(16);
        match service {
            Some(service) => {
                // Use the unfiltered state, because scheduling depends on all namespaces. The progress reports name
                // only the service's own tasks.
                rswarm_base::background::spawn(watch::stream_progress(
                    cluster.unrestricted(),
                    self.caller.clone(),
                    service,
                    request,
                    sender,
                ));
            }
            None => {
                let state = pb::service_progress::State::Removed.into();
                let _ = sender.send(Ok(pb::ServiceProgress { state, ..Default::default() })).await;
            }
        }
        Ok(Response::new(stream_from_channel(receiver)))
    }

    async fn count_problems(
        &self,
        request: Request<pb::CountProblemsRequest>,
    ) -> Reply<pb::CountProblemsResponse> {
        let view_state = self.read_state(&request).await?;
        let member = self.member()?;
        let manager = self.manager()?;
        let caller = self.caller.clone();
        let state = view_state.state.clone();
        let count = move || super::status::count_problems(&member, &manager, &caller, &state);
        let counts = rswarm_base::background::DIAGNOSTICS.run(count).await;
        view_state.respond(counts.map_err(|error| Status::internal(error.to_string()))?)
    }

    async fn search_logs(&self, request: Request<pb::SearchLogsRequest>) -> Reply<Stream<pb::LogLine>> {
        let state = self.read_linearizable().await?;
        let request = request.into_inner();
        let authorize = |service: &str| self.authorize_object(Action::ReadLogs, service);
        let view = self.cluster()?.unrestricted().view().clone();
        let removed =
            logs::removed::RemovedLogs::find(&view.state(), self.caller(), &request, &self.dialer()?).await;
        let selection = logs::selection::Selection::resolve(&state, &request, removed, authorize)?;
        logs::search::start(view, selection, request, self.dialer()?).await
    }

    async fn logs(&self, request: Request<pb::LogsRequest>) -> Reply<Stream<pb::LogLine>> {
        let state = self.read_linearizable().await?;
        let worker = self.is_called_by_worker().then(|| calling_node(&request)).transpose()?;
        let request = request.into_inner();
        let (target_name, container) = rswarm_control::model::split_container_name(&request.of);
        let target = match find_service(&state, target_name) {
            Ok(service) => {
                self.authorize_object(Action::ReadLogs, &service.spec.name)?;
                if state.tasks_of(service.id).all(|task| task.spec.find_container(container).is_err()) {
                    service.spec.task.find_container(container).map_err(Status::not_found)?;
                }
                LogTarget::Service(service.id)
            }
            Err(Rejection::NotFound(_)) => {
                let task = find_running_task(&state, target_name)
                    .map_err(|_| rejected(no_such_service_or_task(&state, target_name)))?;
                self.authorize_object(Action::ReadLogs, &task.service_name)?;
                logs::check_worker_access(&task, worker)?;
                task.spec.find_container(container).map_err(Status::not_found)?;
                LogTarget::Task(task.id)
            }
            Err(error) => return Err(rejected(error)),
        };
        let dialer = self.dialer()?;
        // The log target is already authorized, so follow the unfiltered state instead of filtering it for the caller
        // on every change.
        let view = self.cluster()?.unrestricted().view().clone();
        let (sender, receiver) = mpsc::channel(256);
        let selection = LogSelection { target, worker };
        rswarm_base::background::spawn(logs::collect(view, selection, request, dialer, sender));
        Ok(Response::new(stream_from_channel(receiver)))
    }

    async fn leave(&self, request: Request<pb::LeaveClusterRequest>) -> Reply<pb::LeaveClusterResponse> {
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

    async fn list_cluster_volumes(
        &self,
        request: Request<pb::ListClusterVolumesRequest>,
    ) -> Reply<pb::ListClusterVolumesResponse> {
        let view_state = self.read_state(&request).await?;
        let response = super::cluster_volumes::list(&view_state.state)?;
        view_state.respond(response)
    }

    async fn measure_volumes(
        &self,
        request: Request<pb::MeasureVolumesRequest>,
    ) -> Reply<pb::MeasureVolumesResponse> {
        self.measure_copies(request.into_inner()).await.map(Response::new)
    }

    async fn change_volume(
        &self,
        request: Request<pb::ChangeVolumeRequest>,
    ) -> Reply<pb::ChangeVolumeResponse> {
        self.handle_change_volume(request).await.map(Response::new)
    }

    async fn export_volume(
        &self,
        request: Request<pb::ExportVolumeRequest>,
    ) -> Reply<Stream<pb::ExportVolumeChunk>> {
        self.export_copy(request.into_inner()).await.map(Response::new)
    }
}
