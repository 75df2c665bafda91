//! Warnings about changes that make something public that was protected, or that take a route away.

use super::sample_request;
use crate::http::{self, Routed};
use crate::model::{HttpRoute, Service};
use rswarm_routes::{Request, Route, Router, options};

/// The options of native routes that keep visitors out.
const PROTECTING: [&str; 4] = ["allow", "basic-auth", "forward-auth", "maintenance"];

/// The protections that a service's latest change has removed from requests that are still served.
pub(super) fn of_update(service: &Service, router: &Router<(&Service, &Route)>) -> Vec<String> {
    let Some(previous) = service.previous.last() else { return Vec::new() };
    let has =
        |route: &HttpRoute, name: &str| route.options.iter().any(|option| options::split(option).0 == name);
    let lost = previous.spec.endpoint.http.iter().filter_map(|former| {
        let current = service.spec.endpoint.http.iter().find(|route| route.place() == former.place());
        let is_lost = |name: &&str| has(former, name) && !current.is_some_and(|route| has(route, name));
        let lost: Vec<&str> = PROTECTING.into_iter().filter(is_lost).collect();
        let is_served = current.is_some() || open_route(&former.route().ok()?, router).is_some();
        let (name, place) = (&service.spec.name, former.place());
        (is_served && !lost.is_empty())
            .then(|| format!("service {name}: {place} is now served without {}", lost.join(" and ")))
    });
    lost.collect()
}

/// The effects of new settings on the routes that there were before, each with the name of its service.
pub fn of_settings(before: &[Routed<'_>], after: &[Routed<'_>]) -> Vec<(String, String)> {
    let (former, router) = (http::router(before), http::router(after));
    let routes = before.iter().flat_map(|routed| routed.routes.iter().map(|route| (routed.service, route)));
    let warnings = routes.filter(|(_, route)| route.blocked().is_none()).filter_map(|(service, route)| {
        let was_protected =
            route.restricts_access() && (route.condition().is_some() || open_route(route, &former).is_none());
        let same =
            after.iter().filter(|routed| routed.service.id == service.id).flat_map(|routed| &routed.routes);
        let remains = same.into_iter().any(|it| it.rule == route.rule && it.condition() == route.condition());
        let effect = match open_route(route, &router) {
            Some(open) if was_protected && !(remains && route.condition().is_some()) => {
                format!("loses its protection, and is served by {}", open.spec.name)
            }
            _ if !remains => "is no longer served".to_owned(),
            _ => return None,
        };
        Some((service.spec.name.clone(), format!("service {}: {} {effect}", service.spec.name, route.rule)))
    });
    warnings.collect()
}

/// The service that serves the requests of a route to everybody, if there is one.
fn open_route<'a>(route: &Route, router: &Router<(&'a Service, &Route)>) -> Option<&'a Service> {
    let (host, path) = sample_request(route)?;
    let ports = [false, true].into_iter().filter(|tls| route.entry_points.accept(*tls));
    let mut winners = ports.filter_map(|tls| Some((tls, *router.find(&Request::get(tls, &host, &path))?)));
    let open = winners.find(|(tls, (_, it))| !it.restricts_access() && (*tls || !it.redirects_to_https()));
    open.map(|(_, (service, _))| service)
}
