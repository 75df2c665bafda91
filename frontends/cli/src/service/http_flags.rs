//! The HTTP route options of `service create` and `service update`.

use super::removals::removal_warnings;
use crate::Failure;
use rswarm_control::model::{HttpRoute, ServiceSpec};
use rswarm_routes::options::{REPEATABLE, split};

/// The option of a new service.
#[derive(Debug, clap::Args)]
pub struct HttpOptions {
    /// Route requests for this host from ports 80 and 443 of every node to PORT in the containers [default: 80]. https://
    /// before the host redirects HTTP to HTTPS, and grpc:// speaks HTTP/2 to tasks. Options: allow=CIDR, basic-auth=SECRET,
    /// forward-auth=URL, forward-auth-header=NAME, rate-limit=10/s, burst=N, max-body=SIZE, timeout=DURATION,
    /// idle-timeout=DURATION, redirect=URL, redirect-temporary=URL, header=NAME:VALUE, request-header=NAME:VALUE,
    /// maintenance[=CONFIG], strip-prefix, compress, protocol=http|https|h2c
    #[arg(long, value_name = "HOST[/PATH][=PORT][,OPTION...]")]
    http: Vec<HttpRoute>,
}

/// The options of a service that exists.
#[derive(Debug, clap::Args)]
pub struct HttpChanges {
    /// Add a route, or replace the one with this host and path, including its options
    #[arg(long, visible_alias = "http", value_name = "HOST[/PATH][=PORT][,OPTION...]")]
    http_add: Vec<HttpRoute>,
    /// Remove a route
    #[arg(long, value_name = "HOST[/PATH]")]
    http_rm: Vec<HttpRoute>,
    /// Set an option on all native routes of the service, such as maintenance
    #[arg(long, value_name = "OPTION")]
    http_option_add: Vec<String>,
    /// Remove an option from all native routes of the service
    #[arg(long, value_name = "NAME[=VALUE]")]
    http_option_rm: Vec<String>,
}

impl HttpOptions {
    pub fn apply(self, spec: &mut ServiceSpec) {
        spec.endpoint.http = self.http;
    }
}

impl HttpChanges {
    /// Warnings about removing routes or options that the service lacks, and about options that cannot affect a route.
    pub fn removal_warnings(&self, spec: &ServiceSpec) -> Vec<String> {
        let routes = &spec.endpoint.http;
        let mut warnings = removal_warnings("--http-rm", &self.http_rm, |removed| {
            routes.iter().any(|it| it.host_and_path() == removed.host_and_path())
        });
        warnings.extend(removal_warnings("--http-option-rm", &self.http_option_rm, |removed| {
            routes.iter().flat_map(|route| &route.options).any(|option| matches_option(removed, option))
        }));
        let mut labels = spec.task.containers.iter().map(|container| &container.labels).chain([&spec.labels]);
        if !self.http_option_add.is_empty() && labels.any(rswarm_routes::labels::has_any_traefik_label) {
            warnings.push(
                "--http-option-add does not affect routes from Traefik labels; use middlewares for those"
                    .into(),
            );
        }
        warnings
    }

    /// Fails if `--http-option-add` is used on a service that has no native HTTP route and is not being given one.
    pub fn require_native_route(&self, spec: &ServiceSpec) -> Result<(), Failure> {
        if self.http_option_add.is_empty() || !self.http_add.is_empty() || !spec.endpoint.http.is_empty() {
            return Ok(());
        }
        let failure =
            Failure::general(format!("--http-option-add: service {} has no native route", spec.name));
        Err(failure
            .with_help("add one with --http-add; for routes from Traefik labels, use middlewares instead"))
    }

    pub fn apply(self, spec: &mut ServiceSpec) {
        let routes = &mut spec.endpoint.http;
        routes.retain(|route| {
            self.http_rm.iter().all(|removed| removed.host_and_path() != route.host_and_path())
        });
        for added in self.http_add {
            match routes.iter_mut().find(|route| route.host_and_path() == added.host_and_path()) {
                Some(route) => *route = added,
                None => routes.push(added),
            }
        }
        for options in routes.iter_mut().map(|route| &mut route.options) {
            options
                .retain(|option| !self.http_option_rm.iter().any(|removed| matches_option(removed, option)));
            for added in &self.http_option_add {
                options.retain(|option| !replaces_option(added, option));
                options.push(added.clone());
            }
        }
    }
}

/// Whether `input`, a name with or without a value, matches `option`.
fn matches_option(input: &str, option: &str) -> bool {
    input == option || input == split(option).0
}

/// Whether a new option replaces an old one. Repeatable options accumulate, and a header replaces the same header.
fn replaces_option(new: &str, old: &str) -> bool {
    let header = |option: &str| option.split(':').next().unwrap_or_default().to_ascii_lowercase();
    match split(new).0 {
        "header" | "request-header" => header(new) == header(old),
        name if REPEATABLE.contains(&name) => new == old,
        name => name == split(old).0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use rswarm_control::model::ContainerSpec;

    #[derive(Parser)]
    struct Args {
        #[command(flatten)]
        changes: HttpChanges,
    }

    #[test]
    fn a_route_is_added_changed_and_removed() {
        let mut spec = ServiceSpec::new("web", 1, ContainerSpec::new("i"));
        let mut change = |argv: &[&str]| {
            let argv = ["x"].iter().chain(argv);
            let changes = Args::try_parse_from(argv).expect("it parses").changes;
            let absent = changes.removal_warnings(&spec).len();
            changes.apply(&mut spec);
            let routes: Vec<String> = spec.endpoint.http.iter().map(ToString::to_string).collect();
            (routes.join(" "), absent)
        };
        assert_eq!(
            change(&["--http-add", "a.test", "--http", "b.test/x=81"]),
            ("a.test b.test/x=81".into(), 0)
        );
        assert_eq!(change(&["--http-add", "A.test=82"]), ("a.test=82 b.test/x=81".into(), 0));
        assert_eq!(
            change(&["--http-add", "https://b.test/x=81"]),
            ("a.test=82 https://b.test/x=81".into(), 0)
        );
        assert_eq!(change(&["--http-rm", "b.test/x", "--http-rm", "c.test"]), ("a.test=82".into(), 1));
        let options = ["--http-option-add", "allow=::1", "--http-option-add", "maintenance"];
        assert_eq!(change(&options), ("a.test=82,allow=::1,maintenance".into(), 0));
        assert_eq!(change(&["--http-option-rm", "maintenance"]), ("a.test=82,allow=::1".into(), 0));
        assert_eq!(change(&["--http-add", "a.test"]), ("a.test".into(), 0));
        assert!(Args::try_parse_from(["x", "--http-add", "http://a.test"]).is_err());
    }
}
