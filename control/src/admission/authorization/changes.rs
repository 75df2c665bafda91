//! Authorizes the changes of a caller who is not a cluster admin.

use super::request::service_name;
use super::specs;
use crate::admission::host_access::{Guard, check_volume_use};
use crate::admission::manifests;
use crate::ids::{FileObjectId, NetworkId, ServiceId};
use crate::model::{ALL_NAMESPACES, ServiceSpec, namespace_of};
use crate::rejection::Rejection;
use crate::rules::access::Action;
use crate::state::{Change, Object, State, Transaction};
use crate::time::Timestamp;

/// Checks that each change affects only namespaces in which the caller may perform `action`, and restricts the service
/// specs in the changes to the caller's permissions.
pub(super) fn authorize(
    guard: &Guard<'_>,
    action: Action,
    changes: &mut [Change],
    now: Timestamp,
) -> Result<(), Rejection> {
    changes.iter_mut().try_for_each(|change| authorize_change(guard, action, change))?;
    check_backup_policies(guard, changes, now)
}

fn authorize_change(guard: &Guard<'_>, action: Action, change: &mut Change) -> Result<(), Rejection> {
    let state = guard.state;
    let caller = guard.caller;
    let authorize_name = |name: &str| match caller.role_in(namespace_of(name)) {
        Some(_) => caller.require(action, namespace_of(name)),
        None => Err(Rejection::Denied("the request would change an object in another namespace".into())),
    };
    let control =
        |spec: &ServiceSpec| authorize_name(&spec.name).and_then(|()| specs::check_control(guard, spec));
    // An object that is not in the state is created by an earlier change, which has been authorized.
    let authorize_service =
        |id: ServiceId| service_name(state, &id.to_string()).map_or(Ok(()), |name| authorize_name(&name));
    let authorize_network = |id: NetworkId| state.network(id).map_or(Ok(()), |it| authorize_name(&it.name));
    let authorize_file_object = |id: FileObjectId| {
        state
            .file_object(id)
            .map_or(Ok(()), |it| authorize_name(&it.name).and_then(|()| guard.check_file_object(it)))
    };
    match change {
        Change::Once { .. } | Change::AddPayload(_) | Change::TouchNamespace { .. } => Ok(()),
        // Unless a cluster admin lifts them, this only notes that a user has taken over a sync.
        Change::SetHolds { holds: Some(_), .. } => Ok(()),
        Change::SetDesired { task, .. } if matches!(action, Action::SignalTask | Action::ScaleService) => {
            state.task(*task).map_or(Ok(()), |task| authorize_name(&task.service_name))
        }
        Change::CreateService(service) => {
            authorize_name(&service.spec.name)?;
            specs::authorize_deploy(guard, &mut service.spec, None)
        }
        Change::UpdateService { service, spec, rollback, .. } => {
            authorize_name(&spec.name)?;
            match state.service(*service) {
                Some(service) if rollback.is_some() => specs::authorize_rollback(guard, service, spec),
                Some(service) => specs::authorize_update(guard, service, &service.spec, spec),
                None => specs::authorize_deploy(guard, spec, None),
            }
        }
        Change::SetPending { service, pending: Some(pending), .. } => {
            authorize_name(&pending.spec.name)?;
            match state.service(*service) {
                Some(service) if action == Action::RollBack => {
                    specs::authorize_rollback(guard, service, &pending.spec)
                }
                Some(service) => {
                    specs::authorize_update(guard, service, service.desired_spec(), &mut pending.spec)
                }
                None => specs::authorize_deploy(guard, &mut pending.spec, None),
            }
        }
        Change::RemoveService { service, .. }
        | Change::YieldEndpoint { service, .. }
        | Change::Declare { object: Object::Service(service), .. } => state
            .service(*service)
            .map_or(Ok(()), |it| control(&it.spec).and_then(|()| control(it.desired_spec()))),
        Change::SetPending { service, pending: None, .. }
        | Change::SetUpdateStatus { service, .. }
        | Change::SetRevisionOutcome { service, .. }
        | Change::SetRebalance { service, .. }
        | Change::StartService { service }
        | Change::StopService { service, .. }
        | Change::ResumeService { service }
        | Change::ExpireJob { service, .. }
        | Change::ShortenStop { service, .. } => authorize_service(*service),
        Change::SetAutoscale { service, policy, .. } => {
            authorize_service(*service)?;
            state.service(*service).map_or(Ok(()), |it| {
                control(&it.spec)?;
                specs::authorize_scale(guard, it, policy.as_ref().map(|policy| policy.max))
            })
        }
        Change::SetReplicas { service, replicas, .. } => {
            authorize_service(*service)?;
            state.service(*service).map_or(Ok(()), |it| specs::authorize_scale(guard, it, Some(*replicas)))
        }
        Change::PutCronJob { job, .. } => {
            authorize_name(&job.name)?;
            let before = state.cron_job(&job.name).map(|it| &it.job);
            if action == Action::RollBack {
                guard.confine(job, before);
                return specs::authorize_spec(guard, job, before);
            }
            specs::authorize_deploy(guard, job, before)
        }
        Change::RemoveCronJob { name } => state.cron_job(name).map_or(Ok(()), |it| control(&it.job)),
        Change::SuspendCronJob { name, .. }
        | Change::StopCronJob { name }
        | Change::AdvanceCronJob { name, .. }
        | Change::RecordCronRun { name, .. }
        | Change::StartCronRun { name, .. }
        | Change::SetSync { name, .. }
        | Change::SetVolume { name, .. }
        | Change::SetOutcome { owner: name, .. }
        | Change::DropReleases { owner: name } => authorize_name(name),
        Change::PutManifest(manifest) => manifests::authorize(state, caller, manifest),
        Change::RemoveManifest { namespace, kind, name, .. } => {
            state.manifest(namespace, kind, name).map_or(Ok(()), |it| manifests::authorize(state, caller, it))
        }
        Change::AddRelease(release) => authorize_name(&release.set.owner),
        Change::SetBackupPolicy { volume, .. } if volume.is_empty() => {
            caller.require(Action::BackUpCluster, ALL_NAMESPACES)
        }
        Change::SetBackupPolicy { volume, .. } if action == Action::RunBackup => authorize_name(volume),
        Change::SetBackupPolicy { volume, .. } => {
            authorize_name(volume).and_then(|()| check_volume_use(state, caller, volume))
        }
        Change::CreateNetwork(network) => authorize_name(&network.name),
        Change::UpdateNetwork { network, .. }
        | Change::RemoveNetwork { network }
        | Change::LabelNetwork { network, .. }
        | Change::Declare { object: Object::Network(network), .. } => authorize_network(*network),
        Change::CreateFileObject(file_object) => {
            authorize_name(&file_object.name)?;
            guard.check_file_object(file_object)?;
            guard.check_payloads(&[file_object.current_version().1.payload])
        }
        Change::UpdateFileObject { file_object, labels, payload, .. } => {
            authorize_file_object(*file_object)?;
            guard.check_labels(labels)?;
            guard.check_payloads(payload.as_slice())
        }
        Change::RemoveFileObject { file_object, .. }
        | Change::Declare { object: Object::FileObject(file_object), .. } => {
            authorize_file_object(*file_object)
        }
        // These changes require a cluster admin. They come only from the cluster itself, or from requests that skip
        // per-change authorization.
        Change::Declare { object: Object::Cluster | Object::Node(_) | Object::Task(_), .. }
        | Change::SetUnlockKey { .. }
        | Change::SetAlertReceiver { .. }
        | Change::SetAlertSilence { .. }
        | Change::NoteLock { .. }
        | Change::Preempt { .. }
        | Change::Init(_)
        | Change::SetTokens { .. }
        | Change::SetSettings { .. }
        | Change::BeginRotation { .. }
        | Change::TurnRotation { .. }
        | Change::EndRotation { .. }
        | Change::NotePapers { .. }
        | Change::NoteVolumes { .. }
        | Change::NoteVolumeCopies(_)
        | Change::NoteDiskCounters { .. }
        | Change::SetNamespace { .. }
        | Change::SetAccount { .. }
        | Change::ShareNetwork { .. }
        | Change::Audit(_)
        | Change::NoteHost { .. }
        | Change::SetLevel { .. }
        | Change::SetClockBack
        | Change::SetHolds { holds: None, .. }
        | Change::CreateNode(_)
        | Change::UpdateNode { .. }
        | Change::OpenSession { .. }
        | Change::SetNodeStatus { .. }
        | Change::RemoveNode { .. }
        | Change::StartAnew { .. }
        | Change::Reseat { .. }
        | Change::ReplaceDefaultNetwork(_)
        | Change::SetGateway { .. }
        | Change::DropPayloads
        | Change::SetCertificate { .. }
        | Change::CreateTask(_)
        | Change::Allocate { .. }
        | Change::Assign { .. }
        | Change::Note { .. }
        | Change::SetDesired { .. }
        | Change::UpdateInPlace { .. }
        | Change::Report(_)
        | Change::EndTask { .. }
        | Change::RemoveTask { .. } => caller.require(Action::ManageSettings, ALL_NAMESPACES),
    }
}

/// Authorizes each backup policy whose spec or credentials `changes` would modify. Credentials matter because they can
/// specify the backup server, and can change with or without the policy.
fn check_backup_policies(guard: &Guard<'_>, changes: &[Change], now: Timestamp) -> Result<(), Rejection> {
    if !changes
        .iter()
        .any(|it| matches!(it, Change::SetBackupPolicy { .. } | Change::UpdateFileObject { .. }))
    {
        return Ok(());
    }
    let before = guard.state;
    let mut transaction = Transaction::new(State::clone(before), before.applied_index() + 1, now);
    for change in changes {
        transaction.apply(change).map_err(|stale| Rejection::Conflict(stale.to_string()))?;
    }
    let after = &transaction.state;
    for policy in after.backup_policies() {
        let [old, new] = [before, after]
            .map(|it| crate::reconcile::backups::credentials_file(it, &policy.spec.credentials).ok());
        if old != new || before.backup_policy(&policy.volume).is_none_or(|it| it.spec != policy.spec) {
            guard.check_backup_policy(after, policy)?;
        }
    }
    Ok(())
}
