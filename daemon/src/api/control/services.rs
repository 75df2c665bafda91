//! Handles requests about services and their tasks.

use super::super::image_digests::ResolvedImages;
use super::super::requests::Committed;
use super::{Control, is_already_applied, rejected, request_id, update_service_response, with_author};
use rswarm_base::background::{INLINE_OBJECTS_MAX, build_list};
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{
    Rejection, Request as AdmissionRequest, RequestResult, TaskSelection, find_service,
    service_rollback_warnings,
};
use rswarm_control::model::{Service, Task};
use rswarm_control::rules::access::View;
use rswarm_control::{NodeId, ServiceId, reconcile::convergence, service_warnings};
use rswarm_proto::convert::{brief_service, brief_tasks};
use rswarm_proto::v1::planned_request::What;
use rswarm_proto::{shared_view, v1 as pb};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

impl Control {
    pub(super) async fn handle_create_service(
        &self,
        request: Request<pb::CreateServiceRequest>,
    ) -> Reply<pb::CreateServiceResponse> {
        // Only a retry needs the latest state, to find its first attempt.
        let view = match request_id(&request)? {
            Some(_) => self.read_linearizable().await?,
            None => self.cluster()?.state(),
        };
        let prepared = self.prepare_call(&view, request.map(What::CreateService)).await?;
        let Committed { result: RequestResult::Service(id), state, entry } = self.commit(&prepared).await?
        else {
            return Err(Status::internal("no service was created"));
        };

        let version = state.service(id).map_or(0, |service| entry.version(service));
        let ResolvedImages { images, mut warnings, .. } = prepared.resolved;
        warnings.extend(self.service_warnings(&state, id)?);
        Ok(Response::new(pb::CreateServiceResponse { id: id.to_string(), warnings, version, images }))
    }

    pub(super) async fn handle_update_service(
        &self,
        request: Request<pb::UpdateServiceRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let view = self.read_linearizable().await?;
        let before = find_service(&view, &request.get_ref().service).map_err(rejected)?;
        let prepared = self.prepare_call(&view, request.map(What::UpdateService)).await?;
        let committed = self.commit(&prepared).await?;

        let ResolvedImages { images, mut warnings, .. } = prepared.resolved;
        warnings.extend(self.service_warnings(&committed.state, before.id)?);
        let updated = update_service_response(&committed, &before, prepared.is_repeated, warnings);
        Ok(Response::new(pb::UpdateServiceResponse { images, ..updated }))
    }

    pub(super) async fn handle_rollback_service(
        &self,
        request: Request<pb::RollbackServiceRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let view = self.read_linearizable().await?;
        let before = find_service(&view, &request.get_ref().service).map_err(rejected)?;
        let to = super::version(request.get_ref().to);
        let prepared = self.prepare_call(&view, request.map(What::RollbackService)).await?;
        let committed = self.commit(&prepared).await?;

        let mut warnings = self.service_warnings(&committed.state, before.id)?;
        if let Some(service) = committed.state.service(before.id) {
            warnings.extend(service_rollback_warnings(&view, service, to));
        }
        Ok(Response::new(update_service_response(&committed, &before, prepared.is_repeated, warnings)))
    }

    pub(super) async fn handle_pause_update(
        &self,
        request: Request<pb::PauseUpdateRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let request_id = request_id(&request)?;
        let pb::PauseUpdateRequest { service, pause } = request.into_inner();
        let state = self.read_linearizable().await?;
        let repeated = is_already_applied(&state, request_id);
        let before = find_service(&state, &service).map_err(rejected)?;
        let operation = AdmissionRequest::PauseUpdate { service: before.id.to_string(), pause };
        let committed = self.submit(request_id, operation).await?;
        Ok(Response::new(update_service_response(&committed, &before, repeated, Vec::new())))
    }

    pub(super) async fn handle_rebalance(
        &self,
        request: Request<pb::RebalanceRequest>,
    ) -> Reply<pb::RebalanceResponse> {
        let request_id = request_id(&request)?;
        let pb::RebalanceRequest { services, author } = request.into_inner();
        let before = self.read_linearizable().await?;
        let selected: Result<Vec<_>, _> = services.iter().map(|name| find_service(&before, name)).collect();
        let selected: Vec<_> = selected.map_err(rejected)?.iter().map(|service| service.id).collect();
        let operation = with_author(author, AdmissionRequest::Rebalance { services });
        let committed = self.submit(request_id, operation).await?;
        let requested = |service: &&Arc<Service>| selected.is_empty() || selected.contains(&service.id);
        let started =
            committed.state.services().filter(requested).filter(|service| service.rebalance.is_some());
        let started = started.map(|service| pb::rebalance_response::Begun {
            name: service.spec.name.clone(),
            service: Some(update_service_response(&committed, service, true, Vec::new())),
        });
        Ok(Response::new(pb::RebalanceResponse { services: started.collect() }))
    }

    pub(super) async fn handle_remove_service(
        &self,
        request: Request<pb::RemoveServiceRequest>,
    ) -> Reply<pb::RemoveServiceResponse> {
        let request_id = request_id(&request)?;
        let pb::RemoveServiceRequest { service, stop_grace_ns } = request.into_inner();
        let state = self.read_linearizable().await?;
        if is_already_applied(&state, request_id) {
            return Ok(Response::new(pb::RemoveServiceResponse {
                id: service.clone(),
                name: service,
                warnings: Vec::new(),
            }));
        }
        let (id, name) = match find_service(&state, &service) {
            Ok(found) => (found.id.to_string(), found.spec.name.clone()),
            // Allow setting a stop grace period for an already removed service, whose tasks may still be stopping.
            Err(Rejection::NotFound(_)) if stop_grace_ns.is_some() => (service.clone(), service),
            Err(error) => return Err(rejected(error)),
        };
        let operation = match stop_grace_ns.map(Duration::from_nanos) {
            None => AdmissionRequest::RemoveService { service: id },
            Some(stop_grace) => AdmissionRequest::RemoveServiceWithin { service: id, stop_grace },
        };
        let (response, _) = self.admit(request_id, operation).await?;
        let id = match response {
            RequestResult::Service(id) => id,
            // A workload is removed in a batch, together with its manifest.
            _ => find_service(&state, &name).map_err(rejected)?.id,
        };
        let declaration = state.service(id).and_then(|it| it.declaration.as_ref());
        let warnings = Vec::from_iter(rswarm_control::leader::sync::drift_warning(
            &*self.unrestricted_state()?,
            declaration,
        ));
        Ok(Response::new(pb::RemoveServiceResponse { id: id.to_string(), name, warnings }))
    }

    pub(super) async fn handle_list_services(
        &self,
        request: Request<pb::ListServicesRequest>,
    ) -> Reply<pb::ListServicesResponse> {
        let view_state = self.read_state(&request).await?;
        let state = &view_state.state;
        if shared_view::share(&request, self.caller(), state) {
            return view_state.respond(pb::ListServicesResponse::default());
        }
        let pb::ListServicesRequest { services: names, previous_max, without_tasks } = request.into_inner();
        let previous_max = previous_max.map_or(usize::MAX, |max| max as usize);
        let services: Vec<Arc<Service>> = if names.is_empty() {
            state.services().cloned().collect()
        } else {
            names.iter().map(|name| find_service(state, name)).collect::<Result<_, _>>().map_err(rejected)?
        };
        let state = state.clone();
        let count = services.len();
        let build = move || pb::ListServicesResponse {
            statuses: services
                .iter()
                .map(|service| convergence::task_counts(&state, service).into())
                .collect(),
            services: services
                .iter()
                .map(|service| brief_service(service, previous_max, without_tasks))
                .collect(),
        };
        view_state.respond(build_list(count, build).await?)
    }

    pub(super) async fn handle_list_tasks(
        &self,
        request: Request<pb::ListTasksRequest>,
    ) -> Reply<pb::ListTasksResponse> {
        let view_state = self.read_state(&request).await?;
        let state = &view_state.state;
        let pb::ListTasksRequest { services, nodes, tasks, brief } = request.get_ref();
        let requested = TaskSelection::find(state, services, nodes, tasks).map_err(rejected)?;
        if shared_view::share(&request, self.caller(), state) {
            return view_state.respond(pb::ListTasksResponse::default());
        }
        let count = requested.select_from(state).take(INLINE_OBJECTS_MAX + 1).count();
        let state = state.clone();
        let brief = *brief;
        view_state.respond(build_list(count, move || list_tasks(&state, &requested, brief)).await?)
    }

    /// The warnings about a service in `view`. They depend on the ports and routes of all namespaces.
    pub(super) fn service_warnings(&self, view: &View, id: ServiceId) -> Result<Vec<String>, Status> {
        let full_state = self.unrestricted_state()?;
        Ok(view.service(id).map(|service| service_warnings(&full_state, service.id)).unwrap_or_default())
    }
}

fn list_tasks(state: &View, requested: &TaskSelection, brief: bool) -> pb::ListTasksResponse {
    let tasks: Vec<&Task> = requested.select_from(state).map(|task| &**task).collect();
    // Build lookup tables once: thousands of tasks share only a few services and nodes.
    let services_of: BTreeMap<ServiceId, &String> =
        tasks.iter().map(|task| (task.service, &task.service_name)).collect();
    let nodes_of: BTreeSet<NodeId> = tasks.iter().filter_map(|task| task.node).collect();
    let blocked = requested.services.iter().filter_map(|id| {
        let service = state.service(*id)?;
        Some(format!("{} {}", service.spec.name, convergence::blocked_reason(state, service)?))
    });
    pb::ListTasksResponse {
        held: blocked.collect(),
        service_names: services_of.iter().map(|(id, name)| (id.to_string(), (*name).clone())).collect(),
        node_names: nodes_of
            .iter()
            .filter_map(|id| state.node(*id))
            .map(|node| (node.id.to_string(), node.hostname.clone()))
            .collect(),
        lost_nodes: state.nodes().filter(|n| n.status.is_lost()).map(|n| n.id.to_string()).collect(),
        tasks: if brief { brief_tasks(tasks) } else { tasks.into_iter().map(Into::into).collect() },
    }
}
