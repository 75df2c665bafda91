//! Reconciles this node's volume copies with its assignment, reports them, and lets tasks mount only current copies.
//! `rswarm_control::rules::volume_copies` makes the decisions.

mod export;
mod pull;
mod serve;

pub(super) use export::{export, measure};
pub use serve::TransferService;

use super::host_paths::ProgressCallback;
use super::session::Outbox;
use super::task_runner::TaskRunner;
use super::volume_reports;
use anyhow::{Context as _, Result, bail};
use rswarm_base::rpc::dial::Dialer;
use rswarm_base::volume_wire as wire;
use rswarm_containers::executor::{Executor, State};
use rswarm_containers::volume::{self, VolumePin, VolumeStore};
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::model::{CopyLocation, MoveStage, VolumeCopy};
use rswarm_control::reconcile::volumes::{COPIES_MAX, VOLUMES_MAX};
use rswarm_control::rules::volume_copies::{self, AssignedVolume, MountAccess, VolumeRole};
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

/// The retry interval for a change to a volume copy that containers are still using.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The retry interval after a disk error.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a task waits for its volume before its status reports the wait.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(2);

type AssignedVolumes = BTreeMap<String, AssignedVolume>;

/// The volumes of this node, with their assignments from the managers.
#[derive(Clone)]
pub struct NodeVolumes {
    store: Arc<VolumeStore>,
    executor: Arc<Executor>,
    assignment: watch::Receiver<Arc<Assignment>>,
    incoming_moves: Arc<Mutex<BTreeMap<(String, u64), IncomingMove>>>,
    /// Notified when a volume move to this node reaches a new stage.
    stage_changed: Arc<Notify>,
}

/// The progress of a volume move to this node.
#[derive(Clone, Default)]
struct IncomingMove {
    stage: MoveStage,
    last_round: Duration,
    error: String,
    bytes: u64,
    total_bytes: u64,
}

/// A permit to mount a volume, valid until it is dropped.
pub struct MountPermit {
    /// The generation of the volume if it has to be created.
    pub generation: u64,
    _pin: VolumePin,
}

impl NodeVolumes {
    /// Creates the volume manager. The initial value of `assignment` is treated as a placeholder that did not come from
    /// the managers.
    pub fn new(
        store: Arc<VolumeStore>,
        executor: Arc<Executor>,
        assignment: watch::Receiver<Arc<Assignment>>,
    ) -> Self {
        Self { store, executor, assignment, incoming_moves: Arc::default(), stage_changed: Arc::default() }
    }

    /// Waits until a task may mount a volume.
    ///
    /// # Errors
    /// If this node does not have the copy that the task needs.
    pub async fn acquire_mount_permit(
        &self,
        name: &str,
        needs_current: bool,
        progress: ProgressCallback<'_>,
    ) -> Result<MountPermit> {
        let mut assignment = self.assignment.clone();
        let mut changes = self.store.watch_retained();
        let mut has_waited = false;
        loop {
            changes.mark_unchanged();
            let pin = self.store.pin_volume(name);
            let copies = self.copies_of(name).await?;
            let assigned = assignment.borrow_and_update().volumes.get(name).cloned();
            match volume_copies::mount_access(name, assigned.as_ref(), &copies, needs_current) {
                MountAccess::Granted(generation) => {
                    has_waited.then(|| progress(String::new()));
                    return Ok(MountPermit { generation, _pin: pin });
                }
                MountAccess::Denied(why) => bail!(why),
                MountAccess::Wait => drop(pin),
            }
            tokio::select! {
                changed = assignment.changed() => changed.context("the node is stopping")?,
                _ = changes.changed() => {}
                () = tokio::time::sleep(WAIT_NOTICE_DELAY), if !has_waited => {
                    has_waited = true;
                    progress(format!("volume {name}, whose copy on this node is being replaced"));
                }
            }
        }
    }

    /// Whether the volume's current copy is on another node, so the local copy is only a placeholder for readers.
    pub fn is_on_another_node(&self, name: &str) -> bool {
        self.assigned_volume(name)
            .is_some_and(|volume| matches!(volume.role, VolumeRole::Away | VolumeRole::Unknown))
    }

    /// Reconciles the copies with the assignment and reports them, for as long as the node runs.
    pub(super) async fn reconcile_loop(self, runner: TaskRunner, dialer: Arc<Dialer>, outbox: Outbox) {
        // Mark the volumes of started containers as used, in case the daemon was killed before it could record that.
        let started = self.executor.list().into_iter().filter(|it| !matches!(it.state, State::Created));
        volume_reports::mark_started(
            &self.store,
            started.flat_map(|it| volume_reports::data_volumes(&it)).collect(),
        )
        .await;
        let mut assignment = self.assignment.clone();
        let mut changes = self.store.watch_retained();
        let mut assigned: Option<AssignedVolumes> = None;
        let mut pulls = BTreeMap::new();
        loop {
            changes.mark_unchanged();
            self.reconcile_incoming_moves(assigned.as_ref(), &mut pulls, &runner, &dialer);
            let this = self.clone();
            let desired = assigned.clone();
            let retry = match run_blocking(move || this.reconcile(desired.as_ref())).await {
                Ok((report, retry)) => {
                    outbox.queue_volume_names(report);
                    retry
                }
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "cannot report the volumes to the managers");
                    Some(RETRY_INTERVAL)
                }
            };
            let reassigned = async {
                loop {
                    assignment.changed().await.ok()?;
                    let latest = assignment.borrow_and_update().clone();
                    if assigned.as_ref() != Some(&latest.volumes) {
                        return Some(latest.volumes.clone());
                    }
                }
            };
            tokio::select! {
                latest = reassigned => match latest {
                    Some(latest) => assigned = Some(latest),
                    None => return,
                },
                _ = changes.changed() => {}
                () = self.stage_changed.notified() => {}
                () = tokio::time::sleep(retry.unwrap_or_default()), if retry.is_some() => {}
            }
        }
    }

    /// Starts and stops the transfers for volumes that are moving to this node.
    fn reconcile_incoming_moves(
        &self,
        assigned: Option<&AssignedVolumes>,
        pulls: &mut BTreeMap<(String, u64), AbortOnDropHandle<()>>,
        runner: &TaskRunner,
        dialer: &Arc<Dialer>,
    ) {
        let targets =
            assigned.into_iter().flat_map(AssignedVolumes::values).filter(|it| it.role != VolumeRole::Home);
        let desired: BTreeSet<_> =
            targets.filter_map(|it| Some((it.name.clone(), it.active_move.as_ref()?.generation))).collect();
        pulls.retain(|key, _| desired.contains(key));
        self.lock_incoming_moves().retain(|key, _| desired.contains(key));
        for key in desired {
            pulls.entry(key.clone()).or_insert_with(|| {
                self.lock_incoming_moves().insert(key.clone(), IncomingMove::default());
                let pull = pull::VolumePull {
                    volumes: self.clone(),
                    runner: runner.clone(),
                    dialer: dialer.clone(),
                    key,
                };
                AbortOnDropHandle::new(rswarm_base::background::spawn(pull.run()))
            });
        }
    }

    /// Applies the changes to volume copies that are possible now. Returns the report for the leader, and the delay
    /// before retrying the rest.
    fn reconcile(
        &self,
        assigned: Option<&AssignedVolumes>,
    ) -> volume::Result<(pb::VolumeNames, Option<Duration>)> {
        let mut retry = None;
        let mut all_copies = self.store.list_copies(&self.volumes_in_use())?;
        for (name, copies) in all_copies.iter_mut().filter(|_| assigned.is_some()) {
            let volume = assigned.and_then(|assigned| assigned.get(name));
            while let Some(step) = volume_copies::next_step(volume, copies) {
                match self.store.apply(name, step, rswarm_base::clock::now().0, || self.volume_users(name)) {
                    Ok(true) => tracing::info!(volume = name, ?step, "changed a copy of a volume"),
                    Ok(false) => {
                        retry = Some(POLL_INTERVAL);
                        break;
                    }
                    Err(error) => {
                        tracing::warn!(%error, ?step, "cannot change a copy of a volume");
                        retry = retry.or(Some(RETRY_INTERVAL));
                        break;
                    }
                }
                *copies = self.store.copies_of(name)?;
            }
        }
        for ((name, generation), incoming) in self.lock_incoming_moves().iter() {
            let copies = all_copies.entry(name.clone()).or_default();
            let is_same =
                |copy: &VolumeCopy| (copy.location, copy.generation) == (CopyLocation::Incoming, *generation);
            if !copies.iter().any(|copy| is_same(copy) && copy.stage == MoveStage::Complete) {
                copies.retain(|copy| !is_same(copy));
                let IncomingMove { stage, last_round, error, .. } = incoming.clone();
                let name = name.clone();
                let location = CopyLocation::Incoming;
                let generation = *generation;
                copies.push(VolumeCopy {
                    name,
                    location,
                    generation,
                    stage,
                    last_round,
                    error,
                    ..VolumeCopy::default()
                });
            }
        }
        let mut copies: Vec<&VolumeCopy> = all_copies.values().flatten().collect();
        copies.sort_by_key(|copy| copy.generation == 0);
        let names = self.store.retained_names()?.into_iter().take(VOLUMES_MAX).collect();
        Ok((
            pb::VolumeNames { names, copies: copies.into_iter().take(COPIES_MAX).map(Into::into).collect() },
            retry,
        ))
    }

    fn assigned_volume(&self, name: &str) -> Option<AssignedVolume> {
        self.assignment.borrow().volumes.get(name).cloned()
    }

    async fn copies_of(&self, name: &str) -> Result<Vec<VolumeCopy>> {
        let store = self.store.clone();
        let name = name.to_owned();
        run_blocking(move || store.copies_of(&name)).await
    }

    fn lock_incoming_moves(&self) -> MutexGuard<'_, BTreeMap<(String, u64), IncomingMove>> {
        self.incoming_moves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The volumes of running containers.
    fn volumes_in_use(&self) -> BTreeSet<String> {
        let running = self.executor.list().into_iter().filter(|it| matches!(it.state, State::Running(_)));
        running.flat_map(|container| volume_reports::container_volumes(&container)).collect()
    }

    fn volume_users(&self, name: &str) -> Vec<String> {
        self.volumes_in_use().contains(name).then(|| "a running container".to_owned()).into_iter().collect()
    }
}

pub(super) async fn run_blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T>
where
    T: Send + 'static,
    E: Into<anyhow::Error> + Send + 'static,
{
    rswarm_base::background::spawn_blocking(work)
        .await
        .context("the volume store panicked")?
        .map_err(Into::into)
}
