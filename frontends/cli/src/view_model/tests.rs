use super::*;
use crate::view::samples;
use rswarm_control::model::{Desired, Health, Observed, Task as TaskModel};

/// A cluster with two nodes and the sample service, which has these tasks.
fn responses(tasks: &[TaskModel]) -> SnapshotResponses {
    let nodes = [samples::sample_node("n1", 1), samples::sample_node("n2", 2)];
    let running = tasks.iter().filter(|task| task.observed == Observed::Running).count();
    let status = pb::ServiceStatus { running: running as u32, desired: 3, completed: 0, total: 3 };
    SnapshotResponses {
        status: pb::StatusResponse {
            state: pb::status_response::State::Active.into(),
            hostname: "n1".into(),
            leader_id: nodes[0].id.to_string(),
            nodes: nodes.iter().map(Into::into).collect(),
            ..Default::default()
        },
        services: pb::ListServicesResponse {
            services: vec![(&samples::sample_service("web")).into()],
            statuses: vec![status],
        },
        routes: vec![pb::RouteStatus {
            service: "web".into(),
            address: "a.test/api".into(),
            ..Default::default()
        }],
        tasks: pb::ListTasksResponse { tasks: tasks.iter().map(Into::into).collect(), ..Default::default() },
        ..Default::default()
    }
}

fn build_snapshot(responses: SnapshotResponses) -> Snapshot {
    Snapshot::new(responses).expect("the responses are valid")
}

fn running(id: u64, slot: u32, node: u64) -> TaskModel {
    samples::sample_task(id, slot, Some(node), Desired::Running, Observed::Running)
}

#[test]
fn a_service_has_the_hostnames_of_its_routes() {
    let services = build_snapshot(responses(&[])).services;
    assert_eq!(Vec::from_iter(services.values().map(|service| service.hostnames.as_str())), ["a.test"]);
}

#[test]
fn only_jobs_are_shown_as_completing() {
    let rendered = build_snapshot(responses(&[running(1, 1, 1)])).services;
    assert!(rendered.values().all(|service| (service.running, service.total) == (1, 0)));
}

#[test]
fn a_task_that_runs_without_serving_counts_as_unready() {
    let mut sick = running(3, 3, 1);
    sick.status.health = Health::Unhealthy;
    let services = build_snapshot(responses(&[running(1, 1, 1), running(2, 2, 1), sick])).services;
    let web = services.values().next().expect("a service");
    assert_eq!((web.running, web.unready, web.display_status), (3, 1, DisplayStatus::Busy));
}

#[test]
fn a_waiting_task_has_its_reason_and_a_running_one_needs_none() {
    let mut waiting = samples::sample_task(2, 2, None, Desired::Running, Observed::Pending);
    waiting.note = "insufficient memory on 2 nodes".into();
    let mut sick = running(3, 3, 1);
    sick.status.health = Health::Unhealthy;
    let tasks = build_snapshot(responses(&[running(1, 1, 1), waiting, sick])).tasks;
    let of = |name: &str| {
        let task = tasks.values().find(|task| task.name == name);
        task.map(|task| (task.display_status, task.message.as_str()))
    };
    assert_eq!(of("web.1"), Some((DisplayStatus::Good, "")));
    assert_eq!(of("web.2"), Some((DisplayStatus::Waiting, "insufficient memory on 2 nodes")));
    assert_eq!(of("web.3"), Some((DisplayStatus::Bad, "unhealthy")));
}

#[test]
fn only_the_last_failure_of_a_slot_is_kept() {
    let failed = |id, slot| samples::sample_task(id, slot, Some(1), Desired::Shutdown, Observed::Failed);
    let stopped = samples::sample_task(9, 3, Some(1), Desired::Shutdown, Observed::Shutdown);
    let tasks =
        build_snapshot(responses(&[failed(1, 1), failed(2, 1), running(3, 1, 1), failed(4, 2), stopped]))
            .tasks;
    let find = |id: u64| tasks.get(&rswarm_control::TaskId(id).to_string());
    assert_eq!(tasks.len(), 3);
    assert!(find(2).is_some_and(|task| task.is_past && task.display_status == DisplayStatus::Ended));
    assert!(find(4).is_some_and(|task| !task.is_past && task.display_status == DisplayStatus::Bad));
}

#[test]
fn a_task_that_was_killed_for_its_memory_names_its_limit() {
    let mut killed = samples::sample_task(1, 1, Some(1), Desired::Shutdown, Observed::Failed);
    killed.status.error = "killed by the kernel: out of memory".into();
    let mut spec = (*killed.spec).clone();
    spec.resources.limits.memory_bytes = 128 << 20;
    killed.spec = spec.into();
    let tasks = build_snapshot(responses(&[killed])).tasks;
    let messages: Vec<&str> = tasks.values().map(|task| task.message.as_str()).collect();
    assert_eq!(messages, ["killed by the kernel: out of memory; its limit is 128MiB"]);
}

#[test]
fn tasks_on_a_lost_node_are_not_called_running() {
    let mut responses = responses(&[running(1, 1, 2)]);
    responses.tasks.lost_nodes = vec![samples::sample_node("n2", 2).id.to_string()];
    let tasks = build_snapshot(responses).tasks;
    assert!(
        tasks
            .values()
            .all(|task| task.display_status == DisplayStatus::Bad
                && task.message == "its node is unresponsive")
    );
}

#[test]
fn a_problem_marks_a_service_as_bad_but_a_warning_does_not() {
    let mut responses = responses(&[running(1, 1, 1), running(2, 2, 1), running(3, 3, 2)]);
    let id = samples::sample_service("web").id.to_string();
    let display_status = |responses: &SnapshotResponses| {
        build_snapshot(responses.clone()).services.values().next().map(|web| web.display_status)
    };
    assert_eq!(display_status(&responses), Some(DisplayStatus::Good));
    let problem = |severity: &str| pb::Problem {
        severity: severity.into(),
        of: "service".into(),
        id: id.clone(),
        ..Default::default()
    };
    responses.status.problem_details = vec![problem("warning")];
    assert_eq!(display_status(&responses), Some(DisplayStatus::Good));
    responses.status.problem_details = vec![problem("degraded")];
    assert_eq!(display_status(&responses), Some(DisplayStatus::Bad));
}

#[test]
fn a_snapshot_does_not_change_with_time_alone() {
    let mut later = responses(&[running(1, 1, 1)]);
    let before = build_snapshot(later.clone());
    later.staleness = Duration::from_millis(900);
    later.status.applied += 1;
    assert_eq!(build_snapshot(later.clone()), before);
    later.staleness = Duration::from_millis(4_200);
    assert_eq!(build_snapshot(later).cluster.behind_s, 4);
}

#[test]
fn a_node_without_a_cluster_says_how_to_begin() {
    let status =
        pb::StatusResponse { state: pb::status_response::State::Inactive.into(), ..Default::default() };
    let view = build_snapshot(SnapshotResponses { status, ..SnapshotResponses::default() });
    assert!(view.cluster.problem.contains("`rswarm init`"));
}
