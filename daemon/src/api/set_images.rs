//! Reuses the image digests of a stack's services, for requests that do not re-resolve every image name.

use rswarm_control::admission::{DeclaredSet, OwnedObjects};
use rswarm_control::model::ServiceSpec;
use rswarm_control::state::State;
use rswarm_proto::v1::declared_set::ResolveImage;
use std::sync::Arc;

/// Copies the deployed image digests into the apply set's services, unless the request re-resolves all images. Returns
/// whether images that still have no digest should be resolved.
pub(super) fn keep_existing_digests(state: &State, set: &mut DeclaredSet, resolve: ResolveImage) -> bool {
    if resolve != ResolveImage::Unspecified {
        for declared in &mut set.services {
            if let Some(before) = OwnedObjects::declared_spec(state, &declared.spec.name) {
                keep_digests(&mut declared.spec, before);
            }
        }
    }
    resolve != ResolveImage::Never
}

/// Copies image digests from the previous spec for containers whose image name is unchanged.
fn keep_digests(spec: &mut ServiceSpec, before: &ServiceSpec) {
    let task = Arc::make_mut(&mut spec.task);
    for (index, container) in task.containers.iter_mut().enumerate() {
        let Some(previous) = before.task.matching_container(index, &container.name) else { continue };
        if container.image == previous.image
            && container.image_digest.is_none()
            && previous.image_digest.is_some()
        {
            container.image_digest.clone_from(&previous.image_digest);
            container.uses_private_images = previous.uses_private_images;
            // Keep the platforms too, because they describe the image with the retained digest.
            task.placement.platforms.clone_from(&before.task.placement.platforms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{ContainerSpec, Platform};

    #[test]
    fn an_image_keeps_its_digest_while_its_name_is_the_same() {
        let spec = |image: &str| ServiceSpec::new("web", 1, ContainerSpec::new(image));
        let mut before = spec("nginx:1");
        let task = Arc::make_mut(&mut before.task);
        task.containers[0].image_digest = Some("sha256:aa".into());
        task.placement.platforms = vec![Platform { os: "linux".into(), arch: "amd64".into() }];
        let (mut same, mut other) = (spec("nginx:1"), spec("nginx:2"));
        keep_digests(&mut same, &before);
        keep_digests(&mut other, &before);
        assert_eq!(same, before);
        assert_eq!(other, spec("nginx:2"));
    }
}
