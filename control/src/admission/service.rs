//! Requests about services.

use super::{
    AdmissionResult, Rejection, RequestResult, api_socket, dependencies, file_object, find_service, http,
    names, no_cluster_error, out_of_sequence,
};
use super::{addresses, attachment, cron, references, stop, validate};
use crate::ids::ServiceId;
use crate::model::{
    Endpoint, Meta, QualifiedName, Rollout, Service, ServiceSpec, Spelling, TaskSpec, UpdateState,
    UpdateStatus, sibling,
};
use crate::reconcile::allocator;
use crate::rules::hidden;
use crate::rules::support;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::sync::Arc;

pub(super) fn create(
    state: &State,
    spec: &ServiceSpec,
    networks: &[String],
    now: Timestamp,
) -> AdmissionResult {
    let spec = complete_spec(state, spec, networks, None)?;
    if let Some(other) = state.service_by_name(&spec.name) {
        let name = &spec.name;
        let id = other.id;
        return Err(Rejection::AlreadyExists(format!("a service named {name} already exists ({id})")));
    }
    if state.cron_job(&spec.name).is_some() {
        return Err(cron::name_taken(&spec.name));
    }
    names::check_dns_names(state, &spec, None)?;
    http::check_service_routes(state, &spec, None)?;
    dependencies::check_added(state, &spec, None)?;
    let number = state.next_number();
    let id = ServiceId::mint(state.id_seed(), number);
    let endpoint = allocate_endpoint(state, id, number, &spec, &Endpoint::default())?;
    let meta = Meta { number, version: 0, created_at: now, updated_at: now };
    let held = !spec.depends_on.is_empty();
    let service = Service {
        id,
        meta,
        spec,
        author: String::new(),
        spec_since: now,
        revision: 1,
        previous: Vec::new(),
        spec_version: 1,
        version_since: now,
        expired_at: None,
        endpoint,
        update_status: None,
        rebalance: None,
        declaration: None,
        held,
        pins_host_paths: state.feature_level() >= crate::level::VOLUME_OBJECTS,
        rollout: Rollout::default(),
        pending: None,
        run_of: None,
        autoscale: None,
        record: None,
        skips_run: false,
        stop: None,
    };
    Ok((vec![Change::CreateService(Box::new(service))], RequestResult::Service(id)))
}

pub(super) fn update(
    state: &State,
    text: &str,
    version: Option<u64>,
    spec: &ServiceSpec,
    networks: &[String],
) -> AdmissionResult {
    let service = find_service(state, text)?;
    if version.is_some_and(|version| version != service.meta.version) {
        return Err(out_of_sequence("service", &service.spec.name));
    }
    if QualifiedName::normalize(&spec.name) != service.spec.name {
        let name = &service.spec.name;
        return validate::invalid(format!(
            "service {name} cannot be renamed; create another and remove this one"
        ));
    }
    let mode = &service.spec.mode;
    let requested = &spec.mode;
    if std::mem::discriminant(mode) != std::mem::discriminant(requested) {
        return validate::invalid(format!(
            "service {} is {} and cannot become {}; create another and remove this one",
            spec.name,
            mode.name(),
            requested.name()
        ));
    }
    let spec = complete_spec(state, spec, networks, Some(&service.spec))?;
    dependencies::check_added(state, &spec, Some(&service.spec))?;
    update_spec(state, &service, spec)
}

pub(super) fn scale(state: &State, text: &str, replicas: u32) -> AdmissionResult {
    let service = find_service(state, text)?;
    let mut spec = service.spec.clone();
    if !spec.mode.resize(replicas) {
        return validate::invalid(format!(
            "service {} is {} and cannot be scaled: it runs one task on each eligible node; select its nodes \
             with constraints",
            spec.name,
            spec.mode.name()
        ));
    }
    validate::check_service(&spec)?;
    addresses::validate(&spec)?;
    if service.autoscale.is_some() {
        let change = super::autoscale::manual_scale_change(&service, &[], replicas);
        return Ok((vec![change], RequestResult::Service(service.id)));
    }
    update_spec(state, &service, spec)
}

pub(super) fn remove(state: &State, text: &str) -> AdmissionResult {
    let service = find_service(state, text)?;
    let change = Change::RemoveService { service: service.id, version: service.meta.version };
    Ok((vec![change], RequestResult::Service(service.id)))
}

pub(super) fn pause(state: &State, text: &str, pause: bool) -> AdmissionResult {
    let service = find_service(state, text)?;
    let name = &service.spec.name;
    let response = RequestResult::Service(service.id);
    let rejected = |expected_state: &str| {
        Err(Rejection::FailedPrecondition(format!("service {name} is not {expected_state}")))
    };
    let Some(status) = service.update_status.clone() else { return rejected("being updated") };
    let (now, message) = match (status.state, pause) {
        _ if service.active_canary().is_some() => return super::strategy::reject_during_canary(&service),
        (UpdateState::Updating, true) => (UpdateState::Paused, "update paused by request"),
        (UpdateState::RollbackStarted, true) => (UpdateState::RollbackPaused, "rollback paused by request"),
        (UpdateState::Paused, false) => (UpdateState::Updating, "update in progress"),
        (UpdateState::RollbackPaused, false) => (UpdateState::RollbackStarted, "rollback in progress"),
        (state, true) if state.is_paused() => return Ok((Vec::new(), response)),
        (state, false) if state.is_in_progress() => return Ok((Vec::new(), response)),
        (_, true) => return rejected("being updated"),
        (_, false) => return rejected("in a paused update"),
    };
    let failed_task = if pause { None } else { status.failed_task.filter(|_| status.automatic) };
    let was = status.state;
    let status =
        UpdateStatus { state: now, message: message.into(), failed_task, timed_out: false, ..status };
    let (service, spec_version) = (service.id, service.spec_version);
    Ok((vec![Change::SetUpdateStatus { service, spec_version, was, status }], response))
}

pub(super) fn update_spec(state: &State, service: &Service, spec: ServiceSpec) -> AdmissionResult {
    if let Some(job) = &service.run_of {
        return Err(Rejection::FailedPrecondition(format!(
            "service {} is a run of cron job {job} and cannot be changed\nhelp: `rswarm cron update {job}` changes \
             later runs, and `rswarm cron run {job}` starts one",
            spec.name
        )));
    }
    let response = RequestResult::Service(service.id);
    names::check_dns_names(state, &spec, Some(&service.spec))?;
    http::check_service_routes(state, &spec, Some(&service.spec))?;
    let endpoint = allocate_endpoint(state, service.id, service.meta.number, &spec, &service.endpoint)?;
    if spec == service.spec && endpoint == service.endpoint {
        return Ok((Vec::new(), response));
    }
    let shorter_stop = stop::shorten_stop_grace(state, service, &spec);
    let id = service.id;
    let version = service.meta.version;
    let spec = Box::new(spec);
    let author = String::new();
    let rollback = None;
    let update =
        Change::UpdateService { service: id, version, spec, endpoint, author, rollback, reversal: None };
    Ok(([update].into_iter().chain(shorter_stop).collect(), response))
}

/// The spec with its networks filled in and its values validated. `before` is the spec that it replaces.
pub(super) fn complete_spec(
    state: &State,
    spec: &ServiceSpec,
    networks: &[String],
    before: Option<&ServiceSpec>,
) -> Result<ServiceSpec, Rejection> {
    state.cluster().ok_or_else(no_cluster_error)?;
    let mut spec = spec.clone();
    references::qualify_spec(state, &mut spec)?;
    hidden::restore_redacted(&mut spec, before)?;
    // Drop the field if older managers cannot store it, so that Docker clients keep working during an upgrade.
    spec.spelling.take_if(|_| state.feature_level() < crate::level::DOCKER_CLIENTS);
    if spec.spelling.as_ref().is_some_and(|it| it.differences.len() > Spelling::DIFFERENCES_BYTES_MAX) {
        return validate::invalid(
            "the request is too large: preserving its original form would take more than 256 KiB",
        );
    }
    attachment::attach_named(state, networks, &mut spec)?;
    let task = Arc::make_mut(&mut spec.task);
    if task.networks.is_empty() && !task.uses_host_network() {
        let name = sibling(&spec.name, super::DEFAULT_NETWORK);
        let missing = || Rejection::NotFound(format!("no such network: {name}"));
        task.networks.push(state.network_by_name(&name).ok_or_else(missing)?.id);
    }
    let TaskSpec { networks, addresses, .. } = task;
    addresses.retain(|network, _| networks.contains(network));
    file_object::resolve_files(state, &mut spec)?;
    api_socket::assign_api_sockets(state, &mut spec, before)?;
    crate::reconcile::namespaces::apply_defaults(state, &mut spec, before);
    super::strategy::validate_with_defaults(state, &mut spec, before)?;
    validate::check_service(&spec)?;
    addresses::validate(&spec)?;
    support::check_spec_supported(state, &spec, before)?;
    references::check_networks(state, &spec)?;
    addresses::check_static_addresses(state, &spec)?;
    let is_standalone = spec.task.containers.iter().any(|container| container.options.standalone);
    for network in spec.task.networks.iter().filter_map(|id| state.network(*id)) {
        if is_standalone && !network.attachable && !spec.is_one_off() {
            return Err(Rejection::FailedPrecondition(format!(
                "network {} is not attachable; create it with --attachable to run standalone containers on it",
                network.name
            )));
        }
    }
    Ok(spec)
}

fn allocate_endpoint(
    state: &State,
    id: ServiceId,
    number: u64,
    spec: &ServiceSpec,
    current: &Endpoint,
) -> Result<Endpoint, Rejection> {
    allocator::allocate_endpoint(state, id, number, spec, current).map_err(Rejection::FailedPrecondition)
}
