//! Makes a node download a backup snapshot as an inactive (stale) copy of a volume.

use super::super::snapshots::SnapshotSource;
use crate::api::control::Control;
use rswarm_base::backups::store;
use rswarm_base::rpc::dial::Purpose;
use rswarm_control::admission::{BackupAction, Request, VolumeAction};
use rswarm_control::level;
use rswarm_control::model::{CopyLocation, Node};
use rswarm_control::state::State;
use rswarm_manager::cluster::Cluster;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::backup_agent_client::BackupAgentClient;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};

/// How long a node may take to report its progress, or the finished copy.
const REPORT_TIMEOUT: Duration = Duration::from_secs(300);

/// Downloads a snapshot as a copy of the volume `target`. Returns the request that makes that copy current.
pub async fn download(
    control: &Control,
    source: &SnapshotSource,
    snapshot: &pb::BackupSnapshot,
    (node, target): (&Node, &str),
    report: impl Fn(pb::BackupProgress),
) -> Result<Request, Status> {
    let host = &node.hostname;
    let dialer = control.dialer()?;
    let unreachable =
        |error: anyhow::Error| Status::aborted(format!("node {host} is unreachable: {error:#}"));
    let failed = |status: Status| Status::failed_precondition(format!("node {host}: {}", status.message()));
    let interrupted = || Status::aborted(format!("node {host} did not finish the download"));
    let destination = source.destination(&snapshot.volume, &snapshot.destination)?;
    let _grant = store::grant(&dialer, &destination, &snapshot.volume, node.id, false)
        .await
        .map_err(|error| Status::aborted(format!("cannot read {}: {error:#}", destination.name)))?;
    let channel =
        dialer.probed_channel(&node.id.to_string(), &node.addr, Purpose::Bulk).await.map_err(unreachable)?;
    let request = pb::DownloadVolumeBackupRequest {
        volume: snapshot.volume.clone(),
        snapshot: snapshot.id.clone(),
        source: Some(destination),
        target_volume: target.to_owned(),
        total_bytes: snapshot.total_bytes,
    };
    let mut statuses =
        BackupAgentClient::new(channel).download_volume_backup(request).await.map_err(failed)?.into_inner();
    let generation = loop {
        let status = timeout(REPORT_TIMEOUT, statuses.message()).await.map_err(|_| interrupted())?;
        if status.as_ref().is_err_and(|error| reports_damage(node, error)) {
            record_repository_problem(
                control,
                &snapshot.volume,
                BackupAction::RecordDamage(snapshot.destination.clone()),
            )
            .await;
        }
        let status = status.map_err(failed)?.ok_or_else(interrupted)?;
        status.progress.into_iter().for_each(&report);
        if let Some(generation) = status.generation {
            break generation;
        }
    };
    let is_reported = |state: &State| {
        let mut copies = state.reported_copies(node.id).iter();
        copies
            .any(|it| it.name == target && (it.location, it.generation) == (CopyLocation::Stale, generation))
    };
    let cluster = control.cluster()?;
    wait_until(&cluster.unrestricted(), REPORT_TIMEOUT, |state| is_reported(state) || is_lost(state, node))
        .await;
    if !is_reported(&cluster.state()) {
        return Err(interrupted());
    }
    let action = VolumeAction::Adopt { node: node.id.to_string(), generation: Some(generation) };
    Ok(Request::ChangeVolume { name: target.to_owned(), action })
}

fn reports_damage(node: &Node, error: &Status) -> bool {
    if level::reported_by_node(&node.description) < level::DAMAGE_CODE {
        return error.message().contains("the repository is damaged");
    }
    error.code() == Code::DataLoss
}

/// Records that a backup repository is damaged or has lost its snapshots, for `rswarm status` and the next backup.
pub async fn record_repository_problem(control: &Control, volume: &str, action: BackupAction) {
    let record = async {
        let volume = volume.to_owned();
        let now = control.manager()?.wall_time().await?;
        control
            .cluster()?
            .unrestricted()
            .admit(&Request::ChangeBackup { volume, action, now })
            .await
            .map_err(Status::from)
    };
    if let Err(error) = record.await {
        tracing::warn!(volume, error = error.message(), "cannot record that a backup is damaged");
    }
}

/// Waits up to `limit` for the cluster state to satisfy `condition`, and returns whether it did.
pub async fn wait_until(cluster: &Cluster, limit: Duration, condition: impl Fn(&State) -> bool) -> bool {
    let mut changes = cluster.view().watch();
    let deadline = tokio::time::Instant::now() + limit;
    while !condition(&cluster.state()) {
        if !matches!(tokio::time::timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

/// Whether the node is down or no longer in the cluster, according to `state`.
pub fn is_lost(state: &State, node: &Node) -> bool {
    state.node(node.id).is_none_or(|node| node.status.is_lost())
}
