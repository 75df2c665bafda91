//! Chooses the snapshot to restore. `latest` is rejected whenever the newest snapshot may hold the wrong data.

use crate::reconcile::backups::SnapshotInfo;
use crate::rejection::Rejection;
use crate::rules::volume_use::list;
use crate::schedule::format_utc;
use crate::state::State;
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeMap;

/// The name of the newest snapshot.
pub const LATEST: &str = "latest";

/// The snapshots of one volume in all destinations.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The snapshots, each with its destination, in the order of the destinations.
    pub snapshots: Vec<(String, SnapshotInfo)>,
    /// One message for each destination that could not be read.
    pub errors: Vec<String>,
}

impl Catalog {
    /// The snapshot that `name` stands for: an ID, a prefix of one, or [`LATEST`].
    ///
    /// # Errors
    /// If there is none, or the name is ambiguous.
    pub fn choose(
        &self,
        state: &State,
        volume: &str,
        name: &str,
    ) -> Result<&(String, SnapshotInfo), Rejection> {
        let is_named = |snapshot: &SnapshotInfo| name == LATEST || snapshot.id.starts_with(name);
        let Some(chosen) = self.newest(is_named).filter(|_| !name.is_empty()) else {
            return Err(self.not_found(volume, name));
        };
        let ambiguity = match name {
            LATEST => self.latest_ambiguity(state, volume, &chosen.1),
            _ => self
                .newest(|other| is_named(other) && other.id != chosen.1.id)
                .map(|(_, other)| format!("it matches {} and {}", describe(&chosen.1), describe(other))),
        };
        match ambiguity {
            None => Ok(chosen),
            Some(why) => Err(Rejection::FailedPrecondition(format!(
                "`{name}` is ambiguous: {why}\nhelp: name a snapshot by its ID; `rswarm volume backup ls {volume}` \
                 lists them"
            ))),
        }
    }

    /// Like [`choose`](Self::choose), but `latest` is this cluster's newest snapshot if it has any, even an empty one.
    ///
    /// # Errors
    /// If there is none, or the name is ambiguous.
    pub fn choose_to_verify(
        &self,
        state: &State,
        volume: &str,
        name: &str,
    ) -> Result<&(String, SnapshotInfo), Rejection> {
        let cluster = state.cluster().map(|cluster| cluster.id.to_string());
        let own_newest = self.newest(|it| name == LATEST && Some(&it.cluster) == cluster.as_ref());
        own_newest
            .filter(|(_, it)| {
                !is_of_emptied_volume(state, volume, it)
                    && self.describe_missing_newer_backup(state, volume, it).is_none()
            })
            .map_or_else(|| self.choose(state, volume, name), Ok)
    }

    /// The snapshot closest in time to `other`, a snapshot of another volume, among those made by the same cluster.
    ///
    /// # Errors
    /// If that cluster has no snapshot of this volume.
    pub fn closest_to(
        &self,
        volume: &str,
        other: &SnapshotInfo,
    ) -> Result<&(String, SnapshotInfo), Rejection> {
        let related = self.snapshots.iter().filter(|(_, it)| it.cluster == other.cluster);
        related
            .min_by_key(|(_, it)| it.time.0.abs_diff(other.time.0))
            .ok_or_else(|| self.not_found(volume, LATEST))
    }

    /// The snapshots that the same run has stored in other destinations.
    pub fn copies_elsewhere(
        &self,
        (destination, chosen): &(String, SnapshotInfo),
    ) -> Vec<(String, SnapshotInfo)> {
        let run = (chosen.time, &chosen.cluster, chosen.generation);
        let other_destinations = self.snapshots.iter().filter(|(name, _)| name != destination);
        other_destinations.filter(|(_, it)| (it.time, &it.cluster, it.generation) == run).cloned().collect()
    }

    /// A warning if the newest snapshot is less than half the size of an earlier one, as after `volume reset`.
    pub fn shrink_warning(&self, volume: &str) -> Option<String> {
        let (_, newest) = self.newest(|_| true)?;
        let (_, larger) = self.newest(|it| it.total_bytes / 2 > newest.total_bytes)?;
        Some(format!("the latest backup of {volume} is less than half the size of {}", describe(larger)))
    }

    /// The newest matching snapshot. If several have the same time, picks the one in the first destination.
    fn newest(&self, matches: impl Fn(&SnapshotInfo) -> bool) -> Option<&(String, SnapshotInfo)> {
        self.snapshots.iter().rev().filter(|(_, it)| matches(it)).max_by_key(|(_, it)| it.time)
    }

    fn latest_ambiguity(&self, state: &State, volume: &str, newest: &SnapshotInfo) -> Option<String> {
        let mut by_time: Vec<&SnapshotInfo> = self.snapshots.iter().map(|(_, it)| it).collect();
        by_time.sort_by_key(|it| it.time);
        let clusters: BTreeMap<_, _> = by_time.into_iter().map(|it| (&it.cluster, it)).collect();
        if clusters.len() > 1 {
            let per_cluster = clusters
                .iter()
                .map(|(id, it)| format!("{} of cluster `{}`", describe(it), sanitize_for_display(id)));
            return Some(format!(
                "several clusters have backed up this volume, most recently with {}; `volume restore --cluster ID` selects one",
                list(per_cluster)
            ));
        }
        let recorded = state.backup_policy(volume).and_then(|policy| policy.last_stored.as_ref());
        if let Some(recorded) = recorded.filter(|it| it.started_at > newest.time && !self.errors.is_empty())
            && !recorded.stored.iter().any(|it| it.id == newest.id)
        {
            let time = format_utc(recorded.started_at);
            let errors = self.errors.join("; ");
            return Some(format!("the backup of {time} is newer than {}, but {errors}", describe(newest)));
        }
        if let Some(reason) = self.describe_missing_newer_backup(state, volume, newest) {
            return Some(reason);
        }
        let (reason, other) = if is_of_emptied_volume(state, volume, newest) {
            (
                "was taken after the volume had started empty",
                self.newest(|it| it.generation < newest.generation),
            )
        } else if newest.total_bytes == 0 {
            ("is empty", self.newest(|it| it.total_bytes > 0))
        } else {
            (
                "is of a copy that had been replaced",
                self.newest(|it| (1..it.generation).contains(&newest.generation)),
            )
        };
        other.map(|(_, other)| format!("{} {reason}, unlike {}", describe(newest), describe(other)))
    }

    /// Describes a later backup that was stored in one of the listed destinations, and is no longer there.
    fn describe_missing_newer_backup(
        &self,
        state: &State,
        volume: &str,
        newest: &SnapshotInfo,
    ) -> Option<String> {
        let recorded = state.backup_policy(volume)?.last_stored.as_ref()?;
        let is_newer =
            recorded.started_at > newest.time && recorded.stored.iter().all(|it| it.id != newest.id);
        let lost = recorded
            .stored
            .iter()
            .find(|it| self.snapshots.iter().any(|(name, _)| *name == it.destination))?;
        let time = format_utc(recorded.started_at);
        is_newer.then(|| {
            format!(
                "the backup of {time} has vanished from {}, leaving {}",
                lost.destination,
                describe(newest)
            )
        })
    }

    fn not_found(&self, volume: &str, name: &str) -> Rejection {
        match (&self.errors[..], name) {
            ([], LATEST) => Rejection::NotFound(format!("no backup of volume {volume} was found")),
            ([], _) => Rejection::NotFound(format!(
                "volume {volume} has no snapshot `{}`; `rswarm volume backup ls {volume}` lists its backups",
                sanitize_for_display(name)
            )),
            (errors, _) => Rejection::FailedPrecondition(errors.join("; ")),
        }
    }
}

/// Whether the snapshot was taken after the volume's data was abandoned and replaced by an empty copy.
fn is_of_emptied_volume(state: &State, volume: &str, snapshot: &SnapshotInfo) -> bool {
    state
        .volume(volume)
        .is_some_and(|it| !it.notice.is_empty() && it.home.is_some() && it.generation == snapshot.generation)
}

fn describe(snapshot: &SnapshotInfo) -> String {
    format!("{:.8} ({})", snapshot.id, format_utc(snapshot.time))
}
