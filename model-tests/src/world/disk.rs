//! The volumes of a simulated machine. Their contents are numbered rows, so that a test can tell whether a task has
//! all the data that was written before it.

use rswarm_control::model::{CopyLocation, MoveStage, VolumeCopy};
use rswarm_control::rules::volume_copies::{
    self, AssignedMove, AssignedVolume, CopyStep, MountAccess, VolumeRole,
};
use std::collections::{BTreeMap, BTreeSet};

pub type Rows = BTreeSet<u64>;

#[derive(Clone, Default)]
pub struct Disk {
    copies: Vec<(VolumeCopy, Rows)>,
    /// The latest assignment; `None` after a restart of the daemon.
    assigned: Option<BTreeMap<String, AssignedVolume>>,
    /// Whether a move to this machine fails.
    pub is_full: bool,
}

impl Disk {
    pub fn assign(&mut self, volumes: BTreeMap<String, AssignedVolume>) {
        self.assigned = Some(volumes);
    }

    /// Discards the daemon's in-memory state.
    pub fn restart(&mut self) {
        self.assigned = None;
        for (copy, _) in self.copies.iter_mut().filter(|(copy, _)| copy.stage != MoveStage::Complete) {
            (copy.stage, copy.error) = Default::default();
        }
    }

    /// Creates a volume without a generation, as `volume create` and older versions do.
    pub fn create(&mut self, name: &str, rows: Rows) {
        if self.rows(name).is_none() {
            self.copies.push((VolumeCopy { name: name.into(), ..VolumeCopy::default() }, rows));
        }
    }

    /// Removes the active copy with `volume rm`.
    pub fn remove(&mut self, name: &str) {
        if let Some((copy, _)) = self.lose(name).filter(|(copy, _)| copy.generation != 0) {
            let marker = VolumeCopy { location: CopyLocation::Removed, sealed_for: 0, ..copy };
            self.copies.push((marker, Rows::new()));
        }
    }

    /// Removes the active copy behind the daemon's back.
    pub fn lose(&mut self, name: &str) -> Option<(VolumeCopy, Rows)> {
        self.position(name, CopyLocation::Active, None).map(|at| self.copies.remove(at))
    }

    /// The contents of the active copy.
    pub fn rows(&self, name: &str) -> Option<&Rows> {
        self.position(name, CopyLocation::Active, None).map(|at| &self.copies[at].1)
    }

    /// The contents of all copies.
    pub fn all_rows(&self, name: &str) -> impl Iterator<Item = &Rows> {
        self.copies.iter().filter(move |(copy, _)| copy.name == name).map(|(_, rows)| rows)
    }

    pub fn write(&mut self, name: &str, row: u64) {
        if let Some(at) = self.position(name, CopyLocation::Active, None) {
            let (copy, rows) = &mut self.copies[at];
            assert_eq!(copy.sealed_for, 0, "a task writes to the sealed copy of {name}");
            rows.insert(row);
        }
    }

    /// Requests access to a volume for a task, and creates the volume if access is granted.
    pub fn open(&mut self, name: &str, needs_current: bool) -> MountAccess {
        let access =
            volume_copies::mount_access(name, self.volume(name), &self.copies_of(name), needs_current);
        if let (MountAccess::Granted(generation), None) = (&access, self.rows(name)) {
            let copy = VolumeCopy { name: name.into(), generation: *generation, ..VolumeCopy::default() };
            self.copies.push((copy, Rows::new()));
        }
        access
    }

    /// The names of the active copies.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let active = self.copies.iter().filter(|(copy, _)| copy.location == CopyLocation::Active);
        active.map(|(copy, _)| copy.name.as_str())
    }

    pub fn report(&self, in_use: &BTreeSet<String>) -> Vec<VolumeCopy> {
        let reported = |(copy, rows): &(VolumeCopy, Rows)| VolumeCopy {
            empty: copy.generation == 0 && rows.is_empty() && !in_use.contains(&copy.name),
            ..copy.clone()
        };
        self.copies.iter().map(reported).collect()
    }

    /// Takes the steps that the assignment requires. Returns whether there were any.
    pub fn reconcile(&mut self, in_use: &BTreeSet<String>, now_ms: u64) -> bool {
        let names: BTreeSet<String> = self.copies.iter().map(|(copy, _)| copy.name.clone()).collect();
        let mut has_changed = false;
        for name in names {
            while let Some(step) = volume_copies::next_step(self.volume(&name), &self.copies_of(&name)) {
                if self.assigned.is_none() || step.requires_unmounted() && in_use.contains(&name) {
                    break;
                }
                self.apply(&name, step, now_ms);
                has_changed = true;
            }
        }
        has_changed
    }

    /// The moves to this machine.
    pub fn pulls(&self) -> Vec<(String, AssignedMove)> {
        let volumes = self.assigned.iter().flat_map(BTreeMap::values);
        let targets = volumes.filter(|volume| volume.role != VolumeRole::Home);
        targets.filter_map(|volume| Some((volume.name.clone(), volume.active_move.clone()?))).collect()
    }

    /// The rows that this machine sends as the source of a move. For the final sync, its copy must be sealed.
    pub fn serve(&self, name: &str, generation: u64, is_last: bool) -> Option<Rows> {
        let volume = self.volume(name).filter(|volume| volume.role == VolumeRole::Home)?;
        volume.active_move.as_ref().filter(|transfer| transfer.generation == generation)?;
        let (copy, rows) =
            &self.copies[self.position(name, CopyLocation::Active, Some(volume.generation))?];
        (!is_last || copy.sealed_for == generation).then(|| rows.clone())
    }

    /// Whether this machine should have the current copy, and does not.
    pub fn lacks_current(&self, name: &str) -> bool {
        let home = self.volume(name).filter(|volume| volume.role == VolumeRole::Home);
        home.is_some_and(|volume| {
            let is_pending = volume_copies::next_step(Some(volume), &self.copies_of(name)).is_some();
            !is_pending && self.position(name, CopyLocation::Active, Some(volume.generation)).is_none()
        })
    }

    /// Takes a move to this machine one stage further, if the source has `served` its rows.
    pub fn pull(&mut self, name: &str, transfer: &AssignedMove, served: Result<Option<Rows>, &str>) {
        let location = CopyLocation::Incoming;
        let generation = transfer.generation;
        let Some(at) = self.position(name, location, Some(generation)) else {
            let base = self.position(name, CopyLocation::Stale, Some(transfer.base_generation));
            let rows = base.map(|at| self.copies.remove(at).1).unwrap_or_default();
            let copy = VolumeCopy { name: name.into(), location, generation, ..VolumeCopy::default() };
            return self.copies.push((copy, rows));
        };
        let (copy, rows) = &mut self.copies[at];
        match (copy.stage, if self.is_full { Err("the disk is full") } else { served }) {
            (MoveStage::Complete | MoveStage::Failed, _) | (_, Ok(None)) => {}
            (_, Err(error)) => (copy.stage, copy.error) = (MoveStage::Failed, error.into()),
            (_, Ok(Some(served))) => {
                copy.stage = if transfer.is_finalizing { MoveStage::Complete } else { MoveStage::CaughtUp };
                *rows = served;
            }
        }
    }

    fn apply(&mut self, name: &str, step: CopyStep, now_ms: u64) {
        let at = match step {
            CopyStep::Promote(location, generation) | CopyStep::Delete(location, generation) => {
                self.position(name, location, Some(generation))
            }
            _ => self.position(name, CopyLocation::Active, None),
        };
        let at = at.expect("a step concerns a copy that exists");
        let own = self.copies[at].0.generation;
        let is_free = |it: &u64| self.position(name, CopyLocation::Stale, Some(*it)).is_none();
        let free = (if own == 0 { now_ms } else { own }..u64::MAX).find(is_free).expect("a number");
        let copy = &mut self.copies[at].0;
        match step {
            CopyStep::Stamp(generation) => (copy.generation, copy.sealed_for) = (generation, 0),
            CopyStep::Seal(generation) => copy.sealed_for = generation,
            CopyStep::Displace => {
                copy.location = CopyLocation::Stale;
                copy.generation = free;
                copy.sealed_for = 0;
            }
            CopyStep::Promote(location, _) => {
                let is_complete = location == CopyLocation::Stale || copy.stage == MoveStage::Complete;
                assert!(is_complete, "an incomplete copy of {name} becomes the current one");
                (copy.location, copy.stage) = Default::default();
            }
            CopyStep::Delete(..) => drop(self.copies.remove(at)),
        }
    }

    fn volume(&self, name: &str) -> Option<&AssignedVolume> {
        self.assigned.as_ref()?.get(name)
    }

    pub fn copies_of(&self, name: &str) -> Vec<VolumeCopy> {
        self.copies.iter().filter(|(copy, _)| copy.name == name).map(|(copy, _)| copy.clone()).collect()
    }

    fn position(&self, name: &str, location: CopyLocation, generation: Option<u64>) -> Option<usize> {
        self.copies.iter().position(|(copy, _)| {
            copy.name == name
                && copy.location == location
                && generation.is_none_or(|generation| generation == copy.generation)
        })
    }
}
