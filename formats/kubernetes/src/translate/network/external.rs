//! A Service without a selector leads to the addresses of its Endpoints or EndpointSlices. Its name resolves straight to them,
//! so a pod reaches nothing through it that it could not reach anyway.

use super::Context;
use crate::diagnostic::Diagnostics;
use crate::json::Json as _;
use crate::object::{Field, Object};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// The ready addresses that were submitted for a Service.
pub(super) fn addresses(
    context: &Context<'_>,
    service: &Object,
    diagnostics: &mut Diagnostics,
) -> BTreeSet<Ipv4Addr> {
    let mut addresses = BTreeSet::new();
    for object in
        submitted(context).filter(|object| service_of(object) == service.name() && takes_endpoints(service))
    {
        let groups =
            if object.kind() == "Endpoints" { object.at("subsets").list() } else { vec![object.root()] };
        for group in groups {
            check_ports(service, &group, diagnostics);
            addresses
                .extend(ready_addresses(&group).iter().filter_map(|field| parse_address(field, diagnostics)));
        }
    }
    addresses
}

/// Warns about the Endpoints and EndpointSlices that no Service uses.
pub(super) fn check_unused(context: &Context<'_>, diagnostics: &mut Diagnostics) {
    for object in submitted(context) {
        let name = service_of(object);
        if !context.get("Service", name).is_some_and(takes_endpoints) {
            diagnostics.warn(
                &object.root(),
                format!("has no effect until a Service {name} without a selector exists"),
            );
        }
    }
}

fn submitted<'a>(context: &Context<'a>) -> impl Iterator<Item = &'a Object> {
    context.objects_of_kind("Endpoints").into_iter().chain(context.objects_of_kind("EndpointSlice"))
}

fn service_of(object: &Object) -> &str {
    if object.kind() == "Endpoints" { object.name() } else { object.labels()[SERVICE_LABEL].text() }
}

fn takes_endpoints(service: &Object) -> bool {
    let spec = &service.0["spec"];
    spec["type"] != "ExternalName" && spec["selector"].entries().next().is_none()
}

fn ready_addresses<'a>(group: &Field<'a>) -> Vec<Field<'a>> {
    let listed = group.at("addresses").list().into_iter().map(|address| address.at("ip"));
    let ready =
        group.at("endpoints").list().into_iter().filter(|endpoint| endpoint["conditions"]["ready"] != false);
    listed.chain(ready.flat_map(|endpoint| endpoint.at("addresses").list())).collect()
}

fn parse_address(field: &Field<'_>, diagnostics: &mut Diagnostics) -> Option<Ipv4Addr> {
    let is_usable = |address: &Ipv4Addr| {
        !(address.is_unspecified()
            || address.is_loopback()
            || address.is_link_local()
            || address.is_multicast())
    };
    let address = field.text().parse().ok().filter(is_usable);
    if address.is_none() {
        diagnostics.error(field, "must be an IPv4 address, and not a loopback, link-local or multicast one");
    }
    address
}

fn check_ports(service: &Object, group: &Field<'_>, diagnostics: &mut Diagnostics) {
    let spec = &service.0["spec"];
    if spec["type"] != "ClusterIP" {
        diagnostics.error(
            group,
            format!("only a ClusterIP Service can lead to other servers, unlike {}", service.key()),
        );
    }
    // A headless Service translates no ports in Kubernetes either.
    for port in group.at("ports").list().into_iter().filter(|_| spec["clusterIP"] != "None") {
        let own = spec["ports"].items().iter().find(|own| own["name"].text() == port["name"].text());
        if let Some(own) = own.filter(|own| own["port"] != port["port"]) {
            let message = format!(
                "must equal port {} of {}, because its name resolves straight to these addresses",
                own["port"],
                service.key()
            );
            diagnostics.error(&port.at("port"), message);
        }
    }
}
