//! Applies Compose's pull policies. The managers follow every tag, unless the request carries the digest that the
//! service already runs, or the one that the contacted node has under that tag.

use super::Existing;
use crate::{Client, Failure, IntoMessage as _, Warning, pb};
use anyhow::Result;
use rswarm_control::level;
use rswarm_control::model::{ContainerSpec, ServiceSpec};
use rswarm_formats::compose::service_name;
use rswarm_formats::files::Declared;
use rswarm_formats::files::build::canonical_name;
use rswarm_formats::files::set::PullPolicy;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// Sets the digests of the images whose policies keep them from following their tags.
pub async fn apply_policies(
    client: &mut Client,
    project: &str,
    declared: &mut Declared,
) -> Result<Vec<Warning>> {
    let mut warnings = Vec::new();
    if declared.pull_policies.is_empty() {
        return Ok(warnings);
    }
    let existing = Existing::fetch(client, project).await?;

    for (name, service) in &mut declared.services {
        let owners = container_owners(project, &service.spec);
        let before = existing.spec(name);
        let task = Arc::make_mut(&mut service.spec.task);
        for (index, container) in task.containers.iter_mut().enumerate() {
            let Some(&policy) = declared.pull_policies.get(&owners[index]) else { continue };
            let deployed = before.and_then(|before| deployed_digest(before, index, container));
            let age = deployed.and_then(|_| unchanged_for(&existing, name));
            if !has_movable_tag(container) || policy.follows_tag(age) {
                continue;
            }

            let image = Image { service: name, name: &container.image, policy, deployed };
            container.image_digest = image.choose_digest(client, &mut warnings).await?;
            if let Some(before) = before
                && deployed.is_some()
                && container.image_digest.as_deref() == deployed
            {
                task.placement.platforms.clone_from(&before.task.placement.platforms);
            }
        }
    }
    Ok(warnings)
}

/// The name of the Compose service that each container of a spec comes from.
pub fn container_owners(project: &str, spec: &ServiceSpec) -> Vec<String> {
    let others = spec.task.containers.iter().skip(1).map(|container| service_name(project, &container.name));
    [spec.name.clone()].into_iter().chain(others).collect()
}

/// Whether this is the demo image, which every node creates by itself.
pub fn is_builtin(image: &str) -> bool {
    repository(&canonical_name(image)) == "rswarm/demo"
}

/// A service whose image has changed under the same name.
#[derive(Debug)]
pub struct MovedTag<'a> {
    /// The service's name.
    pub service: &'a str,
    /// The image's name.
    pub image: &'a str,
    /// The digest before the deployment.
    pub old: &'a str,
    /// The digest after the deployment.
    pub new: &'a str,
}

/// The tags that a deployment has followed.
pub fn moved_tags<'a>(before: &'a Existing, after: &'a Existing) -> Vec<MovedTag<'a>> {
    let mut moved = Vec::new();
    for spec in after.specs() {
        let Some(previous) = before.spec(&spec.name) else { continue };
        for (index, container) in spec.task.containers.iter().enumerate() {
            if let Some(old) = deployed_digest(previous, index, container)
                && let Some(new) = &container.image_digest
                && old != new
            {
                moved.push(MovedTag { service: &spec.name, image: &container.image, old, new });
            }
        }
    }
    moved
}

/// The image that the contacted node has under a name.
#[derive(Debug)]
pub struct LocalImage {
    /// The digest by which other nodes find it.
    pub digest: String,
    created_at_ms: u64,
    /// Whether the node has it only because some service runs it, which is no request to upgrade other services.
    pub by_service: bool,
}

impl LocalImage {
    /// Looks for an image on the contacted node.
    pub async fn find(client: &mut Client, name: &str) -> Result<Option<Self>> {
        // Check the list first, because `inspect_images` has no distinct error code for a missing image.
        let name = canonical_name(name);
        let images = client.local.list_images(pb::ListImagesRequest {}).await.into_message()?.images;
        let mut references = images.iter().flat_map(|image| &image.references);
        if !references.any(|reference| canonical_name(reference) == name) {
            return Ok(None);
        }
        Self::inspect(client, &name).await.map(Some)
    }

    async fn inspect(client: &mut Client, name: &str) -> Result<Self> {
        let request = pb::InspectImagesRequest { names: vec![name.to_owned()] };
        let details = client.local.inspect_images(request).await.into_message()?.images.pop();
        let details = details.unwrap_or_default();
        let image = details.image.unwrap_or_default();

        let prefix = format!("{}@", repository(name));
        let pulled = details.repo_digests.iter().find_map(|reference| reference.strip_prefix(&prefix));
        Ok(Self {
            digest: pulled.map_or(image.digest, str::to_owned),
            created_at_ms: image.created_at_ms,
            by_service: details.by_service,
        })
    }
}

/// The digest that a tag has in its registry, if that has the tag and responds.
pub(super) async fn registry_digest(client: &mut Client, name: &str) -> Option<String> {
    let response = client.registries.look_up(pb::LookUpRequest { name: name.to_owned() }).await.ok()?;
    Some(response.into_inner().digest).filter(|digest| !digest.is_empty())
}

/// The digest with which `spec` runs the image of the container at `index` of another spec.
pub(super) fn deployed_digest<'a>(
    spec: &'a ServiceSpec,
    index: usize,
    container: &ContainerSpec,
) -> Option<&'a str> {
    let previous = spec.task.matching_container(index, &container.name)?;
    let has_same_name = canonical_name(&previous.image) == canonical_name(&container.image);
    previous.image_digest.as_deref().filter(|_| has_same_name)
}

/// An image whose tag is not followed.
struct Image<'a> {
    service: &'a str,
    name: &'a str,
    policy: PullPolicy,
    /// The digest that the service runs under this name.
    deployed: Option<&'a str>,
}

impl Image<'_> {
    /// `None` leaves the choice to the managers.
    async fn choose_digest(
        &self,
        client: &mut Client,
        warnings: &mut Vec<Warning>,
    ) -> Result<Option<String>> {
        let kept = self.deployed.map(str::to_owned);
        let Some(local) = LocalImage::find(client, self.name).await? else {
            if kept.is_none() && self.policy == PullPolicy::Never {
                return Err(self.absence_failure().into());
            }
            return Ok(kept);
        };

        if let Some(deployed) = self.deployed {
            if local.digest == deployed || local.by_service {
                return Ok(kept);
            }
            if !self.is_upgrade(client, &local, deployed).await {
                let service = self.service.to_owned();
                warnings.push(Warning::OlderImageIgnored { service, image: self.name.to_owned() });
                return Ok(kept);
            }
        }
        self.check_managers_accept(client, &local).await?;
        Ok(Some(local.digest))
    }

    /// Each node has its own tags, so one that was pulled long ago must not undo a later upgrade.
    async fn is_upgrade(&self, client: &mut Client, local: &LocalImage, deployed: &str) -> bool {
        let running = match LocalImage::inspect(client, &format!("{}@{deployed}", self.name)).await {
            Ok(running) => Some(running),
            Err(_) => LocalImage::inspect(client, deployed).await.ok(),
        };
        if self.policy == PullPolicy::Never {
            // Reproducible builds all have the same time, and there is no registry to break the tie.
            return running.is_none_or(|running| local.created_at_ms >= running.created_at_ms);
        }
        running.is_some_and(|running| local.created_at_ms > running.created_at_ms)
            || registry_digest(client, self.name).await.as_ref() == Some(&local.digest)
    }

    /// Older managers always prefer the registry's image.
    async fn check_managers_accept(&self, client: &mut Client, local: &LocalImage) -> Result<()> {
        if client.brief_status().await?.level >= level::HISTORY
            || registry_digest(client, self.name).await.is_none_or(|digest| digest == local.digest)
        {
            return Ok(());
        }
        let message =
            format!("older managers would pull {} despite the pull policy of {}", self.name, self.service);
        Err(Failure::general(message).with_help("upgrade all managers, or add `--pull always`").into())
    }

    fn absence_failure(&self) -> Failure {
        let Self { service, name, .. } = self;
        Failure::general(format!(
            "image {name} is not on this node, and the pull policy of {service} is `never`"
        ))
        .with_help("load it with `rswarm image load`, or add `--pull missing`")
    }
}

fn has_movable_tag(container: &ContainerSpec) -> bool {
    container.image_digest.is_none() && !container.image.contains('@') && !is_builtin(&container.image)
}

fn unchanged_for(existing: &Existing, service: &str) -> Option<Duration> {
    let since = existing.services.get(service)?.version_since;
    Some((UNIX_EPOCH + Duration::from_millis(since.0)).elapsed().unwrap_or_default())
}

/// A canonical name without its tag.
fn repository(name: &str) -> &str {
    name.rsplit_once(':').map_or(name, |(repository, _)| repository)
}
