//! Warnings about changes that expose a protected route or remove a route.

use super::sample_request;
use crate::model::{Service, Settings, describe_for, local_name, same_namespace};
use crate::rules::http::{self, ServiceRoutes};
use rswarm_routes::labels::{self, Context};
use rswarm_routes::{HostRule, Middleware, Request, Route, Router};
use std::collections::BTreeSet;

/// Returns warnings about access restrictions (such as basic auth) that a service's latest change removed from routes
/// that are still served.
pub(super) fn removed_protections(
    settings: &Settings,
    service: &Service,
    routed_services: &[ServiceRoutes<'_>],
    router: &Router<(&Service, &Route)>,
) -> BTreeSet<String> {
    let Some(previous) = service.previous.last().map(|it| &it.spec) else { return BTreeSet::new() };
    let all_labels: Vec<_> = routed_services
        .iter()
        .filter(|routed| same_namespace(&routed.service.spec.name, &previous.name))
        .map(|routed| http::exposed_labels(settings, &routed.service.spec))
        .collect();
    let context = Context {
        service: local_name(&previous.name),
        settings: settings.http.labels.as_ref(),
        default_port: 0,
    };
    let labeled = labels::read(
        &http::exposed_labels(settings, previous),
        &context,
        &labels::shared_middlewares(&all_labels),
    );
    let native = previous.endpoint.http.iter().filter_map(|route| route.to_gateway_route().ok());
    let current = routed_services
        .iter()
        .find(|routed| routed.service.id == service.id)
        .map_or(&[][..], |it| &it.routes);
    let warnings = native.chain(labeled.routes).filter_map(|old_route| {
        let is_same = |it: &&Route| it.rule == old_route.rule && router_name(it) == router_name(&old_route);
        let successor =
            current.iter().find(is_same).or_else(|| Some(find_unprotected_route(&old_route, router)?.1))?;
        let lost: Vec<&str> =
            access_restrictions(&old_route).difference(&access_restrictions(successor)).copied().collect();
        (!lost.is_empty() && successor.reaches_tasks())
            .then(|| format!("{} is now served without {}", describe_route(&old_route), lost.join(" and ")))
    });
    warnings.collect()
}

/// Finds protected routes that are overridden by an overlapping unprotected route. Returns the affected services, each
/// with a warning. A native route with a longer path on the same host is treated as a deliberate exception. Routers
/// from labels are ranked among themselves as in Traefik.
pub(super) fn protection_gaps<'a>(
    routed_services: &'a [ServiceRoutes<'_>],
    router: &Router<(&Service, &Route)>,
) -> Vec<(Vec<&'a str>, String)> {
    let routes = || {
        routed_services
            .iter()
            .flat_map(|it| it.routes.iter().map(|route| (it.service.spec.name.as_str(), route)))
    };
    let protected =
        routes().filter(|(_, route)| route.reaches_tasks() && !access_restrictions(route).is_empty());
    let gaps = protected.filter_map(|(name, guard)| {
        let open: Vec<_> = routes().filter(|(_, open)| bypasses_protection(guard, open, router)).collect();
        let (other, first) = open.first()?;
        let suffix = if open.len() > 1 { format!(", nor {} more", open.len() - 1) } else { String::new() };
        let first = if same_namespace(name, other) { describe_route(first) } else { "a route".to_owned() };
        let guard = describe_route(guard);
        let other = describe_for(name, "service", other);
        let text = format!(
            "service {name}: {guard} does not protect {first} of {other}, which takes precedence{suffix}"
        );
        let other_names = open.iter().map(|(other, _)| *other).filter(|other| same_namespace(name, other));
        Some((std::iter::once(name).chain(other_names).collect(), text))
    });
    gaps.collect()
}

fn bypasses_protection(guard: &Route, open: &Route, router: &Router<(&Service, &Route)>) -> bool {
    let is_narrower = guard.rule.path.path.len() > open.rule.path.path.len();
    let overlaps = match (&guard.rule.host, &open.rule.host) {
        _ if guard.router.is_some() && open.router.is_some() => false,
        (own, other) if own == other => {
            guard.router.is_some() != open.router.is_some() && guard.rule != open.rule
        }
        (HostRule::Any, _) => is_narrower,
        (HostRule::Wildcard(domain), HostRule::Name(name)) => {
            is_narrower && name.split_once('.').is_some_and(|(_, parent)| parent == domain)
        }
        _ => false,
    };
    if !overlaps || open.restricts_access() || !open.reaches_tasks() {
        return false;
    }
    let samples = sample_request(open).zip(sample_request(if is_narrower { guard } else { open }));
    let Some(((host, _), (_, path))) = samples else { return false };
    let mut ports = [false, true].into_iter().filter(|tls| guard.entry_points.accept(*tls));
    let wins =
        |tls| router.find(&Request::get(tls, &host, &path)).is_some_and(|(_, it)| std::ptr::eq(*it, open));
    // Skip protected routes with an extra match condition, since they may not apply to the sample request at all.
    guard.condition().is_none() && guard.rule.path.matches(&path) && ports.any(wins)
}

/// A route's access restrictions, named as in rswarm's own route options (`allow`, `basic-auth` and so on).
fn access_restrictions(route: &Route) -> BTreeSet<&'static str> {
    let names = route.middlewares.iter().filter_map(|middleware| match middleware {
        Middleware::IpAllowList(_) => Some("allow"),
        Middleware::BasicAuth(_) => Some("basic-auth"),
        Middleware::ForwardAuth(_) => Some("forward-auth"),
        Middleware::Maintenance(_) => Some("maintenance"),
        _ => None,
    });
    names.collect()
}

fn router_name(route: &Route) -> Option<&str> {
    route.router.as_ref().map(|router| router.name.as_str())
}

fn describe_route(route: &Route) -> String {
    router_name(route).map_or(route.rule.to_string(), |name| format!("{} (router {name})", route.rule))
}

/// Describes how new settings affect the existing routes. Each effect comes with the name of its service.
pub fn describe_settings_effects(
    before: &[ServiceRoutes<'_>],
    after: &[ServiceRoutes<'_>],
) -> Vec<(String, String)> {
    let old_router = http::build_router(before);
    let router = http::build_router(after);
    let routes = before.iter().flat_map(|routed| routed.routes.iter().map(|route| (routed.service, route)));
    let warnings =
        routes.filter(|(_, route)| route.blocked_reason().is_none()).filter_map(|(service, route)| {
            let was_protected = route.restricts_access()
                && (route.condition().is_some() || find_unprotected_route(route, &old_router).is_none());
            let matching = after
                .iter()
                .filter(|routed| routed.service.id == service.id)
                .flat_map(|routed| &routed.routes);
            let remains =
                matching.into_iter().any(|it| it.rule == route.rule && it.condition() == route.condition());
            let effect = match find_unprotected_route(route, &router) {
                Some((open, _)) if was_protected && !(remains && route.condition().is_some()) => {
                    format!("loses its protection, and is served by {}", open.spec.name)
                }
                _ if !remains => "is no longer served".to_owned(),
                _ => return None,
            };
            Some((
                service.spec.name.clone(),
                format!("service {}: {} {effect}", service.spec.name, describe_route(route)),
            ))
        });
    warnings.collect()
}

/// The unprotected route that serves another route's requests, if there is one.
fn find_unprotected_route<'a>(
    route: &Route,
    router: &Router<(&'a Service, &'a Route)>,
) -> Option<(&'a Service, &'a Route)> {
    let (host, path) = sample_request(route)?;
    let ports = [false, true].into_iter().filter(|tls| route.entry_points.accept(*tls));
    let mut winners = ports.filter_map(|tls| Some((tls, *router.find(&Request::get(tls, &host, &path))?)));
    let open = winners.find(|(tls, (_, it))| !it.restricts_access() && (*tls || !it.redirects_to_https()));
    open.map(|(_, winner)| winner)
}
