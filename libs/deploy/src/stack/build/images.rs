//! Finds the images that earlier builds produced. Resolving their names in the usual way could revert a `--build`
//! deployment, because a tag in a registry takes precedence over the same tag on a node.

use crate::stack::specs::cron_templates;
use crate::{Client, IntoMessage, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::Timestamp;
use rswarm_control::model::{Platform, Service, ServiceSpec};
use rswarm_control::rules::images::BUILT_ON_LABEL;
use rswarm_formats::files::build::canonical_name;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A locally built image, with the details needed to pin a service to it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct BuiltImage {
    name: String,
    pub(super) digest: String,
    platforms: Vec<Platform>,
    node: String,
}

/// The built images that a stack runs.
pub(super) struct DeployedImages {
    /// The ID of the node that the client is connected to.
    node: String,
    /// Each service's built image and the time when the service last changed, by service name.
    by_service: BTreeMap<String, (BuiltImage, Timestamp)>,
}

impl BuiltImage {
    pub(super) fn new(name: &str, digest: &str, platform: &str, node: &str) -> Self {
        let mut parts = platform.split('/').map(str::to_owned);
        let platforms =
            Vec::from_iter(parts.next().zip(parts.next()).map(|(os, arch)| Platform { os, arch }));
        Self { name: name.to_owned(), digest: digest.to_owned(), platforms, node: node.to_owned() }
    }

    pub(super) fn reference(&self) -> String {
        format!("{}@{}", self.name, self.digest)
    }

    /// Pins a service to this image. This also sets the platform, because the managers do not resolve an image that
    /// already has a digest.
    pub(super) fn apply(&self, spec: &mut ServiceSpec) {
        spec.labels.insert(BUILT_ON_LABEL.to_owned(), self.node.clone());
        let task = Arc::make_mut(&mut spec.task);
        task.placement.platforms.clone_from(&self.platforms);
        if let Some(container) = task.containers.first_mut() {
            container.image = self.reference();
        }
    }

    /// Reads the built image that [`Self::apply`] pinned in a service spec.
    fn from_spec(spec: &ServiceSpec) -> Option<Self> {
        let (name, digest) = spec.task.containers.first()?.image.split_once('@')?;
        let platforms = spec.task.placement.platforms.clone();
        let node = spec.labels.get(BUILT_ON_LABEL)?.clone();
        Some(Self { name: name.to_owned(), digest: digest.to_owned(), platforms, node })
    }
}

impl DeployedImages {
    pub(super) async fn fetch(client: &mut Client, stack: &str) -> Result<Self> {
        let sets = client.control.list_sets(pb::ListSetsRequest::default()).await.into_message()?.sets;
        let set = sets.into_iter().find(|set| set.owner == stack).unwrap_or_default();
        let services: Vec<Service> = if set.services.is_empty() {
            Vec::new()
        } else {
            decode_all(client.services(&set.services).await?.services)?
        };
        let built = |service: &Service| {
            let spec = service.desired_spec();
            Some((spec.name.clone(), (BuiltImage::from_spec(spec)?, service.meta.updated_at)))
        };
        let mut by_service: BTreeMap<_, _> = services.iter().filter_map(built).collect();
        for spec in cron_templates(client, &set).await? {
            let object = format!("cron job {}", spec.name);
            let release = set.releases.iter().rfind(|it| it.changes.contains_key(&object));
            let updated_at = Timestamp(release.or(set.releases.first()).map_or(0, |it| it.at_ms));
            by_service.extend(BuiltImage::from_spec(&spec).map(|image| (spec.name, (image, updated_at))));
        }
        Ok(Self { node: client.brief_status().await?.node_id, by_service })
    }

    /// Finds the latest build of image `name`, if the stack already runs a build of it.
    ///
    /// On the node that built the deployed image, the local tag wins, so `compose build` followed by `up` deploys the
    /// new image. On other nodes it wins only if its image was created after the deployment, which may have been a
    /// deliberate return to an older image.
    pub(super) async fn find(
        &self,
        client: &mut Client,
        service: &str,
        name: &str,
    ) -> Result<Option<BuiltImage>> {
        let mut images = self.by_service.get(service).into_iter().chain(self.by_service.values());
        let Some((deployed, updated_at)) = images.find(|(image, _)| image.name == name) else {
            return Ok(None);
        };
        let mut tagged = self.find_tagged(client, name).await?;
        if !self.is_built_here(deployed) {
            let local_images =
                client.local.list_images(pb::ListImagesRequest {}).await.into_message()?.images;
            let created = |built: &BuiltImage| {
                Some(local_images.iter().find(|image| image.digest == built.digest)?.created_at_ms)
            };
            tagged = tagged.filter(|tagged| {
                created(tagged).zip(created(deployed)).is_some_and(|(new, old)| new > old.max(updated_at.0))
            });
        }
        Ok(tagged.filter(|tagged| tagged.digest != deployed.digest).or_else(|| Some(deployed.clone())))
    }

    /// Like [`Self::find`], but also finds an image on this node that is not deployed.
    pub(super) async fn find_any(
        &self,
        client: &mut Client,
        service: &str,
        name: &str,
    ) -> Result<Option<BuiltImage>> {
        match self.find(client, service, name).await? {
            None => self.find_tagged(client, name).await,
            found => Ok(found),
        }
    }

    pub(super) fn is_built_here(&self, image: &BuiltImage) -> bool {
        image.node == self.node
    }

    /// Represents an image that does not exist yet.
    pub(super) fn placeholder(&self, name: &str) -> BuiltImage {
        BuiltImage::new(name, &format!("sha256:{:064}", 0), "", &self.node)
    }

    async fn find_tagged(&self, client: &mut Client, name: &str) -> Result<Option<BuiltImage>> {
        // Check the image list first, because `inspect_images` has no distinct error code for a missing image.
        let local_images = client.local.list_images(pb::ListImagesRequest {}).await.into_message()?.images;
        if !local_images.iter().flat_map(|image| &image.references).any(|it| canonical_name(it) == name) {
            return Ok(None);
        }
        let request = pb::InspectImagesRequest { names: vec![name.to_owned()] };
        let details = client.local.inspect_images(request).await.into_message()?.images.pop();
        Ok(details.and_then(|details| {
            let config: serde_json::Value = serde_json::from_slice(&details.config).unwrap_or_default();
            let platform =
                ["os", "architecture"].map(|key| config[key].as_str().unwrap_or_default()).join("/");
            Some(BuiltImage::new(name, &details.image?.digest, &platform, &self.node))
        }))
    }
}

/// The canonical name of a service's image.
pub(super) fn image_name(spec: &ServiceSpec) -> Option<String> {
    spec.task.containers.first().map(|container| canonical_name(&container.image))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::ContainerSpec;

    #[test]
    fn only_a_digest_from_a_build_is_reused() {
        let mut spec = ServiceSpec::new("web", 1, ContainerSpec::new("web:1@sha256:aa"));
        assert_eq!(BuiltImage::from_spec(&spec), None);
        let built = BuiltImage::new("web:1", "sha256:bb", "linux/arm64/v8", "node");
        built.apply(&mut spec);
        assert_eq!(spec.task.containers[0].image, "web:1@sha256:bb");
        assert_eq!(spec.task.placement.platforms, [Platform { os: "linux".into(), arch: "arm64".into() }]);
        assert_eq!(BuiltImage::from_spec(&spec), Some(built));
    }
}
