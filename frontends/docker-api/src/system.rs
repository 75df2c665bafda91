//! System endpoints: ping, version, and information about the node and its cluster membership.

use crate::containers::Containers;
use crate::timestamp::now_ms;
use crate::{Api, Call, Client, Failure, Reply, drivers, machine, pb};
use http::{HeaderName, HeaderValue, StatusCode};
use rswarm_control::model::LOG_DRIVERS;
use rswarm_formats::docker::get_ignoring_case;
use rswarm_formats::docker::node::host_part;
use rswarm_formats::short::format_rfc3339;
use rswarm_proto::v1::container::State;
use rswarm_proto::v1::status_response::State as Membership;
use rswarm_system::platform::architecture;
use serde_json::{Value as Json, json};

/// Kernel features, each with the cgroup controller it needs. Clients warn about missing features.
const KERNEL_FEATURES: [(&str, &str); 9] = [
    ("CPUSet", ""),
    ("CPUShares", "cpu"),
    ("CpuCfsPeriod", "cpu"),
    ("CpuCfsQuota", "cpu"),
    ("IPv4Forwarding", ""),
    ("MemoryLimit", "memory"),
    ("OomKillDisable", "memory"),
    ("PidsLimit", "pids"),
    ("SwapLimit", "memory"),
];

pub(crate) async fn ping(api: &Api) -> Result<Reply, Failure> {
    let status = api.client().brief_status().await?;
    let swarm = match (status.state(), status.role()) {
        // Report a manager to clients in a container, because they can read cluster state on any node.
        (Membership::Active, role) if role == pb::Role::Manager || api.own_task.is_some() => "active/manager",
        (Membership::Active, _) => "active/worker",
        (Membership::Pending, _) => "pending",
        (Membership::Error, _) if status.locked => "locked",
        (Membership::Error, _) => "error",
        (Membership::Inactive | Membership::Unspecified, _) => "inactive",
    };
    Ok(Reply::text("OK").header(HeaderName::from_static("swarm"), HeaderValue::from_static(swarm)))
}

pub(crate) async fn version(api: &Api) -> Result<Reply, Failure> {
    let status = api.client().brief_status().await?;
    Ok(Reply::json(&json!({
        "Platform": { "Name": "rswarm" },
        "Version": status.version,
        "ApiVersion": crate::VERSION,
        "MinAPIVersion": crate::VERSION_MIN,
        "Os": "linux",
        "Arch": architecture(),
        "GitCommit": status.commit,
        "GoVersion": "",
        "KernelVersion": machine::kernel_release(),
        // The Docker CLI shows these details instead of the values above.
        "Components": [{
            "Name": "Engine",
            "Version": status.version,
            "Details": {
                "ApiVersion": crate::VERSION,
                "MinAPIVersion": crate::VERSION_MIN,
                "Os": "linux",
                "Arch": architecture(),
                "KernelVersion": machine::kernel_release(),
                "GitCommit": status.commit,
                "Experimental": "false",
            },
        }],
    })))
}

pub(crate) async fn info(api: &Api) -> Result<Reply, Failure> {
    let mut client = api.client();
    let status = client.brief_status().await?;
    let containers = Containers::fetch(&mut client).await?.all;
    let count = |state: State| containers.iter().filter(|container| container.state.state() == state).count();
    let images = client.local.list_images(pb::ListImagesRequest {}).await?.into_inner().images;
    let node = status.nodes.iter().find(|node| node.id == status.node_id);
    let description = node.and_then(|node| node.description.clone()).unwrap_or_default();
    let capacity = description.capacity.unwrap_or_default();
    let mut rendered = json!({
        "ID": status.node_id,
        "Name": status.hostname,
        "ServerVersion": status.version,
        "Containers": containers.len(),
        "ContainersRunning": count(State::Running),
        "ContainersPaused": count(State::Paused),
        "ContainersStopped": count(State::Created) + count(State::Exited),
        "Images": images.len(),
        "Driver": "overlay2",
        "DriverStatus": [],
        "Plugins": {
            "Volume": drivers::VOLUME_DRIVERS,
            "Network": drivers::NETWORK_DRIVERS,
            "Authorization": null,
            "Log": LOG_DRIVERS,
        },
        "SystemTime": format_rfc3339(now_ms().saturating_mul(1_000_000)),
        "LoggingDriver": "local",
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": machine::cgroup_version(),
        "KernelVersion": machine::kernel_release(),
        "OperatingSystem": rswarm_system::os_release::distribution(),
        "OSType": "linux",
        "Architecture": std::env::consts::ARCH,
        "IndexServerAddress": "https://index.docker.io/v1/",
        // Prefer the node's reported capacity, because a node of a local `rswarm lab` cluster gets only a share of the
        // machine.
        "NCPU": if node.is_some() { capacity.nano_cpus / 1_000_000_000 } else { machine::cpu_count() },
        "MemTotal": if node.is_some() { capacity.memory_bytes } else { machine::memory_bytes() },
        "DockerRootDir": status.state_dir,
        "Labels": description.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>(),
        "Debug": false,
        "ExperimentalBuild": false,
        "LiveRestoreEnabled": true,
        "SecurityOptions": ["name=seccomp,profile=builtin"],
        "Warnings": description.warnings,
    });
    for (feature, controller) in KERNEL_FEATURES {
        rendered[feature] = json!(!status.missing_controllers.iter().any(|missing| missing == controller));
    }
    rendered["Swarm"] = swarm_info(api, &mut client, &status).await;
    Ok(Reply::json(&rendered))
}

/// The node's cluster membership.
async fn swarm_info(api: &Api, client: &mut Client, status: &pb::StatusResponse) -> Json {
    let sees_cluster = status.role() == pb::Role::Manager || api.own_task.is_some();
    let is_manager = status.state() == Membership::Active && sees_cluster;
    let state = match status.state() {
        Membership::Active => "active",
        Membership::Pending => "pending",
        Membership::Error if status.locked => "locked",
        Membership::Error => "error",
        Membership::Inactive | Membership::Unspecified => "inactive",
    };
    let manager = |manager: &pb::ManagerStatus| json!({ "NodeID": manager.node_id, "Addr": manager.addr });
    let managers: Vec<Json> = status.managers.iter().map(manager).collect();
    let mut rendered = json!({
        "NodeID": status.node_id,
        "NodeAddr": host_part(&status.addr),
        "LocalNodeState": state,
        "ControlAvailable": is_manager,
        "Error": status.error,
        "RemoteManagers": managers,
    });
    if is_manager {
        let mut nodes = status.nodes.len();
        // Get the node count from a manager, because a worker's own status lists only a few nodes.
        if status.role() != pb::Role::Manager
            && let Ok(response) = client.control.list_nodes(pb::ListNodesRequest {}).await
        {
            nodes = response.into_inner().nodes.len();
        }
        rendered["Nodes"] = json!(nodes);
        rendered["Managers"] = json!(status.managers.len());
        // Omit the cluster details if they are unavailable, for example without a quorum; the rest of the response is
        // still useful.
        if let Ok(cluster) = client.control.get_cluster(pb::GetClusterRequest {}).await {
            rendered["Cluster"] = crate::swarm::render(&cluster.into_inner());
            let port = status.addr.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
            rendered["Cluster"]["DataPathPort"] = json!(port.unwrap_or_default());
        }
    }
    rendered
}

/// Checks a client's credentials for a registry, and keeps them for later pulls.
pub(crate) async fn auth(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let body = call.read_json().await?;
    let text = |key: &str| get_ignoring_case(&body, key).as_str().unwrap_or_default().to_owned();
    let request = pb::LoginRequest {
        registry: text("serveraddress"),
        username: text("username"),
        password: text("password"),
    };
    let checked = api.client().local.login(request).await.map_err(Failure::from);
    checked.map_err(|failure| match failure.status {
        StatusCode::BAD_REQUEST => Failure::new(StatusCode::UNAUTHORIZED, failure.message),
        _ => failure,
    })?;
    Ok(Reply::json(&json!({ "Status": "Login Succeeded", "IdentityToken": "" })))
}

/// Lists plugins. The list is always empty.
pub(crate) fn plugins() -> Reply {
    Reply::json(&json!([]))
}
