//! Keeps the objects of other namespaces out of error messages.

use crate::admission::{Rejection, Request, admit};
use crate::model::{ALL_NAMESPACES, NetworkSpec, ServiceSpec, namespace_of};
use crate::rules::access::{Caller, unmasked_view};
use crate::state::State;
use crate::time::Timestamp;
use crate::util::spelling::sanitize_for_display;

/// Replaces an error with the one that the request would get if only the caller's namespaces existed.
pub(super) fn redact_for_caller(
    state: &State,
    caller: &Caller,
    request: &Request,
    error: Rejection,
    now: Timestamp,
) -> Rejection {
    // Keep the original error for these requests: it only echoes their input, and the caller's filtered view of the
    // state lacks the objects that they refer to.
    let is_safe = matches!(request.inner(), Request::ChangeAccounts(_) | Request::ShareNetwork { .. });
    if is_safe || caller.role_in(ALL_NAMESPACES).is_some() {
        return error;
    }
    admit(&visible_state(state, caller), request, now)
        .err()
        .unwrap_or_else(|| Rejection::FailedPrecondition(describe_conflict(state, caller, request.inner())))
}

/// Filters the state to all namespaces that the caller can access, regardless of which one the request selects.
pub(super) fn visible_state(state: &State, caller: &Caller) -> State {
    unmasked_view(state, &Caller::new(caller.identity.clone(), caller.grants().to_vec()))
}

/// Describes a conflict with another namespace, using only values from the request.
fn describe_conflict(state: &State, caller: &Caller, request: &Request) -> String {
    let is_hidden = |name: &str| caller.role_in(namespace_of(name)).is_none();
    let service_conflict = |spec: &ServiceSpec| {
        state.services().filter(|other| is_hidden(&other.spec.name)).find_map(|other| {
            let port = spec.endpoint.ports.iter().find_map(|own| {
                let mut ports = other.endpoint.ports.iter();
                own.published
                    .filter(|port| ports.any(|it| (it.published, it.protocol) == (*port, own.protocol)))
            });
            let mut routes = spec.endpoint.http.iter().map(|route| route.host_and_path());
            let route =
                routes.find(|own| other.spec.endpoint.http.iter().any(|it| it.host_and_path() == *own));
            let address =
                spec.task.addresses.iter().find(|(id, own)| other.spec.task.addresses.get(*id) == Some(*own));
            port.map(|port| format!("port {port}"))
                .or(route.map(|route| format!("the route {}", sanitize_for_display(route))))
                .or(address.map(|(_, address)| format!("address {address}")))
        })
    };
    let network_conflict = |spec: &NetworkSpec| {
        let subnet = spec.subnet?;
        let is_taken = state.networks().any(|other| is_hidden(&other.name) && other.subnet.overlaps(subnet));
        is_taken.then(|| format!("subnet {subnet}"))
    };
    let conflict = match request {
        Request::CreateService { spec, .. } | Request::UpdateService { spec, .. } => service_conflict(spec),
        Request::CreateNetwork(spec) => network_conflict(spec),
        Request::ApplySet(set) => set
            .networks
            .iter()
            .find_map(network_conflict)
            .or_else(|| set.services.iter().find_map(|it| service_conflict(&it.spec))),
        Request::RemoveNetwork { .. } => {
            return "the network is in use by a service in another namespace".into();
        }
        _ => None,
    };
    match conflict {
        Some(what) => format!("{what} is already in use in another namespace; choose another"),
        None => "the request needs a hostname, port, address, name or capacity that is in use in another namespace\n\
                 help: a cluster admin gets the details by repeating the command with --dry-run"
            .into(),
    }
}
