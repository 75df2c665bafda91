//! A Service that selects several workloads, simultaneously or over time, becomes a load-balancing [pool](PoolRole). A
//! placeholder service acts as the frontend until the Service is deleted, so that ports and routes stay in place when
//! the backends change.

use super::service::{endpoint, has_endpoints, placeholder, placeholder_name};
use super::{Context, Workload};
use crate::object::Object;
use rswarm_control::model::{EndpointSpec, InvalidEndpoint, NamedEndpoint, PoolRole, qualify};
use std::collections::{BTreeMap, BTreeSet};

/// For each Service, the indexes of the workloads that were its backends before this write.
pub(super) fn former_backends<'a>(
    context: &Context<'a>,
    workloads: &[Workload<'_>],
) -> BTreeMap<&'a str, BTreeSet<usize>> {
    let was_used =
        |it: &&NamedEndpoint| it.ports().is_some_and(|ports| !ports.is_empty() || it.role().is_some());
    let mut backends = BTreeMap::<_, BTreeSet<_>>::new();
    for (index, workload) in workloads.iter().enumerate().filter(|(_, it)| has_endpoints(it)) {
        let endpoints =
            deployed_endpoint(context, &workload.service.spec.name).into_iter().flat_map(|it| &it.named);
        for endpoint in endpoints.filter(was_used) {
            backends.entry(endpoint.name()).or_default().insert(index);
        }
    }
    backends
}

/// Whether a pool frontend is already deployed for this Service.
pub(super) fn exists(context: &Context<'_>, service: &Object) -> bool {
    deployed_endpoint(context, &placeholder_name(service)).is_some_and(|it| it.frontend().is_some())
}

/// Marks a Service's endpoints as pool backends, appends a frontend to `workloads`, and returns the frontend's index.
pub(super) fn create<'a>(
    service: &'a Object,
    workloads: &mut Vec<Workload<'a>>,
) -> Result<usize, InvalidEndpoint> {
    let mut named_endpoint = endpoint(service, |port| u16::try_from(port["port"].as_u64()?).ok())?;
    named_endpoint.set_role(PoolRole::Frontend);
    for workload in workloads.iter_mut() {
        let class_endpoints = workload.pods.iter_mut().flat_map(|it| &mut it.rules.named);
        let endpoints = class_endpoints.chain(&mut workload.service.spec.endpoint.named);
        endpoints
            .filter(|it| it.name() == named_endpoint.name())
            .for_each(|it| it.set_role(PoolRole::Backend));
    }
    let mut frontend = placeholder(service);
    frontend.service.spec.endpoint.named.push(named_endpoint);
    frontend.service.spec.endpoint.client_affinity = service.0["spec"]["sessionAffinity"] == "ClientIP";
    workloads.push(frontend);
    Ok(workloads.len() - 1)
}

fn deployed_endpoint<'a>(context: &Context<'a>, service: &str) -> Option<&'a EndpointSpec> {
    Some(&context.state.service_by_name(&qualify(context.namespace, service))?.desired_spec().endpoint)
}
