//! Derives the routes of all services from their sources. Routes use only the middlewares, files and auth servers
//! of their own namespace, apart from the cluster's default middlewares, which the namespace `default` defines.

use super::HttpSource;
use crate::model::{DEFAULT_NAMESPACE, auth_host, local_name, namespace_of, sibling};
use rswarm_routes::labels::{self, Context, Definitions, LabelRoutes};
use rswarm_routes::{ForwardAuth, Middleware, Protocol, Request, Route, Router, Target, address};
use std::collections::{BTreeMap, BTreeSet};

/// A service that may have routes.
#[derive(Clone, Copy, Debug)]
pub struct RouteCandidate<'a> {
    /// The service's name.
    pub name: &'a str,
    /// The inputs from which the service's routes are derived.
    pub source: &'a HttpSource,
    /// The lowest port exposed by the image of the service's newest ready task; 0 if there is none.
    pub exposed_port: u16,
}

/// The routes of each service, in the same order.
pub fn compile_routes(candidates: &[RouteCandidate<'_>]) -> Vec<LabelRoutes> {
    let mut members: BTreeMap<&str, Vec<RouteCandidate<'_>>> =
        BTreeMap::from([(DEFAULT_NAMESPACE, Vec::new())]);
    for candidate in candidates {
        members.entry(namespace_of(candidate.name)).or_default().push(*candidate);
    }
    let mut shared: BTreeMap<&str, Definitions> = members
        .iter()
        .map(|(namespace, members)| {
            (*namespace, labels::shared_middlewares(members.iter().map(|it| &it.source.labels)))
        })
        .collect();
    let settings = candidates.iter().find_map(|it| it.source.settings.labels.as_ref());
    let defaults = settings
        .map(|it| labels::select_middlewares(&it.default_middlewares, &shared[DEFAULT_NAMESPACE]))
        .unwrap_or_default();
    shared.values_mut().for_each(|definitions| definitions.extend(defaults.clone()));
    let mut compiled: Vec<LabelRoutes> =
        candidates.iter().map(|it| compile_service_routes(it, &shared[namespace_of(it.name)])).collect();
    let uses_forward_auth = |label_routes: &LabelRoutes| {
        label_routes.routes.iter().flat_map(|route| &route.middlewares).any(is_forward_auth)
    };
    if !compiled.iter().any(uses_forward_auth) {
        return compiled;
    }
    let routes = candidates.iter().zip(&compiled).flat_map(|(service, label_routes)| {
        let usable = label_routes.routes.iter().filter(|route| forwards_unchanged(route));
        usable.map(|route| (route, (service.name, route.target)))
    });
    let public = Router::new(routes);
    for (user, label_routes) in candidates.iter().zip(&mut compiled) {
        for middleware in label_routes.routes.iter_mut().flat_map(|route| &mut route.middlewares) {
            let Middleware::ForwardAuth(auth) = middleware else { continue };
            let is_default = defaults.values().any(|it| it.has_forward_auth_url(&auth.address));
            let namespace = if is_default { DEFAULT_NAMESPACE } else { namespace_of(user.name) };
            let user = Some(user).filter(|user| namespace_of(user.name) == namespace);
            match resolve_forward_auth(auth, user, &members[namespace], &public) {
                Ok((name, target)) => auth.upstream = Some((name.to_owned(), target)),
                Err(reason) => *middleware = Middleware::Blocked(format!("forward auth: {reason}")),
            }
        }
    }
    compiled
}

/// The container ports to which gateways connect, by the name of their service.
pub fn target_ports<'a>(
    services: impl IntoIterator<Item = (&'a str, &'a [Route])>,
) -> BTreeMap<&'a str, BTreeSet<u16>> {
    let mut ports: BTreeMap<&str, BTreeSet<u16>> = BTreeMap::new();
    for (name, route) in
        services.into_iter().flat_map(|(name, routes)| routes.iter().map(move |it| (name, it)))
    {
        let auth_servers = route.middlewares.iter().filter_map(|middleware| match middleware {
            Middleware::ForwardAuth(auth) => {
                auth.upstream.as_ref().map(|(name, it)| (name.as_str(), it.port))
            }
            _ => None,
        });
        let direct_target = route.reaches_tasks().then_some((name, route.target.port));
        for (name, port) in auth_servers.chain(direct_target).filter(|(_, port)| *port != 0) {
            ports.entry(name).or_default().insert(port);
        }
    }
    ports
}

fn compile_service_routes(candidate: &RouteCandidate<'_>, shared: &Definitions) -> LabelRoutes {
    let HttpSource { routes, labels, settings, port, .. } = candidate.source;
    let known_ports = [*port, candidate.exposed_port].into_iter().filter(|port| *port != 0);
    let default_port = known_ports.min_by_key(|port| (*port != 80, *port)).unwrap_or_default();
    let context =
        Context { service: local_name(candidate.name), settings: settings.labels.as_ref(), default_port };
    let mut label_routes = labels::read(labels, &context, shared);
    label_routes.routes.splice(..0, routes.iter().filter_map(|route| route.route_or_blocked()));
    for route in &mut label_routes.routes {
        let files = route.middlewares.iter_mut().filter_map(|middleware| match middleware {
            Middleware::BasicAuth(auth) => auth.secret.as_mut(),
            Middleware::Maintenance(page) => page.config.as_mut(),
            _ => None,
        });
        files.for_each(|name| *name = sibling(candidate.name, name));
        if settings.redirect_https && route.middlewares.first() != Some(&Middleware::https_redirect()) {
            route.middlewares.insert(0, Middleware::https_redirect());
        }
        route.timeouts.response = route.timeouts.response.or(settings.response_timeout);
        route.timeouts.idle = route.timeouts.idle.or(settings.idle_timeout);
    }
    label_routes
}

fn is_forward_auth(middleware: &Middleware) -> bool {
    matches!(middleware, Middleware::ForwardAuth(_))
}

/// Whether the route forwards requests to a task with the path unchanged.
fn forwards_unchanged(route: &Route) -> bool {
    route.reaches_tasks() && !route.middlewares.iter().any(|it| matches!(it, Middleware::Rewrite(_)))
}

/// Resolves a forward auth URL to a service. `user` is the service that uses the middleware. The URL's host can be:
/// a service in the stack of `user` or among `candidates`; a DNS name on a network of `user` or of the service that defines
/// the middleware; or the host of a route.
fn resolve_forward_auth<'a>(
    auth: &ForwardAuth,
    user: Option<&RouteCandidate<'a>>,
    candidates: &[RouteCandidate<'a>],
    public: &Router<(&'a str, Target)>,
) -> Result<(&'a str, Target), String> {
    let unresolved = || format!("{} is neither a service on its networks nor a route", auth.address);
    let (host, (authority, path)) = auth_host(&auth.address).zip(auth.split()).ok_or_else(unresolved)?;
    let is_tls = auth.address.starts_with("https://");
    let default = if is_tls { (443, Protocol::Https) } else { (80, Protocol::Http1) };
    let port = authority.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(default.0);
    let defines = |it: &&RouteCandidate<'_>| {
        labels::forward_auth_urls(&it.source.labels).any(|url| url == auth.address)
    };
    for client in user.into_iter().chain(candidates.iter().filter(defines)) {
        match resolve_service_name(&host, client, candidates)[..] {
            [] => {}
            [name] => return Ok((name, Target { port, protocol: default.1, keeps_host: true })),
            [one, other, ..] => return Err(format!("{host} is a name of both {one} and {other}")),
        }
    }
    let path = address::path(path.split('?').next().unwrap_or(path)).map_err(|_| unresolved())?;
    let route = [is_tls, true].into_iter().find_map(|tls| public.find(&Request::get(tls, &host, &path)));
    // Require a route for exactly this host, so that a catch-all route never authorizes requests in place of a missing
    // auth service.
    let is_named =
        |name: &str| candidates.iter().any(|it| it.name == name && has_route_for_host(it.source, &host));
    route.copied().filter(|(name, _)| port == default.0 && is_named(name)).ok_or_else(unresolved)
}

/// The services that a name resolves to for `client`.
fn resolve_service_name<'a>(
    host: &str,
    client: &RouteCandidate<'_>,
    candidates: &[RouteCandidate<'a>],
) -> Vec<&'a str> {
    let in_stack = client.name.split_once('_').map(|(stack, _)| format!("{stack}_{host}"));
    let find_by_name = |name: &str| candidates.iter().find(|it| it.name.eq_ignore_ascii_case(name));
    if let Some(found) =
        in_stack.and_then(|name| find_by_name(&name)).or_else(|| find_by_name(&sibling(client.name, host)))
    {
        return vec![found.name];
    }
    let has_alias = |it: &&RouteCandidate<'_>| {
        let mut networks = it.source.names_by_network.iter();
        networks.any(|(network, names)| {
            names.contains(host) && client.source.names_by_network.contains_key(network)
        })
    };
    candidates.iter().filter(has_alias).map(|it| it.name).collect()
}

/// Whether one of a service's routes is for exactly this host.
fn has_route_for_host(source: &HttpSource, host: &str) -> bool {
    let context = Context { settings: source.settings.labels.as_ref(), ..Context::default() };
    let labeled = labels::read(&source.labels, &context, &Definitions::new()).routes;
    let mut routes = source.routes.iter().filter_map(|route| route.to_gateway_route().ok()).chain(labeled);
    routes.any(|route| matches!(&route.rule.host, rswarm_routes::HostRule::Name(name) if name == host))
}
