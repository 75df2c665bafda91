//! Resolves, checks and plans the stacks of a commit as `stack deploy` would, with the sync as the caller.

use crate::api::control::{Control, NamespaceLocks};
use crate::api::requests::Purpose;
use crate::api::set::parse_declared_set;
use crate::api::set_images::keep_existing_digests;
use crate::sync::source::SourceError;
use crate::sync::{ApplySetChecks, Reader};
use prost::Message as _;
use rswarm_containers::image::{Reference, is_builtin};
use rswarm_control::admission::{OwnedObjects, Request, qualified_set};
use rswarm_control::leader::sync::{
    Blocker, SourceObject, StackSource, caller, confirmation, declared_form, pause_notice, removed_stacks,
};
use rswarm_control::model::{ContainerSpec, DeclaredSet, FileObjectKind, GitSync, namespace_of};
use rswarm_control::reconcile::namespaces::check_image;
use rswarm_control::state::State;
use rswarm_kubernetes::sync::Planner;
use rswarm_kubernetes::write::Write;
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
        let control = self.for_caller(Arc::new(caller(sync)));
        let node = (self.local_node_id)();
        let state = control.cluster().map_err(blocker)?.state();
        let mut set = parse_declared_set(wire).map_err(blocker)?;
        control.authorize_set(&node, &mut set).map_err(blocker)?;
        let set = qualified_set(&state, &set).map_err(|error| Blocker::Invalid(error.to_string()))?;
        let with_payloads = self.unrestricted_state().map_err(blocker)?;
        source.set_digest = digest(&with_payloads, &set);
        let set = source.set.insert(set);
        control.resolve_synced_images(&state, set).await
    }

    async fn resolve_manifests(
        &self,
        sync: &GitSync,
        commit: &str,
        objects: Vec<SourceObject>,
        source: &mut StackSource,
    ) -> Result<Vec<String>, Blocker> {
        self.for_caller(Arc::new(caller(sync))).resolve_synced_manifests(sync, commit, objects, source).await
    }

    async fn lock_namespace(&self, namespace: &str) -> Result<NamespaceLocks, Status> {
        self.lock_namespaces(&mut Write { namespace: namespace.into(), ..Write::default() }).await
    }

    async fn planner(&self) -> Result<Planner, Status> {
        Ok(Planner { wall: self.manager()?.wall_time().await? })
    }

    async fn check_files(&self, sync: &GitSync, set: &DeclaredSet) -> Result<(), Blocker> {
        let control = self.for_caller(Arc::new(caller(sync)));
        let request = Request::ApplySet(set.clone());
        let state = self.unrestricted_state().map_err(blocker)?;
        control.check_uploads(&state, &request).await.map_err(blocker)
    }
}

impl Control {
    /// Resolves the images that a stack did not have before, and checks that its namespace may use them.
    pub(super) async fn resolve_synced_images(
        &self,
        state: &State,
        set: &mut DeclaredSet,
    ) -> Result<(), Blocker> {
        keep_existing_digests(state, set, ResolveImage::Changed);
        let to_image_blocker = |status: Status| match status.code() {
            Code::FailedPrecondition => Blocker::MissingImage(status.message().to_owned()),
            _ => blocker(status),
        };
        let pinned = self.pin_set_digests(&(self.local_node_id)(), state, set).await;
        // The lookup cannot use a pull secret that the same commit creates, but the nodes can.
        let brings_pull_secret = set.source_kind().is_kubernetes()
            && set.file_objects.iter().any(|file_object| file_object.kind == FileObjectKind::Credential);
        if !brings_pull_secret {
            let failures = pinned.map_err(to_image_blocker)?.failures;
            if let Some(image) = unresolved_image(state, set) {
                let reason =
                    failures.get(image).map_or("its registry is unavailable", |failure| &failure.message);
                return Err(Blocker::MissingImage(format!("no manager has image {image}: {reason}")));
            }
        }

        let mut request = Request::ApplySet(set.clone());
        let state = self.unrestricted_state().map_err(blocker)?;
        self.check_images_and_uploads(&state, &mut request, Purpose::Commit(None))
            .await
            .map_err(to_image_blocker)?;
        if let Request::ApplySet(checked) = request {
            *set = checked;
        }
        Ok(())
    }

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
        let control = self.for_caller(Arc::new(caller(sync)));
        let member = self.member()?;
        let reader = Reader::new(&member, self.cluster()?.unrestricted(), Arc::new(self.clone()));
        let failed = |error: SourceError| Status::failed_precondition(error.message);
        let head = reader.poll(sync).await.map_err(failed)?;
        let checkout = reader.fetch(sync, &head, true).await.map_err(failed)?;
        let (commit, warnings) = reader.read(sync, &checkout, true).await;
        let state = self.unrestricted_state()?;
        let mut stacks = Vec::new();
        for (source, mut warnings) in commit.stacks.iter().zip(warnings) {
            warnings.extend(pause_notice(&state, &source.name));
            let planned = to_planned_stack(control.plan_source(sync, &commit.id, source).await, warnings);
            stacks.push(pb::sync_plan::Stack {
                name: source.name.clone(),
                path: source.path.clone(),
                ..planned
            });
        }
        for name in removed_stacks(&state, sync, &commit) {
            let request = What::RemoveSet(pb::RemoveSetRequest { owner: name.to_owned() });
            let planned = to_planned_stack(control.plan_request(request).await, Vec::new());
            stacks.push(pb::sync_plan::Stack { name: name.to_owned(), is_removed: true, ..planned });
        }
        let confirmation = confirmation(&state, sync, &commit).unwrap_or_default();
        Ok(pb::SyncPlan { commit: commit.id, subject: checkout.commit.subject, stacks, confirmation })
    }

    async fn plan_source(
        &self,
        sync: &GitSync,
        commit: &str,
        source: &StackSource,
    ) -> Result<pb::DryRunResult, Blocker> {
        if let Some(blocker) = &source.blocker {
            return Err(blocker.clone());
        }
        if source.manifests.is_some() {
            return self.plan_synced_manifests(sync, commit, source).await;
        }
        let mut set = source.set.as_ref().map(pb::DeclaredSet::from).unwrap_or_default();
        set.supports_schedules = true;
        set.resolve_image = ResolveImage::Never.into();
        self.plan_request(What::ApplySet(set)).await
    }

    async fn plan_request(&self, request: What) -> Result<pb::DryRunResult, Blocker> {
        self.plan(&(self.local_node_id)(), pb::PlannedRequest { what: Some(request), preview: false })
            .await
            .map_err(blocker)
    }
}

fn digest(state: &State, set: &DeclaredSet) -> String {
    let (set, data) = declared_form(state, set);
    let encoded = pb::DeclaredSet::from(&set).encode_to_vec();
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    for part in data.into_iter().chain([encoded.as_slice()]) {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    rswarm_system::manifest::hex(hash.finish())
}

fn to_planned_stack(
    planned: Result<pb::DryRunResult, Blocker>,
    mut warnings: Vec<String>,
) -> pb::sync_plan::Stack {
    let mut stack = pb::sync_plan::Stack::default();
    match planned {
        Ok(mut dry_run) => {
            warnings.append(&mut dry_run.warnings);
            stack.dry_run = Some(pb::DryRunResult { warnings, plan: Default::default(), ..dry_run });
        }
        Err(Blocker::Invalid(why)) => stack.error = why,
        Err(Blocker::MissingImage(why) | Blocker::Unavailable(why)) => {
            stack.error = why;
            stack.waits = true;
        }
    }
    stack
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

pub(super) fn blocker(status: Status) -> Blocker {
    let message = status.message().to_owned();
    match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::PermissionDenied | Code::AlreadyExists => {
            Blocker::Invalid(message)
        }
        _ => Blocker::Unavailable(message),
    }
}
