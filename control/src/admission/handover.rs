//! Lets a service take over the ports, routes and volumes that its release frees. A new service first has to serve, unless
//! it cannot run beside its predecessor. Any other takes over at the moment when it may start.

use super::set::pruning;
use super::{addresses, http, names};
use crate::model::{Mount, PortMode, Resources, Service, ServiceSpec};
use crate::reconcile::allocator;
use crate::reconcile::orchestrator::one_shot;
use crate::rules::writers::may_share_volume;
use crate::state::{Change, State};
use crate::time::Timestamp;

/// The changes to other services of its stack that a pending spec needs.
pub(super) fn for_activation(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    now: Timestamp,
) -> Vec<Change> {
    let Some(owner) = service.declaration.as_ref().map(|declaration| &declaration.owner) else {
        return Vec::new();
    };
    let releases = state.releases_of(owner);
    let siblings = state.services().filter(|other| {
        other.id != service.id && other.declaration.as_ref().is_some_and(|theirs| theirs.is_owned_by(owner))
    });
    let offers = siblings.filter_map(|other| {
        if pruning::is_service_dropped(&releases, other) && !one_shot::is_running(state, other) {
            return Some(removal(other));
        }
        yield_endpoint(state, other, &other.pending.as_ref()?.spec)
    });
    select(state, service, spec, offers.collect(), now)
}

/// Whether a service has to run `spec` without its ports and routes first, and leave them to the services that the
/// `needed` changes remove.
pub(super) fn must_serve_first(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    needed: &[Change],
) -> bool {
    let has_no_room = service.spec.task == spec.task && is_unschedulable(state, service);
    let can_stay = |change: &Change| {
        let Change::RemoveService { service: old, .. } = change else { return false };
        state.service(*old).is_some_and(|old| {
            !(shares_data_or_host_ports(&old.spec, spec) || (has_no_room && reserves_resources(&old.spec)))
        })
    };
    let is_new_successor = !needed.is_empty() && !service.has_ever_served();
    let starts_at_once = service.has_manifest() || spec.mode.is_job() || uses_host_ports(spec);
    is_new_successor
        && !starts_at_once
        && state.stores_history()
        && needed.iter().all(can_stay)
        && fits(state, service, &spec.unpublished())
}

/// Whether the scheduler has found a node for none of a service's tasks.
fn is_unschedulable(state: &State, service: &Service) -> bool {
    let mut tasks = state.tasks_of(service.id).filter(|task| task.is_live() && task.is_wanted()).peekable();
    tasks.peek().is_some() && tasks.all(|task| task.node.is_none() && !task.note.is_empty())
}

fn reserves_resources(spec: &ServiceSpec) -> bool {
    spec.task.total_reservations() != Resources::default() || !spec.task.resources.generic.is_empty()
}

/// The fewest of the `offers` with which a service can get `spec`.
pub(super) fn select(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    offers: Vec<Change>,
    now: Timestamp,
) -> Vec<Change> {
    let has_started = state.tasks_of(service.id).next().is_some();
    let frees_data = |offer: &Change| {
        let Change::RemoveService { service: other, .. } = offer else { return false };
        state.service(*other).is_some_and(|other| {
            shares_data_or_host_ports(&other.spec, spec)
                && !(has_started && shares_data_or_host_ports(&other.spec, &service.spec))
        })
    };
    let (mut needed, mut undecided): (Vec<_>, Vec<_>) = offers.into_iter().partition(frees_data);

    let suffices = |needed: &[Change], more: &[Change]| {
        state.after(needed.iter().chain(more), now).is_ok_and(|after| fits(&after, service, spec))
    };
    if undecided.is_empty() || suffices(&needed, &[]) {
        return needed;
    }
    while let Some(offer) = undecided.pop() {
        if !suffices(&needed, &undecided) {
            needed.push(offer);
        }
    }
    needed
}

pub(super) fn removal(service: &Service) -> Change {
    Change::RemoveService { service: service.id, version: service.meta.version }
}

/// The change that takes from a service the ports and routes that its `next` spec does not have.
pub(super) fn yield_endpoint(state: &State, service: &Service, next: &ServiceSpec) -> Option<Change> {
    if !state.stores_history() || service.spec.endpoint == next.endpoint {
        return None;
    }
    let mut spec = Box::new(service.spec.clone());
    spec.endpoint.ports.retain(|port| port.published.is_none() || next.endpoint.ports.contains(port));
    spec.endpoint.http.retain(|route| next.endpoint.http.contains(route));
    if *spec == service.spec {
        return None;
    }
    let mut endpoint = service.endpoint.clone();
    endpoint.ports =
        allocator::allocate_ports(state, service.id, &spec.name, &spec.endpoint, &endpoint.ports).ok()?;
    Some(Change::YieldEndpoint { service: service.id, version: service.meta.version, spec, endpoint })
}

/// Whether a new service would write to the data of an old one, or listen on its host ports.
pub(crate) fn shares_data_or_host_ports(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let is_shared = |path| new.task.mounts().any(|mount| mount.writable_data_path() == Some(path));
    may_share_volume(&old.task, &new.task)
        || old.task.mounts().filter_map(Mount::writable_data_path).any(is_shared)
        || (uses_host_ports(old) && uses_host_ports(new))
}

fn uses_host_ports(spec: &ServiceSpec) -> bool {
    spec.task.uses_host_network() || spec.endpoint.ports.iter().any(|port| port.mode == PortMode::Host)
}

/// Whether no other service has the names, addresses, ports and routes of `spec`.
pub(super) fn fits(state: &State, service: &Service, spec: &ServiceSpec) -> bool {
    let before = state.service(service.id).map(|stored| &stored.spec);
    names::check_dns_names(state, spec, before).is_ok()
        && addresses::check_static_addresses(state, spec).is_ok()
        && http::check_service_routes(state, spec, before).is_ok()
        && allocator::allocate_ports(state, service.id, &spec.name, &spec.endpoint, &service.endpoint.ports)
            .is_ok()
}
