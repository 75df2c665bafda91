//! Parses routers from Traefik labels, `traefik.http.routers.NAME.OPTION`. A router that cannot be applied becomes a
//! blocking route. Dropping it instead would let another router serve its requests unprotected.

use super::middlewares::{self, MiddlewareDefinition};
use super::options::Options;
use super::services::{self, Backends};
use super::{Context, rule};
use crate::{EntryPoints, HostRule, LabelRouter, LabelSettings, Middleware, PathRule, Route, Rule};

/// Traefik's built-in no-op service, which responds to every request with HTTP 418.
const NOOP_SERVICE: &str = "noop@internal";
/// The reason shown for a held router: a router that an older release ignored, and that an upgrade must not enable.
const HELD_REASON: &str =
    "earlier versions did not serve it; run `rswarm http enable --dry-run`, and then `rswarm http enable`";

/// A parsed Traefik router, before it is expanded into one route per host and path combination.
pub(super) struct Router {
    /// The template for this router's routes, which differ only in their host and path rule.
    template: Route,
    alternatives: Vec<Rule>,
    /// Whether the router's rule is invalid, and so matches a superset of the intended requests.
    is_approximate: bool,
    /// Whether the router is blocked only until `rswarm http enable` runs again, rather than by an error.
    only_awaits_enable: bool,
}

/// The definitions that the routers of a service can refer to.
pub(super) struct Scope<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) backends: &'a Backends,
    pub(super) middlewares: &'a dyn Fn(&str) -> Option<&'a MiddlewareDefinition>,
    /// An error in the labels that affects all routers.
    pub(super) error: Option<String>,
}

/// The entry points in a router's labels.
#[derive(Default)]
struct ListedEntryPoints {
    http: bool,
    https: bool,
    unknown: Option<String>,
    uses_new_features: bool,
}

impl Router {
    pub(super) fn read(name: &str, text: &str, options: &mut Options<'_>, scope: &Scope<'_>) -> Self {
        let defaults = LabelSettings::default();
        let settings = scope.context.settings.unwrap_or(&defaults);
        let parsed = rule::parse(text);
        let priority = options.number("priority");
        let tls = options.flag("tls");
        let is_tls = tls == Ok(Some(true)) || tls != Ok(Some(false)) && options.has_prefix("tls.");
        let tls_options = check_tls_options(options, settings);
        let mut template = Route::new(Rule { host: HostRule::Any, path: PathRule::default() }, 0);
        let (backend, uses_new_features) =
            set_backend_and_middlewares(name, options, settings, scope, &mut template);
        let names = options.list("entrypoints");
        let entry_points = ListedEntryPoints::new(&names, settings);
        // For compatibility: rswarm 0.1.0 served a router that lists only port 80 over plain HTTP, even with `tls`.
        let was_plain = scope.context.settings.is_none() && entry_points.http && !entry_points.https;
        template.entry_points = entry_points.ports(names.is_empty(), is_tls && !was_plain);
        let was_dropped =
            parsed.condition.is_some() || entry_points.uses_new_features || backend != Ok(false);
        let mut router = LabelRouter {
            name: name.to_owned(),
            condition_text: parsed.condition.as_ref().map(|_| text.trim().to_owned()).unwrap_or_default(),
            condition: parsed.condition,
            priority: priority.clone().ok().flatten().unwrap_or_default(),
            rule_length: text.len().try_into().unwrap_or(i64::MAX),
            domains: parse_domains(options),
            is_legacy: scope.context.settings.is_none(),
            is_held: scope.context.settings.is_none() && (was_dropped || uses_new_features),
        };
        options.take_raw("rulesyntax");
        options.take_raw("tls.certresolver");
        options.take_prefixed("observability.");
        let is_approximate = parsed.error.is_some();
        let invalid = parsed.error.map(|error| format!("its rule is invalid: {error}"));
        let errors =
            [invalid, scope.error.clone(), priority.clone().err(), tls.err(), options.reject_unread().err()];
        let error = errors.into_iter().flatten().next().or(tls_options.clone().err()).or(backend.err());
        let protects = error.is_some() || template.middlewares.iter().any(Middleware::may_reject_or_redirect);
        let mut alternatives = parsed.alternatives;
        if tls_options.is_err() {
            // Block all paths of the host, because the unsupported TLS options would apply to the whole connection.
            alternatives
                .iter_mut()
                .filter(|it| it.host != HostRule::Any)
                .for_each(|it| it.path = PathRule::default());
            router.condition.take_if(|_| alternatives.iter().all(|it| it.host != HostRule::Any));
        }
        if is_approximate || priority.is_err() || tls_options.is_err() {
            router.priority = i64::MAX;
        }
        let unknown = entry_points.unknown.filter(|_| template.entry_points == EntryPoints::None);
        let unknown = unknown.map(|name| format!("its entry point {name} is unknown; run `rswarm http enable --entrypoint {name}=80`, =443 or =off"));
        if unknown.is_some() && protects {
            template.entry_points = if is_tls { EntryPoints::Https } else { EntryPoints::All };
        } else if router.is_held && was_dropped && !protects {
            template.entry_points = EntryPoints::None;
        } else if unknown.is_none() && template.entry_points == EntryPoints::None {
            alternatives.clear();
        }
        let only_awaits_enable = router.is_held && error.is_none() && unknown.is_none();
        if let Some(reason) = error.or(unknown).or(router.is_held.then(|| HELD_REASON.to_owned())) {
            template.middlewares.insert(0, Middleware::Blocked(format!("router {name}: {reason}")));
        }
        template.router = Some(router);
        Self { template, alternatives, is_approximate, only_awaits_enable }
    }

    /// The hosts that the router is known to match.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &HostRule> {
        self.alternatives.iter().map(|rule| &rule.host).filter(|_| !self.is_approximate)
    }

    /// Expands the router into routes. An invalid rule without a host blocks only `service_hosts`, the hosts of its own
    /// service, rather than all hosts.
    pub(super) fn routes(&self, service_hosts: &[&HostRule]) -> Vec<Route> {
        let route = |rule: Rule| Route { rule, ..self.template.clone() };
        let routes = self.alternatives.iter().flat_map(|rule| match &rule.host {
            HostRule::Any if self.is_approximate && service_hosts.is_empty() => {
                vec![Route { entry_points: EntryPoints::None, ..route(rule.clone()) }]
            }
            HostRule::Any if self.is_approximate => service_hosts
                .iter()
                .map(|host| route(Rule { host: (*host).clone(), path: rule.path.clone() }))
                .collect(),
            _ => vec![route(rule.clone())],
        });
        routes.collect()
    }
}

/// Unblocks routers that were kept disabled after an upgrade, if they only add access restrictions to requests that are
/// already routed to the same service port.
pub(super) fn enable_restricting_routers(routes: &mut [Route], routers: &[Router]) {
    let only_held = routers.iter().filter(|router| router.only_awaits_enable);
    let names: Vec<&String> =
        only_held.filter_map(|router| Some(&router.template.router.as_ref()?.name)).collect();
    let is_held = |route: &Route| route.router.as_ref().is_some_and(|router| router.is_held);
    let served: Vec<Route> =
        routes.iter().filter(|it| !is_held(it) && it.blocked_reason().is_none()).cloned().collect();
    for route in
        routes.iter_mut().filter(|route| route.router.as_ref().is_some_and(|it| names.contains(&&it.name)))
    {
        let covers = |wider: &Route, tls: bool| {
            (&wider.rule.host, wider.target) == (&route.rule.host, route.target)
                && wider.rule.path.matches(&route.rule.path.path)
                && wider.entry_points.accept(tls)
        };
        let mut ports = [false, true].into_iter().filter(|tls| route.entry_points.accept(*tls));
        let restricts = route.middlewares[1..].iter().any(Middleware::restricts_access);
        if restricts && ports.all(|tls| served.iter().any(|wider| covers(wider, tls))) {
            route.middlewares.remove(0);
        }
    }
}

/// Whether this is a valid Traefik router option.
pub(super) fn is_option(name: &str) -> bool {
    let simple = ["entrypoints", "middlewares", "parentrefs", "priority", "rule", "rulesyntax", "service"];
    simple.contains(&name)
        || ["tls", "tls.certresolver", "tls.options"].contains(&name)
        || name.starts_with("tls.domains[")
        || name.starts_with("observability.")
}

/// Sets a route's backend and middlewares. Returns two flags: whether rswarm 0.1.0 lacked support for the backend (an
/// error if there is no backend), and whether it lacked support for any middleware.
fn set_backend_and_middlewares(
    name: &str,
    options: &mut Options<'_>,
    settings: &LabelSettings,
    scope: &Scope<'_>,
    route: &mut Route,
) -> (Result<bool, String>, bool) {
    let mut names = [settings.default_middlewares.clone(), options.list("middlewares")].concat();
    let service = options.text("service");
    let backend = if service.eq_ignore_ascii_case(NOOP_SERVICE) {
        Ok(true)
    } else {
        services::select(service, scope.backends, scope.context).map(|backend| {
            names.extend(backend.middlewares);
            route.target = backend.target;
            route.cookie = backend.cookie;
            backend.uses_new_features
        })
    };
    let resolved = middlewares::resolve(&names, name, scope.middlewares);
    route.middlewares = resolved.middlewares;
    route.middlewares.extend(service.eq_ignore_ascii_case(NOOP_SERVICE).then_some(Middleware::Respond(418)));
    (backend, resolved.uses_new_features)
}

fn check_tls_options(options: &mut Options<'_>, settings: &LabelSettings) -> Result<(), String> {
    let name = options.text("tls.options");
    let short = |name: &str| name.split('@').next().unwrap_or_default().to_owned();
    let is_ignored = settings.ignored_tls_options.iter().any(|ignored| short(ignored) == short(name));
    if is_ignored || ["", "default"].contains(&short(name).as_str()) {
        return Ok(());
    }
    Err(format!(
        "the TLS options {name} may require client certificates, which are not supported; if they do not, run \
         `rswarm http enable --ignore-tls-options {name}`"
    ))
}

fn parse_domains(options: &mut Options<'_>) -> Vec<String> {
    let lists = options.take_prefixed("tls.domains").into_iter();
    lists.flat_map(|(_, list)| list.split(',')).map(|name| name.trim().to_ascii_lowercase()).collect()
}

impl ListedEntryPoints {
    fn new(names: &[String], settings: &LabelSettings) -> Self {
        let mut entry_points = Self::default();
        for name in names {
            let is_in = |list: &[String]| list.iter().any(|candidate| candidate.eq_ignore_ascii_case(name));
            let lowercase = name.to_ascii_lowercase();
            entry_points.uses_new_features |=
                !["web", "http", "websecure", "https"].contains(&lowercase.as_str());
            match lowercase.replace(['-', '_'], "").as_str() {
                _ if is_in(&settings.unserved_entry_points) => {}
                _ if is_in(&settings.http_entry_points) => entry_points.http = true,
                _ if is_in(&settings.https_entry_points) => entry_points.https = true,
                "web" | "http" | "webinsecure" => entry_points.http = true,
                "websecure" | "https" | "websecured" => entry_points.https = true,
                // Ignore Traefik's internal entry point for its dashboard.
                "traefik" => {}
                _ => entry_points.unknown = Some(name.clone()),
            }
        }
        entry_points
    }

    /// Returns the gateway ports on which the router is served. A router with TLS is never served over plain HTTP.
    fn ports(&self, is_empty: bool, is_tls: bool) -> EntryPoints {
        match (self.http || is_empty, self.https || is_empty) {
            (false, false) => EntryPoints::None,
            (false, true) => EntryPoints::Https,
            _ if is_tls => EntryPoints::Https,
            (true, false) => EntryPoints::Http,
            (true, true) => EntryPoints::All,
        }
    }
}
