//! Restores volumes from backups. The volumes of a placement group switch to their snapshots in one log entry, so
//! that no task starts with only some of them.

pub(super) mod download;

use super::snapshots::{SnapshotSource, to_message};
use crate::api::control::{Control, rejected};
use download::{download, is_lost, wait_until};
use pb::restore_volume_event::{Done, What};
use rswarm_base::clock;
use rswarm_base::rpc::{Sink, Stream, stream_from_channel};
use rswarm_control::WallTime;
use rswarm_control::admission::{self, BackupAction, Request};
use rswarm_control::model::{Node, Upload, VolumeOrigin};
use rswarm_control::reconcile::backups::restore::{self as plan, LATEST};
use rswarm_control::reconcile::{namespaces, volumes};
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::Status;

/// How long a restore waits for the tasks that use the volume's previous copy to stop.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of attempts to commit the switch to the restored copies, if concurrent volume changes conflict
/// with it.
const ATTEMPTS_MAX: usize = 10;

pub(super) async fn restore(
    control: &Control,
    mut request: pb::RestoreVolumeBackupRequest,
) -> Result<Stream<pb::RestoreVolumeEvent>, Status> {
    if request.snapshot.is_empty() {
        request.snapshot = LATEST.into();
    }
    let names_one =
        !request.volume.is_empty() || !request.target_volume.is_empty() || request.snapshot != LATEST;
    if !request.all {
        plan::check_name(&request.volume).map_err(rejected)?;
    } else if names_one || request.replace {
        return Err(Status::invalid_argument(
            "the option `all` conflicts with volume, snapshot, target_volume and replace",
        ));
    }
    let source = SnapshotSource::open(control, request.source.take()).await?;
    for volume in [&request.volume, &request.target_volume].into_iter().filter(|it| !it.is_empty()) {
        control.authorize_volume(volume)?;
    }
    let (sink, events) = mpsc::channel(16);
    let job = RestoreJob { control: control.clone(), source, request, sink };
    rswarm_base::background::spawn(async move {
        tokio::select! {
            () = job.sink.closed() => {}
            result = job.run_between_markers() => if let Err(status) = result {
                let _ = job.sink.send(Err(status)).await;
            },
        }
    });
    Ok(stream_from_channel(events))
}

struct RestoreJob {
    control: Control,
    source: SnapshotSource,
    request: pb::RestoreVolumeBackupRequest,
    sink: Sink<pb::RestoreVolumeEvent>,
}

/// A snapshot that a node has downloaded, with the request that makes it the current copy of the volume `target`.
struct DownloadedSnapshot {
    target: String,
    snapshot: pb::BackupSnapshot,
    adoption: Request,
}

impl RestoreJob {
    /// The markers let the client tell a complete stream from one that has ended early.
    async fn run_between_markers(&self) -> Result<(), Status> {
        self.send("", What::Finished(false)).await;
        self.run().await?;
        self.send("", What::Finished(true)).await;
        Ok(())
    }

    async fn run(&self) -> Result<(), Status> {
        let pb::RestoreVolumeBackupRequest { volume, target_volume, all, .. } = &self.request;
        if !all {
            let target = if target_volume.is_empty() { volume } else { target_volume };
            return self.restore_group(std::slice::from_ref(target)).await;
        }
        let mut names = self.source.volumes().await?;
        names.extend(self.find_lost_without_policy().await);
        let (groups, usable) = plan::group_missing(&self.source.state, names.clone());
        for name in usable {
            self.send(&name, What::Warning(format!("skipped volume {name}, which has a current copy"))).await;
        }
        for group in groups {
            self.restore_group(&group).await?;
        }
        for (volume, waiting) in plan::lost_volumes(&self.source.state) {
            let name = &volume.name;
            let description = volume.describe();
            let event = match waiting.is_empty() {
                _ if names.contains(name) => continue,
                true => What::Warning(format!(
                    "{description} is lost, and no backup of it was found; a task that needs it waits until you run \
                     `rswarm volume reset {name}`"
                )),
                false => What::Error(format!(
                    "no backup was found, and {waiting} cannot start without it\nhelp: --from names another \
                     destination, and `rswarm volume reset {name}` starts empty"
                )),
            };
            self.send(name, event).await;
        }
        if names.is_empty() {
            Err(Status::not_found("no volume backups were found\nhelp: --from names their destination"))
        } else {
            Ok(())
        }
    }

    /// The volumes with backups but no policy that are lost, or that a claim or a further replica would use. Other unknown
    /// volumes may have been removed on purpose, so they only cause a warning.
    async fn find_lost_without_policy(&self) -> Vec<String> {
        let state = &self.source.state;
        let (volumes_without_policy, errors) = self.source.volumes_without_policy().await;
        for error in errors {
            self.send("", What::Warning(format!("more backups may exist: {}", error.message()))).await;
        }
        let lost = plan::lost_volumes(state);
        let mut found = Vec::new();
        for name in plan::group_missing(state, volumes_without_policy).0.concat() {
            let is_lost = lost.iter().any(|(volume, _)| volume.name == name);
            if !is_lost && volumes::is_reserved(state, &name) {
                found.push(name);
                continue;
            }
            let warning = if is_lost {
                found.push(name.clone());
                format!(
                    "volume {name} has no backup policy; create one with `rswarm volume backup set {name}`"
                )
            } else {
                format!(
                    "skipped volume {name}, which has no backup policy; `rswarm volume restore {name} latest` restores it"
                )
            };
            self.send(&name, What::Warning(warning)).await;
        }
        found
    }

    /// Restores a group of volumes onto one node, and sends the client a result for each.
    async fn restore_group(&self, targets: &[String]) -> Result<(), Status> {
        let state = self.control.read_linearizable().await?;
        let (node, mut warnings) = match plan::choose_node(&state, targets, &self.request.node) {
            Ok(chosen) => chosen,
            Err(rejection) => {
                for target in targets {
                    self.send(target, What::Error(rejection.to_string())).await;
                }
                return Ok(());
            }
        };
        let mut copies = Vec::new();
        for target in targets {
            match self.while_leading(self.fetch(&state, &node, target)).await? {
                Ok(copy) => copies.push(copy),
                Err(status) => self.send(target, What::Error(status.message().to_owned())).await,
            }
        }
        for copy in &copies {
            self.send(&copy.target, What::Switching(true)).await;
        }
        let adopted = if copies.is_empty() { Ok(()) } else { self.adopt(&copies).await };
        for DownloadedSnapshot { target, snapshot, .. } in copies {
            let hostname = node.hostname.clone();
            let event = match &adopted {
                Ok(()) => match self.await_switch(&node, &target).await {
                    Ok(()) => What::Done(Done {
                        snapshot: Some(snapshot),
                        hostname,
                        warnings: std::mem::take(&mut warnings),
                    }),
                    Err(status) => What::Error(status.message().to_owned()),
                },
                Err(status) => What::Error(format!(
                    "snapshot {:.8} is on {hostname} as a stale copy, which `rswarm volume adopt` can make current: {}",
                    snapshot.id,
                    status.message()
                )),
            };
            self.send(&target, event).await;
        }
        Ok(())
    }

    /// Cancels `work` if this manager stops leading, because only the leader can switch to a download.
    async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Result<T, Status> {
        let changed = || Status::unavailable("the leader has changed, try again");
        let leadership = self.control.manager()?.leadership().ok_or_else(changed)?;
        leadership.stop.run_until_cancelled(work).await.ok_or_else(changed)
    }

    async fn fetch(&self, state: &State, node: &Node, target: &str) -> Result<DownloadedSnapshot, Status> {
        let request = &self.request;
        let volume = if request.all { target } else { &request.volume };
        self.control.authorize_volume(target)?;
        let mut catalog = self.source.catalog(volume).await?;
        for name in self.source.destinations_with_lost_snapshots(volume, &catalog) {
            download::record_repository_problem(&self.control, volume, BackupAction::RecordLoss(name)).await;
        }
        catalog.snapshots.retain(|(_, it)| it.cluster.starts_with(&request.cluster));
        let chosen = catalog.choose(state, volume, &request.snapshot).map_err(rejected)?;
        let mut snapshot = to_message(volume, chosen);
        let mut fallbacks = catalog.copies_elsewhere(chosen).into_iter();
        plan::check_target(state, target, request.replace).map_err(rejected)?;
        namespaces::check_new_volume(state, target, &[]).map_err(rejected)?;
        if Upload::is_volume(target) {
            let warning = format!(
                "project files that have changed since the backup are merged into {target}, except those that its \
                 containers had changed too"
            );
            self.send(target, What::Warning(warning)).await;
        }
        if request.snapshot == LATEST {
            if let Some(warning) = catalog.shrink_warning(volume) {
                self.send(target, What::Warning(warning)).await;
            }
            for error in catalog.errors {
                self.send(target, What::Warning(format!("a newer backup of {volume} may exist: {error}")))
                    .await;
            }
        }
        let age = self.control.manager()?.wall_time().await?.since(WallTime(snapshot.time_ms));
        let now = clock::cluster_time_after(state.cluster_time());
        for warning in plan::undone_migrations(state, target, age, now) {
            self.send(target, What::Warning(warning)).await;
        }
        self.send(target, What::Downloading(snapshot.id.clone())).await;
        let report = |progress| self.report(target, progress);
        let adoption = loop {
            let result = download(&self.control, &self.source, &snapshot, (node, target), report).await;
            let (Err(error), Some(next)) = (&result, fallbacks.next()) else { break result? };
            self.send(
                target,
                What::Warning(format!("{}; trying the same backup in {}", error.message(), next.0)),
            )
            .await;
            snapshot = to_message(volume, &next);
        };
        Ok(DownloadedSnapshot { target: target.to_owned(), snapshot, adoption })
    }

    async fn adopt(&self, copies: &[DownloadedSnapshot]) -> Result<(), Status> {
        let cluster = self.control.cluster()?.unrestricted();
        let caller = self.control.caller();
        for _ in 0..ATTEMPTS_MAX {
            let state = cluster.read_linearizable().await?;
            let now = clock::cluster_time_after(state.cluster_time());
            let mut changes = Vec::new();
            for copy in copies {
                // Check the volume again, because its previous home node may have come back during the download.
                plan::check_target(&state, &copy.target, self.request.replace).map_err(rejected)?;
                changes.extend(
                    admission::admit_as(&state, caller, None, &copy.adoption, now).map_err(rejected)?.0,
                );
            }
            if cluster.commit(changes, now).await?.is_some() {
                copies
                    .iter()
                    .for_each(|it| self.control.audit_snapshot("volume.restore", &it.target, &it.snapshot));
                return Ok(());
            }
        }
        Err(Status::aborted("cannot switch to the restored copy: the volume keeps changing"))
    }

    /// Waits until `node` has switched to the restored copy of the volume, and no task uses the previous copy.
    async fn await_switch(&self, node: &Node, target: &str) -> Result<(), Status> {
        let cluster = self.control.cluster()?;
        if plan::has_tasks_on_stale_copy(&cluster.state(), target) {
            let step = "stopping the tasks on its former copy".to_owned();
            self.report(target, pb::BackupProgress { step, ..Default::default() });
        }
        let is_done = |state: &State| {
            state.volume(target).is_some_and(|volume| volume.origin == VolumeOrigin::Stored)
                && !plan::has_tasks_on_stale_copy(state, target)
        };
        wait_until(&cluster.unrestricted(), SWITCH_TIMEOUT, |state| is_done(state) || is_lost(state, node))
            .await;
        is_done(&cluster.state()).then_some(()).ok_or_else(|| {
            Status::aborted(format!(
                "the snapshot has become the current copy, but {} has not confirmed that, or tasks still run on the \
                 former copy; see `rswarm status`",
                node.hostname
            ))
        })
    }

    async fn send(&self, volume: &str, event: What) {
        let _ =
            self.sink.send(Ok(pb::RestoreVolumeEvent { volume: volume.to_owned(), what: Some(event) })).await;
    }

    /// Sends a progress update without blocking. The update is dropped if the client is slow.
    fn report(&self, volume: &str, progress: pb::BackupProgress) {
        let what = Some(What::Progress(progress));
        let _ = self.sink.try_send(Ok(pb::RestoreVolumeEvent { volume: volume.to_owned(), what }));
    }
}
