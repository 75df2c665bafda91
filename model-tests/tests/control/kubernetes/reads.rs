//! Native services, as Kubernetes clients read them.

use super::*;
use rswarm_control::model::{
    ContainerSpec, Desired, Mode, Observed, RestartCondition, ServiceSpec, SlotOrdering,
};
use rswarm_kubernetes::json::Json;
use rswarm_kubernetes::status::{find_task, get, list, pod_name, table};
use serde_json::Value;
use std::time::Duration;

/// A cluster with one node, to which the tasks of this service are assigned.
fn cluster_with(spec: ServiceSpec) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.submit(&Request::CreateService { spec, networks: Vec::new() });
    cluster.tick();
    cluster
}

fn web(replicas: u32) -> ServiceSpec {
    ServiceSpec::new("web", replicas, ContainerSpec::new("nginx"))
}

fn all(state: &State, kind: &str) -> Vec<Object> {
    list(state, Resource::for_kind(kind).unwrap(), None)
}

/// The first cells of a kind's first row.
fn row(state: &State, kind: &str, count: usize) -> String {
    let table = table(Resource::for_kind(kind).unwrap(), &all(state, kind), NOW);
    Value::from(&table["rows"][0]["cells"].items()[..count]).to_string().replace('"', "")
}

#[test]
fn a_native_service_is_a_deployment_that_owns_its_pods_through_a_replica_set() {
    let state = cluster_with(web(2)).0.state;
    let [deployment, set, pod] = ["Deployment", "ReplicaSet", "Pod"].map(|kind| all(&state, kind).remove(0));
    for (child, owner) in [(&pod, &set), (&set, &deployment)] {
        assert_eq!(child.0["metadata"]["ownerReferences"][0]["uid"], owner.0["metadata"]["uid"]);
        assert!(rswarm_kubernetes::selector::matches(&owner.0["spec"]["selector"], child.labels()));
    }
    assert_eq!(row(&state, "Deployment", 5), "[web,0/2,2,0,0s]");
    assert_eq!(pod_name(&state, find_task(&state, "default", pod.name()).unwrap()), pod.name());
    assert!(find_task(&state, "other", pod.name()).is_none());
}

#[test]
fn every_listed_object_can_be_read_by_name_and_has_an_identity() {
    let state = cluster_with(web(2)).0.state;
    for resource in rswarm_kubernetes::resource::ALL {
        for object in list(&state, resource, None) {
            assert_eq!(get(&state, resource, object.namespace(), object.name()).as_ref(), Some(&object));
            assert_eq!(object.at("metadata.uid").text().len(), 36);
            assert!(
                (1..=state.applied_index())
                    .contains(&object.at("metadata.resourceVersion").text().parse().unwrap())
            );
        }
    }
    assert_eq!(row(&state, "Node", 3), "[n1,Ready,control-plane]");
    assert_eq!(row(&state, "Namespace", 2), "[default,Active]");
    assert_eq!(row(&state, "Event", 3), "[0s,Normal,Scheduled]");
}

#[test]
fn a_stopped_pod_terminates_and_then_disappears() {
    let mut spec = web(1);
    spec.strategy.get_or_insert_default().ordering =
        Some(SlotOrdering { first_slot: 0, ..SlotOrdering::default() });
    let mut cluster = cluster_with(spec);
    assert_eq!(row(&cluster.state, "Pod", 4), "[web-0,0/1,ContainerCreating,0]");
    let task = find_task(&cluster.state, "default", "web-0").unwrap().id;
    cluster.commit(vec![Change::SetDesired { task, desired: Desired::Shutdown }]);
    assert_eq!(row(&cluster.state, "Pod", 3), "[web-0,0/1,Terminating]");
    cluster.commit(vec![Change::EndTask { task, observed: Observed::Shutdown, message: String::new() }]);
    assert_eq!(all(&cluster.state, "Pod"), []);
}

#[test]
fn a_job_and_its_pod_report_their_outcome() {
    for (observed, job, phase) in [
        (Observed::Completed, "[web,Complete,1/1]", "Succeeded"),
        (Observed::Failed, "[web,Failed,0/1]", "Failed"),
    ] {
        let mode = Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO };
        let mut spec = ServiceSpec { mode, ..web(1) };
        std::sync::Arc::make_mut(&mut spec.task).restart.condition = RestartCondition::None;
        let mut cluster = cluster_with(spec);
        let task = cluster.state.tasks().next().unwrap().id;
        cluster.commit(vec![Change::EndTask { task, observed, message: String::new() }]);
        assert_eq!(row(&cluster.state, "Job", 3), job);
        assert_eq!(all(&cluster.state, "Pod")[0].at("status.phase").text(), phase);
    }
}
