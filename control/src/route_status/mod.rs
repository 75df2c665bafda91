//! What a visitor experiences on each route: whether it is blocked or outranked, has a certificate, and leads to a task that
//! listens. `rswarm http ls`, `http why`, `status` and deployments all report from here.

mod certificate;
#[cfg(test)]
mod tests;
mod warnings;

pub use certificate::{CertificateStatus, HostsCertificate};
pub use warnings::{cluster_warnings, service_warnings};

use crate::http::{self, PORTS, Routed};
use crate::model::{ContentKind, Protocol, Service, Settings, Task};
use crate::state::State;
use crate::time::Timestamp;
use rswarm_routes::{EntryPoints, HostRule, Middleware, PathMatch, Request, Route, Router};

/// Why a route does not work.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum RouteProblem {
    /// Its configuration cannot be applied.
    #[error("blocked: {0}")]
    Blocked(String),
    /// It is only listed.
    #[error("not served: {0}")]
    NotServed(String),
    /// Another service gets its requests.
    #[error("a route of service {0} takes precedence")]
    Outranked(String),
    /// The service has no ready task, though it should.
    #[error("no task of {0} is ready")]
    NoReadyTask(String),
    /// The service is not meant to have tasks.
    #[error("{0} is scaled to 0, so no task is ready")]
    ScaledToZero(String),
    /// The tasks are not on a network that gateways reach.
    #[error("{0} uses the host network, which routes do not reach")]
    HostNetwork(String),
    /// Neither the labels nor the image name a port.
    #[error("the image exposes no port; add the label traefik.http.services.NAME.loadbalancer.server.port")]
    NoPort,
    /// The port is closed in every ready task.
    #[error("no task of {0} listens on port {1}, or only on localhost")]
    ClosedPort(String, u16),
    /// Its certificate is missing or has expired.
    #[error("{0}")]
    Certificate(String),
    /// A service keeps the gateways' port.
    #[error("service {0} publishes port {1}, so no route is served there")]
    PortTaken(String, u16),
    /// Its redirect leads nowhere.
    #[error("it redirects to HTTPS, where no route matches")]
    NoHttpsRoute,
    /// It is down on purpose.
    #[error("it is in maintenance mode")]
    Maintenance,
}

/// The way of one request.
#[derive(Clone, Debug)]
pub struct Explanation<'a> {
    /// The service that gets it.
    pub service: &'a Service,
    /// Its route.
    pub route: &'a Route,
    /// Whether it arrives with TLS in the end.
    pub uses_tls: bool,
    /// Whether something other than this route redirects it to HTTPS first.
    pub is_redirected: bool,
    /// The error that it meets.
    pub problem: Option<RouteProblem>,
}

/// The routes of a cluster, with everything that their status depends on.
pub struct Inspector<'a> {
    state: &'a State,
    settings: &'a Settings,
    router: Router<(&'a Service, &'a Route)>,
    certificates: certificate::Index<'a>,
    /// The services that publish ports 80 and 443 themselves.
    port_holders: [Option<&'a Service>; 2],
    now: Timestamp,
}

impl<'a> Inspector<'a> {
    /// Inspects the routes that [`http::all_with`] has returned for these settings. `now` is the wall clock's time.
    pub fn new(
        state: &'a State,
        settings: &'a Settings,
        all: &'a [Routed<'a>],
        certificates: &'a [HostsCertificate],
        now: Timestamp,
    ) -> Self {
        let port_holders = PORTS.map(|port| {
            let publishes = |it: &&Service| {
                it.endpoint.ports.iter().any(|it| it.published == port && it.protocol == Protocol::Tcp)
            };
            state.services().map(AsRef::as_ref).find(publishes)
        });
        let certificates = certificate::Index::new(certificates);
        Self { state, settings, router: http::router(all), certificates, port_holders, now }
    }

    /// The first problem of a route.
    pub fn problem(&self, service: &Service, route: &Route) -> Option<RouteProblem> {
        let outranked =
            || self.outranking(service, route).map(|it| RouteProblem::Outranked(it.spec.name.clone()));
        let certificate = || self.certificate_problem(route).map(RouteProblem::Certificate);
        let ports = [false, true]
            .into_iter()
            .filter(|tls| route.entry_points.accept(*tls) && (*tls || !route.requires_tls()));
        let port =
            ports.map(|tls| self.port_problem(tls)).collect::<Option<Vec<_>>>().and_then(|mut all| all.pop());
        self.configuration_problem(route)
            .or(port)
            .or_else(outranked)
            .or_else(|| self.upstream_problem(service, route))
            .or_else(certificate)
    }

    /// The route that a request takes, after a redirect to HTTPS if there is one.
    pub fn explain(&self, request: &Request<'_>) -> Option<Explanation<'a>> {
        let secure = Request { is_tls: true, ..*request };
        let first = self.router.find(request).copied();
        let is_upgraded =
            |(_, route): (&Service, &Route)| route.blocked().is_none() && route.redirects_to_https();
        let uses_tls = request.is_tls || first.is_none_or(is_upgraded);
        let last = if uses_tls { self.router.find(&secure).copied() } else { first };
        let (service, route) = last.or(first)?;
        let port = [request.is_tls, uses_tls].into_iter().find_map(|tls| self.port_problem(tls));
        let dead_end = last.is_none().then_some(RouteProblem::NoHttpsRoute);
        let certificate =
            || self.certificate(request.host).problem.filter(|_| uses_tls).map(RouteProblem::Certificate);
        let problem = port.or(dead_end).or_else(|| self.configuration_problem(route));
        let problem = problem.or_else(certificate).or_else(|| self.upstream_problem(service, route));
        let is_redirected = uses_tls && !request.is_tls && !route.redirects_to_https();
        Some(Explanation { service, route, uses_tls, is_redirected, problem })
    }

    /// The problem of the gateways' port for requests with or without TLS.
    fn port_problem(&self, is_tls: bool) -> Option<RouteProblem> {
        let port = PORTS[usize::from(is_tls)];
        self.port_holders[usize::from(is_tls)].map(|it| RouteProblem::PortTaken(it.spec.name.clone(), port))
    }

    fn configuration_problem(&self, route: &Route) -> Option<RouteProblem> {
        match route.blocked().map(str::to_owned) {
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
        if let Some(name) = secrets.find(|name| self.state.content_named(ContentKind::Secret, name).is_none())
        {
            return Some(RouteProblem::Blocked(format!("secret {name} does not exist")));
        }
        route
            .middlewares
            .iter()
            .any(|it| matches!(it, Middleware::Maintenance(_)))
            .then_some(RouteProblem::Maintenance)
    }

    /// The other service that gets even the plainest requests for this route, on all of its ports.
    fn outranking(&self, service: &Service, route: &Route) -> Option<&'a Service> {
        let host = match &route.rule.host {
            HostRule::Name(name) => name.clone(),
            HostRule::Wildcard(domain) => format!("-.{domain}"),
            HostRule::Any => "-".to_owned(),
            HostRule::Pattern(_) => return None,
        };
        let prefix = &route.rule.path;
        let path =
            if prefix.kind == PathMatch::Exact { prefix.path.clone() } else { format!("{}/~", prefix.path) };
        let ports = [false, true]
            .into_iter()
            .filter(|tls| route.entry_points.accept(*tls) && route.condition().is_none());
        let winners: Option<Vec<&Service>> = ports
            .map(|tls| {
                let (winner, _) = self.router.find(&Request::get(tls, &host, &path))?;
                (winner.id != service.id).then_some(*winner)
            })
            .collect();
        winners?.pop()
    }

    fn upstream_problem(&self, service: &Service, route: &Route) -> Option<RouteProblem> {
        let mut auth_servers = route.middlewares.iter().filter_map(|middleware| match middleware {
            Middleware::ForwardAuth(auth) => auth.upstream.as_ref(),
            _ => None,
        });
        let of_auth =
            auth_servers.find_map(|(name, it)| self.task_problem(self.state.service_named(name)?, it.port));
        // A router that only redirects HTTP needs no task.
        let redirects = route.entry_points == EntryPoints::Http
            && route.middlewares.iter().any(|it| matches!(it, Middleware::Redirect { .. }));
        of_auth.or_else(|| {
            self.task_problem(service, route.target.port).filter(|_| route.reaches_tasks() && !redirects)
        })
    }

    fn task_problem(&self, service: &Service, port: u16) -> Option<RouteProblem> {
        let name = service.spec.name.clone();
        let is_ready = |task: &&Task| task.is_wanted() && task.serves() && !self.state.is_lost(task);
        let ready: Vec<&Task> = self.state.tasks_of(service.id).map(AsRef::as_ref).filter(is_ready).collect();
        if service.spec.task.is_on_host() {
            Some(RouteProblem::HostNetwork(name))
        } else if service.spec.mode.replicas() == Some(0) {
            Some(RouteProblem::ScaledToZero(name))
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
