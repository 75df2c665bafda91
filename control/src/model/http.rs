//! Native HTTP routes, and the cluster's settings for all routes.

use super::{FileObjectKind, ServiceSpec, sibling};
use crate::util::csv;
use rswarm_routes::{
    ForwardAuth, LabelSettings, Middleware, Protocol, Route, Rule, address, labels, options,
};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The service label that holds the lowest port in Compose's `expose`. Used if Traefik labels specify no port.
pub const EXPOSE_LABEL: &str = "rswarm.expose";

/// The scheme of addresses that require TLS. Plain HTTP requests to them are redirected.
const HTTPS_SCHEME: &str = "https://";
/// The scheme of addresses at which tasks speak HTTP/2 without TLS.
const GRPC_SCHEME: &str = "grpc://";

declare! {
    /// An HTTP route to a service: `example.com`, `example.com/api=8080`, `grpc://example.com=50051`,
    /// `https://example.com/admin,basic-auth=users`.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub struct HttpRoute [level 6] [wire HttpRoute] {
        /// The host and an optional path prefix, optionally preceded by a scheme.
        pub address: String,
        /// The port in the containers.
        pub port: u16,
        /// The [options](rswarm_routes::options), each as `name` or `name=value`.
        pub options: Vec<String> [level 7],
    }
}

declare! {
    /// The cluster's settings for all routes.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct HttpSettings [level 7] [wire HttpSettings, unless default] {
        /// How Traefik's labels are read. `None` until `rswarm http enable` has run at feature level 7 or later.
        pub labels: Option<LabelSettings>,
        /// Whether every route redirects HTTP to HTTPS.
        pub redirect_https: bool,
        /// How long a task may take to begin its response, unless its route overrides this.
        pub response_timeout: Option<Duration> [wire response_timeout_ns],
        /// How long a client may pause a transfer, unless its route overrides this.
        pub idle_timeout: Option<Duration> [wire idle_timeout_ns],
        /// When private hostnames get certificates from the cluster's own CA.
        pub internal_ca: Option<InternalCa>,
    }
}

declare! {
    /// When private hostnames, such as `app.internal`, get certificates from the cluster's own CA.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum InternalCa [level 7] [wire InternalCa] {
        /// Only if no private ACME server is configured that could issue the certificate.
        Fallback,
        /// Always, even if a private ACME server is configured.
        Always,
    }
}

/// An external dependency of a service's HTTP routes. Its name is qualified with the service's namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HttpReference {
    /// The host of a forward auth URL.
    AuthHost {
        /// The host.
        name: String,
        /// Whether the URL is in Traefik's labels, which may not be enabled.
        in_labels: bool,
    },
    /// A secret with passwords, or a config with a maintenance page.
    File(FileObjectKind, String),
}

/// The error for an invalid route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseHttpRouteError(String);

impl HttpRoute {
    /// The container port for a route that does not specify a port.
    pub const DEFAULT_PORT: u16 = 80;

    /// The address without its scheme, which identifies the route.
    pub fn host_and_path(&self) -> &str {
        self.address.strip_prefix(self.scheme()).unwrap_or(&self.address)
    }

    /// Converts the route to the form that gateways use.
    pub fn to_gateway_route(&self) -> Result<Route, ParseHttpRouteError> {
        let mut route = self.route_without_options()?;
        let invalid = |reason| ParseHttpRouteError(format!("route {}: {reason}", self.host_and_path()));
        options::apply(&self.options, &mut route).map_err(invalid)?;
        Ok(route)
    }

    /// Like [`Self::to_gateway_route`], but blocks the route if it has options that only a later version supports.
    pub fn route_or_blocked(&self) -> Option<Route> {
        self.to_gateway_route().map_or_else(
            |error| {
                Some(Route {
                    middlewares: vec![Middleware::Blocked(error.0)],
                    ..self.route_without_options().ok()?
                })
            },
            Some,
        )
    }

    /// The secret or config that an option names.
    pub fn referenced_file_object(option: &str) -> Option<(FileObjectKind, &str)> {
        match options::split(option) {
            ("basic-auth", secret) => Some((FileObjectKind::Secret, secret)),
            ("maintenance", config) if !["", "true", "false"].contains(&config) => {
                Some((FileObjectKind::Config, config))
            }
            _ => None,
        }
    }

    fn scheme(&self) -> &'static str {
        [HTTPS_SCHEME, GRPC_SCHEME]
            .into_iter()
            .find(|scheme| self.address.starts_with(scheme))
            .unwrap_or_default()
    }

    fn route_without_options(&self) -> Result<Route, ParseHttpRouteError> {
        let rule =
            self.host_and_path().parse::<Rule>().map_err(|error| ParseHttpRouteError(error.to_string()))?;
        let mut route = Route::new(rule, self.port);
        match self.scheme() {
            HTTPS_SCHEME => route.middlewares.push(Middleware::https_redirect()),
            GRPC_SCHEME => route.target.protocol = Protocol::Http2,
            _ => {}
        }
        Ok(route)
    }
}

impl ServiceSpec {
    /// The secrets, configs and forward auth hosts that the service's routes refer to.
    pub fn http_references(&self) -> BTreeSet<HttpReference> {
        let options = self.endpoint.http.iter().flat_map(|route| &route.options);
        let native = options.filter_map(|option| match options::split(option) {
            ("forward-auth", url) => Some(HttpReference::AuthHost {
                name: sibling(&self.name, &auth_host(url)?),
                in_labels: false,
            }),
            _ => HttpRoute::referenced_file_object(option)
                .map(|(kind, name)| HttpReference::File(kind, sibling(&self.name, name))),
        });
        let all_labels = self.task.containers.iter().map(|it| &it.labels).chain([&self.labels]);
        let hosts = all_labels.flat_map(labels::forward_auth_urls).filter_map(auth_host);
        native
            .chain(
                hosts.map(|name| HttpReference::AuthHost {
                    name: sibling(&self.name, &name),
                    in_labels: true,
                }),
            )
            .collect()
    }

    /// The rules of its own routes and of the routers in its labels, whether or not the cluster reads those.
    pub(crate) fn claimed_rules(&self) -> Vec<Rule> {
        let native = self.endpoint.http.iter().filter_map(|route| route.to_gateway_route().ok());
        let labeled = labels::has_any_traefik_label(&self.labels).then(|| {
            labels::read(&self.labels, &labels::Context::default(), &labels::Definitions::new()).routes
        });
        native.chain(labeled.into_iter().flatten()).map(|route| route.rule).collect()
    }
}

/// The name that a forward auth URL refers to. `tasks.NAME` is the same service as `NAME`.
pub fn auth_host(url: &str) -> Option<String> {
    let auth = ForwardAuth { address: url.to_owned(), ..ForwardAuth::default() };
    let host = address::parse_host(auth.split()?.0).ok()?;
    Some(host.strip_prefix("tasks.").filter(|name| !name.contains('.')).unwrap_or(&host).to_owned())
}

impl FromStr for HttpRoute {
    type Err = ParseHttpRouteError;

    fn from_str(text: &str) -> Result<Self, ParseHttpRouteError> {
        let (target, options) = match text.match_indices(',').find(|(at, _)| is_option_list(&text[at + 1..]))
        {
            Some((at, _)) => (&text[..at], csv::split_fields(&text[at + 1..]).map_err(ParseHttpRouteError)?),
            None => (text, Vec::new()),
        };
        // Treat only a trailing `=NUMBER` as the port, because the path itself may contain `=`.
        let (address, port) = match target.rsplit_once('=').filter(|(_, port)| is_number(port)) {
            None => (target, Self::DEFAULT_PORT),
            Some((address, port)) => match port.parse() {
                Ok(port) if port != 0 => (address, port),
                _ => {
                    return Err(ParseHttpRouteError(format!("invalid route `{text}`: {port} is not a port")));
                }
            },
        };
        let options = options.iter().map(|option| option.trim().to_owned()).collect();
        let route = Self { address: address.to_owned(), port, options };
        route.to_gateway_route()?;
        let rule = route.route_without_options()?.rule;
        Ok(Self { address: format!("{}{rule}", route.scheme()), ..route })
    }
}

/// Whether the text after a comma is a list of options rather than the rest of a path such as `/a,b=8080`. A misspelled
/// option must be treated as an option, or the route would silently lose its protection.
fn is_option_list(text: &str) -> bool {
    let first = text.trim_start().trim_start_matches('"').split(',').next().unwrap_or_default();
    let (name, value) = options::split(first);
    let is_name = !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphabetic() || b"-_".contains(&c));
    let is_known = options::OPTION_NAMES
        .iter()
        .any(|known| name.len() > 3 && crate::util::spelling::edit_distance(known, name) <= 2);
    is_name && (is_known || !value.is_empty() && !is_number(value))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit())
}

impl fmt::Display for HttpRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)?;
        // Write the port explicitly, or the end of a path such as `/x=1` would be parsed as the port.
        if self.port != Self::DEFAULT_PORT || self.address.contains('=') {
            write!(f, "={}", self.port)?;
        }
        self.options.iter().try_for_each(|option| write!(f, ",{}", csv::quote(option)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_read_and_written() {
        for (text, address, port, rendered) in [
            ("a.test", "a.test", 80, "a.test"),
            ("A.test/api=8080", "a.test/api", 8080, "a.test/api=8080"),
            ("a.test/x=y", "a.test/x=y", 80, "a.test/x=y=80"),
            ("a.test/x=1=80", "a.test/x=1", 80, "a.test/x=1=80"),
            ("a.test/a,b=81", "a.test/a,b", 81, "a.test/a,b=81"),
            ("*.a.test=80", "*.a.test", 80, "*.a.test"),
            ("https://A.test/api=81", "https://a.test/api", 81, "https://a.test/api=81"),
            ("grpc://a.test", "grpc://a.test", 80, "grpc://a.test"),
            ("a.test/x=81, allow=::1,compress", "a.test/x", 81, "a.test/x=81,allow=::1,compress"),
            ("a.test,\"header=Vary: a, b\"", "a.test", 80, "a.test,\"header=Vary: a, b\""),
        ] {
            let route: HttpRoute = text.parse().expect(text);
            assert_eq!((&*route.address, route.port, &*route.to_string()), (address, port, rendered));
            assert_eq!(rendered.parse(), Ok(route));
        }
        for text in ["", "=80", "a.test=0", "a.test=70000", "http://a.test", "https://", "a.test:80"] {
            let error = text.parse::<HttpRoute>().expect_err(text);
            assert!(error.to_string().contains("invalid route"), "{error}");
        }
    }

    #[test]
    fn a_misspelled_option_does_not_become_part_of_the_path() {
        for text in
            ["a.test/x,auth=users", "a.test/x,maintenace", "a.test/x,ratelimit=5", "a.test/x,Allow=::1"]
        {
            let error = text.parse::<HttpRoute>().expect_err(text);
            assert!(error.to_string().contains("unknown option"), "{error}");
        }
    }

    #[test]
    fn quotes_around_a_route_do_not_make_its_options_part_of_the_path() {
        for text in [r#""a.test/admin,allow=10.0.0.1""#, r#""https://a.test/admin,basic-auth=admins""#] {
            text.parse::<HttpRoute>().expect_err(text);
        }
    }

    #[test]
    fn the_scheme_sets_the_client_and_upstream_protocols() {
        let route =
            |text: &str| text.parse::<HttpRoute>().and_then(|route| route.to_gateway_route()).expect(text);
        assert_eq!(route("grpc://a.test/x").target.protocol, Protocol::Http2);
        assert!(route("https://a.test/x").requires_tls() && !route("a.test/x").requires_tls());
    }

    #[test]
    fn an_option_of_a_later_version_blocks_the_route() {
        let route = HttpRoute { address: "a.test".into(), port: 80, options: vec!["oidc=x".into()] };
        assert!(route.route_or_blocked().is_some_and(|route| route.blocked_reason().is_some()));
    }
}
