//! The warnings that users get when they create or update a service, regardless of the client.

use crate::ids::ServiceId;
use crate::model::{Node, Service};
use crate::reconcile::backups::protection;
use crate::reconcile::orchestrator::one_shot;
use crate::state::State;
use crate::{
    reconcile::conditions, reconcile::convergence, reconcile::volumes, report::route_status,
    report::unschedulable, rules::api_programs, rules::host_network, rules::writers,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// All warnings about a service as it is now.
pub fn service_warnings(state: &State, service: ServiceId) -> Vec<String> {
    all_warnings(state, service, route_status::service_warnings(state, service))
}

/// The [`service_warnings`] of many services, which is much faster than a call for each.
pub fn warnings_by_service(state: &State, services: &[ServiceId]) -> BTreeMap<ServiceId, Vec<String>> {
    let route_warnings = route_status::warnings_by_service(state, services).into_iter();
    route_warnings.map(|(id, warnings)| (id, all_warnings(state, id, warnings))).collect()
}

fn all_warnings(state: &State, service: ServiceId, route_warnings: Vec<String>) -> Vec<String> {
    let mut warnings = writers::shared_write_warnings(state, service);
    warnings.extend(volumes::volume_warnings(state, service));
    warnings.extend(protection::service_warnings(state, service));
    warnings.extend(unschedulable::global_service_reasons(state, service));
    warnings.extend(unschedulable::platform_warning(state, service));
    warnings.extend(host_network::unserved_ports_warning(state, service));
    warnings.extend(api_programs::missing_role_warning(state, service));
    warnings.extend(api_programs::full_access_warning(state, service));
    warnings.extend(conditions::unenforced_limit_warnings(state, service));
    warnings.extend(unknown_address_warnings(state, service));
    warnings.extend(state.service(service).and_then(|it| crate::reconcile::autoscale::warning(it)));
    warnings.extend(
        state
            .service(service)
            .and_then(|it| crate::leader::sync::drift_warning(state, it.declaration.as_ref())),
    );
    warnings.extend(convergence::paused_nodes_warning(state, service));
    warnings.extend(
        state.service(service).into_iter().flat_map(|it| crate::reconcile::canary::warnings(state, it)),
    );
    warnings.extend(state.service(service).and_then(|it| canary_only_warning(it)));
    warnings.extend(awaited_run_warning(state, service));
    warnings.extend(state.service(service).filter(|service| service.is_stopped()).map(|service| {
        format!("service {} stays stopped until `rswarm compose start` or `rswarm up`", service.spec.name)
    }));
    warnings.extend(state.service(service).and_then(|service| manifest_warning(state, &service.spec.name)));
    warnings.extend(route_warnings);
    warnings.extend(
        state.service(service).into_iter().flat_map(|it| crate::reconcile::namespaces::warnings(state, it)),
    );
    warnings
}

/// The warnings that apply to each run of a cron job.
pub fn cron_job_warnings(state: &State, name: &str) -> Vec<String> {
    let Some((state, run)) = state.cron_job(name).map(|job| state.with_next_run(job)) else {
        return Vec::new();
    };
    let mut warnings = Vec::from_iter(unschedulable::global_service_reasons(&state, run));
    warnings.extend(
        state
            .cron_job(name)
            .and_then(|it| crate::leader::sync::drift_warning(&state, it.declaration.as_ref())),
    );
    warnings.extend(unschedulable::platform_warning(&state, run));
    warnings.extend(manifest_warning(&state, name));
    warnings.extend(api_programs::missing_role_warning(&state, run));
    warnings.extend(api_programs::full_access_warning(&state, run));
    warnings.extend(conditions::unenforced_limit_warnings(&state, run));
    warnings.extend(
        state.service(run).into_iter().flat_map(|it| crate::reconcile::namespaces::warnings(&state, it)),
    );
    warnings
}

fn manifest_warning(state: &State, name: &str) -> Option<String> {
    state.workload_manifest(name)?.describe_differences()
}

fn awaited_run_warning(state: &State, id: ServiceId) -> Option<String> {
    let name = &state.service(id).filter(|service| one_shot::blocks_pending_spec(state, service))?.spec.name;
    Some(format!("{name} is running, and changes only once that run has finished; --interrupt would stop it"))
}

/// A warning if the latest change, such as a restart, was made during a canary and so does not reach the stable tasks.
pub fn canary_only_warning(service: &Service) -> Option<String> {
    service.active_canary()?;
    service.previous.last().filter(|it| it.unpromoted && it.spec.task != service.spec.task)?;
    let name = &service.spec.name;
    Some(format!(
        "{name} has a canary in progress, so this reaches only its canary tasks; the stable tasks keep running \
         until the canary is promoted, as by `rswarm service promote {name}`"
    ))
}

/// Warnings about ports that are bound to an address that no node seems to have.
fn unknown_address_warnings(state: &State, service: ServiceId) -> Vec<String> {
    let Some(spec) = state.service(service).map(|service| service.desired_spec()) else { return Vec::new() };
    let has_address = |node: &Node, address: IpAddr| {
        node.addr.parse::<SocketAddr>().is_ok_and(|node_addr| node_addr.ip() == address)
            || matches!(address, IpAddr::V4(address) if node.description.routes.iter().any(|route| route.contains(address)))
    };
    let addresses: BTreeSet<IpAddr> = spec.endpoint.ports.iter().filter_map(|port| port.host_ip).collect();
    let unknown = addresses
        .into_iter()
        .filter(|it| !it.is_loopback() && !state.nodes().any(|node| has_address(node, *it)));
    let name = &spec.name;
    unknown
        .map(|it| {
            format!("service {name} publishes a port on {it}, which is not a known address of any node")
        })
        .collect()
}
