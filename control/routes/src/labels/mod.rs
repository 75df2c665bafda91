//! Parses Traefik labels into routes. An ignored label causes a warning. Security-relevant labels fail closed: if such
//! a label cannot be applied, the requests that it might have protected are blocked.
//!
//! Middlewares are shared within a namespace: any service can use a middleware defined in another service's labels.

mod access;
mod claims;
mod constraints;
mod headers;
mod middlewares;
mod options;
mod routers;
mod rule;
mod services;
mod syntax;

pub use claims::claimed_hosts;
pub use constraints::satisfies;
pub(crate) use headers::is_framing_header;
pub use middlewares::MiddlewareDefinition;

use crate::{HostRule, LabelSettings, Middleware, Route};
use options::{Options, parse_bool};
use routers::{Router, Scope};
use std::collections::{BTreeMap, BTreeSet};

/// A service's unparsed labels, by key.
type Labels = BTreeMap<String, String>;

/// Middlewares by their lowercase names.
pub type Definitions = BTreeMap<String, MiddlewareDefinition>;

/// Traefik labels that are ignored without a warning, because they request the default behavior or are used only by
/// provider constraints.
const NO_OP_LABELS: [&str; 5] =
    ["constraint-label", "docker.network", "docker.lbswarm", "swarm.network", "swarm.lbswarm"];
/// The maximum number of routes from the labels of one service.
const ROUTES_MAX: usize = 4_096;

/// The inputs, other than labels, that a service's routes depend on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context<'a> {
    /// The service's name.
    pub service: &'a str,
    /// The cluster's settings for Traefik labels. `None` means that label routing was enabled under rswarm 0.1.0, so
    /// only the routers which that release supported are served.
    pub settings: Option<&'a LabelSettings>,
    /// The port for routers that do not specify a port; 0 if it is not known.
    pub default_port: u16,
}

/// The routes in a service's labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabelRoutes {
    /// The routes, in the order of their routers' names.
    pub routes: Vec<Route>,
    /// Warnings about labels that have no effect.
    pub warnings: Vec<Warning>,
}

/// The reason why a label has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The label's name.
    pub label: String,
    /// Why the label has no effect.
    pub text: String,
}

/// Whether a service has any of Traefik's labels.
pub fn has_any_traefik_label(labels: &Labels) -> bool {
    labels.keys().any(|label| is_traefik(label))
}

/// Returns only the Traefik labels among a service's labels.
pub fn traefik_labels(labels: &Labels) -> Labels {
    let matching = labels.iter().filter(|(label, _)| is_traefik(label));
    matching.map(|(label, value)| (label.clone(), value.clone())).collect()
}

/// The value of `traefik.enable`. As in Traefik, a non-boolean value disables the service.
pub fn is_enabled(labels: &Labels) -> Option<bool> {
    let (_, value) = labels.iter().find(|(label, _)| label.eq_ignore_ascii_case("traefik.enable"))?;
    Some(parse_bool(value).unwrap_or_default())
}

/// The URLs of the forwardAuth middlewares that these labels define.
pub fn forward_auth_urls(labels: &Labels) -> impl Iterator<Item = &str> {
    let is_address =
        |label: &str| is_traefik(label) && label.to_ascii_lowercase().ends_with(".forwardauth.address");
    labels.iter().filter(move |(label, _)| is_address(label)).map(|(_, url)| url.trim())
}

/// Collects the middlewares that services define in their labels, for other services to use. If two services define the
/// same name differently, other services' routes that use it are blocked, because one of the definitions might not
/// require a password.
pub fn shared_middlewares<'a>(services: impl IntoIterator<Item = &'a Labels>) -> Definitions {
    let mut shared = Definitions::new();
    let parse_service_middlewares = |labels| LabelGroups::new(labels).parse_middlewares(&mut Vec::new());
    for (name, definition) in services.into_iter().flat_map(parse_service_middlewares) {
        let existing = shared.entry(name.clone()).or_insert_with(|| definition.clone());
        if *existing != definition {
            *existing = MiddlewareDefinition::blocked(&name, "services define it differently");
        }
    }
    shared
}

/// Returns the definitions of the middlewares in `names`, and of all middlewares that they chain to.
pub fn select_middlewares(names: &[String], shared: &Definitions) -> Definitions {
    let selected = std::cell::RefCell::new(Definitions::new());
    middlewares::resolve(names, "", |name| {
        let definition = shared.get(name)?;
        selected.borrow_mut().insert(name.to_owned(), definition.clone());
        Some(definition)
    });
    selected.into_inner()
}

/// Returns the reason why the shared middleware `name` cannot be used, or `None` if it is usable.
pub fn check_middleware(name: &str, shared: &Definitions) -> Option<String> {
    let steps = middlewares::resolve(&[name.to_owned()], "", |name| shared.get(name)).middlewares;
    steps
        .into_iter()
        .find_map(|step| if let Middleware::Blocked(reason) = step { Some(reason) } else { None })
}

/// Parses a service's Traefik labels into routes. `shared` holds the middlewares that all services define.
pub fn read(labels: &Labels, context: &Context<'_>, shared: &Definitions) -> LabelRoutes {
    if is_enabled(labels) == Some(false) {
        return LabelRoutes::default();
    }
    let mut objects = LabelGroups::new(labels);
    let mut warnings = Vec::new();
    let local_middlewares = objects.parse_middlewares(&mut warnings);
    objects.others.warn("", "this label has no effect", &mut warnings);
    let backend =
        |(name, mut options)| (name, services::read(&mut options, context.default_port, &mut warnings));
    let backends = objects.services.into_iter().map(backend).collect();
    let error = objects.malformed.map(|label| format!("{label} is not a Traefik label"));
    let scope = Scope {
        context,
        backends: &backends,
        middlewares: &|it| local_middlewares.get(it).or(shared.get(it)),
        error,
    };
    let mut routers = Vec::new();
    for (name, mut options) in objects.routers {
        match options.take_raw("rule") {
            Some(rule) => routers.push(Router::read(&name, rule, &mut options, &scope)),
            None => options.warn("", &format!("router {name} has no rule"), &mut warnings),
        }
    }
    let hosts: BTreeSet<&HostRule> = routers.iter().flat_map(Router::hosts).collect();
    let hosts = Vec::from_iter(hosts);
    let mut routes: Vec<Route> =
        routers.iter().flat_map(|router| router.routes(&hosts)).take(ROUTES_MAX + 1).collect();
    if routes.len() > ROUTES_MAX {
        let blocked = Middleware::Blocked(format!("the labels have more than {ROUTES_MAX} routes"));
        routes.iter_mut().for_each(|route| route.middlewares = vec![blocked.clone()]);
    }
    routers::enable_restricting_routers(&mut routes, &routers);
    LabelRoutes { routes, warnings }
}

fn is_traefik(label: &str) -> bool {
    label.get(..8).is_some_and(|prefix| prefix.eq_ignore_ascii_case("traefik."))
}

/// One service's Traefik labels, grouped by the lowercase name of the router, service or middleware that they
/// configure.
#[derive(Default)]
struct LabelGroups<'a> {
    routers: BTreeMap<String, Options<'a>>,
    services: BTreeMap<String, Options<'a>>,
    /// The options of each middleware, keyed by its name and kind.
    middlewares: BTreeMap<(String, String), Options<'a>>,
    others: Options<'a>,
    /// A misspelled label below `traefik.http`. Traefik then ignores the whole service.
    malformed: Option<&'a str>,
}

impl<'a> LabelGroups<'a> {
    fn new(labels: &'a Labels) -> Self {
        let mut objects = Self::default();
        for (label, value) in labels {
            let name = label.to_ascii_lowercase();
            let Some(name) = name.strip_prefix("traefik.") else { continue };
            let (options, option) = match name.splitn(4, '.').collect::<Vec<_>>()[..] {
                ["http", "routers", router, option] => {
                    if !routers::is_option(option) {
                        objects.malformed = Some(label);
                    }
                    (objects.routers.entry(router.into()).or_default(), option)
                }
                ["http", "services", service, option] => {
                    (objects.services.entry(service.into()).or_default(), option)
                }
                ["http", "middlewares", middleware, option] => {
                    let (kind, option) = option.split_once('.').unwrap_or((option, ""));
                    (objects.middlewares.entry((middleware.into(), kind.into())).or_default(), option)
                }
                ["http", "serverstransports", ..] => (&mut objects.others, name),
                ["http", ..] => {
                    objects.malformed = Some(label);
                    (&mut objects.others, name)
                }
                _ if name == "enable" || NO_OP_LABELS.contains(&name) => continue,
                _ => (&mut objects.others, name),
            };
            options.insert(option, label, value);
        }
        objects
    }

    fn parse_middlewares(&mut self, warnings: &mut Vec<Warning>) -> Definitions {
        let mut definitions = Definitions::new();
        for ((name, kind), options) in std::mem::take(&mut self.middlewares) {
            let mut definition = MiddlewareDefinition::read(&name, &kind, options, warnings);
            if definitions.contains_key(&name) {
                definition = MiddlewareDefinition::blocked(&name, "the definition has more than one kind");
            }
            definitions.insert(name, definition);
        }
        definitions
    }
}

#[cfg(test)]
mod tests;
