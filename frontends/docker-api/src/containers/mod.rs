//! This node's containers. The local daemon serves these requests itself, so they work on workers and without a
//! quorum.

mod commit;
mod inspect;
mod list;
mod logs;
mod measure;
mod ports;
mod top;
mod view;
mod wait;

pub(crate) use commit::commit;
pub(crate) use inspect::inspect;
pub(crate) use list::{list, list_all};
pub(crate) use logs::logs;
pub(crate) use measure::stats;
pub(crate) use top::top;
pub(crate) use wait::wait;

use crate::lookup::find;
use crate::{Api, Call, Failure, Reply, pb};
use http::StatusCode;
use rswarm_client::{Client, Container, decode_all};
use rswarm_control::NetworkId;
use rswarm_control::model::RestartCondition;
use rswarm_control::model::{Network, signal_number};
pub(crate) use rswarm_formats::docker::container::swarm_labels;
use rswarm_formats::docker::network::address;
use rswarm_formats::docker::value::{Struct, Value};
use rswarm_proto::v1::task_action_request::What;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The stop timeout, unless the client or the service sets one.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// All containers of this node.
pub(crate) struct Containers {
    pub(crate) all: Vec<Container>,
    networks: BTreeMap<NetworkId, Network>,
    /// This node's id; empty outside of a cluster.
    pub(crate) node: String,
    pub(crate) hostname: String,
}

/// The image details needed to render a container.
pub(crate) struct Image {
    id: String,
    /// The `config` object of the OCI image configuration: entrypoint, environment and so on.
    config: Json,
    size_bytes: u64,
}

impl Containers {
    pub(crate) async fn fetch(client: &mut Client) -> Result<Self, Failure> {
        Self::request(client, pb::ListContainersRequest::default()).await
    }

    async fn request(client: &mut Client, request: pb::ListContainersRequest) -> Result<Self, Failure> {
        let response = client.containers.list_containers(request).await?.into_inner();
        Self::read(response)
    }

    pub(crate) fn read(response: pb::ListContainersResponse) -> Result<Self, Failure> {
        let pb::ListContainersResponse { containers, networks, node, hostname, .. } = response;
        let networks: Vec<Network> = decode_all(networks)?;
        Ok(Self {
            all: containers.into_iter().map(Container::new).collect::<Result<_, _>>()?,
            networks: networks.into_iter().map(|network| (network.id, network)).collect(),
            node,
            hostname,
        })
    }

    /// Finds the container that `text` names. A task's name refers to its most recent container.
    pub(crate) fn find(&self, text: &str) -> Result<&Container, Failure> {
        self.find_by(text, |container| {
            let task =
                (container.is_first() || container.state.task == text).then(|| container.state.task.clone());
            std::iter::once(container.id.clone()).chain(task).collect()
        })
    }

    /// The containers on a network, by their IDs.
    pub(crate) fn endpoints_on_network(&self, network: &Network) -> Value {
        let endpoint = |container: &Container| {
            let addresses = &container.task.as_ref().filter(|_| container.is_running_or_paused())?.addresses;
            let (_, at) = addresses.iter().find(|(id, _)| *id == network.id)?;
            let endpoint = Struct::new("EndpointResource")
                .with("Name", container.name())
                .with("EndpointID", &container.state.task)
                .with("MacAddress", "")
                .with("IPv4Address", address(*at, Some(network)))
                .with("IPv6Address", "");
            Some((container.id.clone(), endpoint.into()))
        };
        Value::Map(self.all.iter().filter(|it| it.is_first()).filter_map(endpoint).collect())
    }

    fn find_by(&self, text: &str, ids: impl Fn(&Container) -> Vec<String>) -> Result<&Container, Failure> {
        let text = text.trim_start_matches('/');
        let task_containers =
            self.all.iter().filter(|container| container.state.name == text && container.is_first());
        match task_containers
            .max_by_key(|container| (container.is_running_or_paused(), container.created_at_ms()))
        {
            Some(container) => Ok(container),
            None => find("container", text, &self.all, |container| (ids(container), vec![container.name()])),
        }
    }

    /// The images of these containers, by the names in their specs.
    async fn images(client: &mut Client, containers: &[&Container]) -> BTreeMap<String, Image> {
        let names = containers.iter().filter_map(|container| Some(container.spec()?.pinned_image()));
        let names: BTreeSet<String> = names.collect();
        let mut images = BTreeMap::new();
        for name in names {
            let request = pb::InspectImagesRequest { names: vec![name.clone()] };
            // Skip images that cannot be inspected: an exited container's image may have been removed.
            let Ok(response) = client.local.inspect_images(request).await else { continue };
            let Some(details) = response.into_inner().images.pop() else { continue };
            let config: Json = serde_json::from_slice(&details.config).unwrap_or_default();
            let pb::Image { id, size_bytes, .. } = details.image.unwrap_or_default();
            images.insert(name, Image { id, size_bytes, config: config["config"].clone() });
        }
        images
    }
}

/// Pauses or unpauses a container.
pub(crate) async fn set_paused(api: &Api, name: &str, action: What) -> Result<Reply, Failure> {
    let mut client = api.client();
    let task = Containers::fetch(&mut client).await?.find(name)?.state.task.clone();
    client.containers.ask(pb::TaskActionRequest { task, what: action.into(), ..Default::default() }).await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

pub(crate) async fn kill(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let signal = Some(call.query("signal")).filter(|signal| !signal.is_empty()).unwrap_or("KILL");
    let signal =
        signal_number(signal).ok_or_else(|| Failure::invalid(format!("invalid signal: {signal}")))?;
    let mut client = api.client();
    let containers = Containers::fetch(&mut client).await?;
    let container = containers.find(name)?;
    if !container.is_running_or_paused() {
        let message = format!("cannot kill container: {name}: container {} is not running", container.id);
        return Err(Failure::new(StatusCode::CONFLICT, message));
    }
    let task = container.state.task.clone();
    let request = pb::TaskActionRequest { task, what: What::Kill.into(), signal, ..Default::default() };
    client.containers.ask(request).await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

/// Responds with 304 if the container is running, and otherwise explains why it cannot be started.
pub(crate) async fn start(api: &Api, name: &str) -> Result<Reply, Failure> {
    let containers = Containers::fetch(&mut api.client()).await?;
    if containers.find(name)?.is_running_or_paused() {
        return Ok(Reply::empty(StatusCode::NOT_MODIFIED));
    }
    let message = format!(
        "cannot start container {name}: stopped containers are not restarted; the service replaces them as needed"
    );
    Err(Failure::new(StatusCode::CONFLICT, message))
}

/// Stops a container, which its service then replaces.
pub(crate) async fn restart(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let containers = Containers::fetch(&mut api.client()).await?;
    let container = containers.find(name)?;
    let may_stay_down =
        container.task.as_ref().is_some_and(|task| task.spec.restart.condition != RestartCondition::Any);
    if may_stay_down && container.spec().is_some_and(|spec| spec.keeps_unhealthy) {
        return Err(Failure::invalid(
            "cannot restart the container: its restart policy would not replace it; use `rswarm restart SERVICE`",
        ));
    }
    let stopped = stop(api, call, name).await?;
    if stopped.0.status() == StatusCode::NOT_MODIFIED { start(api, name).await } else { Ok(stopped) }
}

pub(crate) async fn stop(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let mut client = api.client();
    let containers = Containers::fetch(&mut client).await?;
    let container = containers.find(name)?;
    if !container.is_running_or_paused() {
        return Ok(Reply::empty(StatusCode::NOT_MODIFIED));
    }
    let default = container.spec().map_or(DEFAULT_STOP_TIMEOUT, |spec| spec.stop_grace);
    let grace = match call.query("t") {
        "" => default,
        // As in Docker, a negative timeout waits indefinitely.
        text if text.starts_with('-') => Duration::from_secs(u32::MAX.into()),
        text => {
            let seconds =
                text.parse().map_err(|_| Failure::invalid(format!("invalid stop timeout: {text}")))?;
            Duration::from_secs(seconds)
        }
    };
    let grace_ns = u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX);
    let request = pb::StopContainerRequest { task: container.state.task.clone(), grace_ns };
    client.containers.stop_container(request).await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

/// Rejects the removal of a container. Terraform removes the containers of a deleted service, and expects 404.
pub(crate) async fn remove(api: &Api, name: &str) -> Result<Reply, Failure> {
    Containers::fetch(&mut api.client()).await?.find(name)?;
    reject_standalone()
}

/// Removes nothing: exited containers are retained as long as their tasks are in the task history.
pub(crate) fn prune(call: &Call) -> Result<Reply, Failure> {
    crate::filters::Filters::read(call.query("filters"), &["label", "label!", "until"])?.until_ms()?;
    Ok(Reply::json(&json!({ "ContainersDeleted": [], "SpaceReclaimed": 0 })))
}

/// Rejects requests for standalone containers.
pub(crate) fn reject_standalone() -> Result<Reply, Failure> {
    Err(Failure::unsupported(
        "containers on rswarm belong to services: run one with `rswarm run`, or a compose file with `rswarm up`",
    ))
}
