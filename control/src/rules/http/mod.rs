//! The HTTP routes of services: native routes, plus routes from Traefik labels if an administrator has enabled them.
//!
//! The leader sends each node the [`HttpSource`] of every routed service. Nodes and managers then derive the same
//! routes from these with [`compile_routes`].

mod compile;
mod source;
pub mod ui;
pub mod webhooks;

pub use compile::{RouteCandidate, compile_routes, target_ports};
pub(crate) use source::exclusive_routes;
pub use source::{HttpSource, exposed_labels, has_traefik_labels, is_routed};

use crate::level;
use crate::model::{Node, NodeStatus, Service, Settings};
use crate::state::State;
use rswarm_routes::labels::{LabelRoutes, Warning};
use rswarm_routes::{Route, Router};

/// The HTTPS port.
pub const TLS_PORT: u16 = 443;
/// The ports on which gateways listen, without and with TLS. A service that publishes one of them takes precedence.
pub const GATEWAY_PORTS: [u16; 2] = [80, TLS_PORT];

/// A service with routes or routing labels.
#[derive(Clone, Debug)]
pub struct ServiceRoutes<'a> {
    /// The service.
    pub service: &'a Service,
    /// The service's compiled routes.
    pub routes: Vec<Route>,
    /// Warnings about the service's labels that have no effect.
    pub warnings: Vec<Warning>,
}

/// Whether a node serves HTTP. Earlier versions have no gateway.
pub fn has_gateway(node: &Node) -> bool {
    node.serves_http()
        && node.status != NodeStatus::Left
        && level::reported_by_node(&node.description) >= level::HTTP_ROUTES
}

/// All routed services, by id.
pub fn routed_services(state: &State) -> Vec<ServiceRoutes<'_>> {
    state.cluster().map(|cluster| routed_services_with(state, &cluster.settings)).unwrap_or_default()
}

/// The routed services that the cluster would have with these settings.
pub fn routed_services_with<'a>(state: &'a State, settings: &Settings) -> Vec<ServiceRoutes<'a>> {
    let with_source = |service: &'a std::sync::Arc<Service>| {
        Some((&**service, HttpSource::from_service(state, settings, service)?))
    };
    let sources: Vec<(&Service, HttpSource)> = state.services().filter_map(with_source).collect();
    let candidates = sources.iter().map(|(service, source)| {
        let serving = state.tasks_of(service.id).filter(|task| task.is_wanted() && task.is_serving());
        let newest = serving.max_by_key(|task| (task.spec_version, task.status.exposed_port));
        let exposed_port = newest.map_or(0, |task| task.status.exposed_port);
        RouteCandidate { name: &service.spec.name, source, exposed_port }
    });
    let compiled = compile_routes(&candidates.collect::<Vec<_>>());
    let routed = sources.iter().zip(compiled);
    routed
        .map(|((service, _), LabelRoutes { routes, warnings })| ServiceRoutes { service, routes, warnings })
        .collect()
}

/// Builds a router from the routes of these services.
pub fn build_router<'a>(services: &'a [ServiceRoutes<'a>]) -> Router<(&'a Service, &'a Route)> {
    Router::new(
        services.iter().flat_map(|routed| routed.routes.iter().map(|route| (route, (routed.service, route)))),
    )
}
