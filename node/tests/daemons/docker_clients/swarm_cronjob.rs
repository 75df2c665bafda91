//! swarm-cronjob starts a service's tasks on the schedule in its labels, by incrementing `ForceUpdate`.

use super::{accepted, create, filters, now, tasks, until, version, with_client};
use crate::sandbox::{Sandbox, TIMEOUT, cluster};
use bollard::Docker;
use bollard::models::{Service, ServiceSpecModeReplicated, TaskState};
use bollard::query_parameters::{EventsOptions, ListServicesOptions, UpdateServiceOptions};
use futures_util::TryStreamExt as _;
use serde_json::json;
use std::pin::pin;
use tokio::time::timeout;

#[test]
fn swarm_cronjob_runs_a_service_repeatedly() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    with_client(&nodes[0], async |docker| {
        let started_at = now();
        let container_spec = json!({ "Image": "rswarm/demo", "Command": ["/rswarm", "--version"] });
        let spec = json!({
            "Name": "job",
            "Labels": { "swarm.cronjob.enable": "true", "swarm.cronjob.schedule": "* * * * *" },
            "TaskTemplate": { "ContainerSpec": container_spec, "RestartPolicy": { "Condition": "none" } },
            "Mode": { "Replicated": { "Replicas": 0 } },
        });
        create(&docker, spec).await;
        for count in 1..=3 {
            // The previous update may complete in between and cause a version conflict.
            until("the change is accepted", async || run(&docker).await).await;
            until("another task has exited", async || {
                (completed_tasks(&docker).await == count).then_some(())
            })
            .await;
        }
        check_update_events(&docker, started_at).await;
    });
}

/// The service, as it is found by its labels.
async fn job(docker: &Docker) -> Service {
    let labels = [("label", "swarm.cronjob.enable"), ("label", "swarm.cronjob.schedule"), ("name", "job")];
    let options = ListServicesOptions { filters: filters(&labels), ..Default::default() };
    docker.list_services(Some(options)).await.expect("services").remove(0)
}

/// Starts a task by changing `ForceUpdate`.
async fn run(docker: &Docker) -> Option<()> {
    let service = job(docker).await;
    let mut spec = service.spec.expect("a spec");
    let mode = spec.mode.as_mut().expect("a mode");
    assert!(mode.replicated.as_ref().is_some_and(|replicated| replicated.replicas.is_some()));
    mode.replicated = Some(ServiceSpecModeReplicated { replicas: Some(1) });
    spec.task_template.as_mut().expect("a task").force_update = Some(version(service.version.clone()));
    let options = UpdateServiceOptions { version: version(service.version), ..Default::default() };
    accepted(docker.update_service(&service.id?, spec, options, None).await).map(drop)
}

/// The number of completed tasks.
async fn completed_tasks(docker: &Docker) -> usize {
    let all = tasks(docker, "job").await;
    let states = all.iter().filter_map(|task| task.status.as_ref()?.state);
    states.filter(|state| *state == TaskState::COMPLETE).count()
}

/// Service events carry the service's name and update state.
async fn check_update_events(docker: &Docker, started_at: String) {
    let options = EventsOptions {
        since: Some(started_at),
        filters: filters(&[("type", "service")]),
        ..Default::default()
    };
    let mut events = pin!(docker.events(Some(options)));
    loop {
        let event = timeout(TIMEOUT, events.try_next()).await.expect("no timeout").expect("an event");
        let actor = event.and_then(|event| event.actor).expect("the stream continues");
        let attributes = actor.attributes.expect("attributes");
        assert_eq!(attributes["name"], "job");
        if attributes.contains_key("updatestate.new") {
            return;
        }
    }
}
