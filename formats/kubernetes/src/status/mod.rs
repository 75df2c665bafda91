//! What Kubernetes clients read: stored objects with their status, and objects that are derived from the cluster's
//! state. Everything is a pure function of the caller's view, so a watch can compare successive results.

mod autoscalers;
mod cells;
mod changes;
mod claims;
mod cluster;
mod containers;
mod controllers;
mod deferral;
mod events;
mod job;
mod meta;
mod native;
mod network;
mod pods;
mod policies;
mod revisions;
mod table;
mod terminating;
mod workload;

pub use autoscalers::{PodUsage, add_current_metrics};
pub use changes::changed_objects;
pub(crate) use claims::stateful_set_claims;
pub use cluster::{find_node, node_name};
pub(crate) use job::finished_at as job_finished_at;
pub use native::container_name;
pub use table::table;
pub use terminating::is_orphaned;
pub(crate) use terminating::{deletion_record, has_terminating_pods};

use crate::object::Object;
use crate::resource::Resource;
use meta::Scope;
use rswarm_control::model::Task;
use rswarm_control::state::State;
use std::sync::Arc;
use workload::Workload;

/// Lists the objects of a kind in one namespace or in all, sorted by namespace and name.
pub fn list(state: &State, resource: &Resource, namespace: Option<&str>) -> Vec<Object> {
    select(
        state,
        resource.kind,
        Scope { namespace: namespace.filter(|_| resource.is_namespaced), name: None },
    )
}

/// Looks up one object. `namespace` is ignored for cluster-scoped kinds.
pub fn get(state: &State, resource: &Resource, namespace: &str, name: &str) -> Option<Object> {
    select(
        state,
        resource.kind,
        Scope { namespace: resource.is_namespaced.then_some(namespace), name: Some(name) },
    )
    .pop()
}

/// Finds the task that backs the pod with this name.
pub fn find_task<'a>(state: &'a State, namespace: &str, pod: &str) -> Option<&'a Arc<Task>> {
    pods::find_task(state, namespace, pod).or_else(|| terminating::find_task(state, namespace, pod))
}

/// The name of a task's pod.
pub fn pod_name(state: &State, task: &Task) -> String {
    terminating::pod_name(state, task).unwrap_or_else(|| pods::pod_name(state, task))
}

fn select(state: &State, kind: &str, scope: Scope<'_>) -> Vec<Object> {
    let list_scope = Scope { name: None, ..scope };
    let workloads = |kinds: &[&str]| Workload::list(state, kinds, list_scope).into_iter();
    let mut objects: Vec<Object> = match kind {
        "Pod" => workloads(workload::KINDS).flat_map(|it| pods::list(&it, scope.name)).collect(),
        _ if workload::KINDS.contains(&kind) => {
            Workload::list(state, &[kind], scope).iter().map(controllers::with_status).collect()
        }
        _ => scope.manifests(state).filter(|it| it.kind == kind).map(|it| meta::stored(state, it)).collect(),
    };
    match kind {
        "Pod" => objects.extend(terminating::list(state, scope)),
        "ReplicaSet" => {
            objects.extend(workloads(&["Deployment"]).flat_map(|it| revisions::replica_sets(&it)))
        }
        "ControllerRevision" => {
            objects.extend(
                workloads(&["StatefulSet", "DaemonSet"]).flat_map(|it| revisions::controller_revisions(&it)),
            );
        }
        "PersistentVolumeClaim" => {
            objects.extend(stateful_set_claims(state, scope.namespace, None));
            objects.iter_mut().for_each(|it| claims::fill_claim_status(state, it));
        }
        "PersistentVolume" => {
            objects.iter_mut().for_each(|volume| claims::fill_volume_status(state, volume));
            let all = select(state, crate::claims::CLAIM, Scope { namespace: None, name: None });
            objects.extend(all.iter().filter_map(|claim| claims::local_volume(state, claim)));
        }
        "StorageClass" | "IngressClass" => objects.push(cluster::default_class(state, kind)),
        "ServiceAccount" => {
            objects.extend(cluster::namespaces(state).map(|namespace| cluster::default_account(&namespace)))
        }
        "Deployment" | "StatefulSet" | "DaemonSet" => {
            deferral::mark_deferred_as_unobserved(state, &mut objects)
        }
        "CronJob" => objects.extend(state.cron_jobs().filter_map(|job| native::cron_job(state, job))),
        "Node" => objects.extend(state.nodes().map(|node| cluster::node(state, node))),
        "Namespace" => objects.extend(cluster::namespaces(state)),
        "Event" => objects.extend(events::list(state, list_scope)),
        "Endpoints" | "EndpointSlice" => objects.extend(endpoints(state, kind, list_scope)),
        "Service" | "Ingress" | "HTTPRoute" => {
            objects.iter_mut().for_each(|it| network::fill_status(state, it))
        }
        _ => {}
    }
    objects.retain(|it| scope.contains(it.namespace(), it.name()));
    // The sort is stable, so deduplication keeps a stored object rather than a derived object of the same name.
    objects.sort_by_cached_key(Object::key);
    objects.dedup_by_key(|object| object.key());
    objects.iter_mut().for_each(|object| policies::add_status(state, object));
    objects
}

fn endpoints(state: &State, kind: &str, scope: Scope<'_>) -> Vec<Object> {
    let mut found = Vec::new();
    for services in select(state, "Service", scope).chunk_by(|a, b| a.namespace() == b.namespace()) {
        let pods = select(state, "Pod", Scope { namespace: Some(services[0].namespace()), name: None });
        for service in services {
            let selected = pods
                .iter()
                .filter(|pod| crate::selector::contains_all(&service.0["spec"]["selector"], pod.labels()));
            let version = selected.chain([service]).map(meta::version).max().unwrap_or_default();
            let objects = match kind {
                "Endpoints" => Vec::from_iter(network::endpoints(service, &pods)),
                _ => network::endpoint_slices(service, &pods),
            };
            for mut object in objects {
                let uid = meta::uid(&format!("{} {}", service.0["metadata"]["uid"], object.key()));
                meta::set(&mut object, "metadata", "uid", uid);
                meta::set(
                    &mut object,
                    "metadata",
                    "creationTimestamp",
                    service.0["metadata"]["creationTimestamp"].clone(),
                );
                meta::raise_version(&mut object, version);
                found.push(object);
            }
        }
    }
    found
}
