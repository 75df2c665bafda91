//! Routes: how the requests that match a rule reach a service.

use crate::{Matcher, Middleware, PathMatch, Redirect, Rule};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A route to a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The hosts and paths that the route matches.
    pub rule: Rule,
    /// The gateway ports on which the route is served.
    pub entry_points: EntryPoints,
    /// The Traefik router from which the route was derived; `None` for a native route.
    pub router: Option<LabelRouter>,
    /// The middlewares, in the order in which they run.
    pub middlewares: Vec<Middleware>,
    /// The port and protocol of the tasks.
    pub target: Target,
    /// The name of the cookie for sticky sessions.
    pub cookie: Option<String>,
    /// Timeouts that differ from the defaults.
    pub timeouts: Timeouts,
}

/// A router defined by Traefik labels. It becomes one route for each host and path combination in its rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelRouter {
    /// The router's name.
    pub name: String,
    /// The router's full rule, if hosts and paths alone do not express it.
    pub condition: Option<Matcher>,
    /// The source text of `condition`.
    pub condition_text: String,
    /// The priority set in the router's labels; 0 selects the default.
    pub priority: i64,
    /// The length of the router's rule, which is its default priority.
    pub rule_length: i64,
    /// The certificate domains listed in the router's `tls.domains` option.
    pub domains: Vec<String>,
    /// Whether label routing was enabled under rswarm 0.1.0, in which case that release's route precedence still
    /// applies.
    pub is_legacy: bool,
    /// Whether this router stays disabled until `rswarm http enable` is run again, because rswarm 0.1.0 did not serve
    /// it.
    pub is_held: bool,
}

/// The ports of a gateway on which a route applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EntryPoints {
    /// Ports 80 and 443.
    #[default]
    All,
    /// Port 80.
    Http,
    /// Port 443.
    Https,
    /// Neither port: the route is listed but not served.
    None,
}

/// Where a service's tasks accept requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The port in the containers; 0 if it is not known.
    pub port: u16,
    /// The protocol that tasks speak on the port.
    pub protocol: Protocol,
    /// Whether the client's `Host` header is passed on to the task.
    pub keeps_host: bool,
}

/// The protocol that a task speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// HTTP/1.1.
    #[default]
    Http1,
    /// HTTP/2 without TLS (h2c), as used by gRPC.
    Http2,
    /// HTTP/1.1 over TLS.
    Https,
}

/// The timeouts of a route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// How long a task may take to begin its response, once it has the whole request.
    pub response: Option<Duration>,
    /// How long a client may pause an upload or a download.
    pub idle: Option<Duration>,
}

impl Route {
    /// Creates a route without a Traefik router or middlewares, served over both HTTP and HTTPS.
    pub fn new(rule: Rule, port: u16) -> Self {
        Self {
            rule,
            entry_points: EntryPoints::All,
            router: None,
            middlewares: Vec::new(),
            target: Target { port, ..Target::default() },
            cookie: None,
            timeouts: Timeouts::default(),
        }
    }

    /// Whether both routes match the same requests, and neither takes precedence.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let key = |route: &Self| {
            (route.rule.path.kind == PathMatch::Exact, route.router.as_ref().map_or(0, |it| it.priority))
        };
        let overlaps = |tls| self.entry_points.accept(tls) && other.entry_points.accept(tls);
        (&self.rule.host, &self.rule.path.path) == (&other.rule.host, &other.rule.path.path)
            && key(self) == key(other)
            && self.condition() == other.condition()
            && (overlaps(false) || overlaps(true))
    }

    /// The condition beyond host and path, if there is one.
    pub fn condition(&self) -> Option<&Matcher> {
        self.router.as_ref()?.condition.as_ref()
    }

    /// Returns the reason why the route rejects all requests, if it is blocked.
    pub fn blocked_reason(&self) -> Option<&str> {
        self.middlewares.iter().find_map(|middleware| match middleware {
            Middleware::Blocked(reason) => Some(reason.as_str()),
            _ => None,
        })
    }

    /// Whether some clients are denied access to the task.
    pub fn restricts_access(&self) -> bool {
        self.middlewares.iter().any(Middleware::restricts_access)
    }

    /// Whether any request can reach a task.
    pub fn reaches_tasks(&self) -> bool {
        !self.middlewares.iter().any(|middleware| {
            matches!(
                middleware,
                Middleware::Blocked(_)
                    | Middleware::Respond(_)
                    | Middleware::Maintenance(_)
                    | Middleware::Redirect { to: Redirect::Url { .. }, .. }
            )
        })
    }

    /// Whether clients can use the route only with TLS.
    pub fn requires_tls(&self) -> bool {
        self.entry_points == EntryPoints::Https
            || self.entry_points == EntryPoints::All && self.redirects_to_https()
    }

    /// Whether the route redirects plain HTTP requests to HTTPS.
    pub fn redirects_to_https(&self) -> bool {
        self.middlewares.iter().any(|middleware| {
            matches!(middleware, Middleware::Redirect { to: Redirect::Scheme { scheme, .. }, .. } if scheme == "https")
        })
    }
}

impl LabelRouter {
    /// The explicit priority, or else the rule's length.
    pub fn effective_priority(&self) -> i64 {
        if self.priority == 0 { self.rule_length } else { self.priority }
    }
}

impl EntryPoints {
    /// Whether these entry points include the HTTPS port (if `tls`) or the HTTP port (otherwise).
    pub fn accept(self, tls: bool) -> bool {
        match self {
            Self::All => true,
            Self::Http => !tls,
            Self::Https => tls,
            Self::None => false,
        }
    }
}

impl Default for Target {
    fn default() -> Self {
        Self { port: 80, protocol: Protocol::Http1, keeps_host: true }
    }
}
