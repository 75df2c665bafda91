//! Backups of one volume, whose service is pinned to a node. That node reports its copy, waits for the service's
//! containers to stop if the policy says so, and takes a snapshot. A restart of its daemon makes it start over.

use super::super::leader::Ticket;
use super::super::rng::Rng;
use super::super::{Event, MachineIndex, World};
use super::random_schedule;
use rswarm_control::admission::{BackupAction, Request};
use rswarm_control::model::{
    BackupResult, BackupSpec, Consistency, Constraint, ContainerSpec, CopyLocation, Mount, ServiceSpec,
    StoredSnapshot, VolumeCopy,
};
use rswarm_control::{NodeId, Proposal, State, WallTime, level, reconcile::volumes};
use std::sync::Arc;
use std::time::Duration;

/// The service that writes to the volume.
pub(in super::super) const DATABASE: &str = "database";
pub(super) const VOLUME: &str = "data";
const POLL_INTERVAL_MS: u64 = 250;

/// The run that the volume's node works on.
#[derive(Clone, Copy)]
pub(super) struct NodeRun {
    id: u64,
    boot: u64,
    snapshot_done_at: u64,
    upload_done_at: u64,
}

impl World {
    pub(super) fn change_backups(&mut self, rng: &mut Rng) {
        let state = self.log.committed_state.clone();
        let nodes: Vec<_> = state.nodes().filter(|node| node.description.level == level::LATEST).collect();
        let Some(node) = rng.pick(&nodes).filter(|_| state.feature_level() >= level::VOLUME_OBJECTS) else {
            return;
        };
        if state.service_by_name(DATABASE).is_none() {
            return self.create_database(node.id);
        }
        self.change_backup(match state.backup_policy(VOLUME).map(|_| rng.below(10)) {
            Some(0) => BackupAction::Remove,
            Some(1) => BackupAction::Suspend,
            Some(2 | 3) => BackupAction::Resume,
            Some(4 | 5) => BackupAction::Cancel,
            Some(6 | 7) => BackupAction::Run,
            _ => BackupAction::Set(Box::new(BackupSpec {
                schedule: random_schedule(rng),
                destinations: vec![format!("node:{}", node.hostname)],
                consistency: if rng.percent(70) { Consistency::Stop } else { Consistency::Freeze },
                ..BackupSpec::default()
            })),
        });
    }

    pub(super) fn create_database(&mut self, node: NodeId) {
        let mut container = ContainerSpec::new("steady");
        container.mounts.push(Mount::Volume {
            source: VOLUME.into(),
            target: "/data".into(),
            read_only: false,
            no_copy: false,
            spec: Default::default(),
            scope: Default::default(),
            upload: None,
        });
        let mut spec = ServiceSpec::new(DATABASE, 1, container);
        // Its node may never return, and the default deadline is longer than a run may take to converge.
        spec.update.progress_deadline = Duration::from_secs(60);
        spec.rollback.progress_deadline = spec.update.progress_deadline;
        Arc::make_mut(&mut spec.task)
            .placement
            .constraints
            .extend(format!("node.id=={node}").parse::<Constraint>());
        self.request(Request::CreateService { spec, networks: Vec::new() }, None);
    }

    /// The leader fills in the time.
    pub(super) fn change_backup(&mut self, action: BackupAction) {
        self.request(Request::ChangeBackup { volume: VOLUME.into(), action, now: WallTime::default() }, None);
    }

    /// Lets the leader and the volume's node make progress, if they can reach each other.
    pub(in super::super) fn poll_backup(&mut self) {
        self.schedule(POLL_INTERVAL_MS, Event::Backup);
        let state = self.log.committed_state.clone();
        let term = self.log.term;
        let Some((node, generation)) = state.volume(VOLUME).and_then(|it| Some((it.home?, it.generation)))
        else {
            return;
        };
        let home = self.machines.iter().position(|machine| machine.node == Some(node));
        let (Some(m), Some(leader)) = (home, self.log.leader) else { return };
        let is_connected = self.is_running(m) && self.is_running(leader) && self.reach_each_other(m, leader);
        if !is_connected || !self.is_confirmed_leader(leader, term) || self.leadership(leader, term).is_none()
        {
            return;
        }
        let copy = VolumeCopy {
            name: VOLUME.into(),
            location: CopyLocation::Active,
            generation,
            ..VolumeCopy::default()
        };
        let mut changes = Vec::from_iter(volumes::record_reported_volumes(&state, node, [VOLUME]));
        changes.extend(volumes::record_reported_copies(&state, node, vec![copy]));
        if !changes.is_empty() && self.runs_database(m) {
            let proposed_at = self.read_clock(leader).proposal_time(&state);
            self.propose(leader, Proposal { changes, proposed_at }, Ticket::VolumeReport);
        }
        if let Some(action) = self.advance_backup(&state, m) {
            self.change_backup(action);
        }
    }

    /// There is no timeout, so a container that is never stopped keeps the cluster from converging.
    fn advance_backup(&mut self, state: &State, m: MachineIndex) -> Option<BackupAction> {
        let spec = &state.backup_policy(VOLUME)?.spec;
        let run = state.backup_run(VOLUME)?;
        let id = run.id;
        let boot = self.machines[m].boot;
        let stop_writers =
            |stop| (run.stops_writers != stop).then_some(BackupAction::StopWriters { run: id, stop });
        let Some(work) = self.schedules.backup.filter(|work| (work.id, work.boot) == (id, boot)) else {
            if spec.consistency == Consistency::Stop && (!run.stops_writers || self.runs_database(m)) {
                return stop_writers(true);
            }
            let snapshot_done_at = self.now + self.schedules.rng.below(2_000);
            let upload_done_at = snapshot_done_at + self.schedules.rng.below(6_000);
            self.schedules.backup = Some(NodeRun { id, boot, snapshot_done_at, upload_done_at });
            return None;
        };
        if self.now < work.upload_done_at {
            return stop_writers(false).filter(|_| self.now >= work.snapshot_done_at);
        }
        let result = if !self.faults_stopped && self.schedules.rng.percent(20) {
            BackupResult::failed("the destination is full")
        } else {
            BackupResult { stored: vec![StoredSnapshot::default()], ..BackupResult::default() }
        };
        Some(BackupAction::Finish(BackupResult { run: id, ..result }))
    }

    pub(super) fn runs_database(&self, m: MachineIndex) -> bool {
        let database = self.log.committed_state.service_by_name(DATABASE).map(|service| service.id);
        let mut running = self.machines[m].containers.iter().filter(|(_, container)| container.is_running());
        running
            .any(|(task, _)| self.task_slots.get(task).is_some_and(|(service, _)| Some(*service) == database))
    }
}
