//! Warnings about routes, for deployments and for `rswarm http enable`.

use super::{RouteInspector, RouteProblem, exposure};
use crate::ids::ServiceId;
use crate::model::{ACME_LABEL, Service, Settings};
use crate::rules::certificates;
use crate::rules::http::{self, ServiceRoutes};
use crate::state::State;
use rswarm_routes::{Middleware, Route, labels};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The problems of these services' routes that will not resolve on their own. The cluster's routes are compiled at most
/// once.
pub(crate) fn warnings_by_service(state: &State, ids: &[ServiceId]) -> BTreeMap<ServiceId, Vec<String>> {
    let Some(settings) = state.cluster().map(|cluster| &cluster.settings) else { return BTreeMap::new() };
    let routed_services = LazyCell::new(|| http::routed_services(state));
    let inspector =
        LazyCell::new(|| RouteInspector::new(state, settings, &routed_services, &[], state.cluster_time()));
    let gaps = LazyCell::new(|| exposure::protection_gaps(&routed_services, &inspector.router));
    let has_user_certificate =
        LazyCell::new(|| state.certificate_secrets().any(|secret| !secret.labels.contains_key(ACME_LABEL)));
    let mut by_service = BTreeMap::new();
    for service in ids.iter().filter_map(|id| state.service(*id)) {
        let mut warnings = Vec::from_iter(unread_labels_warning(settings, service));
        if had_routes(settings, service) || http::is_routed(state, settings, service) {
            let removed =
                exposure::removed_protections(settings, service, &routed_services, &inspector.router);
            warnings
                .extend(removed.iter().map(|warning| format!("service {}: {warning}", service.spec.name)));
            let own_gaps = gaps.iter().filter(|(names, _)| names.contains(&service.spec.name.as_str()));
            warnings.extend(own_gaps.map(|(_, text)| text.clone()));
            if let Some(routed) = routed_services.iter().find(|routed| routed.service.id == service.id) {
                warnings.extend(current_route_warnings(&inspector, routed, *has_user_certificate));
            }
        }
        by_service.insert(service.id, warnings);
    }
    by_service
}

/// The problems of one service's routes that will not resolve on their own.
pub fn service_warnings(state: &State, id: ServiceId) -> Vec<String> {
    warnings_by_service(state, &[id]).remove(&id).unwrap_or_default()
}

/// Adds the protections that an automatic rollback has removed from a service's routes to the message about it. Such a
/// rollback has no response that could carry a warning.
pub fn with_rollback_warnings(state: &State, service: &Service, message: String) -> String {
    let settings = state.cluster().map(|cluster| &cluster.settings);
    let Some(settings) = settings.filter(|settings| had_routes(settings, service)) else { return message };

    let routed_services = http::routed_services(state);
    let router = http::build_router(&routed_services);
    let removed = exposure::removed_protections(settings, service, &routed_services, &router);
    removed.iter().fold(message, |message, warning| format!("{message}; {warning}"))
}

fn had_routes(settings: &Settings, service: &Service) -> bool {
    service.previous.last().is_some_and(|previous| {
        !previous.spec.endpoint.http.is_empty() || http::has_traefik_labels(settings, &previous.spec)
    })
}

fn current_route_warnings(
    inspector: &RouteInspector<'_>,
    routed: &ServiceRoutes<'_>,
    has_user_certificate: bool,
) -> Vec<String> {
    let state = inspector.state;
    let settings = inspector.settings;
    let service = routed.service;
    let uncertified =
        routed.routes.iter().filter(|it| it.requires_tls() && !has_user_certificate).filter_map(|route| {
            let host =
                certificates::certificate_name(route).filter(|host| state.certificate(host).is_none())?;
            let reason = certificates::select_issuer(state, settings, &host).err()?;
            Some(format!("service {}: {host} has no certificate: {reason}", service.spec.name))
        });
    let mut warnings =
        Vec::from_iter(route_warnings(inspector, routed).chain(uncertified).collect::<BTreeSet<_>>());
    warnings.extend(label_warnings(routed));
    warnings
}

/// Warnings about all Traefik labels under these settings. With `on_enable`, also warns about what becomes public.
pub fn cluster_warnings(
    state: &State,
    settings: &Settings,
    routed_services: &[ServiceRoutes<'_>],
    on_enable: bool,
) -> Vec<(String, String)> {
    let unread =
        state.services().filter_map(|it| Some((it.spec.name.clone(), unread_labels_warning(settings, it)?)));
    let mut warnings: Vec<(String, String)> = unread.collect();
    let gaps = exposure::protection_gaps(routed_services, &http::build_router(routed_services)).into_iter();
    warnings.extend(gaps.map(|(names, text)| (names[0].to_owned(), text)));
    let inspector =
        on_enable.then(|| RouteInspector::new(state, settings, routed_services, &[], state.cluster_time()));
    for routed in routed_services {
        let routes: BTreeSet<String> = inspector.iter().flat_map(|it| route_warnings(it, routed)).collect();
        let exposure = inspector.iter().flat_map(|_| exposure_warnings(settings, routed)).chain(routes);
        warnings.extend(
            label_warnings(routed).chain(exposure).map(|text| (routed.service.spec.name.clone(), text)),
        );
    }
    warnings
}

fn route_warnings<'a>(
    inspector: &'a RouteInspector<'_>,
    routed: &'a ServiceRoutes<'_>,
) -> impl Iterator<Item = String> + 'a {
    routed.routes.iter().filter_map(|route| {
        let problem = inspector
            .configuration_problem(route)
            .or_else(|| inspector.shadowing_problem(routed.service, route));
        let problem = problem.filter(|problem| *problem != RouteProblem::Maintenance)?;
        Some(format!("service {}: route {}: {problem}", routed.service.spec.name, route.rule))
    })
}

fn label_warnings<'a>(routed: &'a ServiceRoutes<'_>) -> impl Iterator<Item = String> + 'a {
    routed
        .warnings
        .iter()
        .map(|it| format!("service {}: {}: {}", routed.service.spec.name, it.label, it.text))
}

fn exposure_warnings(settings: &Settings, routed: &ServiceRoutes<'_>) -> Vec<String> {
    let name = &routed.service.spec.name;
    let served =
        || routed.routes.iter().filter(|route| route.router.is_some() && route.blocked_reason().is_none());
    let is_implicit = served().next().is_some()
        && labels::is_enabled(&http::exposed_labels(settings, &routed.service.spec)).is_none();
    let is_plaintext = |route: &&Route| {
        let first = route
            .middlewares
            .iter()
            .find(|it| matches!(it, Middleware::BasicAuth(_) | Middleware::Redirect { .. }));
        route.entry_points.accept(false) && matches!(first, Some(Middleware::BasicAuth(_)))
    };
    let implicit = is_implicit.then(|| {
        format!("service {name} is public without the label traefik.enable=true; --exposed-by-default=false requires it")
    });
    let plaintext = served().find(is_plaintext).map(|route| {
        format!(
            "service {name}: {} asks for a password without TLS; --redirect-https prevents that",
            route.rule
        )
    });
    implicit.into_iter().chain(plaintext).collect()
}

fn unread_labels_warning(settings: &Settings, service: &Service) -> Option<String> {
    Some(format!("service {}: {}", service.spec.name, ignored_labels_reason(settings, service)?))
}

/// Why a service's Traefik labels are ignored even though label-based routing is enabled.
pub(crate) fn ignored_labels_reason(settings: &Settings, service: &Service) -> Option<&'static str> {
    let on_container =
        service.spec.task.containers.first().is_some_and(|it| labels::has_any_traefik_label(&it.labels));
    (settings.http_labels && settings.http.labels.is_none() && on_container)
        .then_some("Traefik labels on the container are not read until you run `rswarm http enable` again")
}
