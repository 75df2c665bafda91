//! The status of the HTTP routes that receive Git sync webhooks.

use super::{RouteInspector, RouteProblem};
use crate::model::same_namespace;
use crate::rules::http::{TLS_PORT, webhooks};
use rswarm_routes::{HostRule, PathMatch, PathRule, Route, Rule};

impl RouteInspector<'_> {
    /// For each webhook, returns the name of its Git sync, its route, and the route's first problem.
    pub fn webhooks(&self) -> impl Iterator<Item = (&str, Route, Option<RouteProblem>)> {
        webhooks::hosts(self.state).map(|(sync, host)| {
            let path = PathRule::new(&webhooks::path(sync), PathMatch::Exact);
            let route = Route::new(Rule { host: HostRule::Name(host.into()), path }, 0);
            let problem = match self.port_holders[1].map(|holder| holder.spec.name.as_str()) {
                Some(name) if same_namespace(sync, name) => {
                    Some(RouteProblem::PortTaken(name.into(), TLS_PORT))
                }
                Some(_) => Some(RouteProblem::PortTaken("(in another namespace)".into(), TLS_PORT)),
                None => self.certificate_problem(&route).map(RouteProblem::Certificate),
            };
            (sync, route, problem)
        })
    }
}
