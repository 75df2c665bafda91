//! The gRPC service `Backups`, and the leader's part in backup runs.

mod check;
pub(super) mod driver;
pub(super) mod listing;
mod policies;
mod restore;
mod snapshots;
pub(super) mod space;
mod verify;
mod volume_run;

use super::control::{Control, rejected};
use rswarm_base::backups::Access;
use rswarm_base::rpc::{Reply, Stream};
use rswarm_control::admission::require_feature_level;
use rswarm_control::model::namespace_of;
use rswarm_control::rules::access::Action;
use rswarm_control::{admission::host_access, level, reconcile::backups, rules::audit};
use rswarm_proto::v1 as pb;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl pb::backups_server::Backups for Control {
    async fn list_backup_policies(
        &self,
        request: Request<pb::ListBackupPoliciesRequest>,
    ) -> Reply<pb::ListBackupPoliciesResponse> {
        let view = self.read_state(&request).await?;
        let policies = backups::listed_policies(&view.state).iter().map(Into::into).collect();
        let unprotected_volumes = backups::unprotected_volumes(&view.state);
        view.respond(pb::ListBackupPoliciesResponse { policies, unprotected_volumes })
    }

    async fn resume_cluster(
        &self,
        request: Request<pb::ResumeClusterRequest>,
    ) -> Reply<pb::ResumeClusterResponse> {
        policies::resume_cluster(self, request).await.map(Response::new)
    }

    async fn change_backup_policy(
        &self,
        request: Request<pb::ChangeBackupPolicyRequest>,
    ) -> Reply<pb::ChangeBackupPolicyResponse> {
        // Check the feature level before waiting for the managers' wall time, because older managers do not report
        // their clocks.
        require_feature_level(&self.cluster()?.state(), level::VOLUME_OBJECTS, "backup policies")
            .map_err(rejected)?;
        policies::change(self, request).await.map(Response::new)
    }

    async fn watch_backup(&self, request: Request<pb::WatchBackupRequest>) -> Reply<Stream<pb::BackupEvent>> {
        policies::watch(self, request.into_inner()).await.map(Response::new)
    }

    async fn list_backup_snapshots(
        &self,
        request: Request<pb::ListBackupSnapshotsRequest>,
    ) -> Reply<pb::BackupSnapshots> {
        snapshots::list(self, request.into_inner()).await.map(Response::new)
    }

    async fn restore_volume_backup(
        &self,
        request: Request<pb::RestoreVolumeBackupRequest>,
    ) -> Reply<Stream<pb::RestoreVolumeEvent>> {
        restore::restore(self, request.into_inner()).await.map(Response::new)
    }

    async fn verify_volume_backup(
        &self,
        request: Request<pb::VerifyVolumeBackupRequest>,
    ) -> Reply<Stream<pb::VerifyVolumeEvent>> {
        verify::verify(self, request.into_inner()).await.map(Response::new)
    }
}

impl Control {
    /// Checks that the caller may read and replace a volume's files.
    fn authorize_volume(&self, volume: &str) -> Result<(), Status> {
        let state = self.cluster()?.unrestricted().state();
        let caller = self.caller();
        caller.require(Action::WriteBackup, namespace_of(volume)).map_err(rejected)?;
        host_access::check_volume_use(&state, caller, volume).map_err(rejected)
    }

    /// Records the use of a snapshot in the audit log.
    fn audit_snapshot(&self, action: &str, volume: &str, snapshot: &pb::BackupSnapshot) {
        let mut record = audit::record(&self.caller().identity, action, namespace_of(volume), volume);
        record.detail = format!("snapshot {}", backups::short_id(&snapshot.id));
        rswarm_base::audit_queue::push(record);
    }

    /// The context that this manager needs to access backup repositories.
    fn backup_access(&self) -> Result<Access, Status> {
        let member = self.member()?;
        Ok(Access::new(
            &member.host_services().config.state_dir,
            Some((member.node, member.dialer().clone())),
        ))
    }
}
