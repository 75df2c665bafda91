//! The images of this machine.

mod transfer;
mod view;

pub(crate) use transfer::{load, pull, push, save};

use crate::{Api, Call, Client, Failure, Filters, Reply, pb};
use http::StatusCode;
use rswarm_formats::short::glob;
use serde_json::{Value as Json, json};
pub(crate) use view::{Image, adapt_to_api_version, layers_bytes};

const FILTERS: [&str; 6] = ["before", "dangling", "label", "reference", "since", "until"];

/// Fetches the details of the named images. Fails if any image is missing.
async fn fetch_details(client: &mut Client, names: Vec<String>) -> Result<Vec<Image>, Failure> {
    let joined_names = names.join(", ");
    let response = client.local.inspect_images(pb::InspectImagesRequest { names }).await;
    let response = response.map_err(Failure::from).map_err(|failure| match failure.status {
        StatusCode::BAD_REQUEST => {
            Failure::new(StatusCode::NOT_FOUND, format!("No such image: {joined_names}"))
        }
        _ => failure,
    })?;
    Ok(response.into_inner().images.into_iter().map(Image::from).collect())
}

async fn fetch_image(client: &mut Client, name: &str) -> Result<Image, Failure> {
    let found = fetch_details(client, vec![name.to_owned()]).await?.pop();
    found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("No such image: {name}")))
}

/// All images, with their details.
pub(crate) async fn list_all(client: &mut Client) -> Result<Vec<Image>, Failure> {
    let images = client.local.list_images(pb::ListImagesRequest {}).await?.into_inner().images;
    fetch_details(client, images.into_iter().map(|image| image.id).collect()).await
}

pub(crate) async fn list(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &FILTERS)?;
    let mut client = api.client();
    let images = list_all(&mut client).await?;
    let mut bounds = [None, None];
    for (bound, key) in bounds.iter_mut().zip(["since", "before"]) {
        if let Some(name) = filters.values(key).first() {
            *bound = Some(fetch_image(&mut client, name).await?.created_ms());
        }
    }
    let [since, before] = bounds;
    let before = before.into_iter().chain(filters.until_ms()?).min();
    let dangling = filters.parse_bool("dangling")?;
    let rendered = images
        .iter()
        .filter(|image| since.is_none_or(|since| image.created_ms() > since))
        .filter(|image| before.is_none_or(|before| image.created_ms() < before))
        .filter(|image| dangling.is_none_or(|dangling| dangling == image.references().is_empty()))
        .filter(|image| passes_filters(image, &filters));
    Ok(Reply::json(&rendered.map(|image| adapt_to_api_version(image.list_json(), call.version)).collect()))
}

fn passes_filters(image: &Image, filters: &Filters) -> bool {
    let names = image.references();
    let is_match = |pattern: &str| {
        let repository = |name: &String| view::repository_and_tag(name).0.to_owned();
        names.iter().any(|name| glob::matches(pattern, name) || glob::matches(pattern, &repository(name)))
    };
    filters.passes("reference", is_match) && filters.labels("label", &image.labels())
}

pub(crate) async fn inspect(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let image = fetch_image(&mut api.client(), name).await?;
    Ok(Reply::json(&adapt_to_api_version(image.inspect_json(), call.version)))
}

pub(crate) async fn history(api: &Api, name: &str) -> Result<Reply, Failure> {
    Ok(Reply::json(&fetch_image(&mut api.client(), name).await?.history()))
}

pub(crate) async fn tag(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let mut client = api.client();
    fetch_image(&mut client, name).await?;
    let target = join_reference(call.query("repo"), call.query("tag"));
    client.local.tag_image(pb::TagImageRequest { source: name.to_owned(), target }).await?;
    Ok(Reply::empty(StatusCode::CREATED))
}

/// Joins a repository and a tag or digest into an image reference.
pub(crate) fn join_reference(repository: &str, tag: &str) -> String {
    match tag {
        "" => repository.to_owned(),
        digest if digest.contains(':') => format!("{repository}@{digest}"),
        tag => format!("{repository}:{tag}"),
    }
}

pub(crate) async fn remove(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let mut client = api.client();
    fetch_image(&mut client, name).await?;
    let request = pb::RemoveImageRequest { reference: name.to_owned(), force: call.query_flag("force") };
    let removed = client.local.remove_image(request).await.map_err(Failure::from);
    // The image exists, so a rejection means that it is in use. Report that as a conflict.
    let removed = removed.map_err(|failure| match failure.status {
        StatusCode::BAD_REQUEST => Failure::new(StatusCode::CONFLICT, failure.message),
        _ => failure,
    })?;
    let pb::RemoveImageResponse { untagged, deleted } = removed.into_inner();
    Ok(Reply::json(&removal_json(untagged, deleted)))
}

fn removal_json(untagged: Vec<String>, deleted: Vec<String>) -> Json {
    let untagged = untagged.into_iter().map(|name| json!({ "Untagged": name }));
    untagged.chain(deleted.into_iter().map(|id| json!({ "Deleted": id }))).collect()
}

pub(crate) async fn prune(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &["dangling", "label", "label!", "until"])?;
    let request = pb::PruneImagesRequest {
        all: filters.parse_bool("dangling")? == Some(false),
        // Send at least 1 if `until` is set, because the daemon treats 0 as no limit.
        before_ms: filters.until_ms()?.map_or(0, |until_ms| until_ms.max(1)),
        labels: filters.values("label").to_vec(),
        excluded_labels: filters.values("label!").to_vec(),
    };
    let pruned = api.client().local.prune_images(request).await?.into_inner();
    Ok(Reply::json(&json!({
        "ImagesDeleted": removal_json(pruned.untagged, pruned.deleted),
        "SpaceReclaimed": pruned.reclaimed_bytes,
    })))
}

/// Resolves an image name to its digest and platforms, which the Docker CLI requests when it creates a service. An
/// empty digest keeps the CLI from pinning the name, so each node can run its own copy of a built-in image.
pub(crate) async fn distribution(api: &Api, name: &str) -> Result<Reply, Failure> {
    let request = pb::LookUpRequest { name: name.to_owned() };
    let mut client = api.client();
    let response = match client.diagnostics.look_up_image(request.clone()).await {
        Ok(response) => response.into_inner(),
        // Workers, and managers without a leader, query the registry directly.
        Err(_) => client.registries.look_up(request).await?.into_inner(),
    };
    if !response.why.is_empty() {
        return Err(Failure::new(StatusCode::NOT_FOUND, response.why));
    }
    let platform = |platform: &pb::Platform| json!({ "architecture": platform.arch, "os": platform.os });
    Ok(Reply::json(&json!({
        "Descriptor": { "digest": response.digest },
        "Platforms": response.platforms.iter().map(platform).collect::<Vec<_>>(),
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_may_be_a_digest() {
        assert_eq!(join_reference("127.0.0.1:5000/box", "1"), "127.0.0.1:5000/box:1");
        assert_eq!(join_reference("box", "sha256:ab"), "box@sha256:ab");
        assert_eq!(join_reference("box", ""), "box");
    }

    #[test]
    fn removed_images_are_listed_after_their_names() {
        let report = removal_json(vec!["box:1".into()], vec!["sha256:ab".into()]);
        assert_eq!(report, json!([{ "Untagged": "box:1" }, { "Deleted": "sha256:ab" }]));
    }
}
