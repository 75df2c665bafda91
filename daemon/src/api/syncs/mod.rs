//! The gRPC service `Syncs`, which manages the deployment of stacks from Git repositories.

mod manifests;
mod sets;

use super::control::{Control, is_already_applied, rejected, request_id};
use super::set::apply_set_response;
use crate::sync::source::check_allowed_signers;
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{
    Request as AdmissionRequest, SyncAction, admit_as, find_sync, sync_rollback_targets,
};
use rswarm_control::model::{DeclaredSet, GitSync, QualifiedName, SyncSecrets, SyncSpec};
use rswarm_control::rules::access::{Action, View};
use rswarm_control::rules::http::webhooks;
use rswarm_control::state::RequestId;
use rswarm_manager::Leadership;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl pb::syncs_server::Syncs for Control {
    async fn list_syncs(&self, request: Request<pb::SyncRequest>) -> Reply<pb::ListSyncsResponse> {
        let view = self.read_state(&request).await?;
        let syncs = select(&view.state, &request.get_ref().name)?
            .iter()
            .map(|it| (&it.without_secrets()).into())
            .collect();
        view.respond(pb::ListSyncsResponse { syncs })
    }

    async fn list_sync_polls(&self, request: Request<pb::SyncRequest>) -> Reply<pb::ListSyncPollsResponse> {
        let leadership = self.sync_leadership()?;
        let polls = select(&self.cluster()?.state(), &request.get_ref().name)?.into_iter().map(|sync| {
            let status = leadership.sync_polls.get(&sync.name);
            pb::SyncPoll {
                name: sync.name.clone(),
                last_ms: status.last_ms,
                next_ms: status.next_ms,
                error: status.error,
            }
        });
        Ok(Response::new(pb::ListSyncPollsResponse { polls: polls.collect() }))
    }

    async fn plan_sync(&self, request: Request<pb::PutSyncRequest>) -> Reply<pb::SyncPlan> {
        let sync = self.parse_sync(request.into_inner())?;
        let state = self.unrestricted_state()?;
        let operation = AdmissionRequest::ChangeSync { name: sync.name.clone(), action: add_action(&sync) };
        admit_as(&state, self.caller(), None, &operation, state.cluster_time()).map_err(rejected)?;
        self.audit_call("sync.plan", &sync.name, format!("url={}", sync.spec.url));
        self.plan_commit(&sync).await.map(Response::new)
    }

    async fn add_sync(&self, request: Request<pb::PutSyncRequest>) -> Reply<pb::PutSyncResponse> {
        let id = request_id(&request)?;
        let sync = self.parse_sync(request.into_inner())?;
        self.change_sync(id, &sync.name, add_action(&sync)).await?;
        Ok(Response::new(pb::PutSyncResponse { webhook_path: webhooks::path(&sync.name) }))
    }

    async fn update_sync(&self, request: Request<pb::PutSyncRequest>) -> Reply<pb::PutSyncResponse> {
        let id = request_id(&request)?;
        let sync = self.parse_sync(request.into_inner())?;
        let name = sync.name.clone();
        let state = self.unrestricted_state()?;
        let action = SyncAction::Update { spec: Box::new(sync.spec.clone()), secrets: sync.secrets.clone() };
        // Verify that the new token works before it replaces the stored one, which users cannot read back.
        if sync.secrets.token.is_some()
            && state.sync(&name).is_some_and(|it| it.secrets.token.is_some())
            && !is_already_applied(&state, id)
        {
            let operation = AdmissionRequest::ChangeSync { name: name.clone(), action: action.clone() };
            admit_as(&state, self.caller(), None, &operation, state.cluster_time()).map_err(rejected)?;
            self.check_access(&sync).await?;
        }
        self.change_sync(id, &name, action).await?;
        Ok(Response::new(pb::PutSyncResponse { webhook_path: webhooks::path(&name) }))
    }

    async fn diff_sync(&self, request: Request<pb::SyncRequest>) -> Reply<pb::SyncPlan> {
        let sync = self.sync_to_deploy(&request.get_ref().name).await?;
        self.plan_commit(&sync).await.map(Response::new)
    }

    async fn poll_sync(&self, request: Request<pb::PollSyncRequest>) -> Reply<pb::SyncResponse> {
        let id = request_id(&request)?;
        let pb::PollSyncRequest { name, retry, confirm } = request.into_inner();
        let sync = self.sync_to_deploy(&name).await?;
        let name = &sync.name;
        if sync.paused {
            return Err(Status::failed_precondition(format!(
                "sync {name} is paused\nhelp: run `rswarm sync resume {name}`"
            )));
        }
        match (retry, confirm) {
            (true, true) => return Err(Status::invalid_argument("retry and confirm are mutually exclusive")),
            (true, false) => self.change_sync(id, name, SyncAction::Retry).await?,
            (false, true) => self.change_sync(id, name, SyncAction::Confirm).await?,
            (false, false) => {}
        }
        let leadership = self.sync_leadership()?;
        let number = leadership.sync_polls.update(name, |it| it.requested += 1).requested;
        let polled = leadership.sync_polls.wait_for(name, |it| it.completed >= number);
        leadership.stop.run_until_cancelled(polled).await.ok_or_else(not_leader)?;
        match leadership.sync_polls.get(name).error.as_str() {
            "" => Ok(Response::new(pb::SyncResponse::default())),
            error => Err(Status::failed_precondition(error)),
        }
    }

    async fn pause_sync(&self, request: Request<pb::PauseSyncRequest>) -> Reply<pb::SyncResponse> {
        let id = request_id(&request)?;
        let pb::PauseSyncRequest { name, duration_ms } = request.into_inner();
        self.change_sync(id, &name, SyncAction::Pause(duration_ms.map(Duration::from_millis))).await?;
        Ok(Response::new(pb::SyncResponse::default()))
    }

    async fn resume_sync(&self, request: Request<pb::SyncRequest>) -> Reply<pb::SyncResponse> {
        let id = request_id(&request)?;
        let name = request.into_inner().name;
        let sync = self.sync_to_deploy(&name).await?;
        self.change_sync(id, &name, SyncAction::Resume).await?;
        self.sync_leadership()?.sync_polls.update(&sync.name, |it| it.requested += 1);
        Ok(Response::new(pb::SyncResponse::default()))
    }

    async fn rollback_sync(&self, request: Request<pb::RollbackSyncRequest>) -> Reply<pb::SyncResponse> {
        let id = request_id(&request)?;
        let pb::RollbackSyncRequest { name, to, author, options } = request.into_inner();
        let sync = self.sync_to_deploy(&name).await?;
        let before = self.unrestricted_state()?;
        let mut sets = Vec::new();
        if !is_already_applied(&before, id) {
            for release in sync_rollback_targets(&before, &sync, &to).map_err(rejected)? {
                let rollback = AdmissionRequest::RollbackSet {
                    owner: release.set.owner.clone(),
                    to: Some(release.number),
                };
                self.check_uploads(&before, &rollback).await?;
                sets.push(release.set.clone());
            }
        }
        let request = AdmissionRequest::ChangeSync { name, action: SyncAction::Rollback { to } };
        let request = Box::new(request.with_options(super::requests::wire::rollback_options(false, options)));
        self.change_stacks(id, AdmissionRequest::By { author, request }, &sets).await
    }

    async fn remove_sync(&self, request: Request<pb::RemoveSyncRequest>) -> Reply<pb::SyncResponse> {
        let id = request_id(&request)?;
        let pb::RemoveSyncRequest { name, with_stacks } = request.into_inner();
        let sync = find_sync(&*self.read_linearizable().await?, &name).unwrap_or_default();
        let sets = Vec::from_iter(
            sync.stacks
                .keys()
                .filter(|_| with_stacks)
                .map(|it| DeclaredSet { owner: it.clone(), ..DeclaredSet::default() }),
        );
        let action = SyncAction::Remove { with_stacks };
        self.change_stacks(id, AdmissionRequest::ChangeSync { name, action }, &sets).await
    }
}

impl Control {
    async fn change_sync(&self, id: Option<RequestId>, name: &str, action: SyncAction) -> Result<(), Status> {
        self.admit(id, AdmissionRequest::ChangeSync { name: name.to_owned(), action }).await.map(drop)
    }

    async fn change_stacks(
        &self,
        id: Option<RequestId>,
        operation: AdmissionRequest,
        sets: &[DeclaredSet],
    ) -> Reply<pb::SyncResponse> {
        let unscoped = self.without_scope();
        let before = unscoped.cluster()?.state();
        let commit = self.submit(id, operation).await?.entry;
        let full_state = self.unrestricted_state()?;
        let after = unscoped.view_of(&full_state)?;
        let stacks =
            sets.iter().map(|set| apply_set_response(&before, &after, &full_state, commit, set)).collect();
        Ok(Response::new(pb::SyncResponse { stacks }))
    }

    /// Returns the named Git sync, including its secrets, after checking that the caller may deploy its stacks.
    async fn sync_to_deploy(&self, name: &str) -> Result<Arc<GitSync>, Status> {
        self.authorize_object(Action::WriteStack, name)?;
        // Look the sync up in the caller's view first, so that an error does not reveal other namespaces.
        let visible = find_sync(&*self.read_linearizable().await?, name).map_err(rejected)?;
        self.unrestricted_state()?
            .sync(&visible.name)
            .cloned()
            .ok_or_else(|| Status::not_found("the sync has just been removed"))
    }

    fn parse_sync(&self, request: pb::PutSyncRequest) -> Result<GitSync, Status> {
        let name = QualifiedName::normalize(&request.name).to_owned();
        self.authorize_object(Action::ManageSyncs, &name)?;
        let invalid = |error: rswarm_proto::Invalid| Status::invalid_argument(error.to_string());
        let mut spec = SyncSpec::try_from(request.spec.unwrap_or_default()).map_err(invalid)?;
        let secrets = SyncSecrets::try_from(request.secrets.unwrap_or_default()).map_err(invalid)?;
        spec.extract_username(secrets.token.as_ref().map(|token| token.0.as_str()));
        if !spec.allowed_signers.is_empty() {
            check_allowed_signers(&spec.allowed_signers)
                .map_err(|error| Status::invalid_argument(format!("signed-by: {error:#}")))?;
        }
        let state = self.unrestricted_state()?;
        spec.allows_host_addresses = match state.sync(&name).filter(|it| it.spec.url == spec.url) {
            Some(stored) => stored.spec.allows_host_addresses,
            None => spec.may_reach_host(&state, self.caller(), &name),
        };
        Ok(GitSync { name, spec, secrets, confirmed_commit: request.confirmed_commit, ..GitSync::default() })
    }

    fn sync_leadership(&self) -> Result<Arc<Leadership>, Status> {
        self.manager()?.leadership().ok_or_else(not_leader)
    }
}

fn add_action(sync: &GitSync) -> SyncAction {
    let GitSync { spec, secrets, confirmed_commit, .. } = sync.clone();
    SyncAction::Add { spec: Box::new(spec), secrets, confirmed_commit }
}

fn select(state: &View, name: &str) -> Result<Vec<Arc<GitSync>>, Status> {
    Ok(if name.is_empty() {
        state.syncs().cloned().collect()
    } else {
        vec![find_sync(state, name).map_err(rejected)?]
    })
}

fn not_leader() -> Status {
    Status::unavailable("this manager is no longer the leader; try again")
}
