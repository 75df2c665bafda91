//! Each kind of request is either generated or exempt. A new one does not compile until it is listed here, and a search
//! fails if a generated kind was never accepted.

use rswarm_control::admission::{
    BackupAction, CronAction, ProjectAction, ProjectChange, Request, SyncAction, VolumeAction,
};
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::rules::accounts::AccountOperation;
use std::collections::BTreeSet;

/// The names of all generated kinds.
pub fn generated() -> impl Iterator<Item = &'static str> {
    REQUESTS.iter().chain(ACCOUNT_OPERATIONS).copied()
}

/// Adds the kinds of a request, and of those inside it.
pub fn record(request: &Request, kinds: &mut BTreeSet<&'static str>) {
    kinds.extend(request_kind(request));
    match request {
        Request::By { request, .. } | Request::WithOptions { request, .. } => record(request, kinds),
        Request::Batch(steps) => steps.iter().for_each(|step| record(&step.request, kinds)),
        Request::ChangeAccounts(action) => kinds.extend(account_operation_kind(&action.operation)),
        _ => {}
    }
}

macro_rules! kinds {
    ($list:ident, $function:ident($type:ty), generated { $($generated:pat,)+ } $(exempt $reason:literal { $($exempt:pat,)+ })+) => {
        const $list: &[&str] = &[$(stringify!($generated),)+];

        fn $function(value: &$type) -> Option<&'static str> {
            match value {
                $($generated => Some(stringify!($generated)),)+
                $($($exempt => None,)+)+
            }
        }
    };
}

kinds! {
    REQUESTS, request_kind(Request),
    generated {
        Request::CreateService { .. },
        Request::UpdateService { .. },
        Request::ScaleService { .. },
        Request::SetAutoscale { .. },
        Request::RollbackService { .. },
        Request::PauseUpdate { .. },
        Request::PromoteCanary { .. },
        Request::Rebalance { .. },
        Request::EvictTask { .. },
        Request::RemoveService { .. },
        Request::ChangeNamespace { action: NamespaceAction::Remove, .. },
        Request::ApplySet(..),
        Request::RollbackSet { .. },
        Request::RemoveSet { .. },
        Request::ChangeProject(ProjectChange { action: ProjectAction::Stop { .. }, .. }),
        Request::ChangeProject(ProjectChange { action: ProjectAction::Start, .. }),
        Request::ChangeProject(ProjectChange { action: ProjectAction::Remove, .. }),
        Request::ChangeProject(ProjectChange { action: ProjectAction::Down, .. }),
        Request::WriteManifests { .. },
        Request::Batch(..),
        Request::By { .. },
        Request::WithOptions { .. },
        Request::CreateNetwork(..),
        Request::UpdateNetwork { .. },
        Request::RemoveNetwork { .. },
        Request::ShareNetwork { .. },
        Request::AddPayload(..),
        Request::CreateFileObject(..),
        Request::UpdateFileObject { .. },
        Request::RemoveFileObject { .. },
        Request::UpdateNode(..),
        Request::RemoveNode { .. },
        Request::RotateToken { .. },
        Request::ResumeCluster { .. },
        Request::UpdateSettings { .. },
        Request::ChangeVolume { action: VolumeAction::Move { .. }, .. },
        Request::ChangeVolume { action: VolumeAction::CancelMove, .. },
        Request::ChangeBackup { action: BackupAction::Set(..), .. },
        Request::ChangeBackup { action: BackupAction::Remove, .. },
        Request::ChangeBackup { action: BackupAction::Suspend, .. },
        Request::ChangeBackup { action: BackupAction::Resume, .. },
        Request::ChangeBackup { action: BackupAction::Run, .. },
        Request::ChangeBackup { action: BackupAction::Finish(..), .. },
        Request::ChangeBackup { action: BackupAction::RecordCheck(..), .. },
        Request::ChangeSync { action: SyncAction::Add { .. }, .. },
        Request::ChangeSync { action: SyncAction::Update { .. }, .. },
        Request::ChangeSync { action: SyncAction::Pause(..), .. },
        Request::ChangeSync { action: SyncAction::Resume, .. },
        Request::ChangeSync { action: SyncAction::Retry, .. },
        Request::ChangeSync { action: SyncAction::Confirm, .. },
        Request::ChangeSync { action: SyncAction::Rollback { .. }, .. },
        Request::ChangeSync { action: SyncAction::Remove { .. }, .. },
        Request::ChangeSync { action: SyncAction::RecordDrift { .. }, .. },
        Request::ChangeCronJob { action: CronAction::Create { .. }, .. },
        Request::ChangeCronJob { action: CronAction::Update { .. }, .. },
        Request::ChangeCronJob { action: CronAction::Suspend, .. },
        Request::ChangeCronJob { action: CronAction::Resume, .. },
        Request::ChangeCronJob { action: CronAction::Run, .. },
        Request::ChangeCronJob { action: CronAction::Remove, .. },
        Request::ChangeNamespace { action: NamespaceAction::Create(..), .. },
        Request::ChangeNamespace { action: NamespaceAction::Update(..), .. },
        Request::ChangeAccounts(..),
    }
    exempt "chooses or discards copies; see volume_histories.rs and volume_deletion.rs" {
        Request::ChangeVolume { action: VolumeAction::Adopt { .. }, .. },
        Request::ChangeVolume { action: VolumeAction::Reset, .. },
        Request::ChangeVolume { action: VolumeAction::Dismiss, .. },
        Request::ChangeVolume { action: VolumeAction::RemoveStale, .. },
        Request::ChangeVolume { action: VolumeAction::Delete { .. }, .. },
    }
    exempt "simulated backups take no time, and their repositories do not fail" {
        Request::ChangeBackup { action: BackupAction::Cancel, .. },
        Request::ChangeBackup { action: BackupAction::StopWriters { .. }, .. },
        Request::ChangeBackup { action: BackupAction::RecordVerification(..), .. },
        Request::ChangeBackup { action: BackupAction::RecordDamage(..), .. },
        Request::ChangeBackup { action: BackupAction::RecordLoss(..), .. },
    }
    exempt "needs ResourceQuotas, budgets or changed labels; see kubernetes/through.rs" {
        Request::AdjustService { .. },
        Request::ChangeNamespace { action: NamespaceAction::Declare { .. }, .. },
    }
    exempt "only the sync itself sends it" {
        Request::ChangeSync { action: SyncAction::RevertDrift { .. }, .. },
        Request::ChangeSync { action: SyncAction::Restore { .. }, .. },
        Request::ChangeSync { action: SyncAction::Prune { .. }, .. },
    }
    exempt "needs an object that nothing uses, so it meets no other feature" {
        Request::ReplaceDefaultNetwork { .. },
    }
    exempt "simulated containers stop at once" {
        Request::RemoveServiceWithin { .. },
    }
    exempt "affects no container, disk or request" {
        Request::ChangeAlerts(..),
        Request::ChangeAutolock(..),
    }
    exempt "the simulator has the certificates" {
        Request::RotateRoot(..),
        Request::EndRotation,
        Request::RenewCertificates { .. },
    }
    exempt "nodes send it, and the simulator has the membership" {
        Request::Join(..),
        Request::OpenSession(..),
        Request::Reseat { .. },
        Request::Leave { .. },
    }
}

kinds! {
    ACCOUNT_OPERATIONS, account_operation_kind(AccountOperation),
    generated {
        AccountOperation::AddUser { .. },
        AccountOperation::LogIn(..),
        AccountOperation::Grant { .. },
        AccountOperation::Revoke { .. },
    }
    exempt "concerns authentication, which the daemon does; see accounts.rs" {
        AccountOperation::ResetUser { .. },
        AccountOperation::SetDisabled { .. },
        AccountOperation::RemoveUser { .. },
        AccountOperation::CreateToken { .. },
        AccountOperation::RemoveToken { .. },
        AccountOperation::LogInBrowser(..),
        AccountOperation::CreateLink { .. },
        AccountOperation::LogOut,
        AccountOperation::UpdateSettings(..),
    }
}
