//! Resolves the image names of a spec to digests, so that all tasks run the same image even if a tag moves.
//! The leader queries the managers, starting with the one where the command was run, and `control::images` chooses
//! among the results.

use super::control::{Control, rejected};
use super::image_sources::ImageLookup;
use futures_util::future::join_all;
use rswarm_base::rpc::access::{self, Peer};
use rswarm_containers::image::{Digest, Reference, is_builtin};
use rswarm_control::model::{
    ContainerSpec, DEFAULT_NAMESPACE, Node, NodeStatus, Platform, Role, ServiceSpec, namespace_of,
};
use rswarm_control::rules::access::Action;
use rswarm_control::rules::images::{
    FailureKind, ImageChoice, LookupFailure, PinnedImage, RegistryResponse, resolve_update,
};
use rswarm_control::state::State;
use rswarm_control::{admission::image_access, reconcile::namespaces};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::Request;

/// The result of resolving the images of a spec.
#[derive(Default)]
pub(super) struct ResolvedImages {
    /// Messages for the user that say which digest each image name resolved to, and where it was found.
    pub images: Vec<String>,
    /// Warnings about results that a user may not expect.
    pub warnings: Vec<String>,
    /// Why names have stayed unresolved, by name.
    pub failures: BTreeMap<String, LookupFailure>,
}

/// What becomes of an image that no node has or may pull.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnRefusal {
    Reject,
    /// For Kubernetes, whose clients may write a pull secret after the workload that needs it.
    RejectIfMissing,
    Warn,
}

/// The platforms in both lists. An empty list stands for all platforms.
fn common_platforms<P: PartialEq>(mut platforms: Vec<P>, other: Vec<P>) -> Result<Vec<P>, tonic::Status> {
    if platforms.is_empty() {
        return Ok(other);
    }
    platforms.retain(|platform| other.is_empty() || other.contains(platform));
    if platforms.is_empty() {
        return Err(tonic::Status::failed_precondition(
            "the images of the task's containers have no platform in common; use images for the same architecture",
        ));
    }
    Ok(platforms)
}

impl Control {
    /// The manager where a request originated: this manager, or the manager that forwarded the request.
    pub(super) fn origin_node<T>(&self, request: &Request<T>) -> String {
        match access::peer(request) {
            Ok(Peer::Remote { node: Some(node), .. }) => node.to_string(),
            _ => (self.local_node_id)(),
        }
    }

    /// Resolves the images of a spec to digests. If no registry responds and no manager has the image, the
    /// name stays unresolved, with a warning, because a node may still have the image.
    ///
    /// # Errors
    /// If an image name is malformed, or if no manager has the image and its registry lacks it or denies every node.
    pub(super) async fn pin_digests(
        &self,
        origin_node: &str,
        spec: &mut ServiceSpec,
        before: Option<&ServiceSpec>,
        on_refusal: OnRefusal,
    ) -> Result<ResolvedImages, tonic::Status> {
        let mut resolution = ResolvedImages::default();
        let state = self.cluster()?.unrestricted().state();
        let caller = self.caller();
        let name = before.map_or(&spec.name, |before| &before.name).clone();
        let includes_private = image_access::allows_private_images(&state, caller, spec);
        let namespace = rswarm_control::rules::images::image_namespace(&name, includes_private);
        let lookup = ImageLookup { origin_node, namespace, includes_private };
        let has_chosen_platforms = spec.has_chosen_platforms();
        let task = Arc::make_mut(&mut spec.task);
        // Intersect the platforms of all images, because one node must be able to run all containers of a task.
        let mut platforms = None;
        let mut keeps_an_image = false;
        for (index, container) in task.containers.iter_mut().enumerate() {
            let previous = before.and_then(|before| before.task.matching_container(index, &container.name));
            // The Docker CLI adds the default tag even when it only scales, which must not count as a new image.
            if let Some(previous) = previous.filter(|_| !caller.is_cluster_admin())
                && container.image.strip_suffix(":latest") == Some(previous.image.as_str())
            {
                container.image.clone_from(&previous.image);
            }
            let previous = previous.filter(|previous| previous.image == container.image);
            // Keep an unchanged digest. A client that wants a new lookup omits the digest.
            if container.image_digest.is_some()
                && previous.is_some_and(|previous| previous.image_digest == container.image_digest)
            {
                keeps_an_image = true;
                continue;
            }
            // Skip the lookup and keep any previous digest if the caller may not write the service (as in an operator's
            // restart) or use the image. Admission rejects a disallowed new image.
            if !caller.can(Action::WriteService, namespace_of(&name))
                || namespaces::check_image(&state, namespace_of(&name), &container.image).is_err()
            {
                container.image_digest = previous.and_then(|previous| previous.image_digest.clone());
                platforms = previous.and(before).map(|before| before.task.placement.platforms.clone());
                continue;
            }
            let requested = container.image_digest.take();
            // An image name that was already unresolved must not block other changes to the service.
            let was_unknown = previous.is_some_and(|previous| previous.image_digest.is_none());
            let reference: Reference = match container.image.parse() {
                Ok(reference) => reference,
                Err(_) if was_unknown => continue,
                Err(error) => return Err(tonic::Status::invalid_argument(error.to_string())),
            };
            if reference.digest().is_some() {
                if previous.is_none() && self.is_private_only(lookup, &reference).await {
                    resolution.warnings.push(format!("service {name} has more privileges than the editors of its namespace, who may have built or changed {}", container.image));
                }
                // Look up the platforms unless the spec has some, or comes from a Docker client, which sets them itself
                // when it pins a digest.
                if index == 0 && task.placement.platforms.is_empty() && spec.spelling.is_none() {
                    platforms = match before.filter(|_| previous.is_some()) {
                        // Keep the previous platforms for an unchanged image, so that discovering them later does not
                        // trigger an update.
                        Some(before) => Some(before.task.placement.platforms.clone()),
                        None => self.find_platforms(lookup, &container.image).await,
                    };
                } else {
                    keeps_an_image |= index == 0;
                }
                continue;
            }
            platforms = platforms.or(Some(Vec::new()));
            if is_builtin(&reference) {
                continue;
            }
            let choice = match self.find_requested(lookup, &container.image, requested).await {
                Some(choice) => Ok(choice),
                None => {
                    let digest = previous.and_then(|previous| previous.image_digest.clone());
                    let current = digest.zip(before).map(|(digest, before)| PinnedImage {
                        digest,
                        platforms: before.task.placement.platforms.clone(),
                    });
                    self.choose_image(lookup, container, &reference, current).await
                }
            };
            match choice {
                Ok(ImageChoice { image, source, warnings }) => {
                    let digest = rswarm_control::rules::images::short_digest(&image.digest);
                    resolution.images.push(format!("{} is {digest}, {source}", container.image));
                    resolution.warnings.extend(warnings);
                    container.image_digest = Some(image.digest);
                    platforms = Some(common_platforms(platforms.unwrap_or_default(), image.platforms)?);
                }
                Err(failure) => {
                    if !was_unknown {
                        self.check_may_exist(lookup, &reference, &failure, on_refusal).await?;
                    }
                    resolution.warnings.push(format!(
                        "image {} could not be resolved to a digest ({failure}); each node will resolve it independently, so \
                         nodes may run different versions",
                        container.image
                    ));
                    resolution.failures.insert(container.image.clone(), failure);
                }
            }
        }
        if let Some(platforms) = platforms.filter(|_| !has_chosen_platforms) {
            let retained_platforms =
                if keeps_an_image { task.placement.platforms.clone() } else { Vec::new() };
            task.placement.platforms = common_platforms(retained_platforms, platforms)?;
        }
        image_access::mark_private_images(&state, caller, spec, before);
        Ok(resolution)
    }

    /// Rejects an image that no manager has, if its tasks could not start either.
    async fn check_may_exist(
        &self,
        lookup: ImageLookup<'_>,
        reference: &Reference,
        failure: &LookupFailure,
        on_refusal: OnRefusal,
    ) -> Result<(), tonic::Status> {
        let fix = match failure.kind {
            FailureKind::Missing if on_refusal != OnRefusal::Warn => "push the image",
            FailureKind::Denied
                if on_refusal == OnRefusal::Reject && !self.may_be_on_a_worker(lookup, reference).await =>
            {
                if self.caller().is_cluster_admin() {
                    "log in with `rswarm login --cluster`"
                } else {
                    "log in with `rswarm login`"
                }
            }
            _ => return Ok(()),
        };
        Err(tonic::Status::failed_precondition(format!(
            "{failure}, and no manager has it\nhelp: check the name for typos, {fix}, or load it on a manager with \
             `rswarm image load`"
        )))
    }

    /// Resolves an image name to the digest and platforms that a new service would get.
    pub(super) async fn resolve_image(
        &self,
        origin_node: &str,
        name: &str,
    ) -> Result<pb::LookUpResponse, tonic::Status> {
        let reference: Reference = match name.parse() {
            Ok(reference) => reference,
            Err(error) => return Err(tonic::Status::invalid_argument(error.to_string())),
        };
        if is_builtin(&reference) {
            return Ok(pb::LookUpResponse::default());
        }
        let namespace =
            image_access::select_namespace(self.caller(), Action::ReadObjects).map_err(rejected)?;
        let state = self.cluster()?.unrestricted().state();
        namespaces::check_image(&state, namespace.unwrap_or(DEFAULT_NAMESPACE), name).map_err(rejected)?;
        let lookup = ImageLookup { origin_node, namespace, includes_private: true };
        let choice = self.choose_image(lookup, &ContainerSpec::new(name), &reference, None).await;
        Ok(super::registries::encode_response(match choice {
            Ok(choice) => RegistryResponse::Has { image: choice.image, host: String::new() },
            Err(failure) => RegistryResponse::Failed(failure),
        }))
    }

    /// Checks that `namespace` can obtain this image from a manager or from its registry. Returns the registry's error
    /// if not.
    pub(super) async fn check_image_available(
        &self,
        namespace: &str,
        reference: &Reference,
    ) -> Result<(), String> {
        let own_id = (self.local_node_id)();
        let lookup = ImageLookup { origin_node: &own_id, namespace: Some(namespace), includes_private: true };
        if self.is_on_a_manager(lookup, reference).await {
            return Ok(());
        }
        match self.query_registry_via_nodes(lookup, &self.ready_managers(), reference).await {
            RegistryResponse::Has { .. } => Ok(()),
            RegistryResponse::Failed(failure) => Err(failure.message),
        }
    }

    /// The digest for a container's image name if private images are ignored.
    pub(super) async fn shared_digest(&self, namespace: &str, container: &ContainerSpec) -> Option<String> {
        let own_id = (self.local_node_id)();
        let reference = container.image.parse::<Reference>().ok()?;
        let lookup =
            ImageLookup { origin_node: &own_id, namespace: Some(namespace), includes_private: false };
        Some(self.choose_image(lookup, container, &reference, None).await.ok()?.image.digest)
    }

    /// Whether `lookup` excludes private images, and the managers have `reference` only as a private image.
    async fn is_private_only(&self, lookup: ImageLookup<'_>, reference: &Reference) -> bool {
        lookup.namespace.is_some()
            && !lookup.includes_private
            && self.is_on_a_manager(ImageLookup { includes_private: true, ..lookup }, reference).await
            && !self.is_on_a_manager(lookup, reference).await
    }

    async fn is_on_a_manager(&self, lookup: ImageLookup<'_>, reference: &Reference) -> bool {
        let managers = self.ready_managers();
        // Also search by the bare digest, which is the only way to find a locally built image whose tag has moved.
        for name in [reference.to_string()].into_iter().chain(reference.digest().map(Digest::to_string)) {
            let results =
                join_all(managers.iter().map(|manager| self.find_local_image(lookup, manager, &name))).await;
            if results.iter().any(Option::is_some) {
                return true;
            }
        }
        false
    }

    fn ready_managers(&self) -> Vec<Arc<Node>> {
        let Ok(cluster) = self.cluster() else { return Vec::new() };
        cluster.unrestricted().state().nodes().filter(|node| is_ready_manager(node)).cloned().collect()
    }

    /// Finds the digest of an image that a user has tagged with `name` on another manager. Ties are broken by hostname.
    pub(super) async fn find_on_other_managers(
        &self,
        state: &State,
        namespace: Option<&str>,
        name: &Reference,
    ) -> Option<Digest> {
        let own_id = (self.local_node_id)();
        let name = name.to_string();
        let lookup = ImageLookup { origin_node: &own_id, namespace, includes_private: true };
        let mut lookups = Vec::new();
        for manager in state.nodes().filter(|node| is_ready_manager(node) && node.id.to_string() != own_id) {
            lookups.push(self.find_local_image(lookup, manager, &name));
        }
        let local_images =
            join_all(lookups).await.into_iter().flatten().filter(|local| local.is_user_supplied);
        local_images.min_by(|a, b| a.manager.cmp(&b.manager))?.image.digest.parse().ok()
    }

    /// The platforms of an image that the originating manager has, for example because it was built there.
    async fn find_platforms(&self, lookup: ImageLookup<'_>, name: &str) -> Option<Vec<Platform>> {
        let manager = self.cluster().ok()?.state().node(lookup.origin_node.parse().ok()?)?.clone();
        if !is_ready_manager(&manager) {
            return None;
        }
        Some(self.find_local_image(lookup, &manager, name).await?.image.platforms)
    }

    /// The image that a manager has under `name`, if it has the digest that the client asks for. This is how a pull
    /// policy bypasses the registry.
    async fn find_requested(
        &self,
        lookup: ImageLookup<'_>,
        name: &str,
        digest: Option<String>,
    ) -> Option<ImageChoice> {
        let digest = digest?;
        let managers = self.ready_managers();
        let found =
            join_all(managers.iter().map(|manager| self.find_local_image(lookup, manager, name))).await;
        let local = found.into_iter().flatten().find(|local| local.image.digest == digest)?;
        Some(ImageChoice {
            image: local.image,
            source: format!("from node {}", local.manager),
            warnings: Vec::new(),
        })
    }

    async fn choose_image(
        &self,
        lookup: ImageLookup<'_>,
        container: &ContainerSpec,
        reference: &Reference,
        current: Option<PinnedImage>,
    ) -> Result<ImageChoice, LookupFailure> {
        let managers = self.ready_managers();
        let local_images =
            managers.iter().map(|manager| self.find_local_image(lookup, manager, &container.image));
        let (response, local_images) =
            tokio::join!(self.query_registry_via_nodes(lookup, &managers, reference), join_all(local_images));
        resolve_update(&container.image, response, local_images.into_iter().flatten().collect(), current)
    }
}

fn is_ready_manager(node: &Node) -> bool {
    node.role == Role::Manager && node.status == NodeStatus::Ready
}
