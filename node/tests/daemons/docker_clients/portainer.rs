//! Portainer: its server takes snapshots of each node, and its agent discovers its own network and node.

use super::{container, create, running, with_client};
use crate::sandbox::{Sandbox, cluster};
use bollard::Docker;
use bollard::query_parameters::{ListContainersOptions, ListImagesOptions, ListVolumesOptions};
use serde_json::json;

#[test]
fn portainer_takes_a_snapshot_and_its_agent_discovers_its_node() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    with_client(&nodes[0], async |docker| {
        let stack = json!({ "com.docker.stack.namespace": "portainer" });
        let spec = json!({
            "Name": "portainer_agent",
            "Labels": stack,
            "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo", "Labels": stack, "Env": ["A=1"] } },
            "Mode": { "Global": {} },
        });
        create(&docker, spec).await;
        let id = container(&running(&docker, "portainer_agent").await);
        snapshot(&docker, &id).await;
        agent(&docker, &id).await;
    });
}

async fn snapshot(docker: &Docker, id: &str) {
    docker.ping().await.expect("a response");
    let info = docker.info().await.expect("system info");
    assert!(info.swarm.is_some_and(|swarm| swarm.control_available == Some(true)));
    assert!(info.server_version.is_some() && info.ncpu > Some(0) && info.mem_total > Some(0));

    let services = docker.list_services(None).await.expect("services");
    let labels = services[0].spec.as_ref().and_then(|spec| spec.labels.as_ref()).expect("labels");
    assert_eq!(labels["com.docker.stack.namespace"], "portainer");
    let nodes = docker.list_nodes(None).await.expect("nodes");
    let resources = nodes[0].description.as_ref().and_then(|of| of.resources.as_ref()).expect("resources");
    assert!(resources.nano_cpus > Some(0) && resources.memory_bytes > Some(0));

    let all = ListContainersOptions { all: true, ..Default::default() };
    let containers = docker.list_containers(Some(all)).await.expect("containers");
    assert_eq!(containers.iter().filter_map(|one| one.id.as_deref()).collect::<Vec<_>>(), [id]);
    let config =
        docker.inspect_container(id, None).await.expect("the container is running").config.expect("a config");
    assert!(config.env.is_some_and(|env| env.contains(&"A=1".to_owned())));
    // A container may exit before it is inspected. The snapshot fails unless the error has this text.
    let gone = docker.inspect_container("0123456789ab", None).await.expect_err("there is none");
    assert!(gone.to_string().contains("No such container"), "{gone}");

    docker.list_images(None::<ListImagesOptions>).await.expect("images");
    docker.list_volumes(None::<ListVolumesOptions>).await.expect("volumes");
    docker.list_networks(None).await.expect("networks");
    docker.version().await.expect("a version");
}

/// The agent looks up its own container, and through it its network and node.
async fn agent(docker: &Docker, id: &str) {
    let own = docker.inspect_container(id, None).await.expect("the container is running");
    let labels = own.config.and_then(|config| config.labels).expect("labels");
    assert_eq!(labels["com.docker.swarm.service.name"], "portainer_agent");
    let networks = own.network_settings.and_then(|settings| settings.networks).expect("networks");
    let attachment = networks.into_values().next().expect("a network");
    assert!(attachment.ip_address.is_some_and(|address| !address.is_empty()));
    let network =
        docker.inspect_network(&attachment.network_id.expect("an id"), None).await.expect("inspect succeeds");
    assert_eq!((network.scope.as_deref(), network.ingress), (Some("swarm"), Some(false)));

    let swarm = docker.info().await.expect("system info").swarm.expect("swarm info");
    let node = docker.inspect_node(&swarm.node_id.expect("an id")).await.expect("inspect succeeds");
    assert!(node.manager_status.is_some_and(|status| status.leader == Some(true)));
}
