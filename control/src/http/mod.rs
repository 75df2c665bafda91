//! The HTTP routes of services: native ones, and, once an administrator has enabled them, those in Traefik's labels.
//!
//! The leader sends each node the [`HttpSource`] of every routed service. Nodes and managers then derive the same
//! routes from these with [`compile`].

mod compile;
mod source;

pub use compile::{Candidate, compile, target_ports};
pub use source::{HttpSource, is_routed, labels_of, reads_labels};

use crate::level;
use crate::model::{Node, NodeStatus, Service, Settings};
use crate::state::State;
use rswarm_routes::labels::{Reading, Warning};
use rswarm_routes::{Route, Router};

/// The port of HTTPS.
pub const TLS_PORT: u16 = 443;
/// The ports on which gateways listen, without and with TLS. A service that publishes one of them takes precedence.
pub const PORTS: [u16; 2] = [80, TLS_PORT];

/// A service with routes or routing labels.
#[derive(Clone, Debug)]
pub struct Routed<'a> {
    /// The service.
    pub service: &'a Service,
    /// Its routes.
    pub routes: Vec<Route>,
    /// Its labels that have no effect.
    pub warnings: Vec<Warning>,
}

/// Whether a node serves HTTP. Earlier versions have no gateway.
pub fn has_gateway(node: &Node) -> bool {
    node.serves_http()
        && node.status != NodeStatus::Left
        && level::of(&node.description) >= level::HTTP_ROUTES
}

/// All routed services, by id.
pub fn all(state: &State) -> Vec<Routed<'_>> {
    state.cluster().map(|cluster| all_with(state, &cluster.settings)).unwrap_or_default()
}

/// The routed services that the cluster would have with these settings.
pub fn all_with<'a>(state: &'a State, settings: &Settings) -> Vec<Routed<'a>> {
    let with_source =
        |service: &'a std::sync::Arc<Service>| Some((&**service, HttpSource::of(state, settings, service)?));
    let sources: Vec<(&Service, HttpSource)> = state.services().filter_map(with_source).collect();
    let candidates = sources.iter().map(|(service, source)| {
        let serving = state.tasks_of(service.id).filter(|task| task.is_wanted() && task.serves());
        let newest = serving.max_by_key(|task| (task.spec_version, task.status.exposed_port));
        let exposed_port = newest.map_or(0, |task| task.status.exposed_port);
        Candidate { name: &service.spec.name, source, exposed_port }
    });
    let readings = compile(&candidates.collect::<Vec<_>>());
    let routed = sources.iter().zip(readings);
    routed.map(|((service, _), Reading { routes, warnings })| Routed { service, routes, warnings }).collect()
}

/// The router of these services.
pub fn router<'a>(all: &'a [Routed<'a>]) -> Router<(&'a Service, &'a Route)> {
    Router::new(
        all.iter().flat_map(|routed| routed.routes.iter().map(|route| (route, (routed.service, route)))),
    )
}
