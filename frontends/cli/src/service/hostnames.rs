//! The hostnames of services, for `service ls` and the web UI.

use crate::{Client, pb};
use rswarm_control::model::Service;
use rswarm_routes::labels::has_any_traefik_label;
use std::collections::BTreeSet;

/// Fetches the routes defined by Traefik labels. They depend on the cluster's settings, so only a manager can derive
/// them.
pub async fn fetch_label_routes(client: &mut Client, services: &[pb::Service]) -> Vec<pb::RouteStatus> {
    let has_labels = |spec: &pb::ServiceSpec| {
        let mut containers = spec.task.iter().flat_map(|task| &task.containers);
        has_any_traefik_label(&spec.labels)
            || containers.any(|container| has_any_traefik_label(&container.labels))
    };
    if !services.iter().filter_map(|service| service.spec.as_ref()).any(has_labels) {
        return Vec::new();
    }
    // Ignore errors: managers of release 0.1.0 cannot list routes, and listing services must still work.
    let Ok(response) = client.control.list_routes(pb::ListRoutesRequest::default()).await else {
        return Vec::new();
    };
    response.into_inner().routes.into_iter().filter(|route| route.from_labels).collect()
}

/// Lists the hostnames of a service's own HTTP routes and of its Traefik label routes, such as `*.a.test,b.test`.
pub fn format_hostnames(service: &Service, label_routes: &[pb::RouteStatus]) -> String {
    let native = service.spec.endpoint.http.iter().map(|route| route.host_and_path());
    let labeled = label_routes.iter().filter(|route| route.service == service.spec.name);
    let addresses = native.chain(labeled.map(|route| route.address.as_str()));
    let hosts: BTreeSet<&str> = addresses.filter_map(|address| address.split('/').next()).collect();
    Vec::from_iter(hosts).join(",")
}
