//! Verifies a backup: restores it into scratch volumes, and checks an isolated container that uses them.

mod check;

use super::restore::download::{download, is_lost, record_repository_problem, wait_until};
use super::snapshots::{SnapshotSource, to_message};
use crate::api::control::{Control, rejected};
use check::VerifyOutcome;
use pb::verify_volume_event::{Done, What};
use rswarm_base::clock;
use rswarm_base::rpc::{Sink, Stream, stream_from_channel};
use rswarm_control::admission::{BackupAction, Request};
use rswarm_control::model::BackupVerification;
use rswarm_control::reconcile::backups::SnapshotInfo;
use rswarm_control::reconcile::backups::restore::LATEST;
use rswarm_control::reconcile::backups::verify::{LEASE, Verification, renew_lease, scratch_volumes};
use rswarm_control::state::State;
use rswarm_manager::cluster::CallerCluster;
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// How long to wait for each cleanup step after a verification. The control loop removes anything that is left.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn verify(
    control: &Control,
    mut request: pb::VerifyVolumeBackupRequest,
) -> Result<Stream<pb::VerifyVolumeEvent>, Status> {
    let source = SnapshotSource::open(control, request.source.take()).await?;
    control.authorize_volume(&request.volume)?;
    let id = u64::from_le_bytes(random_bytes());
    let plan = Verification::plan(&source.state, &request.volume, id, &request.node, &request.command)
        .map_err(rejected)?;
    plan.restores.keys().try_for_each(|volume| control.authorize_volume(volume))?;
    let (sink, events) = mpsc::channel(16);
    let job =
        VerifyJob { control: control.clone(), cluster: control.cluster()?, source, request, id, plan, sink };
    rswarm_base::background::spawn(async move {
        let result = tokio::select! {
            () = job.sink.closed() => Err(Status::cancelled("the client has disconnected")),
            status = job.hold_lease() => Err(status),
            result = job.run() => result,
        };
        if !job.clean_up().await {
            job.warn(format!(
                "{} and its volumes could not be removed yet; they expire automatically",
                job.plan.name
            ))
            .await;
        }
        let _ = job
            .sink
            .send(result.map(|summary| pb::VerifyVolumeEvent { what: Some(What::Done(summary)) }))
            .await;
    });
    Ok(stream_from_channel(events))
}

struct VerifyJob {
    control: Control,
    cluster: CallerCluster,
    source: SnapshotSource,
    request: pb::VerifyVolumeBackupRequest,
    id: u64,
    plan: Verification,
    sink: Sink<pb::VerifyVolumeEvent>,
}

impl VerifyJob {
    /// Verifies the backup and records the outcome. `Err` means that the verification could not be completed, so
    /// nothing is recorded.
    async fn run(&self) -> Result<Done, Status> {
        let volume = &self.request.volume;
        let chosen = self.choose_snapshot().await?;
        let snapshot = to_message(volume, &chosen);
        self.control.audit_snapshot("backup.verify", volume, &snapshot);
        let VerifyOutcome { error, output } = match snapshot.total_bytes {
            // Fail an empty snapshot outright, because most databases would initialize themselves and then pass their
            // health check.
            0 => VerifyOutcome::failure("the snapshot contains no data"),
            _ => self.restore_and_check(&chosen).await?,
        };
        if self.cluster.state().backup_policy(volume).is_some() {
            let now = self.control.manager()?.wall_time().await?;
            let result = BackupVerification {
                snapshot: snapshot.id.clone(),
                destination: snapshot.destination.clone(),
                at: now,
                error: error.clone(),
            };
            let action = BackupAction::RecordVerification(result);
            self.cluster
                .unrestricted()
                .admit(&Request::ChangeBackup { volume: volume.clone(), action, now })
                .await?;
        }
        Ok(Done {
            snapshot: Some(snapshot),
            hostname: self.plan.node.hostname.clone(),
            error,
            output: output.into(),
        })
    }

    async fn choose_snapshot(&self) -> Result<(String, SnapshotInfo), Status> {
        let state = &self.source.state;
        let volume = &self.request.volume;
        let name = if self.request.snapshot.is_empty() { LATEST } else { &self.request.snapshot };
        let catalog = self.source.catalog(volume).await?;
        for name in self.source.destinations_with_lost_snapshots(volume, &catalog) {
            record_repository_problem(&self.control, volume, BackupAction::RecordLoss(name)).await;
        }
        let chosen = catalog.choose_to_verify(state, volume, name).map_err(rejected)?.clone();
        if name == LATEST {
            for error in catalog.errors {
                self.warn(format!("a newer backup of {volume} may exist: {error}")).await;
            }
        }
        Ok(chosen)
    }

    async fn restore_and_check(&self, chosen: &(String, SnapshotInfo)) -> Result<VerifyOutcome, Status> {
        let Verification { name, node, restores, warnings, .. } = &self.plan;
        for warning in warnings {
            self.warn(warning.clone()).await;
        }
        let policies = SnapshotSource::open(&self.control, None).await?;
        let mut downloads = Vec::new();
        for (volume, scratch) in restores {
            downloads.push(if *volume == self.request.volume {
                (&self.source, to_message(volume, chosen), scratch)
            } else {
                let catalog = policies.catalog(volume).await?;
                (
                    &policies,
                    to_message(volume, catalog.closest_to(volume, &chosen.1).map_err(rejected)?),
                    scratch,
                )
            });
        }
        self.cluster.admit(&Request::CreateNetwork(self.plan.network())).await?;
        for (source, snapshot, scratch) in downloads {
            let report = |mut progress: pb::BackupProgress| {
                if snapshot.volume != self.request.volume {
                    progress.step += &format!(" (volume {})", snapshot.volume);
                }
                self.report(progress);
            };
            match download(&self.control, source, &snapshot, (node, scratch), report).await {
                Ok(adoption) => self.cluster.admit(&adoption).await?,
                Err(status) if status.code() == Code::Aborted => return Err(status),
                Err(status) => {
                    return Ok(VerifyOutcome::failure(format!(
                        "cannot restore {}: {}",
                        snapshot.volume,
                        status.message()
                    )));
                }
            };
        }
        // Plan again, because the service and its volumes may have changed during the download.
        let current = Verification::plan(
            &self.cluster.state(),
            &self.request.volume,
            self.id,
            &node.id.to_string(),
            &self.request.command,
        );
        let current = current.map_err(rejected)?;
        if current.restores != *restores || current.replaces_command != self.plan.replaces_command {
            return Err(Status::aborted("the service's volumes have changed; try again"));
        }
        self.cluster
            .admit(&Request::CreateService { spec: current.spec, networks: vec![name.clone()] })
            .await?;
        self.check().await
    }

    /// Keeps renewing the lease on the verification's temporary objects. Returns only if a renewal fails, as when this
    /// node is no longer the leader.
    async fn hold_lease(&self) -> Status {
        loop {
            tokio::time::sleep(LEASE / 3).await;
            let state = self.cluster.state();
            let Some(renewal) = renew_lease(&state, &self.plan.name) else { continue };
            if let Err(error) = self
                .cluster
                .unrestricted()
                .commit(vec![renewal], clock::cluster_time_after(state.cluster_time()))
                .await
            {
                return error.into();
            }
        }
    }

    /// Removes the verification's service, network and scratch volumes. Returns whether all of them are gone.
    async fn clean_up(&self) -> bool {
        let cluster = &self.cluster.unrestricted();
        let Verification { name, node, .. } = &self.plan;
        let Some(network) = cluster.state().network_by_name(name).map(|network| network.id) else {
            return true;
        };
        if cluster.admit(&Request::RemoveService { service: name.clone() }).await.is_ok() {
            let is_unused =
                |state: &State| state.describe_network_user(network).is_none() || is_lost(state, node);
            wait_until(cluster, CLEANUP_TIMEOUT, is_unused).await;
        }
        let is_clean = |state: &State| !scratch_volumes(state).iter().any(|volume| volume.starts_with(name));
        cluster.admit(&Request::RemoveNetwork { network: name.clone() }).await.is_ok()
            && wait_until(cluster, CLEANUP_TIMEOUT, is_clean).await
    }

    async fn warn(&self, warning: String) {
        let _ = self.sink.send(Ok(pb::VerifyVolumeEvent { what: Some(What::Warning(warning)) })).await;
    }

    /// Sends a progress update without blocking. The update is dropped if the client is slow.
    fn report(&self, progress: pb::BackupProgress) {
        let _ = self.sink.try_send(Ok(pb::VerifyVolumeEvent { what: Some(What::Progress(progress)) }));
    }
}
