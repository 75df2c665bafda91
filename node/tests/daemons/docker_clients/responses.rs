//! Decodes every API response once. A typed client rejects fields of the wrong type, missing required fields, and enum
//! values that Docker does not define.

use super::{accepted, container, create, now, running, until, version, with_client};
use crate::image_kit::{docker_archive, two_layers};
use crate::sandbox::{Sandbox, cluster};
use bollard::container::LogOutput;
use bollard::exec::StartExecResults;
use bollard::models::{
    ConfigSpec, EventMessage, EventMessageTypeEnum, ExecConfig, LocalNodeState, NetworkCreateRequest,
    SecretSpec, SwarmInitRequest, SwarmJoinRequest, VolumeCreateRequest,
};
use bollard::query_parameters::{
    ContainerArchiveInfoOptions, CreateImageOptions, DownloadFromContainerOptions, EventsOptions,
    ImportImageOptions, InspectNetworkOptions, LeaveSwarmOptions, ListImagesOptions, ListServicesOptions,
    ListVolumesOptions, LogsOptions, PruneBuildOptions, PruneImagesOptions, PruneVolumesOptions,
    RemoveImageOptions, RemoveVolumeOptions, StatsOptions, TagImageOptions, UpdateConfigOptions,
    UpdateNodeOptions, UpdateSecretOptions, UpdateServiceOptions, UpdateSwarmOptions,
    UploadToContainerOptions,
};
use bollard::{Docker, body_full};
use futures_util::TryStreamExt as _;
use serde_json::json;

#[test]
fn a_typed_client_reads_all_about_the_cluster() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    with_client(&nodes[0], async |docker| {
        check_daemon(&docker).await;
        check_nodes_and_swarm(&docker).await;
        check_configs_and_secrets(&docker).await;
        check_networks(&docker).await;
        check_volumes(&docker).await;
        check_services(&docker).await;
        check_events(&docker).await;
    });
}

#[test]
fn a_typed_client_reads_all_about_the_containers_and_images_of_a_node() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    with_client(&nodes[0], async |docker| {
        let restart = json!({ "Condition": "any", "Delay": 1_000_000 });
        let spec = json!({
            "Name": "web",
            "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo" }, "RestartPolicy": restart },
        });
        create(&docker, spec).await;
        let id = container(&running(&docker, "web").await);
        check_container_state(&docker, &id).await;
        check_exec(&docker, &id).await;
        check_copy(&docker, &id).await;
        check_stop_restart_and_kill(&docker, &id).await;
        check_images(&docker).await;
        check_disk_usage(&docker).await;
    });
}

#[test]
fn a_typed_client_creates_joins_and_leaves_a_cluster() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = [sandbox.daemon("n1"), sandbox.daemon("n2")];
    let mut token = None;
    with_client(&nodes[0], async |docker| {
        let addr = Some("127.0.0.1:2377".to_owned());
        let request =
            SwarmInitRequest { listen_addr: addr.clone(), advertise_addr: addr, ..Default::default() };
        let id = docker.init_swarm(request).await.expect("init succeeds");
        let node = docker.inspect_node(&id).await.expect("it is in the cluster");
        assert!(node.manager_status.is_some_and(|status| status.leader == Some(true)));
        let swarm = docker.inspect_swarm().await.expect("a cluster");
        token = swarm.join_tokens.and_then(|tokens| tokens.worker);
    });
    with_client(&nodes[1], async |docker| {
        let request = SwarmJoinRequest {
            listen_addr: Some("127.0.0.2:2377".into()),
            remote_addrs: Some(vec!["127.0.0.1:2377".into()]),
            join_token: token,
            ..Default::default()
        };
        docker.join_swarm(request).await.expect("the token is good");
        let swarm = docker.info().await.expect("system info").swarm.expect("swarm info");
        assert_eq!(swarm.control_available, Some(false));
        docker.leave_swarm(Some(LeaveSwarmOptions { force: true })).await.expect("workers may leave");
        let has_left = async || {
            let swarm = docker.info().await.expect("system info").swarm?;
            (swarm.local_node_state == Some(LocalNodeState::INACTIVE)).then_some(())
        };
        until("the node has left", has_left).await;
    });
}

async fn check_daemon(docker: &Docker) {
    assert_eq!(docker.ping().await.expect("a response"), "OK");
    let version = docker.version().await.expect("a version");
    assert!(version.min_api_version.is_some() && version.components.is_some_and(|all| !all.is_empty()));
    let swarm = docker.info().await.expect("system info").swarm.expect("swarm info");
    assert_eq!(swarm.local_node_state, Some(LocalNodeState::ACTIVE));
    assert!(docker.list_plugins(None).await.expect("a list").is_empty());
}

/// Node and swarm specs can be written back as they were read.
async fn check_nodes_and_swarm(docker: &Docker) {
    // On a busy machine, the node's status may change in between.
    let update = async || {
        let node = docker.list_nodes(None).await.expect("nodes").remove(0);
        let options = UpdateNodeOptions { version: version(node.version) };
        let (id, spec) = node.id.zip(node.spec).expect("an id and a spec");
        accepted(docker.update_node(&id, spec, options).await)
    };
    until("the node update is accepted", update).await;
    let swarm = docker.inspect_swarm().await.expect("a cluster");
    let options = UpdateSwarmOptions { version: version(swarm.version), ..Default::default() };
    docker.update_swarm(swarm.spec.expect("a spec"), options).await.expect("nothing changes");
}

async fn check_configs_and_secrets(docker: &Docker) {
    let spec = |data: &str| ConfigSpec {
        name: Some("site".into()),
        data: Some(data.to_owned()),
        ..Default::default()
    };
    let id = docker.create_config(spec("b25l")).await.expect("create succeeds").id;
    let options = UpdateConfigOptions {
        version: version(docker.inspect_config(&id).await.expect("inspect succeeds").version),
    };
    docker.update_config(&id, spec("dHdv"), options).await.expect("update succeeds");
    let config = docker.list_configs(None).await.expect("configs").remove(0);
    assert_eq!(config.spec.and_then(|spec| spec.data).as_deref(), Some("dHdv"));
    docker.delete_config(&id).await.expect("remove succeeds");

    let mut spec = SecretSpec { name: Some("key".into()), data: Some("b25l".into()), ..Default::default() };
    let id = docker.create_secret(spec.clone()).await.expect("create succeeds").id;
    let options = UpdateSecretOptions {
        version: version(docker.inspect_secret(&id).await.expect("inspect succeeds").version),
    };
    spec.data = None;
    spec.labels = Some([("a".to_owned(), "b".to_owned())].into());
    docker.update_secret(&id, spec, options).await.expect("update succeeds");
    let secret = docker.list_secrets(None).await.expect("secrets").remove(0);
    assert!(secret.spec.and_then(|spec| spec.labels).is_some_and(|labels| labels["a"] == "b"));
    docker.delete_secret(&id).await.expect("remove succeeds");
}

async fn check_networks(docker: &Docker) {
    let request = |name: &str| NetworkCreateRequest {
        name: name.to_owned(),
        driver: Some("overlay".into()),
        ..Default::default()
    };
    let id = docker.create_network(request("back")).await.expect("create succeeds").id;
    let verbose = InspectNetworkOptions { verbose: true, ..Default::default() };
    let network = docker.inspect_network("back", Some(verbose)).await.expect("inspect succeeds");
    assert_eq!(network.id.as_deref(), Some(id.as_str()));
    docker.create_network(request("front")).await.expect("create succeeds");
    docker.remove_network("front").await.expect("remove succeeds");
    let pruned = docker.prune_networks(None).await.expect("nobody uses the other");
    assert_eq!(pruned.networks_deleted, Some(vec!["back".to_owned()]));
    assert_eq!(docker.list_networks(None).await.expect("networks").len(), 1, "the default network stays");
}

async fn check_volumes(docker: &Docker) {
    let request = VolumeCreateRequest { name: Some("data".into()), ..Default::default() };
    let volume = docker.create_volume(request).await.expect("create succeeds");
    assert_eq!(docker.inspect_volume("data").await.expect("inspect succeeds"), volume);
    let listed = docker.list_volumes(None::<ListVolumesOptions>).await.expect("volumes");
    assert_eq!(listed.volumes, Some(vec![volume]));
    docker.remove_volume("data", None::<RemoveVolumeOptions>).await.expect("remove succeeds");
    docker.prune_volumes(None::<PruneVolumesOptions>).await.expect("there is nothing to remove");
}

async fn check_services(docker: &Docker) {
    let spec = json!({
        "Name": "web",
        "Labels": { "tier": "front" },
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "rswarm/demo",
                "Env": ["A=1"],
                "StopGracePeriod": 2_000_000_000,
                "Mounts": [{ "Type": "volume", "Source": "data", "Target": "/data" }],
            },
            "Resources": { "Limits": { "MemoryBytes": 64 << 20 } },
            "Placement": { "Constraints": ["node.role==manager"] },
        },
        "UpdateConfig": { "Parallelism": 1, "FailureAction": "rollback", "Order": "start-first" },
        "EndpointSpec": { "Ports": [{ "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress" }] },
    });
    let id = create(docker, spec).await;
    let task = running(docker, "web").await.id.expect("an id");
    assert_eq!(docker.inspect_task(&task).await.expect("inspect succeeds").service_id, Some(id.clone()));
    let options = ListServicesOptions { status: Some(true), ..Default::default() };
    let listed = docker.list_services(Some(options)).await.expect("services").remove(0);
    assert_eq!(listed.service_status.and_then(|status| status.running_tasks), Some(1));

    let service = docker.inspect_service("web", None).await.expect("inspect succeeds");
    let mut spec = service.spec.expect("a spec");
    spec.labels = Some([("tier".to_owned(), "back".to_owned())].into());
    let options = UpdateServiceOptions { version: version(service.version), ..Default::default() };
    docker.update_service(&id, spec.clone(), options, None).await.expect("update succeeds");
    let changed = docker.inspect_service(&id, None).await.expect("inspect succeeds").spec;
    assert_eq!(changed, Some(spec), "the service is as the client wrote it");

    let both = || Some(LogsOptions { stdout: true, stderr: true, ..Default::default() });
    let line = async || {
        let lines: Vec<LogOutput> =
            docker.service_logs(&id, both()).try_collect().await.expect("whole lines");
        lines.into_iter().next()
    };
    assert!(until("its output arrives", line).await.to_string().ends_with('\n'));
    let lines: Vec<LogOutput> = docker.task_logs(&task, both()).try_collect().await.expect("whole lines");
    assert!(!lines.is_empty());
    docker.delete_service(&id).await.expect("remove succeeds");
}

async fn check_events(docker: &Docker) {
    // The service was created in this second.
    let next = now().parse::<u64>().expect("seconds") + 1;
    let options =
        EventsOptions { since: Some("1".into()), until: Some(next.to_string()), ..Default::default() };
    let events: Vec<EventMessage> = docker.events(Some(options)).try_collect().await.expect("events");
    for kind in [EventMessageTypeEnum::CONFIG, EventMessageTypeEnum::NETWORK, EventMessageTypeEnum::SERVICE] {
        assert!(events.iter().any(|event| event.typ == Some(kind)), "{kind}: {events:?}");
    }
}

async fn check_container_state(docker: &Docker, id: &str) {
    let listed = docker.list_containers(None).await.expect("containers");
    assert_eq!(listed[0].id.as_deref(), Some(id), "the task names its container");
    let details = docker.inspect_container(id, None).await.expect("inspect succeeds");
    assert!(details.state.is_some_and(|state| state.running == Some(true)));
    let top = docker.top_processes(id, None).await.expect("processes");
    assert!(top.processes.is_some_and(|processes| !processes.is_empty()));
    let once = StatsOptions { stream: false, one_shot: true };
    let stats: Vec<_> = docker.stats(id, Some(once)).try_collect().await.expect("stats");
    assert_eq!(stats.len(), 1);
    let options = LogsOptions { stdout: true, ..Default::default() };
    let lines: Vec<LogOutput> = docker.logs(id, Some(options)).try_collect().await.expect("whole lines");
    assert!(lines.iter().all(|line| matches!(line, LogOutput::StdOut { .. })), "{lines:?}");
}

/// Runs an exec process in a container.
async fn check_exec(docker: &Docker, id: &str) {
    let config = json!({ "Cmd": ["/rswarm", "--version"], "AttachStdout": true });
    let config: ExecConfig = serde_json::from_value(config).expect("a valid exec config");
    let exec = docker.create_exec(id, config).await.expect("the exec is created").id;
    let started = docker.start_exec(&exec, None).await.expect("the exec starts");
    let StartExecResults::Attached { output, input: _input } = started else { panic!("it is detached") };
    let lines: Vec<LogOutput> = output.try_collect().await.expect("its output");
    assert!(lines.iter().any(|line| line.to_string().starts_with("rswarm ")), "{lines:?}");
    let code = async || docker.inspect_exec(&exec).await.expect("it is remembered").exit_code;
    assert_eq!(until("the process has exited", code).await, 0);
}

/// Files are copied out of a container, and into it.
async fn check_copy(docker: &Docker, id: &str) {
    let options = ContainerArchiveInfoOptions { path: "/etc/passwd".into() };
    let file = docker.get_container_archive_info(id, Some(options)).await.expect("inspect succeeds");
    assert_eq!(file.name, "passwd");
    let options = DownloadFromContainerOptions { path: "/etc/passwd".into() };
    let chunks: Vec<_> =
        docker.download_from_container(id, Some(options)).try_collect().await.expect("an archive");
    let archive: Vec<u8> = chunks.iter().flatten().copied().collect();
    let options = UploadToContainerOptions { path: "/etc".into(), ..Default::default() };
    let copied = docker.upload_to_container(id, Some(options), body_full(archive.into())).await;
    copied.expect("it replaces itself");
}

/// The container that runs, if there is one.
async fn running_container(docker: &Docker) -> Option<String> {
    docker.list_containers(None).await.expect("containers").pop()?.id
}

/// Stops, restarts and kills containers, which their service replaces.
async fn check_stop_restart_and_kill(docker: &Docker, id: &str) {
    docker.stop_container(id, None).await.expect("the container is running");
    let exits: Vec<_> = docker.wait_container(id, None).try_collect().await.expect("its exit code");
    assert_eq!(exits[0].status_code, 0);
    let second = until("the second runs", async || running_container(docker).await).await;
    docker.restart_container(&second, None).await.expect("the container is running");
    let third = until("the third runs", async || running_container(docker).await).await;
    docker.kill_container(&third, None).await.expect("the container is running");
    docker.delete_service("web").await.expect("remove succeeds");
    docker.prune_containers(None).await.expect("there is nothing to remove");
}

async fn check_images(docker: &Docker) {
    let name = "127.0.0.1:9/box:1";
    let archive = docker_archive(&[name], &two_layers());
    let load = docker.import_image(ImportImageOptions::default(), body_full(archive.into()), None);
    let output: Vec<_> = load.try_collect().await.expect("it is an image");
    assert!(
        output.iter().any(|line| line.stream.as_ref().is_some_and(|text| text.contains(name))),
        "{output:?}"
    );
    docker.inspect_image(name).await.expect("inspect succeeds");
    docker.image_history(name).await.expect("its steps");
    docker.inspect_registry_image(name, None).await.expect("managers have it");
    let chunks: Vec<_> = docker.export_image(name).try_collect().await.expect("an archive");
    assert!(chunks.iter().flatten().count() > 1024);
    // Exporting a built-in image fails before the archive starts.
    let own = docker
        .export_image("rswarm/demo")
        .try_collect::<Vec<_>>()
        .await
        .expect_err("a built-in image cannot be exported");
    assert!(own.to_string().contains("is built into rswarm"), "{own}");

    let tag = TagImageOptions { repo: Some("127.0.0.1:9/other".into()), tag: Some("2".into()) };
    docker.tag_image(name, Some(tag)).await.expect("it has another name");
    let gone = docker.remove_image("127.0.0.1:9/other:2", None::<RemoveImageOptions>, None).await;
    assert_eq!(gone.expect("nobody uses it")[0].untagged.as_deref(), Some("127.0.0.1:9/other:2"));
    let listed = docker.list_images(None::<ListImagesOptions>).await.expect("images");
    assert!(listed.iter().any(|image| image.repo_tags == [name]), "{listed:?}");
    docker.prune_images(None::<PruneImagesOptions>).await.expect("there is nothing to remove");

    // Nobody listens at this address.
    let pull = CreateImageOptions { from_image: Some("127.0.0.1:9/none".into()), ..Default::default() };
    let pulled: Result<Vec<_>, _> = docker.create_image(Some(pull), None, None).try_collect().await;
    assert!(pulled.expect_err("there is no registry").to_string().contains("127.0.0.1:9"));
}

async fn check_disk_usage(docker: &Docker) {
    let used = docker.df(None).await.expect("sizes");
    assert!(used.image_usage.is_some() && used.volume_usage.is_some());
    docker.prune_build(None::<PruneBuildOptions>).await.expect("there is nothing to remove");
}
