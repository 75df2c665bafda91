//! The role that each request needs.

use super::errors::visible_state;
use crate::admission::{
    BackupAction, CronAction, DataPolicy, ProjectAction, Rejection, Request, find_file_object, find_network,
    find_service,
};
use crate::model::{ALL_NAMESPACES, namespace_of};
use crate::rules::access::{Action, Caller};
use crate::state::State;
use crate::{admission::host_access, rules::accounts};

type AuthorizationResult = Result<Option<Action>, Rejection>;

/// Checks the caller's role for a request. Returns the action to authorize each resulting change against, or `None` if
/// the changes need no further check.
pub(super) fn authorize(state: &State, caller: &Caller, request: &Request) -> AuthorizationResult {
    let authorize_name =
        |action, name: &str| caller.require(action, namespace_of(name)).map(|()| Some(action));
    let cluster = |action| caller.require(action, ALL_NAMESPACES).map(|()| None);
    let authorize_service =
        |action, text: &str| authorize_object(state, caller, action, text, |state| service_name(state, text));
    match request {
        Request::By { request, .. } => authorize(state, caller, request),
        Request::WithOptions { options, request } => {
            let action = authorize(state, caller, request)?;
            Ok(action
                .map(|action| if options.data == DataPolicy::Abandon { Action::WriteVolume } else { action }))
        }
        Request::CreateService { spec, .. } | Request::AdjustService { spec, .. } => {
            authorize_name(Action::WriteService, &spec.name)
        }
        // Clients also restart and scale by sending the whole spec, so require only the restart permission here. The
        // per-change check requires the editor role for other edits.
        Request::UpdateService { service, .. } => authorize_service(Action::RestartService, service),
        Request::SetAutoscale { service, .. } => authorize_service(Action::WriteService, service),
        Request::ScaleService { service, .. } => authorize_service(Action::ScaleService, service),
        Request::RollbackService { service, .. } => authorize_service(Action::RollBack, service),
        Request::PromoteCanary { service } => authorize_service(Action::PauseUpdate, service),
        Request::EvictTask { service, .. } => authorize_service(Action::SignalTask, service),
        Request::PauseUpdate { service, .. } => authorize_service(Action::PauseUpdate, service),
        Request::RemoveService { service } | Request::RemoveServiceWithin { service, .. } => {
            authorize_service(Action::WriteService, service)
        }
        Request::Rebalance { services } => {
            services
                .iter()
                .try_for_each(|service| authorize_service(Action::RestartService, service).map(drop))?;
            caller.require_in_scope(Action::RestartService).map(|()| Some(Action::RestartService))
        }
        Request::ChangeVolume { name, .. } => {
            let action = authorize_name(Action::WriteVolume, name)?;
            host_access::check_volume_use(state, caller, name).map(|()| action)
        }
        Request::ChangeBackup { volume, .. } if volume.is_empty() => cluster(Action::BackUpCluster),
        Request::ChangeBackup { volume, action, .. } => match action {
            BackupAction::Run | BackupAction::Cancel => authorize_name(Action::RunBackup, volume),
            BackupAction::Set(_) | BackupAction::Remove | BackupAction::Suspend | BackupAction::Resume => {
                authorize_name(Action::WriteBackup, volume)
            }
            BackupAction::StopWriters { .. }
            | BackupAction::Finish(_)
            | BackupAction::RecordVerification(_)
            | BackupAction::RecordDamage(_)
            | BackupAction::RecordCheck(_)
            | BackupAction::RecordLoss(_) => cluster(Action::BackUpCluster),
        },
        Request::ChangeCronJob { name, action, .. } => match action {
            CronAction::Run | CronAction::Suspend | CronAction::Resume => {
                authorize_name(Action::RunCronJob, name)
            }
            CronAction::Create { .. } | CronAction::Update { .. } | CronAction::Remove => {
                authorize_name(Action::WriteCronJob, name)
            }
        },
        Request::ChangeSync { name, action } => action.authorize(state, caller, name).map(Some),
        // Each request in a batch is authorized separately when it is admitted.
        Request::Batch(_) => Ok(None),
        Request::WriteManifests { namespace, .. } if namespace.is_empty() => {
            cluster(Action::ManageNamespaces)
        }
        Request::WriteManifests { namespace, .. } => {
            caller.require(Action::WriteStack, namespace).map(|()| Some(Action::WriteStack))
        }
        Request::ApplySet(set) => authorize_name(Action::WriteStack, &set.owner),
        Request::RollbackSet { owner, .. } | Request::RemoveSet { owner } => {
            authorize_name(Action::WriteStack, owner)
        }
        Request::ChangeProject(change) => match change.action {
            ProjectAction::Stop { .. } | ProjectAction::Start => {
                authorize_name(Action::ScaleService, &change.owner)
            }
            ProjectAction::Remove | ProjectAction::Down => authorize_name(Action::WriteStack, &change.owner),
        },
        Request::CreateNetwork(spec) => authorize_name(Action::WriteNetwork, &spec.name),
        Request::UpdateNetwork { network, .. } | Request::RemoveNetwork { network } => {
            authorize_object(state, caller, Action::WriteNetwork, network, |state| {
                Ok(find_network(state, network)?.name.clone())
            })
        }
        Request::ShareNetwork { network, namespace, action } => {
            action.authorize(state, caller, network, namespace).map(|()| None)
        }
        Request::AddPayload(_) => {
            caller.require_in_scope(Action::WriteFileObject).map(|()| Some(Action::WriteFileObject))
        }
        Request::CreateFileObject(spec) => authorize_name(Action::WriteFileObject, &spec.name),
        Request::UpdateFileObject { kind, file_object, .. }
        | Request::RemoveFileObject { kind, file_object } => {
            authorize_object(state, caller, Action::WriteFileObject, file_object, |state| {
                Ok(find_file_object(state, *kind, file_object)?.name.clone())
            })
        }
        Request::ChangeAccounts(action) => accounts::authorize(state, caller, action).map(|()| None),
        Request::ChangeAlerts(action) => action.authorize(state, caller).map(|()| None),
        Request::ResumeCluster { .. } => cluster(Action::BackUpCluster),
        Request::ChangeNamespace { .. } => cluster(Action::ManageNamespaces),
        Request::UpdateSettings { .. } | Request::ReplaceDefaultNetwork { .. } => {
            cluster(Action::ManageSettings)
        }
        Request::ChangeAutolock(_) => cluster(Action::ManageAutolock),
        Request::RotateToken { .. } => cluster(Action::ManageJoinTokens),
        Request::RotateRoot(_) | Request::EndRotation | Request::RenewCertificates { .. } => {
            cluster(Action::ManageCertificates)
        }
        Request::UpdateNode(_)
        | Request::RemoveNode { .. }
        | Request::Join(_)
        | Request::OpenSession(_)
        | Request::Reseat { .. }
        | Request::Leave { .. } => cluster(Action::ManageNodes),
    }
}

/// Authorizes an action on the object that `text` identifies, whose name `find` returns. The result is the same for an
/// object that the caller cannot see as for a missing one.
fn authorize_object(
    state: &State,
    caller: &Caller,
    action: Action,
    text: &str,
    find: impl Fn(&State) -> Result<String, Rejection>,
) -> AuthorizationResult {
    if text.contains('/') {
        caller.require(action, namespace_of(text))?;
    } else if !caller.is_cluster_admin() {
        caller.require_in_scope(action)?;
        // Ignore a missing object here. Admission reports it later, unless the request is a retry of the object's
        // removal.
        if let Ok(name) = find(state) {
            if caller.role_in(namespace_of(&name)).is_none() {
                find(&visible_state(state, caller))?;
            }
            caller.require(action, namespace_of(&name))?;
        }
    }
    Ok(Some(action))
}

/// The name of a service, which may have been removed while its tasks are still stopping.
pub(super) fn service_name(state: &State, text: &str) -> Result<String, Rejection> {
    find_service(state, text).map(|service| service.spec.name.clone()).or_else(|error| {
        let id = text.parse().ok();
        let task = state.tasks().find(|task| task.service_name == text || Some(task.service) == id);
        task.map(|task| task.service_name.clone()).ok_or(error)
    })
}
