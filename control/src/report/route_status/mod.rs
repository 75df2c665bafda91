//! The status of each route as a client sees it: whether it is blocked or outranked, has a certificate, and reaches a
//! task that listens. `rswarm http ls`, `http why`, `status` and deployments all report from here.

mod certificate;
mod exposure;
#[cfg(test)]
mod tests;
mod ui;
mod warnings;
mod webhooks;

pub use certificate::{CertificateStatus, ParsedCertificate};
pub use exposure::describe_settings_effects as settings_warnings;
pub(crate) use warnings::ignored_labels_reason;
pub(crate) use warnings::warnings_by_service;
pub use warnings::{cluster_warnings, service_warnings, with_rollback_warnings};

use crate::model::{FileObjectKind, Protocol, Service, Settings, Task, same_namespace};
use crate::rules::http::{self, GATEWAY_PORTS, ServiceRoutes};
use crate::state::State;
use crate::time::Timestamp;
use rswarm_routes::{EntryPoints, HostRule, Middleware, PathMatch, Redirect, Request, Route, Router};

/// Why a route does not work.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum RouteProblem {
    /// The route's configuration cannot be applied.
    #[error("blocked: {0}")]
    Blocked(String),
    /// The route is listed, but gateways do not serve it.
    #[error("not served: {0}")]
    NotServed(String),
    /// Another service's route takes precedence.
    #[error("a route of service {0} takes precedence")]
    Outranked(String),
    /// An unprotected router gets requests that this route should protect.
    #[error(
        "the route protects nothing, because the unprotected {0} takes precedence; give it a higher priority"
    )]
    Bypassed(String),
    /// The route redirects to itself.
    #[error("the route redirects to itself; to redirect HTTP to HTTPS, put https:// before the host")]
    RedirectLoop,
    /// The route rejects the specific request being explained.
    #[error("the request is rejected with {0}")]
    Rejected(&'static str),
    /// The service has no ready task, though it should.
    #[error("no task of {0} is ready")]
    NoReadyTask(String),
    /// The service is scaled to zero.
    #[error("{0} is scaled to 0, so no task is ready")]
    ScaledToZero(String),
    /// The route belongs to the Kubernetes object with this name, and leads to no workload.
    #[error("the Service behind {0} is missing, or selects no pod")]
    NoBackend(String),
    /// The tasks are not on a network that gateways reach.
    #[error("{0} uses the host network, which routes do not reach")]
    HostNetwork(String),
    /// Neither the labels nor the image name a port.
    #[error("the image exposes no port; add the label traefik.http.services.NAME.loadbalancer.server.port")]
    NoPort,
    /// The port is closed in every ready task.
    #[error("no task of {0} listens on port {1} (or it is bound only to localhost)")]
    ClosedPort(String, u16),
    /// The route's certificate is missing or has expired.
    #[error("{0}")]
    Certificate(String),
    /// A service publishes the gateways' port.
    #[error("service {0} publishes port {1}, so no route is served there")]
    PortTaken(String, u16),
    /// The route redirects to HTTPS, but no HTTPS route matches.
    #[error("the route redirects to HTTPS, where no route matches")]
    NoHttpsRoute,
    /// The route is in maintenance mode.
    #[error("the route is in maintenance mode")]
    Maintenance,
}

/// How one request is routed.
#[derive(Clone, Debug)]
pub struct RoutingExplanation<'a> {
    /// The service that receives the request.
    pub service: &'a Service,
    /// The matching route.
    pub route: &'a Route,
    /// Whether the request uses TLS after any redirect.
    pub uses_tls: bool,
    /// Whether something other than this route redirects the request to HTTPS first.
    pub is_redirected: bool,
    /// The problem that the request encounters.
    pub problem: Option<RouteProblem>,
}

/// The routes of a cluster, with everything that their status depends on.
pub struct RouteInspector<'a> {
    state: &'a State,
    settings: &'a Settings,
    router: Router<(&'a Service, &'a Route)>,
    certificates: certificate::CertificateIndex<'a>,
    /// The services that publish ports 80 and 443 themselves.
    port_holders: [Option<&'a Service>; 2],
    now: Timestamp,
}

impl<'a> RouteInspector<'a> {
    /// Inspects the routes that [`http::routed_services_with`] returned for these settings. `now` is wall-clock time.
    pub fn new(
        state: &'a State,
        settings: &'a Settings,
        routed_services: &'a [ServiceRoutes<'a>],
        certificates: &'a [ParsedCertificate],
        now: Timestamp,
    ) -> Self {
        let port_holders = GATEWAY_PORTS.map(|port| {
            let publishes = |it: &&Service| {
                it.endpoint.ports.iter().any(|it| it.published == port && it.protocol == Protocol::Tcp)
            };
            state.services().map(AsRef::as_ref).find(publishes)
        });
        let certificates = certificate::CertificateIndex::new(certificates, now);
        Self { state, settings, router: http::build_router(routed_services), certificates, port_holders, now }
    }

    /// The first problem of a route.
    pub fn route_problem(&self, service: &Service, route: &Route) -> Option<RouteProblem> {
        let outranked = || self.shadowing_problem(service, route);
        let certificate = || self.certificate_problem(route).map(RouteProblem::Certificate);
        let ports = [false, true]
            .into_iter()
            .filter(|tls| route.entry_points.accept(*tls) && (*tls || !route.requires_tls()));
        let port = ports
            .map(|tls| self.port_problem(service, tls))
            .collect::<Option<Vec<_>>>()
            .and_then(|mut all| all.pop());
        self.configuration_problem(route)
            .or(port)
            .or_else(outranked)
            .or_else(|| self.upstream_problem(service, route))
            .or_else(certificate)
    }

    /// The route that a request takes, after a redirect to HTTPS if there is one.
    pub fn explain_request(&self, request: &Request<'_>) -> Option<RoutingExplanation<'a>> {
        let secure = Request { is_tls: true, ..*request };
        let first = self.router.find(request).copied();
        let is_upgraded =
            |(_, route): (&Service, &Route)| route.blocked_reason().is_none() && route.redirects_to_https();
        let uses_tls = request.is_tls || first.is_none_or(is_upgraded);
        let last = if uses_tls { self.router.find(&secure).copied() } else { first };
        let (service, route) = last.or(first)?;
        let port = [request.is_tls, uses_tls].into_iter().find_map(|tls| self.port_problem(service, tls));
        let dead_end = last.is_none().then_some(RouteProblem::NoHttpsRoute);
        let certificate = || self.request_certificate_problem(request.host, route).filter(|_| uses_tls);
        let problem = port.or(dead_end).or_else(|| self.configuration_problem(route));
        let problem = problem.or_else(|| certificate().map(RouteProblem::Certificate));
        let problem =
            problem.or_else(|| self.request_rejection(&Request { is_tls: uses_tls, ..*request }, route));
        let problem =
            problem.or_else(|| self.redirect_loop(route)).or_else(|| self.upstream_problem(service, route));
        let is_redirected = uses_tls && !request.is_tls && !route.redirects_to_https();
        Some(RoutingExplanation { service, route, uses_tls, is_redirected, problem })
    }

    /// The problem of a plain HTTP route whose port a service publishes, even if HTTPS still reaches the route.
    pub(crate) fn plain_http_problem(&self, service: &Service, route: &Route) -> Option<RouteProblem> {
        self.port_problem(service, false)
            .filter(|_| route.entry_points.accept(false) && !route.requires_tls())
    }

    /// Why gateways cannot serve the HTTP or HTTPS port, if they cannot.
    fn port_problem(&self, service: &Service, is_tls: bool) -> Option<RouteProblem> {
        let port = GATEWAY_PORTS[usize::from(is_tls)];
        self.port_holders[usize::from(is_tls)]
            .map(|it| RouteProblem::PortTaken(visible_name(service, it), port))
    }

    fn configuration_problem(&self, route: &Route) -> Option<RouteProblem> {
        if http::ui::host(self.state).is_some_and(|host| http::ui::is_for_host(route, host)) {
            return Some(RouteProblem::NotServed("its host is reserved for the web UI".into()));
        }
        match route.blocked_reason().map(str::to_owned) {
            Some(reason) if route.entry_points == EntryPoints::None => {
                return Some(RouteProblem::NotServed(reason));
            }
            Some(reason) => return Some(RouteProblem::Blocked(reason)),
            None => {}
        }
        let mut secrets = route.middlewares.iter().filter_map(|middleware| match middleware {
            Middleware::BasicAuth(auth) => auth.secret.as_ref(),
            _ => None,
        });
        if let Some(name) =
            secrets.find(|name| self.state.file_object_by_name(FileObjectKind::Secret, name).is_none())
        {
            return Some(RouteProblem::Blocked(format!("secret {name} does not exist")));
        }
        route
            .middlewares
            .iter()
            .any(|it| matches!(it, Middleware::Maintenance(_)))
            .then_some(RouteProblem::Maintenance)
    }

    /// Reports a route that is shadowed: on all of its ports, another route wins even its simplest requests.
    fn shadowing_problem(&self, service: &Service, route: &Route) -> Option<RouteProblem> {
        let (host, path) = sample_request(route)?;
        let priority =
            |it: &Route| it.router.as_ref().filter(|it| !it.is_legacy).map(|it| it.effective_priority());
        let problems = [false, true].into_iter().filter(|tls| route.entry_points.accept(*tls)).map(|tls| {
            let (owner, winner) = *self.router.find(&Request::get(tls, &host, &path))?;
            // Report only shadowing that is certain: the sample request could miss this route's condition, or match the
            // winning route's condition by chance.
            let is_certain = winner.condition().is_none()
                && (route.condition().is_none()
                    || priority(winner).zip(priority(route)).is_some_and(|(it, own)| it > own));
            let name = winner
                .router
                .as_ref()
                .map_or(format!("route {}", winner.rule), |it| format!("router {}", it.name));
            let name = if same_namespace(&service.spec.name, &owner.spec.name) {
                name
            } else {
                "route of another namespace".into()
            };
            let bypassed = route.restricts_access() && !winner.restricts_access();
            let outranked =
                (owner.id != service.id).then(|| RouteProblem::Outranked(visible_name(service, owner)));
            bypassed.then_some(RouteProblem::Bypassed(name)).or(outranked).filter(|_| is_certain)
        });
        problems
            .collect::<Option<Vec<_>>>()
            .and_then(|mut all| all.pop())
            .or_else(|| self.redirect_loop(route))
    }

    fn redirect_loop(&self, route: &Route) -> Option<RouteProblem> {
        let url = route.middlewares.iter().find_map(|middleware| match middleware {
            Middleware::Redirect { to: Redirect::Url { url, .. }, .. } => url.split(['?', '#']).next(),
            _ => None,
        })?;
        let (sample, _) = sample_request(route)?;
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let request = Request::get(
            true,
            if host.is_empty() { &sample } else { host },
            if path.is_empty() { "/" } else { path },
        );
        // A catch-all route that redirects to an explicit host is not treated as a loop, since that host may be served
        // outside the cluster.
        let is_own = route.rule.host != HostRule::Any || host.is_empty();
        self.router
            .find(&request)
            .filter(|(_, it)| is_own && std::ptr::eq(*it, route))
            .map(|_| RouteProblem::RedirectLoop)
    }

    /// Why the gateway rejects this specific request. IP allow lists are not checked if the client address is
    /// unspecified.
    fn request_rejection(&self, request: &Request<'_>, route: &Route) -> Option<RouteProblem> {
        let peer = request.peer;
        let rejects = |middleware: &Middleware| match middleware {
            Middleware::IpAllowList(list) if !peer.is_unspecified() => !list
                .strategy
                .select(peer, peer, &[Some(peer)])
                .is_some_and(|it| list.ranges.iter().any(|range| range.contains(it))),
            Middleware::AllowedHosts(hosts) => {
                !hosts.iter().any(|host| host.eq_ignore_ascii_case(request.host))
            }
            _ => false,
        };
        let ambiguous = self
            .router
            .is_ambiguous(request)
            .then_some("400, because its path could be read as a protected one");
        ambiguous
            .or(route.middlewares.iter().any(rejects).then_some("403, because it is not allowed"))
            .map(RouteProblem::Rejected)
    }

    fn upstream_problem(&self, service: &Service, route: &Route) -> Option<RouteProblem> {
        let mut auth_servers = route.middlewares.iter().filter_map(|middleware| match middleware {
            Middleware::ForwardAuth(auth) => auth.upstream.as_ref(),
            _ => None,
        });
        let auth_server_problem = auth_servers.find_map(|(name, it)| {
            let server = self.state.service_by_name(name)?;
            self.task_problem(server, visible_name(service, server), it.port)
        });
        // A router that only redirects HTTP needs no task.
        let redirects = route.entry_points == EntryPoints::Http
            && route.middlewares.iter().any(|it| matches!(it, Middleware::Redirect { .. }));
        auth_server_problem.or_else(|| {
            self.task_problem(service, service.spec.name.clone(), route.target.port)
                .filter(|_| route.reaches_tasks() && !redirects)
        })
    }

    /// Whether the service is waking from scale-to-zero: requests are held for its first task, which has not failed so
    /// far.
    fn is_waking(&self, service: &Service) -> bool {
        let mut tasks =
            self.state.tasks_of(service.id).filter(|it| it.desired != crate::model::Desired::Remove);
        service.wake_timeout().is_some()
            && tasks.all(|it| {
                it.is_live() && it.status.running_at.is_none() && it.status.pending_reason.is_none()
            })
    }

    fn task_problem(&self, service: &Service, name: String, port: u16) -> Option<RouteProblem> {
        if let Some(frontend) = service.spec.endpoint.frontend() {
            let namespace_services =
                self.state.services().filter(|it| same_namespace(&it.spec.name, &service.spec.name));
            let problems = namespace_services.filter_map(|backend| {
                let endpoint = backend.spec.endpoint.find_named(frontend.name())?;
                let port = endpoint.backend_port(frontend, port, Protocol::Tcp)?;
                Some(self.task_problem(backend, backend.spec.name.clone(), port))
            });
            // One backend without a problem is enough.
            return problems.min().unwrap_or(Some(without_tasks(service, name)));
        }
        let is_ready = |task: &&Task| task.is_wanted() && task.is_serving() && !self.state.is_lost(task);
        let ready: Vec<&Task> = self.state.tasks_of(service.id).map(AsRef::as_ref).filter(is_ready).collect();
        if service.spec.task.uses_host_network() {
            Some(RouteProblem::HostNetwork(name))
        } else if service.is_idle() || ready.is_empty() && self.is_waking(service) {
            None
        } else if service.effective_mode().replicas() == Some(0) || service.is_stopped() {
            Some(without_tasks(service, name))
        } else if ready.is_empty() {
            Some(RouteProblem::NoReadyTask(name))
        } else if port == 0 {
            Some(RouteProblem::NoPort)
        } else {
            let is_closed = ready.iter().all(|task| task.status.closed_ports.contains(&port));
            is_closed.then_some(RouteProblem::ClosedPort(name, port))
        }
    }
}

/// The name to show for `other` in a message about `service`. Names from other namespaces are hidden.
fn visible_name(service: &Service, other: &Service) -> String {
    let name = &other.spec.name;
    if same_namespace(&service.spec.name, name) { name.clone() } else { "(in another namespace)".into() }
}

/// A sample host and path that match a route's rule and are unlikely to match any narrower rule.
fn sample_request(route: &Route) -> Option<(String, String)> {
    let host = match &route.rule.host {
        HostRule::Name(name) => name.clone(),
        HostRule::Wildcard(domain) => format!("-.{domain}"),
        HostRule::Any => "-".to_owned(),
        HostRule::Pattern(_) => return None,
    };
    let rule = &route.rule.path;
    Some((host, if rule.kind == PathMatch::Exact { rule.path.clone() } else { format!("{}/~", rule.path) }))
}

fn without_tasks(service: &Service, name: String) -> RouteProblem {
    match service.spec.labels.get(crate::model::Manifest::PLACEHOLDER_LABEL) {
        Some(object) => RouteProblem::NoBackend(object.clone()),
        None => RouteProblem::ScaledToZero(name),
    }
}
