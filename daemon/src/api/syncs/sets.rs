//! Resolves, checks and plans the stacks of a commit as `stack deploy` would, with the sync as the caller.

use crate::api::control::Control;
use crate::api::requests::Purpose;
use crate::api::set::parse_declared_set;
use crate::api::set_images::keep_existing_digests;
use crate::sync::source::SourceError;
use crate::sync::{ApplySetChecks, Reader};
use rswarm_base::clock;
use rswarm_containers::image::{Reference, is_builtin};
use rswarm_control::admission::{OwnedObjects, Request, admit_as, qualified_set};
use rswarm_control::model::{ContainerSpec, DeclaredSet, GitSync, namespace_of};
use rswarm_control::namespaces::check_image;
use rswarm_control::state::State;
use rswarm_control::sync::{Blocker, StackSource, caller, confirmation, pause_notice, removed_stacks};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::declared_set::ResolveImage;
use rswarm_proto::v1::planned_request::What;
use std::sync::Arc;
use tonic::{Code, Status};

#[tonic::async_trait]
impl ApplySetChecks for Control {
    async fn resolve_set(
        &self,
        sync: &GitSync,
        wire: pb::DeclaredSet,
        source: &mut StackSource,
    ) -> Result<(), Blocker> {
        let (control, node) = (self.for_caller(Arc::new(caller(sync))), (self.local_node_id)());
        let state = control.cluster().map_err(blocker)?.state();
        let mut set = parse_declared_set(wire).map_err(blocker)?;
        control.authorize_set(&node, &mut set).map_err(blocker)?;
        let set = qualified_set(&state, &set).map_err(|error| Blocker::Invalid(error.to_string()))?;
        let set = source.set.insert(set);
        keep_existing_digests(&state, set, ResolveImage::Changed);
        let to_image_blocker = |status: Status| match status.code() {
            Code::FailedPrecondition => Blocker::MissingImage(status.message().to_owned()),
            _ => blocker(status),
        };
        control.pin_set_digests(&node, &state, set).await.map_err(to_image_blocker)?;
        if let Some(image) = unresolved_image(&state, set) {
            return Err(Blocker::MissingImage(format!(
                "no manager has image {image}, and its registry is unavailable"
            )));
        }
        let mut request = Request::ApplySet(set.clone());
        let state = self.unrestricted_state().map_err(blocker)?;
        control
            .check_images_and_uploads(&state, &mut request, Purpose::Commit(None))
            .await
            .map_err(to_image_blocker)?;
        if let Request::ApplySet(checked) = request {
            *set = checked;
        }
        Ok(())
    }

    async fn check_files(&self, sync: &GitSync, set: &DeclaredSet) -> Result<(), Blocker> {
        let (control, request) = (self.for_caller(Arc::new(caller(sync))), Request::ApplySet(set.clone()));
        let state = self.unrestricted_state().map_err(blocker)?;
        let now = clock::cluster_time_after(state.cluster_time());
        let admitted = admit_as(&state, control.caller(), None, &request, now);
        let (changes, _) = admitted.map_err(|error| Blocker::Unavailable(error.to_string()))?;
        rswarm_manager::interpreted_secrets::check(&state, &changes, now)
            .map_err(|error| Blocker::Invalid(error.to_string()))?;
        control.check_uploads(&state, &request).await.map_err(blocker)
    }
}

impl Control {
    /// Checks that the Git repository can be polled with the sync's new token and settings.
    pub(super) async fn check_access(&self, sync: &GitSync) -> Result<(), Status> {
        let reader = Reader::new(&*self.member()?, self.cluster()?.unrestricted(), Arc::new(self.clone()));
        reader.poll(sync).await.map(drop).map_err(|error| {
            Status::failed_precondition(format!(
                "the sync keeps its token and settings, because the new ones fail: {}",
                error.message
            ))
        })
    }

    /// Fetches the newest commit, and makes a dry run for each stack.
    pub(super) async fn plan_commit(&self, sync: &GitSync) -> Result<pb::SyncPlan, Status> {
        let (control, member) = (self.for_caller(Arc::new(caller(sync))), self.member()?);
        let reader = Reader::new(&member, self.cluster()?.unrestricted(), Arc::new(self.clone()));
        let failed = |error: SourceError| Status::failed_precondition(error.message);
        let head = reader.poll(sync).await.map_err(failed)?;
        let checkout = reader.fetch(sync, &head, true).await.map_err(failed)?;
        let (commit, warnings) = reader.read(sync, &checkout, true).await;
        let (state, mut stacks) = (self.unrestricted_state()?, Vec::new());
        for (source, mut warnings) in commit.stacks.iter().zip(warnings) {
            let mut set = source.set.as_ref().map(pb::DeclaredSet::from).unwrap_or_default();
            (set.supports_schedules, set.resolve_image) = (true, ResolveImage::Never.into());
            warnings.extend(pause_notice(&state, &source.name));
            let request = source.blocker.clone().map_or(Ok(What::ApplySet(set)), Err);
            let planned = control.plan_stack(request, warnings).await;
            stacks.push(pb::sync_plan::Stack {
                name: source.name.clone(),
                path: source.path.clone(),
                ..planned
            });
        }
        for name in removed_stacks(&state, sync, &commit) {
            let request = What::RemoveSet(pb::RemoveSetRequest { owner: name.to_owned() });
            let planned = control.plan_stack(Ok(request), Vec::new()).await;
            stacks.push(pb::sync_plan::Stack { name: name.to_owned(), is_removed: true, ..planned });
        }
        let confirmation = confirmation(&state, sync, &commit).unwrap_or_default();
        Ok(pb::SyncPlan { commit: commit.id, subject: checkout.commit.subject, stacks, confirmation })
    }

    async fn plan_stack(
        &self,
        request: Result<What, Blocker>,
        mut warnings: Vec<String>,
    ) -> pb::sync_plan::Stack {
        let (node, mut stack) = ((self.local_node_id)(), pb::sync_plan::Stack::default());
        let planned =
            async { self.plan(&node, pb::PlannedRequest { what: Some(request?) }).await.map_err(blocker) };
        match planned.await {
            Ok(mut dry_run) => {
                warnings.append(&mut dry_run.warnings);
                stack.dry_run = Some(pb::Rehearsal { warnings, plan: Default::default(), ..dry_run });
            }
            Err(Blocker::Invalid(why)) => stack.error = why,
            Err(Blocker::MissingImage(why) | Blocker::Unavailable(why)) => {
                (stack.error, stack.waits) = (why, true)
            }
        }
        stack
    }
}

/// Finds a newly referenced image that could not be resolved to a digest. `stack deploy` only warns in this case, but a
/// sync waits, because deploying now could mark a good commit as failed.
fn unresolved_image<'a>(state: &State, set: &'a DeclaredSet) -> Option<&'a str> {
    set.services.iter().find_map(|service| {
        let before = OwnedObjects::declared_spec(state, &service.spec.name);
        let is_unresolved = |it: &&ContainerSpec| {
            it.image_digest.is_none()
                && it.image.parse::<Reference>().is_ok_and(|it| it.digest().is_none() && !is_builtin(&it))
                && check_image(state, namespace_of(&set.owner), &it.image).is_ok()
                && before.is_none_or(|before| before.task.containers.iter().all(|old| old.image != it.image))
        };
        service.spec.task.containers.iter().find(is_unresolved).map(|it| it.image.as_str())
    })
}

fn blocker(status: Status) -> Blocker {
    let message = status.message().to_owned();
    match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::PermissionDenied | Code::AlreadyExists => {
            Blocker::Invalid(message)
        }
        _ => Blocker::Unavailable(message),
    }
}
