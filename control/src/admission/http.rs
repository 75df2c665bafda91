//! Validates HTTP routes and their settings. A route belongs to one service; otherwise routing would be ambiguous.
//! Routes that a service already has are not rejected.

use super::Rejection;
use super::validate::invalid;
use crate::ids::PayloadId;
use crate::model::{
    DEFAULT_NAMESPACE, FileObjectKind, HttpReference, ServiceSpec, Settings, describe_for, namespace_of,
};
use crate::rules::http::{exclusive_routes, webhooks};
use crate::state::State;
use crate::{rules::http, rules::support};
use rswarm_routes::labels;
use rswarm_routes::{LabelSettings, htpasswd};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of routes of a service.
const ROUTES_MAX: usize = 128;
/// Maximum number of options per route. Also limits the number of names in the cluster's Traefik label settings.
const OPTIONS_MAX: usize = 256;
/// Maximum length of an option, in bytes.
const OPTION_BYTES_MAX: usize = 4_096;
/// Maximum size of a maintenance page, in bytes.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// Checks the routes that a service claims with `spec`, which replaces `before`.
pub(super) fn check_service_routes(
    state: &State,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    if before.is_none_or(|before| before.endpoint.http != spec.endpoint.http) {
        validate_routes(state, spec)?;
    }
    let Some(settings) = state.cluster().map(|cluster| &cluster.settings) else { return Ok(()) };
    crate::rules::http::ui::check_service(state, spec, before)?;
    let mut claimed_routes = exclusive_routes(settings, spec);
    let existing = before
        .filter(|_| !claimed_routes.is_empty())
        .map(|it| exclusive_routes(settings, it))
        .unwrap_or_default();
    claimed_routes.retain(|route| {
        !existing
            .iter()
            .any(|existing| existing.rule == route.rule && existing.entry_points == route.entry_points)
    });
    if claimed_routes.is_empty() {
        return Ok(());
    }
    webhooks::check_routes(state, &spec.name, &claimed_routes)?;
    let claimants = claimed_routes.iter().flat_map(|route| state.route_claimants(&route.rule));
    let other_services: BTreeMap<_, _> =
        claimants.filter(|other| other.spec.name != spec.name).map(|other| (other.id, other)).collect();
    let holders = other_services.into_values().filter_map(|other| {
        let existing = exclusive_routes(settings, &other.spec);
        let route = claimed_routes
            .iter()
            .find(|route| existing.iter().any(|existing| existing.conflicts_with(route)))?;
        Some((other, route))
    });
    match holders.min_by_key(|(holder, _)| holder.meta.number) {
        None => Ok(()),
        Some((holder, route)) => Err(Rejection::FailedPrecondition(format!(
            "http: {} already serves {}; use another host or path, or remove that route first",
            describe_for(&spec.name, "service", &holder.spec.name),
            route.rule
        ))),
    }
}

/// Validates a secret that HTTP routes use as an htpasswd file, or a config that they use as a maintenance page.
pub(super) fn check_file(
    state: &State,
    kind: FileObjectKind,
    name: &str,
    payload: PayloadId,
) -> Result<(), Rejection> {
    let Some(payload) = state.payload(payload) else { return Ok(()) };
    let problem = match (kind, str::from_utf8(&payload.bytes.0)) {
        (_, Err(_)) => Some("it is not UTF-8 text".to_owned()),
        (FileObjectKind::Secret, Ok(text)) => htpasswd::parse(text).err(),
        (_, Ok(text)) => (text.len() > PAGE_BYTES_MAX).then(|| format!("it is over {PAGE_BYTES_MAX} bytes")),
    };
    let role = if kind == FileObjectKind::Secret { "an htpasswd file" } else { "a maintenance page" };
    problem.map_or(Ok(()), |problem| invalid(format!("a route uses {kind} {name} as {role}, but {problem}")))
}

/// Validates changes to the cluster-wide HTTP settings.
pub(super) fn check_settings(state: &State, settings: &Settings, before: &Settings) -> Result<(), Rejection> {
    if settings.http == before.http {
        return Ok(());
    }
    support::check_http_options(state)?;
    if [settings.http.response_timeout, settings.http.idle_timeout].into_iter().flatten().any(is_out_of_range)
    {
        return invalid("a timeout must be between 1ms and 8760h");
    }
    let Some(new) = &settings.http.labels else { return Ok(()) };
    check_label_settings(new)?;
    // Validate newly added default middlewares, because an unusable one would block every router.
    let previous_middlewares =
        before.http.labels.as_ref().map(|it| &it.default_middlewares[..]).unwrap_or_default();
    let service_labels: Vec<_> = state
        .services()
        .filter(|service| namespace_of(&service.spec.name) == DEFAULT_NAMESPACE)
        .map(|service| http::exposed_labels(settings, &service.spec))
        .collect();
    let shared = labels::shared_middlewares(&service_labels);
    let mut added = new.default_middlewares.iter().filter(|name| !previous_middlewares.contains(name));
    match added.find_map(|name| labels::check_middleware(name, &shared)) {
        Some(reason) => invalid(format!("default {reason}; deploy the service that defines it first")),
        None => Ok(()),
    }
}

fn is_out_of_range(timeout: std::time::Duration) -> bool {
    timeout.as_millis() == 0 || timeout.as_secs() > 8_760 * 3_600
}

fn check_label_settings(settings: &LabelSettings) -> Result<(), Rejection> {
    let entry_points =
        [&settings.http_entry_points, &settings.https_entry_points, &settings.unserved_entry_points];
    let lists =
        entry_points.into_iter().chain([&settings.default_middlewares, &settings.ignored_tls_options]);
    let names: Vec<&String> = lists.flatten().collect();
    if names.len() > OPTIONS_MAX || settings.constraints.len() > OPTION_BYTES_MAX {
        return invalid(format!(
            "at most {OPTIONS_MAX} names and {OPTION_BYTES_MAX} bytes of constraints are allowed in the label settings"
        ));
    }
    let is_name = |name: &str| (1..=128).contains(&name.len()) && name.bytes().all(|c| c.is_ascii_graphic());
    if let Some(name) = names.into_iter().find(|name| !is_name(name)) {
        return invalid(format!("invalid name {name:?} in the Traefik label settings"));
    }
    let evaluated = labels::satisfies(&Default::default(), &settings.constraints);
    evaluated.map(drop).or_else(|error| invalid(format!("the constraints are invalid: {error}")))
}

fn validate_routes(state: &State, spec: &ServiceSpec) -> Result<(), Rejection> {
    let routes = &spec.endpoint.http;
    if routes.len() > ROUTES_MAX {
        return invalid(format!("http: too many routes (maximum {ROUTES_MAX})"));
    }
    let mut seen = BTreeSet::new();
    for route in routes {
        if route.options.len() > OPTIONS_MAX || route.options.iter().any(|it| it.len() > OPTION_BYTES_MAX) {
            return invalid(format!(
                "http: a route can have at most {OPTIONS_MAX} options of up to {OPTION_BYTES_MAX} bytes each"
            ));
        }
        if let Err(reason) = route.to_gateway_route() {
            return invalid(format!("http: {reason}"));
        }
        if route.port == 0 {
            return invalid("http: invalid port 0");
        }
        if !seen.insert(route.host_and_path()) {
            return invalid(format!("http: duplicate route {}", route.host_and_path()));
        }
    }
    for reference in spec.http_references() {
        let HttpReference::File(kind, name) = reference else { continue };
        let missing = || {
            Rejection::NotFound(format!(
                "http: no such {kind}: {name}; create it with `rswarm {kind} create`"
            ))
        };
        check_file(
            state,
            kind,
            &name,
            state.file_object_by_name(kind, &name).ok_or_else(missing)?.current_version().1.payload,
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::Request;
    use crate::model::{ServiceSpec, Settings};
    use crate::testing::{Testbed, spec};

    fn routed(name: &str, routes: &[&str]) -> ServiceSpec {
        let mut spec = spec(name, 1);
        spec.endpoint.http = routes.iter().map(|route| route.parse().expect("a route")).collect();
        spec
    }

    fn labelled(name: &str, rule: &str) -> ServiceSpec {
        let mut spec = spec(name, 1);
        let port = ("traefik.http.services.a.loadbalancer.server.port".to_owned(), "80".to_owned());
        spec.labels = [("traefik.http.routers.a.rule".to_owned(), rule.to_owned()), port].into();
        spec
    }

    fn create(spec: ServiceSpec) -> Request {
        Request::CreateService { spec, networks: vec![] }
    }

    #[test]
    fn a_route_belongs_to_one_service() {
        let mut testbed = Testbed::new();
        assert!(testbed.message(&create(routed("web", &["a.test"]))).contains("upgrade all managers first"));
        testbed.upgrade();
        assert_eq!(testbed.message(&create(routed("web", &["a.test", "a.test/x"]))), "done");
        let report = testbed.message(&create(routed("api", &["b.test", "A.test=8080"])));
        assert!(report.contains("service web already serves a.test"), "{report}");
        assert_eq!(testbed.message(&create(routed("api", &["b.test", "a.test/api=8080"]))), "done");
        let report = testbed.message(&create(routed("both", &["c.test", "https://c.test=81"])));
        assert!(report.contains("duplicate route c.test"), "{report}");
        // Changing the service's other options does not claim its routes again.
        assert_eq!(testbed.message(&Request::ScaleService { service: "web".into(), replicas: 3 }), "done");
    }

    #[test]
    fn labels_apply_only_after_they_are_enabled() {
        let mut testbed = Testbed::new();
        let settings = Settings { http_labels: true, ..Settings::default() };
        let enable = Request::UpdateSettings { version: None, settings };
        assert!(testbed.message(&enable).contains("upgrade the others first"));
        testbed.upgrade();
        assert_eq!(testbed.message(&create(labelled("one", "Host(`a.test`)"))), "done");
        assert_eq!(testbed.message(&create(labelled("two", "Host(`a.test`)"))), "done", "nobody reads them");
        assert_eq!(testbed.message(&enable), "done");
        let report = testbed.message(&create(labelled("three", "Host(`a.test`)")));
        assert!(report.contains("service one already serves a.test"), "{report}");
        assert_eq!(testbed.message(&create(labelled("three", "Host(`a.test`) && PathPrefix(`/x`)"))), "done");
        assert!(
            testbed.message(&create(routed("four", &["a.test/x"]))).contains("service three already serves")
        );
        assert_eq!(testbed.message(&Request::ScaleService { service: "two".into(), replicas: 2 }), "done");
    }
}
