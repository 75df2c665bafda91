//! HTTP routes, which Compose has no key for.

use super::objects::find;
use super::{Cursor, Draft};
use rswarm_control::model::{EXPOSE_LABEL, FileObjectKind, HttpRoute};
use rswarm_control::util::csv;
use std::rc::Rc;

/// Parses `x-http`: a route such as `example.com/api=8080`, a mapping with `route` and its options, or a list of these.
pub(super) fn parse_routes(from: &Cursor<'_>, into: &mut Draft) {
    let items = from.get("x-http").map(|value| value.one_or_many()).unwrap_or_default();
    for item in items {
        let route =
            if item.is_map() { parse_long_form(&item) } else { item.parse_with(str::parse::<HttpRoute>) };
        let route = route.and_then(|route| with_cluster_names(&item, route, into));
        into.endpoint.http.extend(route);
    }
    if let Some(misplaced) = from.get("deploy").and_then(|deploy| deploy.get("x-http")) {
        misplaced.warn("`x-http` has no effect under `deploy`; move it up, beside `image`");
    }
    parse_expose(from, into);
}

fn parse_long_form(from: &Cursor<'_>) -> Option<HttpRoute> {
    let Some(route) = from.get("route") else {
        from.reject("`route` is missing; set it to the hostname, as in `route: example.com/api=8080`");
        return None;
    };
    let mut text = route.text()?.to_owned();
    for (key, value) in from.entries().into_iter().filter(|(key, _)| *key != "route") {
        let values = match value.is_map() {
            true => value.labels().into_iter().map(|(name, value)| format!("{name}:{value}")).collect(),
            false if value.is_null() => Vec::new(),
            false => value.strings(),
        };
        // Reject an option without values. It would be dropped, so an empty allow list would allow everyone.
        if values.is_empty() {
            value.reject("a value is missing for this route option");
        }
        if !rswarm_routes::options::OPTION_NAMES.contains(&key) {
            value.reject(format!(
                "unknown option{}",
                rswarm_control::util::spelling::typo_hint(key, rswarm_routes::options::OPTION_NAMES)
            ));
            return None;
        }
        text.extend(values.iter().map(|value| format!(",{}", csv::quote(&format!("{key}={value}")))));
    }
    text.parse().map_err(|error| from.reject(format!("{error}"))).ok()
}

/// Replaces the keys of secrets and configs with their names in the cluster.
fn with_cluster_names(from: &Cursor<'_>, mut route: HttpRoute, into: &mut Draft) -> Option<HttpRoute> {
    let objects = Rc::clone(&into.objects);
    for option in &mut route.options {
        let file_object = match HttpRoute::referenced_file_object(option) {
            Some((kind @ FileObjectKind::Secret, key)) => {
                (kind, find(&objects.secrets, "secrets", from, key)?)
            }
            Some((kind, key)) => (kind, find(&objects.configs, "configs", from, key)?),
            None => continue,
        };
        let (kind, file_object) = file_object;
        if file_object.is_external {
            into.external.insert((kind.word(), file_object.name.clone()));
        }
        *option = format!("{}={}", rswarm_routes::options::split(option).0, file_object.name);
    }
    Some(route)
}

/// Stores the lowest TCP port of `expose` in a label if the service has Traefik router labels that specify no port.
fn parse_expose(from: &Cursor<'_>, into: &mut Draft) {
    let names: Vec<String> =
        into.labels.keys().chain(into.container.labels.keys()).map(|it| it.to_ascii_lowercase()).collect();
    let has_router = names.iter().any(|name| name.starts_with("traefik.http.routers."));
    let Some(exposed) =
        from.get("expose").filter(|_| has_router && !names.iter().any(|it| it.ends_with(".server.port")))
    else {
        return;
    };
    let tcp = exposed.strings().into_iter().filter(|port| !port.ends_with("/udp"));
    if let Some(port) = tcp.filter_map(|port| port.split(['-', '/']).next()?.parse::<u16>().ok()).min() {
        into.labels.entry(EXPOSE_LABEL.to_owned()).or_insert(port.to_string());
    }
}
