//! Backups whose first two watches end without a result. The cluster's backup fails at one destination. Restores
//! end without a result, unless they name their snapshot.

use super::{RpcResult, Stream, ok, ok_stream, unimplemented_rpcs};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::backup_event::What;
use std::sync::atomic::{AtomicU32, Ordering};
use tonic::{Request, Status};

const SNAPSHOT: &str = "0123456789abcdef";

#[derive(Default)]
pub struct FakeBackups {
    watches: AtomicU32,
}

#[tonic::async_trait]
impl pb::backups_server::Backups for FakeBackups {
    async fn change_backup_policy(
        &self,
        _: Request<pb::ChangeBackupPolicyRequest>,
    ) -> RpcResult<pb::ChangeBackupPolicyResponse> {
        ok(Default::default())
    }

    async fn resume_cluster(
        &self,
        _: Request<pb::ResumeClusterRequest>,
    ) -> RpcResult<pb::ResumeClusterResponse> {
        ok(Default::default())
    }

    async fn watch_backup(
        &self,
        request: Request<pb::WatchBackupRequest>,
    ) -> RpcResult<Stream<pb::BackupEvent>> {
        let id = SNAPSHOT.into();
        let destination = "node:n2".into();
        let total_bytes = 2_000_000;
        let what = match self.watches.fetch_add(1, Ordering::Relaxed) {
            0 => {
                What::Progress(pb::BackupProgress { step: "uploading".into(), bytes: 1_000_000, total_bytes })
            }
            1 => return Err(Status::unavailable("there is no leader")),
            _ => What::Result(pb::BackupResult {
                finished_at_ms: 2000,
                paused_ns: 12_345_678,
                error: if request.get_ref().volume.is_empty() { "node:n3 is full\x1b[2J" } else { "" }.into(),
                stored: vec![pb::StoredSnapshot {
                    destination,
                    id,
                    total_bytes,
                    sent_bytes: 3000,
                    ..Default::default()
                }],
                ..Default::default()
            }),
        };
        ok_stream(vec![pb::BackupEvent { what: Some(what) }])
    }

    async fn list_backup_snapshots(
        &self,
        _: Request<pb::ListBackupSnapshotsRequest>,
    ) -> RpcResult<pb::BackupSnapshots> {
        let snapshot = pb::BackupSnapshot { id: SNAPSHOT.into(), time_ms: u64::MAX, ..Default::default() };
        ok(pb::BackupSnapshots { snapshots: vec![snapshot], errors: vec!["node:n3 is down".into()] })
    }

    async fn restore_volume_backup(
        &self,
        request: Request<pb::RestoreVolumeBackupRequest>,
    ) -> RpcResult<Stream<pb::RestoreVolumeEvent>> {
        use pb::restore_volume_event::{Done, What};

        let pb::RestoreVolumeBackupRequest { volume, snapshot, .. } = request.into_inner();
        let downloading = What::Downloading(SNAPSHOT.into());
        let done = What::Done(Done { hostname: "n2".into(), ..Default::default() });
        let events = match volume.as_str() {
            "silent" => Vec::new(),
            // The leader stops between two volumes of `--all`.
            "" => vec![What::Finished(false), downloading, What::Switching(true), done],
            "switched" => vec![downloading, What::Switching(true)],
            "db" if snapshot == SNAPSHOT => vec![downloading, What::Switching(true), done],
            _ => vec![downloading],
        };
        let event = |what| pb::RestoreVolumeEvent { volume: volume.clone(), what: Some(what) };
        ok_stream(events.into_iter().map(event).collect())
    }

    unimplemented_rpcs! {
        list_backup_policies(pb::ListBackupPoliciesRequest) -> pb::ListBackupPoliciesResponse;
        verify_volume_backup(pb::VerifyVolumeBackupRequest) -> Stream<pb::VerifyVolumeEvent>;
    }
}
