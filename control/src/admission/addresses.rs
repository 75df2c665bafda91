//! Checks the static addresses of a service's task.

use super::Rejection;
use super::validate::invalid;
use crate::model::{ServiceSpec, UpdateOrder, describe_for};
use crate::state::State;

/// Checks the spec on its own: a static address can belong to only one task at a time.
pub(super) fn validate(spec: &ServiceSpec) -> Result<(), Rejection> {
    let Some(address) = spec.task.addresses.values().next() else { return Ok(()) };
    if spec.mode.replicas().is_none_or(|replicas| replicas > 1) {
        return invalid(format!(
            "address {address}: a service with a static address can have at most one task"
        ));
    }
    if [&spec.update, &spec.rollback].iter().any(|config| config.order == UpdateOrder::StartFirst) {
        return invalid(format!(
            "address {address}: two tasks cannot share it, so updates must be `stop-first`"
        ));
    }
    Ok(())
}

/// Checks that each address is assignable in its network, and that no other service requests it.
pub(super) fn check_static_addresses(state: &State, spec: &ServiceSpec) -> Result<(), Rejection> {
    for (id, address) in &spec.task.addresses {
        let Some(network) = state.network(*id).filter(|_| spec.task.networks.contains(id)) else {
            return invalid(format!("address {address}: the service is not attached to that network"));
        };
        let subnet = network.subnet;
        let name = &network.name;
        let reserved = [Some(subnet.base()), subnet.nth_address(subnet.size() - 1), Some(network.gateway)];
        if !subnet.contains(*address) || reserved.contains(&Some(*address)) {
            return invalid(format!(
                "address {address} is not available in network {name}, which has the subnet {subnet} and the gateway {}",
                network.gateway
            ));
        }
        let mut other_services = state.services().filter(|other| other.spec.name != spec.name);
        if let Some(other) = other_services.find(|other| other.spec.task.addresses.get(id) == Some(address)) {
            let other = describe_for(&spec.name, "service", &other.spec.name);
            return Err(Rejection::FailedPrecondition(format!("address {address} belongs to {other}")));
        }
    }
    Ok(())
}
