//! Traefik labels on a service with `network_mode: service:NAME`. Traefik reads each container's labels by themselves,
//! while the cluster reads one set for the task, so whatever a container leaves implicit is spelled out first.

use super::Cursor;
use super::names::sanitize_for_display;
use rswarm_control::model::{Labels, ServiceSpec};
use rswarm_routes::labels::{is_enabled, traefik_labels};
use std::collections::BTreeSet;
use std::sync::Arc;

const ROUTERS: &str = "traefik.http.routers.";
const SERVICES: &str = "traefik.http.services.";

/// Moves the Traefik labels among a container's `labels` to the first container of the service whose tasks it joins.
pub(super) fn move_to_owner(from: &Cursor<'_>, labels: &mut Labels, owner: &mut ServiceSpec) {
    let moved = traefik_labels(labels);
    if moved.is_empty() || is_enabled(&moved) == Some(false) {
        return;
    }
    labels.retain(|label, _| !moved.contains_key(label));

    let first = &mut Arc::make_mut(&mut owner.task).containers[0];
    let name = sanitize_for_display(&first.name);
    let mut present = traefik_labels(&first.labels);
    present.extend(traefik_labels(&owner.labels));
    if is_enabled(&present) == Some(false) {
        first.labels.retain(|label, _| !present.contains_key(label));
        owner.labels.retain(|label, _| !present.contains_key(label));
        present.clear();
    }

    // One container's `traefik.enable` must not publish the routers of another.
    let publishes = |one: &Labels, other: &Labels| {
        is_enabled(one).is_some() && is_enabled(other).is_none() && !names(other, ROUTERS).is_empty()
    };
    if publishes(&moved, &present) || publishes(&present, &moved) {
        from.reject(format!("only some containers in the tasks of `{name}` set `traefik.enable`; set it on all that have routers"));
    }

    let present_links = link_routers(from, &present);
    first.labels.extend(present_links.clone());
    present.extend(present_links);
    for (label, value) in link_routers(from, &moved).into_iter().chain(moved) {
        if find(&present, &label).is_some_and(|other| *other != value) {
            from.reject(format!(
                "another container in the tasks of `{name}` has a different `{}`; use the same value, or another name",
                sanitize_for_display(&label)
            ));
        }
        first.labels.insert(label, value);
    }
}

/// The labels that give each router without a service the only one of its container.
fn link_routers(from: &Cursor<'_>, labels: &Labels) -> Labels {
    let services = names(labels, SERVICES);
    for service in &services {
        let port = format!("{SERVICES}{service}.loadbalancer.server.port");
        if find(labels, &port).is_none() {
            from.reject(format!(
                "a task with several containers has no default port; add the label `{}`",
                sanitize_for_display(&port)
            ));
        }
    }

    let mut links = Labels::new();
    for router in names(labels, ROUTERS) {
        let link = format!("{ROUTERS}{router}.service");
        if find(labels, &link).is_some() {
            continue;
        }
        let router = sanitize_for_display(&router);
        match services.first() {
            Some(service) if services.len() == 1 => drop(links.insert(link, service.clone())),
            Some(_) => from.reject(format!(
                "the router `{router}` could use several services; add the label `{ROUTERS}{router}.service`"
            )),
            None => from.reject(format!(
                "a task with several containers has no default port; add the label \
                 `{SERVICES}{router}.loadbalancer.server.port` beside the router `{router}`"
            )),
        }
    }
    links
}

/// The lowercase names of the routers or services that labels define.
fn names(labels: &Labels, prefix: &str) -> BTreeSet<String> {
    let name =
        |label: &String| Some(label.to_ascii_lowercase().strip_prefix(prefix)?.split_once('.')?.0.to_owned());
    labels.keys().filter_map(name).collect()
}

fn find<'a>(labels: &'a Labels, name: &str) -> Option<&'a String> {
    labels.iter().find(|(label, _)| label.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}
