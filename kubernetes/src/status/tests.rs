use super::*;
use crate::json::Json;
use rswarm_control::admission::{self, ClusterInit, Request, SessionRequest};
use rswarm_control::model::*;
use rswarm_control::{Change, Heartbeats, Proposal, Timestamp, level};
use serde_json::Value;
use std::time::Duration;

const NOW: Timestamp = Timestamp(1_000_000);

fn commit(state: &mut State, changes: Vec<Change>) {
    state.apply(state.applied_index() + 1, &Proposal { changes, proposed_at: NOW }).unwrap();
}

/// A cluster with one node, to which the tasks of this service are assigned.
fn cluster_with(spec: ServiceSpec) -> State {
    let (mut state, mut heartbeats) = (State::default(), Heartbeats::new(NOW));
    let init = ClusterInit {
        name: "test".into(),
        id_seed: 42,
        ca_cert_pem: "cert".into(),
        ca_key_pem: SecretString("key".into()),
        tokens: JoinTokens { worker: SecretString("w".repeat(16)), manager: SecretString("m".repeat(16)) },
        settings: Settings::default(),
        hostname: "n1".into(),
        addr: "10.9.0.1:2377".into(),
        availability: Availability::Active,
        description: Description { level: level::LATEST, ..Description::default() },
    };
    commit(&mut state, admission::init(&State::default(), &init, NOW).unwrap().0);
    let node = state.nodes().next().unwrap().id;
    heartbeats.record_heartbeat(node, NOW);
    let session =
        SessionRequest { node, hostname: init.hostname, addr: init.addr, description: init.description };
    for request in [Request::OpenSession(session), Request::CreateService { spec, networks: Vec::new() }] {
        let (changes, _) = admission::admit(&state, &request, NOW).unwrap();
        commit(&mut state, changes);
        let plan = rswarm_control::tick(&state, &heartbeats, NOW);
        commit(&mut state, plan.changes);
    }
    state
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
    let state = cluster_with(web(2));
    let [deployment, set, pod] = ["Deployment", "ReplicaSet", "Pod"].map(|kind| all(&state, kind).remove(0));
    for (child, owner) in [(&pod, &set), (&set, &deployment)] {
        assert_eq!(child.0["metadata"]["ownerReferences"][0]["uid"], owner.0["metadata"]["uid"]);
        assert!(crate::selector::matches(&owner.0["spec"]["selector"], child.labels()));
    }
    assert_eq!(row(&state, "Deployment", 5), "[web,0/2,2,0,0s]");
    assert_eq!(pod_name(&state, find_task(&state, "default", pod.name()).unwrap()), pod.name());
    assert!(find_task(&state, "other", pod.name()).is_none());
}

#[test]
fn every_listed_object_can_be_read_by_name_and_has_an_identity() {
    let state = cluster_with(web(2));
    for resource in crate::resource::ALL {
        for object in list(&state, resource, None) {
            assert_eq!(get(&state, resource, object.namespace(), object.name()).as_ref(), Some(&object));
            assert_eq!(object.at("metadata.uid").text().len(), 36);
            assert!((1..=state.applied_index()).contains(&meta::version(&object)));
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
    let mut state = cluster_with(spec);
    assert_eq!(row(&state, "Pod", 4), "[web-0,0/1,ContainerCreating,0]");
    let task = find_task(&state, "default", "web-0").unwrap().id;
    commit(&mut state, vec![Change::SetDesired { task, desired: Desired::Shutdown }]);
    assert_eq!(row(&state, "Pod", 3), "[web-0,0/1,Terminating]");
    commit(&mut state, vec![Change::EndTask { task, observed: Observed::Shutdown, message: String::new() }]);
    assert_eq!(all(&state, "Pod"), []);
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
        let mut state = cluster_with(spec);
        let task = state.tasks().next().unwrap().id;
        commit(&mut state, vec![Change::EndTask { task, observed, message: String::new() }]);
        assert_eq!(row(&state, "Job", 3), job);
        assert_eq!(all(&state, "Pod")[0].at("status.phase").text(), phase);
    }
}

#[test]
fn ages_are_rounded_as_by_kubectl() {
    let ages = [119, 120, 330, 630, 11_000, 100_000, 200_000, 900_000].map(Duration::from_secs);
    assert_eq!(ages.map(cells::format_age), ["119s", "2m", "5m30s", "10m", "3h3m", "27h", "2d7h", "10d"]);
}
