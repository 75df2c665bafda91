//! Handles requests about the cluster's objects. Runs on the leader, to which other managers forward calls.

mod autoscale;
mod caller;
mod canaries;
mod kubernetes;
mod networks;
mod nodes;
mod per_call;
mod services;
mod settings;
mod streams;

pub(super) use kubernetes::ManifestController;
pub(crate) use kubernetes::NamespaceLocks;
pub(super) use nodes::parse_node_update;

use super::certificates;
use super::file_objects;
use super::local::format_join_tokens;
use super::requests::Committed;
use super::set;
use super::{local_tasks, rotation, routes};
use crate::member::Member;
use rswarm_base::host::HostServices;
use rswarm_base::identity::token;
use rswarm_base::rpc::access::ConfirmedState;
use rswarm_base::rpc::dial::Dialer;
use rswarm_base::rpc::stale::{self, ReadView};
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_control::admission::{Rejection, Request as AdmissionRequest, RequestResult};
use rswarm_control::model::{SecretString, Service, ServiceSpec};
use rswarm_control::reconcile::address_pools;
use rswarm_control::rules::access::{self, Caller, View};
use rswarm_control::state::{ParseRequestIdError, RequestId, State};
use rswarm_manager::Manager;
use rswarm_manager::cluster::{CallerCluster, rejection_status};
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

pub(super) fn with_author(author: String, operation: AdmissionRequest) -> AdmissionRequest {
    AdmissionRequest::By { author, request: Box::new(operation) }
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
        let role = nodes::parse_role(request.into_inner().role())?;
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
        self.handle_list_nodes(request).await
    }

    async fn update_node(&self, request: Request<pb::UpdateNodeRequest>) -> Reply<pb::UpdateNodeResponse> {
        self.handle_update_node(request).await
    }

    async fn remove_node(&self, request: Request<pb::RemoveNodeRequest>) -> Reply<pb::RemoveNodeResponse> {
        self.handle_remove_node(request).await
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
        self.handle_create_network(request).await
    }

    async fn update_network(
        &self,
        request: Request<pb::UpdateNetworkRequest>,
    ) -> Reply<pb::UpdateNetworkResponse> {
        self.handle_update_network(request).await
    }

    async fn remove_network(
        &self,
        request: Request<pb::RemoveNetworkRequest>,
    ) -> Reply<pb::RemoveNetworkResponse> {
        self.handle_remove_network(request).await
    }

    async fn list_networks(
        &self,
        request: Request<pb::ListNetworksRequest>,
    ) -> Reply<pb::ListNetworksResponse> {
        self.handle_list_networks(request).await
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
        self.handle_watch_service(request).await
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
        self.handle_search_logs(request).await
    }

    async fn logs(&self, request: Request<pb::LogsRequest>) -> Reply<Stream<pb::LogLine>> {
        self.handle_logs(request).await
    }

    async fn leave(&self, request: Request<pb::LeaveClusterRequest>) -> Reply<pb::LeaveClusterResponse> {
        self.handle_leave(request).await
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
