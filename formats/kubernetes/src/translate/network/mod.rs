//! Translates Services, Ingresses, HTTPRoutes and NetworkPolicies into the endpoints of the workloads that they select.

mod annotations;
mod external;
pub(crate) mod gateway_ports;
mod http_route;
mod ingress;
mod plan;
mod pods;
mod policy;
mod pool;
mod routes;
mod service;
#[cfg(test)]
mod tests;

pub use plan::NetworkPlan;
pub(crate) use pods::PodClass;
pub(crate) use policy::is_default_deny;
pub use service::is_placeholder;
pub(crate) use service::{FORMER_SELECTOR, protocol, selects, target_port};

use super::context::{Context, FileObject, Workload};
use crate::diagnostic::Diagnostics;
use crate::support::{Support, applied, rejected, stored, warned, warned_unless, whole};

const NO_HOST_RECORDS: &str = "only the Service's own name resolves to this address";

pub(crate) const FIELDS: &[Support] = &[
    applied("Service", "spec"),
    applied("ServiceSpec", "type selector ports clusterIP externalName publishNotReadyAddresses"),
    stored("ServiceSpec", "clusterIPs"),
    applied(
        "ServiceSpec",
        "sessionAffinity ipFamilies ipFamilyPolicy internalTrafficPolicy externalTrafficPolicy",
    ),
    applied("ServiceSpec", "allocateLoadBalancerNodePorts loadBalancerSourceRanges"),
    whole("ServiceSpec", "sessionAffinityConfig"),
    warned(
        "ServiceSpec",
        "externalIPs loadBalancerIP loadBalancerClass healthCheckNodePort",
        "NodePort and LoadBalancer Services listen on all addresses of every node",
    ),
    warned("ServiceSpec", "trafficDistribution", "connections are balanced across all nodes"),
    applied("ServicePort", "name protocol appProtocol port targetPort nodePort"),
    whole("Endpoints", "subsets"),
    whole("EndpointSlice", "addressType endpoints ports"),
    stored("EndpointSubset", "notReadyAddresses"),
    stored("EndpointAddress", "nodeName targetRef"),
    warned("EndpointAddress", "hostname", NO_HOST_RECORDS),
    stored("Endpoint", "nodeName zone targetRef hints deprecatedTopology"),
    warned("Endpoint", "hostname", NO_HOST_RECORDS),
    stored("EndpointConditions", "serving"),
    warned("EndpointConditions", "terminating", "only `ready` decides whether an address is used"),
    stored("EndpointPort", "appProtocol"),
    stored("EndpointPortV1", "appProtocol"),
    stored("Lease", "spec"),
    applied("Ingress", "spec"),
    applied("IngressSpec", "ingressClassName defaultBackend rules"),
    whole("IngressSpec", "tls"),
    applied("IngressRule", "host http"),
    applied("HTTPIngressRuleValue", "paths"),
    applied("HTTPIngressPath", "path pathType backend"),
    whole("IngressBackend", "service"),
    rejected("IngressBackend", "resource", "only Service backends are supported; use `service`"),
    whole("HTTPRoute", "spec"),
    stored("HTTPRouteRule", "name"),
    warned_unless(
        "ParentReference",
        "group",
        "gateway.networking.k8s.io",
        "the parent is taken for a Gateway",
    ),
    warned_unless("HTTPBackendRef", "group", "core", "the backend is taken for an ordinary Service"),
    rejected("HTTPPathModifier", "replaceFullPath", "only a prefix can be replaced, and only with `/`"),
    applied("NetworkPolicy", "spec"),
    applied("NetworkPolicySpec", "policyTypes"),
    whole("NetworkPolicySpec", "podSelector ingress egress"),
];

/// Sets the networks and endpoints of the workloads. A Service that does not select exactly one workload gets a
/// placeholder service without tasks.
pub fn translate<'a>(
    context: &Context<'a>,
    workloads: &mut Vec<Workload<'a>>,
    file_objects: &mut Vec<FileObject<'a>>,
    diagnostics: &mut Diagnostics,
) -> NetworkPlan {
    let named_pods = pods::NamedPods::new(context, diagnostics);
    for workload in workloads.iter_mut() {
        workload.pods = pods::classes(context, &named_pods, workload.object);
        for (key, field) in workload.object.at("spec.selector.matchLabels").map() {
            pods::check_manual_labels(context, &field, key, diagnostics);
        }
    }
    external::check_unused(context, diagnostics);
    let backends = service::translate(context, workloads, diagnostics);
    let mut routes = routes::RouteTranslator { context, workloads, file_objects, diagnostics, backends };
    context.objects_of_kind("Ingress").into_iter().for_each(|object| ingress::translate(&mut routes, object));
    context
        .objects_of_kind("HTTPRoute")
        .into_iter()
        .for_each(|object| http_route::translate(&mut routes, object));
    policy::translate(context, &named_pods, workloads, diagnostics);
    workloads.iter_mut().for_each(pods::finish);
    NetworkPlan::new(context, workloads)
}
