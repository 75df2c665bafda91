//! Reuses the image digests of a stack's services, for requests that do not re-resolve every image name.

use rswarm_control::admission::{DeclaredSet, OwnedObjects};
use rswarm_control::state::State;
use rswarm_proto::v1::declared_set::ResolveImage;

/// Copies the deployed image digests into the apply set's services, unless the request re-resolves all images. Returns
/// whether images that still have no digest should be resolved.
pub(super) fn keep_existing_digests(state: &State, set: &mut DeclaredSet, resolve: ResolveImage) -> bool {
    if resolve != ResolveImage::Unspecified {
        for declared in &mut set.services {
            if let Some(before) = OwnedObjects::declared_spec(state, &declared.spec.name) {
                declared.spec.keep_digests_of(before);
            }
        }
    }
    resolve != ResolveImage::Never
}

#[cfg(test)]
mod tests {
    use rswarm_control::model::{ContainerSpec, Platform, ServiceSpec};
    use std::sync::Arc;

    #[test]
    fn an_image_keeps_its_digest_while_its_name_is_the_same() {
        let spec = |image: &str| ServiceSpec::new("web", 1, ContainerSpec::new(image));
        let mut before = spec("nginx:1");
        let task = Arc::make_mut(&mut before.task);
        task.containers[0].image_digest = Some("sha256:aa".into());
        task.placement.platforms = vec![Platform { os: "linux".into(), arch: "amd64".into() }];
        let mut same = spec("nginx:1");
        let mut other = spec("nginx:2");
        same.keep_digests_of(&before);
        other.keep_digests_of(&before);
        assert_eq!(same, before);
        assert_eq!(other, spec("nginx:2"));
    }
}
