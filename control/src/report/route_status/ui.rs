//! The status of the web UI's route.

use super::{RouteInspector, RouteProblem};
use crate::rules::http::{TLS_PORT, has_gateway, ui};
use rswarm_routes::{HostRule, PathRule, Route, Rule};

impl RouteInspector<'_> {
    /// The web UI's route and its first problem, if the cluster serves it.
    pub fn web_ui(&self) -> Option<(Route, Option<RouteProblem>)> {
        let host = ui::host(self.state)?;
        let route = Route::new(Rule { host: HostRule::Name(host.into()), path: PathRule::default() }, 0);
        let problem = if self.port_holders[1].is_some() {
            Some(RouteProblem::NotServed(format!("a service publishes port {TLS_PORT}")))
        } else if !self.state.nodes().any(|node| has_gateway(node)) {
            Some(RouteProblem::NotServed("no node has a gateway".into()))
        } else if self.settings.gateways.trusted.is_empty() {
            self.certificate_status(host).problem.map(RouteProblem::Certificate)
        } else {
            // A trusted load balancer may terminate TLS, so report a missing certificate only if one is expected.
            self.certificate_problem(&route).map(RouteProblem::Certificate)
        };
        Some((route, problem))
    }
}
