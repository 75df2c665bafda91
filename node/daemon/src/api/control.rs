//! Handles requests about the cluster's objects. Runs on the leader, to which other managers forward calls.

use super::certificates;
use super::contents;
use super::hidden;
use super::image_digests::Meaning;
use super::local::root_tokens;
use super::logs::{self, Wanted, Whose};
use super::set;
use super::watch;
use super::{local_tasks, pools, rotation, routes};
use crate::clock;
use crate::host::HostServices;
use crate::identity::token;
use crate::manager::Manager;
use crate::manager::cluster::{Cluster, refused_status};
use crate::member::Member;
use crate::rpc::container_access::{is_viewer, is_worker, worker};
use crate::rpc::dial::Dialer;
use crate::rpc::stale::{self, Seen};
use crate::rpc::{Reply, Stream, streamed};
use rswarm_control::admission::{
    Answer, AskedTasks, DataPolicy, NetworkSpec, NodeUpdate, Refused, Request as Ask, find_network,
    find_node, find_running_task, find_service,
};
use rswarm_control::model::{Availability, Filling, NodeStatus, Role, Secret, Service, ServiceSpec, Task};
use rswarm_control::rollout::Commit;
use rswarm_control::state::{NotARequestId, RequestId, State};
use rswarm_control::{NodeId, ServiceId, address_pools, convergence, drain, service_warnings, volumes};
use rswarm_proto::Problem;
use rswarm_proto::convert::{brief_service, brief_tasks};
use rswarm_proto::headers::{REQUEST_ID, STALE};
use rswarm_proto::secret::random;
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

/// The gRPC services `Control` and `Tasks`.
#[derive(Clone)]
pub struct Control {
    member: Arc<dyn Fn() -> Option<Arc<Member>> + Send + Sync>,
    manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>,
    dialer: Arc<dyn Fn() -> Option<Arc<Dialer>> + Send + Sync>,
    pub(super) me: Arc<dyn Fn() -> String + Send + Sync>,
    pub(super) host_services: Arc<dyn Fn() -> Option<HostServices> + Send + Sync>,
    /// Whether a manager keeps up with the log, as far as the leader has said.
    follows: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

/// How long a change of a node's role waits for the change in the Raft group.
const COUNTED: Duration = Duration::from_secs(5);

impl Control {
    /// Serves the control port of this member.
    pub fn of(member: &Arc<Member>) -> Self {
        let member = member.clone();
        Self::new(Arc::new(move || Some(member.clone())))
    }

    /// Serves whatever member this machine is at each call, if any.
    pub fn new(member: Arc<dyn Fn() -> Option<Arc<Member>> + Send + Sync>) -> Self {
        let (of_manager, of_dialer, of_ground) = (member.clone(), member.clone(), member.clone());
        let of_agent = member.clone();
        Self {
            member: member.clone(),
            manager: Arc::new(move || of_manager()?.manager()),
            dialer: Arc::new(move || Some(of_dialer()?.dialer().clone())),
            host_services: Arc::new(move || Some(of_ground()?.host_services().clone())),
            follows: Arc::new(move |node| {
                of_agent().is_none_or(|member| member.agent().behind_since(node).is_none())
            }),
            me: Arc::new(move || member().map(|member| member.node.to_string()).unwrap_or_default()),
        }
    }

    pub(super) fn manager(&self) -> Result<Arc<Manager>, Status> {
        (self.manager)().ok_or_else(|| Status::unavailable("this node is not a manager"))
    }

    pub(super) fn cluster(&self) -> Result<Cluster, Status> {
        Ok(self.manager()?.cluster().clone())
    }

    /// Waits until the Raft group has given a node its vote, or has taken it away, as its new role demands.
    /// Returns false if that takes too long. A user who stops another manager right afterwards relies on it.
    async fn counted(&self, node: &str, role: Role) -> Result<bool, Status> {
        let mut status = self.cluster()?.log().watch();
        let votes = status.wait_for(|status| {
            let votes = status.voters.iter().any(|voter| voter.node == node);
            votes == (role == Role::Manager) && !status.joint
        });
        // A node that is no longer a manager has no status to watch.
        Ok(tokio::time::timeout(COUNTED, votes).await.is_ok())
    }

    pub(super) async fn fresh(&self) -> Result<Arc<State>, Status> {
        self.cluster()?.fresh().await
    }

    /// The state for answering a read. It includes everything acknowledged before, unless the client accepts
    /// an older one.
    async fn look<T>(&self, request: &Request<T>) -> Result<Seen, Status> {
        let cluster = self.cluster()?;
        if request.metadata().get(STALE).is_none() {
            return Ok(Seen { state: cluster.fresh().await?, age: None });
        }
        let state = match (self.member)() {
            Some(member) => local_tasks::with_local_reports(cluster.state(), &member),
            None => cluster.state(),
        };
        let age = Some(stale::age(&state, &cluster.log().status()));
        Ok(Seen { state, age })
    }

    pub(super) fn dialer(&self) -> Result<Arc<Dialer>, Status> {
        (self.dialer)().ok_or_else(|| Status::unavailable("this node is leaving the cluster"))
    }

    pub(super) async fn admit(
        &self,
        once: Option<RequestId>,
        ask: Ask,
    ) -> Result<(Answer, Arc<State>), Status> {
        self.commit(once, ask).await.map(|(answer, state, _)| (answer, state))
    }

    /// As [`admit`](Self::admit), with the request's log entry. The state may be later than that.
    pub(super) async fn commit(
        &self,
        once: Option<RequestId>,
        ask: Ask,
    ) -> Result<(Answer, Arc<State>, Commit), Status> {
        let cluster = self.cluster()?;
        let earlier = once
            .filter(|_| is_repeated(&cluster.state(), once))
            .and_then(|id| cluster.state().answered_at(id));
        if earlier.is_none() {
            self.check_uploads(&cluster.state(), &ask).await?;
        }
        let (answer, index) = cluster.admit_once(once, &ask).await?;
        Ok((answer, cluster.state(), earlier.map_or(Commit::Index(index), Commit::At)))
    }

    pub(super) async fn check_uploads(&self, state: &State, ask: &Ask) -> Result<(), Status> {
        let member =
            (self.member)().ok_or_else(|| Status::unavailable("this node is leaving the cluster"))?;
        super::upload_checks::check(&member, state, ask).await
    }
}

/// The request id that the client has chosen, by which repetitions are recognised.
pub(super) fn once<T>(request: &Request<T>) -> Result<Option<RequestId>, Status> {
    let Some(said) = request.metadata().get(REQUEST_ID) else { return Ok(None) };
    let id = said.to_str().ok().and_then(|text| text.parse().ok());
    let wrong = || Status::invalid_argument(format!("{REQUEST_ID}: {NotARequestId}"));
    id.map(Some).ok_or_else(wrong)
}

/// Whether the request was carried out before. The objects that it names may have changed or been removed
/// since.
pub(super) fn is_repeated(state: &State, once: Option<RequestId>) -> bool {
    once.is_some_and(|id| state.answered(id).is_some())
}

pub(super) fn refused(error: Refused) -> Status {
    refused_status(&error)
}

fn version(said: u64) -> Option<u64> {
    Some(said).filter(|version| *version != 0)
}

pub(super) fn spec(said: Option<pb::ServiceSpec>) -> Result<ServiceSpec, Status> {
    let said = said.ok_or_else(|| Status::invalid_argument("spec: is missing"))?;
    ServiceSpec::try_from(said).map_err(|error| Status::invalid_argument(format!("spec.{error}")))
}

/// Parses the texts of a field.
fn rules<T: std::str::FromStr<Err: std::fmt::Display>>(
    field: &str,
    texts: &[String],
) -> Result<Vec<T>, Status> {
    let read = |text: &String| text.parse().map_err(|error| format!("{field}: {error}"));
    texts.iter().map(read).collect::<Result<_, _>>().map_err(Status::invalid_argument)
}

/// The tasks that are still on drained nodes, with the reason.
fn remaining(state: &State) -> Vec<pb::Remaining> {
    let drained = state.nodes().filter(|node| node.availability == Availability::Drain);
    let left = drained.flat_map(|node| {
        let left = drain::remaining(state, node.id).into_iter();
        left.map(|left| pb::Remaining {
            node_id: node.id.to_string(),
            task_id: left.task.to_string(),
            name: left.name,
            why: left.words,
        })
    });
    left.collect()
}

pub(super) fn node_update(request: pb::UpdateNodeRequest) -> Result<NodeUpdate, Status> {
    let availability = request.availability.map(|_| Availability::try_from(request.availability()));
    let availability = availability
        .transpose()
        .map_err(|problem: Problem| Status::invalid_argument(format!("availability: {problem}")))?;
    Ok(NodeUpdate {
        role: request.role.map(|_| role(request.role())).transpose()?,
        node: request.node,
        version: version(request.version),
        availability,
        labels_add: request.labels_add.into_iter().collect(),
        labels_rm: request.labels_rm,
        taints_add: rules("taints_add", &request.taints_add)?,
        taints_rm: rules("taints_rm", &request.taints_rm)?,
    })
}

fn by(author: String, ask: Ask) -> Ask {
    Ask::By { author, request: Box::new(ask) }
}

fn keeping_volumes(keeps: bool, ask: Ask) -> Ask {
    if keeps { Ask::WithData { policy: DataPolicy::Keep, request: Box::new(ask) } } else { ask }
}

fn updated(
    (state, commit): (&State, Commit),
    before: &Service,
    repeated: bool,
    warnings: Vec<String>,
) -> pb::UpdateServiceResponse {
    let (version, revision) =
        state.service(before.id).map_or((0, 0), |service| (commit.version(service), service.revision));
    let changed = repeated
        || state.service(before.id).is_none_or(|service| service.meta.version != before.meta.version);
    let (id, images) = (before.id.to_string(), Vec::new());
    pb::UpdateServiceResponse { id, changed, warnings, version, revision, images }
}

fn role(said: pb::Role) -> Result<Role, Status> {
    Role::try_from(said).map_err(|problem: Problem| Status::invalid_argument(format!("role: {problem}")))
}

fn tokens(state: &State) -> Result<pb::GetJoinTokensResponse, Status> {
    let cluster = state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialised"))?;
    let tokens = root_tokens(&cluster.ca_cert_pem, &cluster.tokens);
    let (worker, manager) = tokens.map_err(|error| Status::internal(format!("{error:#}")))?;
    Ok(pb::GetJoinTokensResponse { worker, manager })
}

#[tonic::async_trait]
impl pb::control_server::Control for Control {
    async fn get_cluster(&self, request: Request<pb::GetClusterRequest>) -> Reply<pb::GetClusterResponse> {
        let seen = self.look(&request).await?;
        let cluster =
            seen.state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialised"))?;
        seen.answer(pb::GetClusterResponse {
            cluster_id: cluster.id.to_string(),
            name: cluster.name.clone(),
            created_at_ms: cluster.meta.created_at.0,
            ca_cert_pem: cluster.ca_cert_pem.clone(),
            ca_digest: rotation::digest(cluster)?,
            rotation: rotation::progress(&seen.state),
            version: cluster.meta.version,
            updated_at_ms: cluster.meta.updated_at.0,
            task_history_limit: cluster.settings.task_history_limit,
            cert_expiry_ns: cluster.settings.cert_expiry.as_nanos() as u64,
            address_pools: cluster.settings.address_pools.iter().map(ToString::to_string).collect(),
            address_pool_prefix: cluster.settings.address_pool_prefix.into(),
            http_labels: cluster.settings.http_labels,
            acme: cluster.settings.acme.as_ref().map(Into::into),
            certificates: certificates::ordered(&seen.state),
            gateways: Some((&cluster.settings.gateways).into()),
            http: rswarm_control::supports_http_options(&seen.state)
                .ok()
                .map(|()| (&cluster.settings.http).into()),
        })
    }

    async fn list_routes(&self, request: Request<pb::ListRoutesRequest>) -> Reply<pb::ListRoutesResponse> {
        let seen = self.look(&request).await?;
        let listed = routes::list(&seen.state, request.get_ref())?;
        seen.answer(listed)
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
        let once = once(&request)?;
        let next = rotation::next(&*self.fresh().await?)?;
        let (_, state) = self.admit(once, Ask::RotateRoot(next)).await?;
        let digest = rotation::now(&state)?.digest;
        Ok(Response::new(pb::RotateRootResponse { digest }))
    }

    async fn end_rotation(&self, request: Request<pb::EndRotationRequest>) -> Reply<pb::EndRotationResponse> {
        self.admit(once(&request)?, Ask::EndRotation).await?;
        Ok(Response::new(pb::EndRotationResponse {}))
    }

    type WatchRotationStream = Stream<pb::RotationProgress>;

    async fn watch_rotation(&self, _: Request<pb::WatchRotationRequest>) -> Reply<Self::WatchRotationStream> {
        let cluster = self.cluster()?;
        cluster.fresh().await?;
        let (sender, receiver) = mpsc::channel(16);
        crate::background::spawn(rotation::report(cluster, sender));
        Ok(Response::new(streamed(receiver)))
    }

    async fn update_cluster(
        &self,
        request: Request<pb::UpdateClusterRequest>,
    ) -> Reply<pb::UpdateClusterResponse> {
        let once = once(&request)?;
        let request = request.into_inner();
        let state = self.fresh().await?;
        let cluster = state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialised"))?;
        let mut settings = cluster.settings.clone();
        if request.placement.is_some() {
            settings.placement = Filling::try_from(request.placement())
                .map_err(|problem: Problem| Status::invalid_argument(format!("placement: {problem}")))?;
        }
        settings.task_history_limit = request.task_history_limit.unwrap_or(settings.task_history_limit);
        if let Some(on) = request.rebalance_on_return {
            let now = settings.rebalance_since.unwrap_or(clock::after(state.clock()));
            settings.rebalance_since = on.then_some(now);
        }
        routes::apply(&mut settings, &request)?;
        let settings = pools::apply(settings, request.address_pools.as_ref())?;
        let (_, state) =
            self.admit(once, Ask::UpdateSettings { version: Some(cluster.meta.version), settings }).await?;
        let warning = request.address_pools.and_then(|_| address_pools::default_network_warning(&state));
        Ok(Response::new(pb::UpdateClusterResponse { warnings: warning.into_iter().collect() }))
    }

    async fn get_join_tokens(
        &self,
        _: Request<pb::GetJoinTokensRequest>,
    ) -> Reply<pb::GetJoinTokensResponse> {
        tokens(&*self.fresh().await?).map(Response::new)
    }

    async fn rotate_join_token(
        &self,
        request: Request<pb::RotateJoinTokenRequest>,
    ) -> Reply<pb::GetJoinTokensResponse> {
        let once = once(&request)?;
        let role = role(request.into_inner().role())?;
        let (_, state) =
            self.admit(once, Ask::RotateToken { role, secret: Secret(token::secret(random())) }).await?;
        tokens(&state).map(Response::new)
    }

    async fn list_nodes(&self, request: Request<pb::ListNodesRequest>) -> Reply<pb::ListNodesResponse> {
        let seen = self.look(&request).await?;
        let state = &seen.state;
        let leader = crate::manager::believed(&self.cluster()?.log().status());
        let managers = state.nodes().filter(|node| node.role == Role::Manager);
        seen.answer(pb::ListNodesResponse {
            nodes: state.nodes().map(|node| (&**node).into()).collect(),
            self_id: (self.me)(),
            leader_id: leader.map(|leader| leader.node).unwrap_or_default(),
            reachable_managers: managers
                .filter(|node| matches!(node.status, NodeStatus::Ready | NodeStatus::Unknown))
                .map(|node| node.id.to_string())
                .filter(|node| (self.follows)(node))
                .collect(),
            remaining: remaining(state),
        })
    }

    async fn update_node(&self, request: Request<pb::UpdateNodeRequest>) -> Reply<pb::UpdateNodeResponse> {
        let once = once(&request)?;
        let update = node_update(request.into_inner())?;
        let state = self.fresh().await?;
        let repeated = is_repeated(&state, once);
        let before = find_node(&state, &update.node).map_err(refused)?;
        let update = NodeUpdate { node: before.id.to_string(), ..update };
        let role = update.role;
        let (_, state) = self.admit(once, Ask::UpdateNode(update)).await?;
        let node =
            state.node(before.id).ok_or_else(|| Status::not_found("the node has just been removed"))?;
        let changed = repeated || node.meta.version != before.meta.version;
        let vote_pending = match role {
            Some(role) => !self.counted(&node.id.to_string(), role).await?,
            None => false,
        };
        Ok(Response::new(pb::UpdateNodeResponse { node: Some((&**node).into()), changed, vote_pending }))
    }

    async fn remove_node(&self, request: Request<pb::RemoveNodeRequest>) -> Reply<pb::RemoveNodeResponse> {
        let once = once(&request)?;
        let pb::RemoveNodeRequest { node, force, keep_volumes } = request.into_inner();
        let state = self.fresh().await?;
        if is_repeated(&state, once) {
            return Ok(Response::new(pb::RemoveNodeResponse { id: node, warnings: Vec::new() }));
        }
        let id = find_node(&state, &node).map_err(refused)?.id;
        let ask = keeping_volumes(keep_volumes, Ask::RemoveNode { node: id.to_string(), force });
        let (_, after) = self.admit(once, ask).await?;
        Ok(Response::new(pb::RemoveNodeResponse {
            id: id.to_string(),
            warnings: volumes::left_behind(&state, &after, id),
        }))
    }

    async fn create_service(
        &self,
        request: Request<pb::CreateServiceRequest>,
    ) -> Reply<pb::CreateServiceResponse> {
        let (once, typed_on) = (once(&request)?, self.typed_on(&request));
        let request = request.into_inner();
        let mut spec = spec(request.spec)?;
        let repeated = once.is_some() && is_repeated(&*self.fresh().await?, once);
        let Meaning { images, mut warnings } = match repeated {
            true => Meaning::default(),
            false => self.pin(&typed_on, &mut spec, None).await?,
        };
        if !repeated {
            warnings.extend(volumes::missed(&self.cluster()?.state(), &spec, None));
        }
        let ask = Ask::CreateService { spec, networks: request.networks };
        let (answer, state, commit) = self.commit(once, by(request.author, ask)).await?;
        let Answer::Service(id) = answer else { return Err(Status::internal("no service was made")) };
        let version = state.service(id).map_or(0, |service| commit.version(service));
        let warnings = [warnings, service_warnings(&state, id)].concat();
        Ok(Response::new(pb::CreateServiceResponse { id: id.to_string(), warnings, version, images }))
    }

    async fn update_service(
        &self,
        request: Request<pb::UpdateServiceRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let (once, typed_on) = (once(&request)?, self.typed_on(&request));
        let request = request.into_inner();
        let state = self.fresh().await?;
        let repeated = is_repeated(&state, once);
        let before = find_service(&state, &request.service).map_err(refused)?;
        let mut spec = spec(request.spec)?;
        let Meaning { images, mut warnings } = match repeated {
            true => Meaning::default(),
            false => self.pin(&typed_on, &mut spec, Some(&before.spec)).await?,
        };
        warnings.extend(volumes::missed(&state, &spec, Some(&before.spec)));
        let ask = Ask::UpdateService {
            service: before.id.to_string(),
            version: version(request.version),
            spec,
            networks: request.networks,
        };
        let (_, state, commit) =
            self.commit(once, by(request.author, ask.abandoning_data(request.abandon_data))).await?;
        let warnings = [warnings, service_warnings(&state, before.id)].concat();
        let updated = updated((&state, commit), &before, repeated, warnings);
        Ok(Response::new(pb::UpdateServiceResponse { images, ..updated }))
    }

    async fn rollback_service(
        &self,
        request: Request<pb::RollbackServiceRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let once = once(&request)?;
        let pb::RollbackServiceRequest { service, to, author, abandon_data } = request.into_inner();
        let state = self.fresh().await?;
        let repeated = is_repeated(&state, once);
        let before = find_service(&state, &service).map_err(refused)?;
        let ask = Ask::RollbackService { service: before.id.to_string(), to: version(to) };
        let (_, state, commit) = self.commit(once, by(author, ask.abandoning_data(abandon_data))).await?;
        Ok(Response::new(updated((&state, commit), &before, repeated, service_warnings(&state, before.id))))
    }

    async fn pause_update(
        &self,
        request: Request<pb::PauseUpdateRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let once = once(&request)?;
        let pb::PauseUpdateRequest { service, pause } = request.into_inner();
        let state = self.fresh().await?;
        let repeated = is_repeated(&state, once);
        let before = find_service(&state, &service).map_err(refused)?;
        let ask = Ask::PauseUpdate { service: before.id.to_string(), pause };
        let (_, state, commit) = self.commit(once, ask).await?;
        Ok(Response::new(updated((&state, commit), &before, repeated, Vec::new())))
    }

    async fn rebalance(&self, request: Request<pb::RebalanceRequest>) -> Reply<pb::RebalanceResponse> {
        let once = once(&request)?;
        let pb::RebalanceRequest { services, author } = request.into_inner();
        let before = self.fresh().await?;
        let named: Result<Vec<_>, _> = services.iter().map(|name| find_service(&before, name)).collect();
        let named: Vec<_> = named.map_err(refused)?.iter().map(|service| service.id).collect();
        let ask = by(author, Ask::Rebalance { services });
        let (_, state, commit) = self.commit(once, ask).await?;
        let asked = |service: &&Arc<Service>| named.is_empty() || named.contains(&service.id);
        let begun = state.services().filter(asked).filter(|service| service.rebalance.is_some());
        let begun = begun.map(|service| pb::rebalance_response::Begun {
            name: service.spec.name.clone(),
            service: Some(updated((&state, commit), service, true, Vec::new())),
        });
        Ok(Response::new(pb::RebalanceResponse { services: begun.collect() }))
    }

    async fn remove_service(
        &self,
        request: Request<pb::RemoveServiceRequest>,
    ) -> Reply<pb::RemoveServiceResponse> {
        let once = once(&request)?;
        let pb::RemoveServiceRequest { service, stop_grace_ns } = request.into_inner();
        let state = self.fresh().await?;
        if is_repeated(&state, once) {
            return Ok(Response::new(pb::RemoveServiceResponse { id: service.clone(), name: service }));
        }
        let (id, name) = match find_service(&state, &service) {
            Ok(found) => (found.id.to_string(), found.spec.name.clone()),
            // Tasks may be left of a service that was removed before.
            Err(Refused::NotFound(_)) if stop_grace_ns.is_some() => (service.clone(), service),
            Err(error) => return Err(refused(error)),
        };
        let ask = match stop_grace_ns.map(Duration::from_nanos) {
            None => Ask::RemoveService { service: id },
            Some(stop_grace) => Ask::RemoveServiceWithin { service: id, stop_grace },
        };
        let (answer, _) = self.admit(once, ask).await?;
        let Answer::Service(id) = answer else { return Err(Status::internal("no service was removed")) };
        Ok(Response::new(pb::RemoveServiceResponse { id: id.to_string(), name }))
    }

    async fn list_services(
        &self,
        request: Request<pb::ListServicesRequest>,
    ) -> Reply<pb::ListServicesResponse> {
        let (seen, is_viewer) = (self.look(&request).await?, is_viewer(&request));
        let state = &seen.state;
        let pb::ListServicesRequest { services: named, previous_max, without_tasks } = request.into_inner();
        let previous_max = previous_max.map_or(usize::MAX, |most| most as usize);
        let services: Vec<Arc<Service>> = if named.is_empty() {
            state.services().cloned().collect()
        } else {
            named.iter().map(|name| find_service(state, name)).collect::<Result<_, _>>().map_err(refused)?
        };
        let mut answer = pb::ListServicesResponse {
            statuses: services
                .iter()
                .map(|service| convergence::task_counts(state, service).into())
                .collect(),
            services: services
                .iter()
                .map(|service| brief_service(service, previous_max, without_tasks))
                .collect(),
        };
        if is_viewer {
            hidden::services(&mut answer.services);
        }
        seen.answer(answer)
    }

    async fn list_tasks(&self, request: Request<pb::ListTasksRequest>) -> Reply<pb::ListTasksResponse> {
        let (seen, is_viewer) = (self.look(&request).await?, is_viewer(&request));
        let state = &seen.state;
        let pb::ListTasksRequest { services, nodes, tasks, brief } = request.into_inner();
        let asked = AskedTasks::find(state, &services, &nodes, &tasks).map_err(refused)?;
        let tasks: Vec<&Task> = asked.of(state).map(|task| &**task).collect();
        // Thousands of tasks have few services and nodes.
        let services_of: BTreeMap<ServiceId, &String> =
            tasks.iter().map(|task| (task.service, &task.service_name)).collect();
        let nodes_of: BTreeSet<NodeId> = tasks.iter().filter_map(|task| task.node).collect();
        let held = asked.services.iter().filter_map(|id| {
            let service = state.service(*id)?;
            Some(format!("{} {}", service.spec.name, convergence::held(state, service)?))
        });
        let mut answer = pb::ListTasksResponse {
            held: held.collect(),
            service_names: services_of.iter().map(|(id, name)| (id.to_string(), (*name).clone())).collect(),
            node_names: nodes_of
                .iter()
                .filter_map(|id| state.node(*id))
                .map(|node| (node.id.to_string(), node.hostname.clone()))
                .collect(),
            lost_nodes: state.nodes().filter(|n| n.status.is_lost()).map(|n| n.id.to_string()).collect(),
            tasks: match brief {
                true => brief_tasks(tasks),
                false => tasks.into_iter().map(Into::into).collect(),
            },
        };
        if is_viewer {
            hidden::tasks(&mut answer.tasks);
        }
        seen.answer(answer)
    }

    async fn create_network(
        &self,
        request: Request<pb::CreateNetworkRequest>,
    ) -> Reply<pb::CreateNetworkResponse> {
        let once = once(&request)?;
        let request = request.into_inner();
        let asked =
            NetworkSpec::try_from(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (answer, _) = self.admit(once, Ask::CreateNetwork(asked)).await?;
        let Answer::Network(id) = answer else { return Err(Status::internal("no network was made")) };
        Ok(Response::new(pb::CreateNetworkResponse { id: id.to_string() }))
    }

    async fn update_network(
        &self,
        request: Request<pb::UpdateNetworkRequest>,
    ) -> Reply<pb::UpdateNetworkResponse> {
        let once = once(&request)?;
        let pb::UpdateNetworkRequest { network, isolated, subnet } = request.into_inner();
        if !subnet.is_empty() {
            if isolated.is_some() {
                return Err(Status::invalid_argument(
                    "change the subnet and the isolation in separate requests",
                ));
            }
            let subnet = (subnet != "auto").then(|| pools::subnet("subnet", &subnet)).transpose()?;
            let (answer, state) = self.admit(once, Ask::ReplaceDefaultNetwork { network, subnet }).await?;
            let Answer::Network(id) = answer else { return Err(Status::internal("no network was replaced")) };
            let name = state.network(id).map(|network| network.name.clone()).unwrap_or_default();
            return Ok(Response::new(pb::UpdateNetworkResponse { id: id.to_string(), name }));
        }
        let network = find_network(&*self.fresh().await?, &network).map_err(refused)?;
        let (id, name) = (network.id.to_string(), network.name.clone());
        let isolated = isolated.unwrap_or(network.isolated);
        self.admit(once, Ask::UpdateNetwork { network: id.clone(), isolated }).await?;
        Ok(Response::new(pb::UpdateNetworkResponse { id, name }))
    }

    async fn remove_network(
        &self,
        request: Request<pb::RemoveNetworkRequest>,
    ) -> Reply<pb::RemoveNetworkResponse> {
        let once = once(&request)?;
        let (network, state) = (request.into_inner().network, self.fresh().await?);
        if is_repeated(&state, once) {
            return Ok(Response::new(pb::RemoveNetworkResponse { id: network.clone(), name: network }));
        }
        let network = find_network(&state, &network).map_err(refused)?;
        let (id, name) = (network.id.to_string(), network.name.clone());
        self.admit(once, Ask::RemoveNetwork { network: id.clone() }).await?;
        Ok(Response::new(pb::RemoveNetworkResponse { id, name }))
    }

    async fn list_networks(
        &self,
        request: Request<pb::ListNetworksRequest>,
    ) -> Reply<pb::ListNetworksResponse> {
        let seen = self.look(&request).await?;
        let state = &seen.state;
        let named = request.into_inner().networks;
        let networks = if named.is_empty() {
            state.networks().cloned().collect()
        } else {
            let found = named.iter().map(|name| find_network(state, name));
            found.collect::<Result<Vec<_>, _>>().map_err(refused)?
        };
        let networks = networks.iter().map(|network| (&**network).into()).collect();
        seen.answer(pb::ListNetworksResponse { networks })
    }

    async fn add_payload(&self, request: Request<pb::AddPayloadRequest>) -> Reply<pb::AddPayloadResponse> {
        self.add_bytes(request).await.map(Response::new)
    }

    async fn create_content(
        &self,
        request: Request<pb::CreateContentRequest>,
    ) -> Reply<pb::CreateContentResponse> {
        self.new_content(request).await.map(Response::new)
    }

    async fn update_content(
        &self,
        request: Request<pb::UpdateContentRequest>,
    ) -> Reply<pb::UpdateContentResponse> {
        self.change_content(request).await.map(Response::new)
    }

    async fn remove_content(
        &self,
        request: Request<pb::RemoveContentRequest>,
    ) -> Reply<pb::RemoveContentResponse> {
        self.drop_content(request).await.map(Response::new)
    }

    async fn list_contents(
        &self,
        request: Request<pb::ListContentsRequest>,
    ) -> Reply<pb::ListContentsResponse> {
        let (seen, is_worker) = (self.look(&request).await?, is_worker(&request));
        let mut request = request.into_inner();
        request.with_bytes &= !is_worker;
        seen.answer(contents::list(&seen.state, &request)?)
    }

    async fn apply_set(&self, request: Request<pb::DeclaredSet>) -> Reply<pb::ApplySetResponse> {
        self.apply_declared(request).await.map(Response::new)
    }

    async fn list_sets(&self, request: Request<pb::ListSetsRequest>) -> Reply<pb::ListSetsResponse> {
        let seen = self.look(&request).await?;
        seen.answer(set::list(&seen.state, &request.get_ref().owners)?)
    }

    async fn rollback_set(&self, request: Request<pb::RollbackSetRequest>) -> Reply<pb::ApplySetResponse> {
        self.return_to_release(request).await.map(Response::new)
    }

    async fn remove_set(&self, request: Request<pb::RemoveSetRequest>) -> Reply<pb::ApplySetResponse> {
        self.remove_declared(request).await.map(Response::new)
    }

    async fn remove_set_volumes(
        &self,
        request: Request<pb::RemoveSetVolumesRequest>,
    ) -> Reply<pb::RemoveSetVolumesResponse> {
        self.drop_volumes(request.into_inner()).await.map(Response::new)
    }

    type WatchServiceStream = Stream<pb::ServiceProgress>;

    async fn watch_service(
        &self,
        request: Request<pb::WatchServiceRequest>,
    ) -> Reply<Self::WatchServiceStream> {
        let cluster = self.cluster()?;
        let state = cluster.fresh().await?;
        let request = request.into_inner();
        let service = match find_service(&state, &request.service) {
            Ok(service) => Some(service.id),
            Err(Refused::NotFound(_)) if request.removal => request.service.parse().ok(),
            Err(error) => return Err(refused(error)),
        };
        let (sender, receiver) = mpsc::channel(16);
        match service {
            Some(service) => {
                crate::background::spawn(watch::report(cluster, service, request, sender));
            }
            None => {
                let state = pb::service_progress::State::Removed.into();
                let _ = sender.send(Ok(pb::ServiceProgress { state, ..Default::default() })).await;
            }
        }
        Ok(Response::new(streamed(receiver)))
    }

    type LogsStream = Stream<pb::LogLine>;

    async fn logs(&self, request: Request<pb::LogsRequest>) -> Reply<Self::LogsStream> {
        let (state, worker) = (self.fresh().await?, worker(&request)?);
        let request = request.into_inner();
        let whose = match find_service(&state, &request.of) {
            Ok(service) => Whose::Service(service.id),
            Err(Refused::NotFound(nothing)) => {
                let task = find_running_task(&state, &request.of);
                // The error about services may suggest a similar name.
                let nothing = nothing.replacen("no such service", "no such service or task", 1);
                let task = task.map_err(|_| Status::not_found(nothing))?;
                logs::check(&task, worker)?;
                Whose::Task(task.id)
            }
            Err(error) => return Err(refused(error)),
        };
        let dialer = self.dialer()?;
        let view = self.cluster()?.view().clone();
        let (sender, receiver) = mpsc::channel(256);
        let wanted = Wanted { whose, worker };
        crate::background::spawn(logs::collect(view, wanted, request, dialer, sender));
        Ok(Response::new(streamed(receiver)))
    }

    async fn leave(&self, request: Request<pb::LeaveClusterRequest>) -> Reply<pb::LeaveClusterResponse> {
        let once = once(&request)?;
        let pb::LeaveClusterRequest { node, force, keep_volumes } = request.into_inner();
        let node =
            node.parse().map_err(|error| Status::invalid_argument(format!("node `{node}`: {error}")))?;
        let before = self.cluster()?.state();
        let (_, after) = self.admit(once, keeping_volumes(keep_volumes, Ask::Leave { node, force })).await?;
        Ok(Response::new(pb::LeaveClusterResponse { warnings: volumes::left_behind(&before, &after, node) }))
    }

    async fn list_cluster_volumes(
        &self,
        request: Request<pb::ListClusterVolumesRequest>,
    ) -> Reply<pb::ListClusterVolumesResponse> {
        let seen = self.look(&request).await?;
        let listed = super::cluster_volumes::list(&seen.state)?;
        seen.answer(listed)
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
        self.act_on_volume(request).await.map(Response::new)
    }

    type ExportVolumeStream = Stream<pb::ExportVolumeChunk>;

    async fn export_volume(
        &self,
        request: Request<pb::ExportVolumeRequest>,
    ) -> Reply<Self::ExportVolumeStream> {
        self.export_copy(request.into_inner()).await.map(Response::new)
    }
}
