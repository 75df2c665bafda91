//! swarm-cronjob: it starts the tasks of a service at the times that the service's labels say, by changes that only
//! count up.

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
fn swarm_cronjob_runs_a_service_again_and_again() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    with_client(&nodes[0], async |docker| {
        let begun = now();
        let program = json!({ "Image": "rswarm/demo", "Command": ["/rswarm", "--version"] });
        let spec = json!({
            "Name": "job",
            "Labels": { "swarm.cronjob.enable": "true", "swarm.cronjob.schedule": "* * * * *" },
            "TaskTemplate": { "ContainerSpec": program, "RestartPolicy": { "Condition": "none" } },
            "Mode": { "Replicated": { "Replicas": 0 } },
        });
        create(&docker, spec).await;
        for count in 1..=3 {
            // The last update may end in between.
            until("the change is accepted", async || run(&docker).await).await;
            until("another task has ended", async || (ended(&docker).await == count).then_some(())).await;
        }
        change(&docker, begun).await;
    });
}

/// The service, as it is found by its labels.
async fn job(docker: &Docker) -> Service {
    let labels = [("label", "swarm.cronjob.enable"), ("label", "swarm.cronjob.schedule"), ("name", "job")];
    let options = ListServicesOptions { filters: filters(&labels), ..Default::default() };
    docker.list_services(Some(options)).await.expect("services").remove(0)
}

/// Starts a task by a change of the number that counts forced updates.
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

/// The number of tasks that have done their work.
async fn ended(docker: &Docker) -> usize {
    let all = tasks(docker, "job").await;
    let states = all.iter().filter_map(|task| task.status.as_ref()?.state);
    states.filter(|state| *state == TaskState::COMPLETE).count()
}

/// An event of a service names it, and tells how far its update is.
async fn change(docker: &Docker, begun: String) {
    let options =
        EventsOptions { since: Some(begun), filters: filters(&[("type", "service")]), ..Default::default() };
    let mut events = pin!(docker.events(Some(options)));
    loop {
        let event = timeout(TIMEOUT, events.try_next()).await.expect("it comes in time").expect("an event");
        let actor = event.and_then(|event| event.actor).expect("the stream goes on");
        let attributes = actor.attributes.expect("attributes");
        assert_eq!(attributes["name"], "job");
        if attributes.contains_key("updatestate.new") {
            return;
        }
    }
}
