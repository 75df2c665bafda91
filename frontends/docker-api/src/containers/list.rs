//! The list of this node's containers, with Docker's filters.

use super::{
    Container, Containers, Image, ports,
    view::{ContainerView as _, View},
};
use crate::{Api, Call, Failure, Filters, Reply, pb};
use rswarm_client::Client;
use rswarm_control::model::{ContainerSpec, Mount};
use rswarm_proto::v1::Health;
use serde_json::Value as Json;

const FILTERS: [&str; 16] = [
    "ancestor",
    "annotation",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];

pub(crate) async fn list(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &FILTERS)?;
    filters.validate_one_of(
        "status",
        &["created", "restarting", "running", "removing", "paused", "exited", "dead"],
    )?;
    filters.validate_one_of("health", &["starting", "healthy", "unhealthy", "none"])?;
    filters.validate_with("exited", |code| code.parse::<i32>().is_ok())?;
    for name in ["expose", "publish"] {
        filters.validate_with(name, |range| ports::parse_filter(range).is_some())?;
    }
    let names = filters.names()?;
    let is_task = filters.parse_bool("is-task")?;
    let limit = call.query("limit").parse::<usize>().ok().filter(|limit| *limit > 0);
    // A status filter or a limit implies that exited containers are included.
    let includes_exited = ["exited", "status"].iter().any(|name| !filters.values(name).is_empty());
    let all = call.query_flag("all") || limit.is_some() || includes_exited;
    let mut client = api.client();
    let request = pb::ListContainersRequest { sizes: call.query_flag("size"), ..Default::default() };
    let containers = Containers::request(&mut client, request).await?;
    let [since, before] = ["since", "before"].map(|name| filters.values(name).first());
    let since = since.map(|name| containers.find(name)).transpose()?.map(Container::created_at_ms);
    let before = before.map(|name| containers.find(name)).transpose()?.map(Container::created_at_ms);
    let mut matching: Vec<&Container> = containers
        .all
        .iter()
        .filter(|container| all || container.is_running_or_paused())
        .filter(|container| since.is_none_or(|since| container.created_at_ms() > since))
        .filter(|container| before.is_none_or(|before| container.created_at_ms() < before))
        .filter(|container| is_task != Some(false) && names.matches_container(&container.name()))
        .filter(|container| passes_filters(container, &containers, &filters))
        .collect();
    let images = Containers::images(&mut client, &matching).await;
    let view = View { containers: &containers, images: &images };
    matching.retain(|container| passes_image_filters(container, view.image(container), &filters));
    matching.sort_by_key(|container| std::cmp::Reverse(container.created_at_ms()));
    matching.truncate(limit.unwrap_or(usize::MAX));
    Ok(Reply::json(&matching.iter().map(|container| view.list_json(container)).collect()))
}

/// Returns all containers with their sizes, in the format of `GET /containers/json`.
pub(crate) async fn list_all(client: &mut Client) -> Result<Vec<Json>, Failure> {
    let containers =
        Containers::request(client, pb::ListContainersRequest { sizes: true, ..Default::default() }).await?;
    let matching: Vec<&Container> = containers.all.iter().collect();
    let images = Containers::images(client, &matching).await;
    let view = View { containers: &containers, images: &images };
    Ok(matching.iter().map(|container| view.list_json(container)).collect())
}

fn passes_filters(container: &Container, containers: &Containers, filters: &Filters) -> bool {
    let state = &container.state;
    let code = state.exit_code.to_string();
    let networks = container.networks(containers);
    let mounts = container.spec().map_or(&[][..], |spec| spec.mounts.as_slice());
    filters.passes("id", |id| container.id.starts_with(id) || state.task.starts_with(id))
        && filters.passes("status", |status| status == container.status_name())
        && filters.passes("health", |health| health == health_name(state.health()))
        && filters.passes("exited", |filter| !container.is_running_or_paused() && filter == code)
        && filters
            .passes("network", |name| networks.iter().any(|(id, matching, _)| id == name || matching == name))
        && filters.passes("volume", |name| {
            let is_match = |mount: &Mount| matches!(mount, Mount::Volume { source, .. } if source == name);
            mounts.iter().any(|mount| is_match(mount) || mount.target() == name)
        })
        && filters.passes("publish", |filter| ports::is_published(container, filter))
        && filters.values("annotation").is_empty()
        && filters.passes("isolation", |isolation| isolation == "default")
        && filters.matches_object_labels(&container.state.name, &container.labels(&containers.node))
}

fn passes_image_filters(container: &Container, image: Option<&Image>, filters: &Filters) -> bool {
    let reference = container.spec().map(ContainerSpec::pinned_image).unwrap_or_default();
    let has_id = |id: &str| image.is_some_and(|it| it.id.trim_start_matches("sha256:").starts_with(id));
    let is_ancestor = |name: &str| {
        image_matches_name(&reference, name) || name.len() >= 12 && has_id(name.trim_start_matches("sha256:"))
    };
    filters.passes("ancestor", is_ancestor)
        && filters
            .passes("expose", |filter| ports::Ports::with_exposed(container, image).matches_filter(filter))
}

/// Whether an image has this name, with any tag if `name` has none.
fn image_matches_name(image: &str, name: &str) -> bool {
    image.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
}

/// Docker's name for a health status.
pub(super) fn health_name(health: Health) -> &'static str {
    match health {
        Health::Unspecified | Health::Unchecked => "none",
        Health::Starting => "starting",
        Health::Healthy => "healthy",
        Health::Unhealthy => "unhealthy",
    }
}
