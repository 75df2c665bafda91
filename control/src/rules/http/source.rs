//! The parts of a service and of the cluster's settings from which its routes are derived.

use crate::ids::NetworkId;
use crate::model::{
    EXPOSE_LABEL, HttpReference, HttpRoute, HttpSettings, Labels, Protocol, Service, ServiceSpec, Settings,
    local_name, sibling,
};
use crate::state::State;
use rswarm_routes::Route;
use rswarm_routes::labels::{self, Context, Definitions};
use std::collections::{BTreeMap, BTreeSet};

/// Everything about one service that its routes depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpSource {
    /// The service's native routes, as opposed to routes from Traefik labels.
    pub routes: Vec<HttpRoute>,
    /// The service's Traefik labels; empty unless the cluster's settings enable them for this service.
    pub labels: Labels,
    /// The cluster's HTTP settings. Sent with each service, so that a node never combines old settings with new labels.
    pub settings: HttpSettings,
    /// The lowest port that the service exposes or publishes; 0 if there is none.
    pub port: u16,
    /// The service's DNS names on each of its networks, used to resolve forward auth URLs.
    pub names_by_network: BTreeMap<NetworkId, BTreeSet<String>>,
}

impl HttpSource {
    /// Collects a service's routing inputs; `None` if gateways do not need the service.
    pub fn from_service(state: &State, settings: &Settings, service: &Service) -> Option<Self> {
        if !is_routed(state, settings, service) {
            return None;
        }
        let spec = &service.spec;
        let published = spec.endpoint.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        let exposed = spec.labels.get(EXPOSE_LABEL).and_then(|port| port.parse::<u16>().ok());
        let names = service.discoverable_networks().into_iter().map(|network| {
            let aliases = spec.endpoint.aliases.get(&network).into_iter().flatten().map(String::as_str);
            let referenced = aliases
                .chain(hostname(spec))
                .filter(|name| is_referenced(state, settings, &sibling(&spec.name, name)));
            (network, referenced.map(str::to_ascii_lowercase).collect())
        });
        Some(Self {
            routes: spec.endpoint.http.clone(),
            labels: labels::traefik_labels(&exposed_labels(settings, spec)),
            settings: settings.http.clone(),
            port: published.map(|port| port.target).chain(exposed).min().unwrap_or_default(),
            names_by_network: names.collect(),
        })
    }

    /// Builds the source from the routes and labels that a leader running release 0.1.0 sends.
    pub fn from_legacy(routes: &[HttpRoute], labels: &Labels) -> Self {
        Self { routes: routes.to_vec(), labels: labels.clone(), ..Self::default() }
    }

    /// The routes and labels that are safe to send to a node running release 0.1.0. The rest are omitted, because such
    /// a node would serve them without their access restrictions.
    pub fn to_legacy(&self) -> (Vec<HttpRoute>, Labels) {
        match self.routes.iter().all(|route| route.options.is_empty()) {
            true if self.settings.labels.is_none() => (self.routes.clone(), self.labels.clone()),
            true if self.labels.is_empty() => (self.routes.clone(), Labels::new()),
            _ => Default::default(),
        }
    }
}

/// Whether gateways need a service: it has routes or routing labels, or is a forward auth server for others.
pub fn is_routed(state: &State, settings: &Settings, service: &Service) -> bool {
    let spec = &service.spec;
    let is_auth_server = || {
        let aliases = spec.endpoint.aliases.values().flatten().map(String::as_str);
        let short = spec.name.split_once('_').map(|(_, short)| short);
        let mut names = aliases.chain([local_name(&spec.name)]).chain(short).chain(hostname(spec));
        names.any(|name| is_referenced(state, settings, &sibling(&spec.name, name)))
    };
    !spec.endpoint.http.is_empty()
        || has_traefik_labels(settings, spec)
        || state.http_references().next().is_some() && is_auth_server()
}

/// Whether a service has labels for Traefik in a place where the cluster reads them.
pub fn has_traefik_labels(settings: &Settings, spec: &ServiceSpec) -> bool {
    let on_container =
        || spec.task.containers.first().is_some_and(|it| labels::has_any_traefik_label(&it.labels));
    settings.http_labels
        && (labels::has_any_traefik_label(&spec.labels) || settings.http.labels.is_some() && on_container())
}

/// All labels of a service and of its container, or none if the settings do not expose the service.
pub fn exposed_labels(settings: &Settings, spec: &ServiceSpec) -> Labels {
    if !has_traefik_labels(settings, spec) {
        return Labels::new();
    }
    let Some(filter) = &settings.http.labels else { return spec.labels.clone() };
    let mut merged_labels = spec.task.containers.first().map(|it| it.labels.clone()).unwrap_or_default();
    merged_labels.extend(spec.labels.clone());
    let is_enabled = !filter.requires_enable || labels::is_enabled(&merged_labels) == Some(true);
    if is_enabled && labels::satisfies(&merged_labels, &filter.constraints) == Ok(true) {
        merged_labels
    } else {
        Labels::new()
    }
}

/// The routes that no other service can claim. Traefik routers are exclusive only if release 0.1.0 served them, so that
/// deployments valid in that release stay valid. `status` reports conflicts between other routers.
pub(crate) fn exclusive_routes(settings: &Settings, spec: &ServiceSpec) -> Vec<Route> {
    let mut routes: Vec<Route> =
        spec.endpoint.http.iter().filter_map(|route| route.to_gateway_route().ok()).collect();
    if !exposed_labels(settings, spec).is_empty() {
        let labeled = labels::read(&spec.labels, &Context::default(), &Definitions::new()).routes;
        routes
            .extend(labeled.into_iter().filter(|route| route.router.as_ref().is_some_and(|it| !it.is_held)));
    }
    routes
}

fn hostname(spec: &ServiceSpec) -> Option<&str> {
    spec.task.containers.first()?.hostname.as_deref()
}

fn is_referenced(state: &State, settings: &Settings, name: &str) -> bool {
    let has_reference = |in_labels| {
        state.has_http_reference(&HttpReference::AuthHost { name: name.to_ascii_lowercase(), in_labels })
    };
    has_reference(false) || settings.http_labels && has_reference(true)
}
