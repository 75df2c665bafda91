//! Checks the digests in a request before it is admitted. Nodes copy images and uploads from each other by digest, so a
//! client must not be able to name those of another namespace.

use super::control::{Control, rejected};
use super::requests::{Purpose, runnable};
use super::upload_checks;
use rswarm_containers::image::{Reference, is_builtin};
use rswarm_control::admission::Request;
use rswarm_control::admission::image_access::{
    find_privileged_private_image_users, has_same_image, mark_private_images, submitted_specs,
};
use rswarm_control::model::{ContainerSpec, DEFAULT_NAMESPACE, namespace_of};
use rswarm_control::rules::access::Action;
use rswarm_control::rules::images::retained_images;
use rswarm_control::state::State;
use rswarm_control::{reconcile::namespaces, rules::uploads};
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;

impl Control {
    /// Marks the specs in a request that use private images, and checks that the caller may use their images and
    /// uploads, and that nodes can run them. This also covers saved plans, and stacks whose image names are not resolved.
    pub(super) async fn check_images_and_uploads(
        &self,
        state: &State,
        operation: &mut Request,
        purpose: Purpose,
    ) -> Result<(), Status> {
        let caller = self.caller();
        let mut images = BTreeSet::new();
        for (spec, before) in submitted_specs(state, operation) {
            runnable::check(spec, before)?;
            mark_private_images(state, caller, spec, before);
            let namespace = namespace_of(&spec.name);
            // Skip cluster admins, and callers without write access, whose changes admission rejects anyway.
            if caller.is_cluster_admin()
                || !caller.can(Action::WriteService, namespace)
                || purpose == Purpose::DryRun
            {
                continue;
            }
            for container in &spec.task.containers {
                if !before.is_some_and(|it| it.task.containers.iter().any(|it| has_same_image(it, container)))
                {
                    // Outside `default`, check tags as well as digests: a worker could resolve an unknown tag to an
                    // image left by a removed namespace with the same name.
                    let image = fetched_reference(container)
                        .filter(|it| it.digest().is_some() || namespace != DEFAULT_NAMESPACE);
                    images.extend(image.map(|image| (namespace.to_owned(), image)));
                }
            }
        }
        if !images.is_empty() {
            for image in retained_images(state) {
                if let Some(key) = image.namespace.clone().zip(rswarm_base::blobs::parse_reference(&image)) {
                    images.remove(&key);
                }
            }
        }
        for (namespace, image) in images {
            let name = image.familiar_string();
            namespaces::check_image(state, &namespace, &name).map_err(rejected)?;
            self.check_image_available(&namespace, &image).await.map_err(|why| {
                Status::failed_precondition(format!(
                    "namespace {namespace} has no image {name}: {why}\nhelp: build or load it on a manager, or store \
                     the registry's credentials with `rswarm login`"
                ))
            })?;
        }
        self.check_privileged_services(state, operation, purpose).await?;
        self.check_upload_owners(operation).await
    }

    /// Rejects a privileged service whose tag was resolved to a private image, which less privileged editors of its
    /// namespace could have changed.
    async fn check_privileged_services(
        &self,
        state: &State,
        operation: &mut Request,
        purpose: Purpose,
    ) -> Result<(), Status> {
        let now = rswarm_base::clock::cluster_time_after(state.cluster_time());
        let privileged = find_privileged_private_image_users(state, self.caller(), operation, now);
        let mut specs = submitted_specs(state, operation);
        specs.retain(|(spec, _)| privileged.contains(&spec.name));
        for (spec, before) in specs {
            for container in &mut Arc::make_mut(&mut spec.task).containers {
                let is_unchanged = before
                    .is_some_and(|it| it.task.containers.iter().any(|it| has_same_image(it, container)));
                if is_unchanged && container.pinned_image().contains('@') {
                    continue;
                }
                container.uses_private_images = false;
                if purpose != Purpose::DryRun
                    && container.image_digest.is_some()
                    && container.image_digest != self.shared_digest(namespace_of(&spec.name), container).await
                {
                    return Err(Status::failed_precondition(format!(
                        "service {} has more privileges than the editors of its namespace, who can change its private image \
                         {}\nhelp: choose the image as NAME@DIGEST, or remove the private one with `rswarm image rm`",
                        spec.name, container.image
                    )));
                }
            }
        }
        Ok(())
    }

    /// Checks that a request mounts another namespace's upload only if the caller has sent the same files.
    async fn check_upload_owners(&self, operation: &Request) -> Result<(), Status> {
        if self.caller().is_cluster_admin() {
            return Ok(());
        }
        let member = self.member()?;
        let state = self.cluster()?.unrestricted().state();
        let mut mounted = BTreeSet::new();
        for (spec, before) in submitted_specs(&state, &mut operation.clone()) {
            let previous: Vec<_> =
                before.into_iter().flat_map(|it| uploads::spec_uploads(&it.task)).collect();
            let new = uploads::spec_uploads(&spec.task).filter(|upload| !previous.contains(upload));
            mounted.extend(new.map(|(_, upload)| upload.digest.clone()));
        }
        if mounted.is_empty() {
            return Ok(());
        }
        let foreign = &uploads::retained_digests(&state)
            - &upload_checks::readable_upload_digests(&state, self.caller());
        for digest in &mounted & &foreign {
            if !upload_checks::was_submitted_anywhere(&member, &state, self.caller(), &digest).await {
                return Err(upload_checks::unknown_upload());
            }
        }
        Ok(())
    }
}

/// The reference that nodes fetch for a container, unless its image is built in.
fn fetched_reference(container: &ContainerSpec) -> Option<Reference> {
    let reference: Reference = container.image.parse().ok().filter(|it| !is_builtin(it))?;
    let digest = container.image_digest.as_ref().map_or(reference.digest().cloned(), |it| it.parse().ok());
    Some(digest.map_or_else(|| reference.clone(), |digest| reference.pinned_to(digest)))
}
