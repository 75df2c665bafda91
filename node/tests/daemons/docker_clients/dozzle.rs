//! Dozzle shows container logs, resource usage and a terminal in a browser.

use super::{container, create, now, running, with_client};
use crate::sandbox::{Sandbox, TIMEOUT, cluster};
use bollard::Docker;
use bollard::exec::StartExecResults;
use bollard::models::ExecConfig;
use bollard::query_parameters::{EventsOptions, ListContainersOptions, LogsOptions, ResizeExecOptions};
use futures_util::TryStreamExt as _;
use serde_json::json;
use std::pin::pin;
use tokio::time::timeout;

#[test]
fn dozzle_follows_container_logs_and_stats() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    with_client(&nodes[0], async |docker| {
        let started_at = now();
        let spec = json!({
            "Name": "web",
            "Labels": { "dev.dozzle.group": "shop" },
            "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo" } },
        });
        let service = create(&docker, spec).await;
        let id = container(&running(&docker, "web").await);
        // Dozzle uses short IDs.
        let short = &id[..12];
        check_grouping(&docker, &service, short).await;
        check_logs_and_stats(&docker, short).await;
        check_terminal(&docker, short).await;
        docker.delete_service("web").await.expect("remove succeeds");
        check_lifecycle_events(&docker, &id, started_at).await;
    });
}

/// A container's labels identify its service, whose labels name the group.
async fn check_grouping(docker: &Docker, service: &str, id: &str) {
    let all = ListContainersOptions { all: true, ..Default::default() };
    let listed = docker.list_containers(Some(all)).await.expect("containers").remove(0);
    assert!(listed.names.is_some_and(|names| names[0].starts_with("/web.1.")));
    assert_eq!(listed.labels.expect("labels")["com.docker.swarm.service.id"], service);
    let services = docker.list_services(None).await.expect("services");
    let labels = services[0].spec.as_ref().and_then(|spec| spec.labels.as_ref()).expect("labels");
    assert_eq!((services[0].id.as_deref(), labels["dev.dozzle.group"].as_str()), (Some(service), "shop"));

    let details = docker.inspect_container(id, None).await.expect("an ID prefix is enough");
    let config = details.config.expect("a config");
    assert!(config.image.is_some() && config.tty == Some(false) && config.entrypoint.is_some());
    assert!(details.host_config.is_some(), "without it, Dozzle crashes");
    assert!(details.state.and_then(|state| state.started_at).is_some_and(|time| time.ends_with('Z')));
}

/// Logs and stats stream for as long as the client reads them.
async fn check_logs_and_stats(docker: &Docker, id: &str) {
    let options = LogsOptions {
        follow: true,
        stdout: true,
        stderr: true,
        timestamps: true,
        tail: "100".into(),
        ..Default::default()
    };
    let mut lines = pin!(docker.logs(id, Some(options)));
    let line = timeout(TIMEOUT, lines.try_next()).await.expect("no timeout").expect("a whole line");
    let line = line.expect("there is output").to_string();
    let (time, text) = line.split_once(' ').expect("a time and a text");
    assert!(time.ends_with('Z') && !text.is_empty(), "{line}");

    let mut stats = pin!(docker.stats(id, None));
    for _ in 0..2 {
        let next = timeout(TIMEOUT, stats.try_next()).await.expect("no timeout").expect("numbers");
        let memory = next.and_then(|next| next.memory_stats).expect("the container runs");
        assert!(memory.usage > Some(0));
    }
}

/// An exec with a TTY, which is resized after it has started.
async fn check_terminal(docker: &Docker, id: &str) {
    let config = json!({
        "Cmd": ["/rswarm", "demo", "--port", "0", "--no-echo"],
        "Tty": true, "AttachStdin": true, "AttachStdout": true, "AttachStderr": true,
    });
    let config: ExecConfig = serde_json::from_value(config).expect("a valid exec config");
    let exec = docker.create_exec(id, config).await.expect("the exec is created").id;
    let started = docker.start_exec(&exec, None).await.expect("the exec starts");
    let StartExecResults::Attached { mut output, input: _input } = started else { panic!("it is detached") };
    docker.resize_exec(&exec, ResizeExecOptions { h: 40, w: 100 }).await.expect("it has a terminal");
    let line = timeout(TIMEOUT, output.try_next()).await.expect("no timeout").expect("text");
    assert!(line.is_some(), "the program has exited");
}

/// The events of a container, from its creation to its removal.
async fn check_lifecycle_events(docker: &Docker, id: &str, started_at: String) {
    let options = EventsOptions { since: Some(started_at), ..Default::default() };
    let mut events = pin!(docker.events(Some(options)));
    let mut actions: Vec<String> = Vec::new();
    while actions.last().is_none_or(|last| last != "destroy") {
        let event = timeout(TIMEOUT, events.try_next()).await.expect("no timeout").expect("an event");
        let event = event.expect("the stream continues");
        if event.actor.and_then(|actor| actor.id).as_deref() == Some(id) {
            actions.extend(event.action);
        }
    }
    actions.retain(|action| !action.starts_with("exec_") && action != "stop");
    assert_eq!(actions, ["create", "start", "die", "destroy"]);
}
