//! Warnings about anonymous volumes whose files will be lost. These volumes are declared only in the image, which can
//! be read on any manager because managers store the images of all services.

use crate::{Client, Reporter, Warning, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::image_volume_paths;
use rswarm_control::model::{ContainerSpec, Mount, Service};
use serde_json::Value;
use std::collections::btree_map::{BTreeMap, Entry};

/// Warns about the `VOLUME` paths in these services' images, whose contents are lost when a task is replaced.
pub async fn warn_about_ephemeral_volumes(
    reporter: &mut dyn Reporter,
    client: &mut Client,
    names: &[String],
) -> Result<()> {
    let mut images = ImageVolumes::default();
    for service in
        fetch_existing_services(client, names).await.iter().filter(|service| !keeps_volumes(service))
    {
        for container in &service.spec.task.containers {
            let name = &service.spec.name;
            let paths = images.unmounted_paths(client, container).await;
            let warning = |path| Warning::EphemeralVolume { service: name.clone(), path };
            reporter.warn_all(paths.into_iter().map(warning).collect())?;
        }
    }
    Ok(())
}

/// Warns that existing services adopted by `up` lose their anonymous volumes: only new tasks get persistent ones.
pub async fn warn_about_volume_loss_on_adoption(
    reporter: &mut dyn Reporter,
    client: &mut Client,
    names: &[String],
) -> Result<()> {
    let mut images = ImageVolumes::default();
    for service in
        fetch_existing_services(client, names).await.iter().filter(|service| !keeps_volumes(service))
    {
        for container in &service.spec.task.containers {
            let is_anonymous = |mount: &&Mount| matches!(mount, Mount::Volume { source, read_only: false, spec, .. } if source.is_empty() && spec.options.is_empty());
            let mut paths = images.unmounted_paths(client, container).await;
            paths.extend(container.mounts.iter().filter(is_anonymous).map(|mount| mount.target().to_owned()));
            let name = &service.spec.name;
            let warning = |path| Warning::AnonymousVolumeLost { service: name.clone(), path };
            reporter.warn_all(paths.into_iter().map(warning).collect())?;
        }
    }
    Ok(())
}

fn keeps_volumes(service: &Service) -> bool {
    service.declaration.as_ref().is_some_and(|declaration| declaration.compose.is_some())
}

/// Fetches the named services that exist. Errors are ignored, because a warning must not fail the command.
async fn fetch_existing_services(client: &mut Client, names: &[String]) -> Vec<Service> {
    // Try one batched request first. It fails if any service is missing, so fall back to one request per service.
    if names.len() > 1
        && let Some(services) = fetch_services(client, names).await
    {
        return services;
    }
    let mut services = Vec::new();
    for name in names.chunks(1) {
        services.extend(fetch_services(client, name).await.unwrap_or_default());
    }
    services
}

async fn fetch_services(client: &mut Client, names: &[String]) -> Option<Vec<Service>> {
    let mut services = decode_all::<_, Service>(client.services(names).await.ok()?.services).ok()?;
    services.retain(|service| names.contains(&service.spec.name));
    Some(services)
}

/// Caches the `VOLUME` paths of images.
#[derive(Default)]
struct ImageVolumes(BTreeMap<String, Vec<String>>);

impl ImageVolumes {
    /// The `VOLUME` paths of the container's image that have no mount.
    async fn unmounted_paths(&mut self, client: &mut Client, container: &ContainerSpec) -> Vec<String> {
        let volumes = match self.0.entry(container.pinned_image()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(image_volumes(client, container.pinned_image()).await),
        };
        let mounted: Vec<&str> = container.mounts.iter().map(Mount::target).collect();
        image_volume_paths(volumes, &mounted)
            .into_iter()
            .map(|path| path.escape_debug().to_string())
            .collect()
    }
}

/// The image's `VOLUME` paths. Empty if this machine does not have the image.
async fn image_volumes(client: &mut Client, image: String) -> Vec<String> {
    let request = pb::InspectImagesRequest { names: vec![image] };
    let Ok(response) = client.local.inspect_images(request).await else { return Vec::new() };
    let config = response
        .get_ref()
        .images
        .first()
        .and_then(|image| serde_json::from_slice::<Value>(&image.config).ok());
    let volumes = config.as_ref().and_then(|config| config.pointer("/config/Volumes")?.as_object());
    volumes.into_iter().flat_map(|paths| paths.keys().cloned()).collect()
}
