//! Resolves the names in a request to object IDs and image digests, so that it keeps its meaning until it is committed.

use super::Submitted;
use crate::api::control::{Control, rejected};
use crate::api::image_digests::{OnRefusal, ResolvedImages};
use crate::api::set_images::keep_existing_digests;
use futures_util::future::try_join_all;
use rswarm_control::admission::{
    OwnedObjects, Request, RequestOptions, check_older_client, find_file_object, find_release, find_service,
};
use rswarm_control::model::{DeclaredSet, ServiceSpec, namespace_of, qualify};
use rswarm_control::reconcile::volumes;
use rswarm_control::rules::access::{Action, View};
use rswarm_control::state::State;
use tonic::Status;

impl Control {
    /// Looks up the objects that a request names, and authorizes the names of its services. Those select the
    /// credentials with which images are resolved.
    pub(super) fn resolve_names(
        &self,
        origin_node: &str,
        view: &View,
        submitted: &mut Submitted,
        is_repeated: bool,
    ) -> Result<(), Status> {
        match submitted.request.inner_mut() {
            Request::CreateService { spec, .. } => self.authorize_object(Action::WriteService, &spec.name)?,
            Request::UpdateService { service, spec, .. } => {
                let current = find_service(view, service).map_err(rejected)?;
                self.authorize_object(Action::RestartService, &current.spec.name)?;
                *service = current.id.to_string();
                // Older clients drop these settings.
                spec.strategy = spec.strategy.or(current.spec.strategy);
                spec.scheduling = spec.scheduling.or(current.spec.scheduling);
                spec.name = qualify(namespace_of(&current.spec.name), &spec.name);
                self.authorize_object(Action::RestartService, &spec.name)?;
            }
            Request::RollbackService { service, .. }
            | Request::PromoteCanary { service }
            | Request::RemoveService { service } => {
                *service = find_service(view, service).map_err(rejected)?.id.to_string();
            }
            Request::UpdateFileObject { kind, file_object, .. } => {
                *file_object = find_file_object(view, *kind, file_object).map_err(rejected)?.id.to_string();
            }
            Request::ApplySet(set) => {
                self.authorize_set(origin_node, set)?;
                if !submitted.supports_schedules {
                    check_older_client(view, set).map_err(rejected)?;
                }
            }
            Request::RollbackSet { owner, to } => {
                // The first attempt has created the latest release, and may have pruned its target.
                let release = match view.releases_of(owner).pop().filter(|_| is_repeated) {
                    Some(latest) => latest,
                    None => find_release(view, owner, *to).map_err(rejected)?,
                };
                if to.replace(release.number).is_none() {
                    let options = RequestOptions { has_default_target: true, ..submitted.request.options() };
                    submitted.request = submitted.request.clone().with_options(options);
                }
            }
            Request::RemoveSet { owner } => self.authorize_object(Action::WriteStack, owner)?,
            _ => {}
        }
        Ok(())
    }

    pub(super) async fn resolve_images(
        &self,
        origin_node: &str,
        view: &View,
        submitted: &mut Submitted,
    ) -> Result<ResolvedImages, Status> {
        let on_refusal = if submitted.allows_unresolved_image { OnRefusal::Warn } else { OnRefusal::Reject };
        match submitted.request.inner_mut() {
            Request::CreateService { spec, .. } => {
                self.resolve_spec(origin_node, view, spec, None, on_refusal).await
            }
            Request::UpdateService { service, spec, .. } => {
                let current = find_service(view, service).map_err(rejected)?;
                self.resolve_spec(origin_node, view, spec, Some(&current.spec), on_refusal).await
            }
            Request::ApplySet(set) => {
                if !keep_existing_digests(view, set, submitted.resolve_image) {
                    return Ok(ResolvedImages::default());
                }
                self.pin_set_digests(origin_node, view, set).await
            }
            _ => Ok(ResolvedImages::default()),
        }
    }

    /// Checks that the caller may write a stack and each of its services, and completes what its client cannot know.
    pub(in crate::api) fn authorize_set(
        &self,
        origin_node: &str,
        set: &mut DeclaredSet,
    ) -> Result<(), Status> {
        self.authorize_object(Action::WriteStack, &set.owner)?;
        for service in &mut set.services {
            service.spec.name = qualify(namespace_of(&set.owner), &service.spec.name);
            self.authorize_object(Action::WriteStack, &service.spec.name)?;
        }
        if let Some(project) = &mut set.compose {
            project.node = origin_node.parse().ok();
        }
        Ok(())
    }

    /// Resolves the images of all services to digests.
    pub(in crate::api) async fn pin_set_digests(
        &self,
        origin_node: &str,
        state: &State,
        set: &mut DeclaredSet,
    ) -> Result<ResolvedImages, Status> {
        let on_refusal =
            if set.source_kind().is_kubernetes() { OnRefusal::RejectIfMissing } else { OnRefusal::Reject };
        let lookups = set.services.iter_mut().map(|service| async move {
            let name = service.spec.name.clone();
            let current = OwnedObjects::declared_spec(state, &name);
            let resolved =
                self.resolve_spec(origin_node, state, &mut service.spec, current, on_refusal).await;
            resolved
                .map_err(|status| Status::new(status.code(), format!("service {name}: {}", status.message())))
        });
        let mut all = ResolvedImages::default();
        for ResolvedImages { images, warnings, failures } in try_join_all(lookups).await? {
            all.images.extend(images);
            all.warnings.extend(warnings);
            all.failures.extend(failures);
        }
        Ok(all)
    }

    async fn resolve_spec(
        &self,
        origin_node: &str,
        state: &State,
        spec: &mut ServiceSpec,
        current: Option<&ServiceSpec>,
        on_refusal: OnRefusal,
    ) -> Result<ResolvedImages, Status> {
        let mut resolved = self.pin_digests(origin_node, spec, current, on_refusal).await?;
        resolved.warnings.extend(volumes::missing_data_warnings(state, spec, current));
        Ok(resolved)
    }
}
