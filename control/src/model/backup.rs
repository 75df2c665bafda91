//! Backup policies of volumes and of the cluster, with their runs and results.

use super::{Declaration, Schedule};
use crate::ids::NodeId;
use crate::time::WallTime;
use std::time::Duration;

declare! {
    /// The backups of one volume, or of the cluster.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct BackupPolicy [level 7] [wire BackupPolicy] {
        /// The volume's name; empty for the cluster. With placeholders, the policy is a [template](Self::is_template).
        pub volume: String,
        /// The index of the log entry that last changed the policy.
        pub version: u64,
        /// When the policy was created. `@every` intervals are measured from this time.
        pub created_at: WallTime [wire created_at_ms],
        /// The user's settings.
        pub spec: BackupSpec,
        /// The apply set (such as a stack) that the policy belongs to, if any.
        pub declaration: Option<Declaration>,
        /// Why scheduled backups are suspended; empty if they are not.
        pub suspended: String,
        /// When the schedule was last changed or resumed. Earlier times do not make a backup overdue.
        pub scheduled_since: WallTime [wire scheduled_since_ms],
        /// The next scheduled time.
        pub next: Option<WallTime> [wire next_ms],
        /// The run in progress.
        pub run: Option<BackupRun>,
        /// The result of the latest run.
        pub last: Option<BackupResult>,
        /// The latest run that stored a snapshot in at least one destination.
        pub last_stored: Option<BackupResult>,
        /// The result of the latest `volume backup verify`.
        pub verified: Option<BackupVerification>,
        /// The last known status of the backup repository in each destination.
        pub repositories: Vec<BackupRepository>,
        /// Identifies the credentials and the volume's node at the last check of the destinations; empty before it.
        pub checked_setup: String [level 8],
        /// Why that check has failed; empty if it has not.
        pub check_error: String [level 8],
        /// Whether the volume's node has, or will soon have, too little free space for the copy that a run makes.
        pub is_short_of_space: bool [level 8],
        /// The name of the template whose settings this policy follows; empty if it has its own.
        pub template: String [level 8],
    }
}

impl BackupPolicy {
    /// The reason for the suspension after a cluster restore, which also forbids manual runs.
    pub(crate) const SUSPENDED_BY_RESTORE: &str = "the cluster was restored from a backup";

    /// Whether the policy is for a name such as `db-{{.Task.Slot}}`. It then never runs, and only passes its settings on
    /// to the policies of the replicas' volumes.
    pub fn is_template(&self) -> bool {
        self.volume.contains("{{")
    }

    /// The start of the newest backup that the current destinations are known to have.
    pub fn newest_backup(&self) -> Option<WallTime> {
        let newest_in = |destination: &String| match self.repository(destination) {
            Some(BackupRepository { is_lost: true, .. }) => None,
            Some(BackupRepository { listed_newest: Some(time), .. }) => Some(*time),
            _ => self.last_stored_in(destination).map(|(time, _)| time),
        };
        self.spec.destinations.iter().filter_map(newest_in).max()
    }

    /// The start and the snapshot of [`Self::last_stored`], if that run has reached `destination`.
    pub(crate) fn last_stored_in(&self, destination: &str) -> Option<(WallTime, &StoredSnapshot)> {
        let result = self.last_stored.as_ref()?;
        let snapshot = result.stored.iter().find(|snapshot| snapshot.destination == destination)?;
        Some((result.started_at, snapshot))
    }

    /// Whether the snapshots in a destination are gone.
    pub fn is_lost(&self) -> bool {
        self.repositories.iter().any(|repository| repository.is_lost)
    }

    /// Replaces the settings, and forgets what was known only for the old ones.
    pub(crate) fn set_spec(&mut self, spec: BackupSpec) {
        if self.spec.destinations != spec.destinations || self.spec.credentials != spec.credentials {
            self.checked_setup.clear();
            self.check_error.clear();
        }
        if self.spec.schedule != spec.schedule {
            self.next = None;
        }
        self.repositories.retain(|repository| spec.destinations.contains(&repository.destination));
        self.spec = spec;
    }

    /// The last known status of the backup repository in `destination`.
    pub fn repository(&self, destination: &str) -> Option<&BackupRepository> {
        self.repositories.iter().find(|it| it.destination == destination)
    }

    /// The failed verifications, except those superseded by a later verification of the same destination.
    pub fn failed_verifications(&self) -> impl Iterator<Item = &BackupVerification> {
        let other_failures = self
            .verified
            .iter()
            .filter(|it| !it.error.is_empty() && self.repository(&it.destination).is_none());
        self.repositories.iter().filter_map(|it| it.failure.as_ref()).chain(other_failures)
    }

    /// The verification to display: a failed one, or else the latest.
    pub fn verification(&self) -> Option<&BackupVerification> {
        self.failed_verifications().next().or(self.verified.as_ref())
    }

    /// What is backed up, for messages: `volume data` or `the cluster`.
    pub fn describe(&self) -> String {
        if self.volume.is_empty() { "the cluster".to_owned() } else { format!("volume {}", self.volume) }
    }

    /// The command line of a subcommand for this policy, for messages.
    pub fn command(&self, subcommand: &str) -> String {
        match self.volume.as_str() {
            "" => format!("rswarm backup {subcommand}"),
            volume => format!("rswarm volume backup {subcommand} {volume}"),
        }
    }
}

declare! {
    /// When, how and where backups are made.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct BackupSpec [level 7] [wire BackupSpec, or default] {
        /// The scheduled times. Without expressions, backups run only on request.
        pub schedule: Schedule,
        /// Where backups go: `node:NAME`, `s3://BUCKET/PREFIX` or `s3:https://HOST/BUCKET/PREFIX`.
        pub destinations: Vec<String>,
        /// The name of the secret with the password and the S3 keys; empty if none is needed.
        pub credentials: String,
        /// How the snapshot is kept consistent despite concurrent writes.
        pub consistency: Consistency,
        /// How long writers may be frozen; zero for the default.
        pub freeze_max: Duration [wire freeze_max_ns],
        /// The command that runs before a snapshot.
        pub before: Vec<String>,
        /// The command that runs after a snapshot, even if that or `before` failed.
        pub after: Vec<String>,
        /// The time limit of each hook; zero for the default.
        pub hook_timeout: Duration [wire hook_timeout_ns],
        /// The service that runs the hooks and is verified; empty for the volume's only writer.
        pub service: String,
        /// Which snapshots are kept; `None` for the default.
        pub retention: Option<Retention>,
        /// Whether a cluster backup includes the images that no registry has.
        pub images: bool,
    }
}

impl BackupSpec {
    /// How long writers may be frozen.
    pub fn freeze_limit(&self) -> Duration {
        if self.freeze_max.is_zero() { Duration::from_secs(2) } else { self.freeze_max }
    }

    /// The time limit of each hook.
    pub fn hook_limit(&self) -> Duration {
        if self.hook_timeout.is_zero() { Duration::from_secs(60) } else { self.hook_timeout }
    }

    /// Which snapshots are kept.
    pub fn effective_retention(&self) -> Retention {
        self.retention.unwrap_or(Retention {
            last: 3,
            hourly: 24,
            daily: 7,
            weekly: 4,
            monthly: 0,
            yearly: 0,
        })
    }

    /// Whether a command runs before or after a snapshot.
    pub fn has_hooks(&self) -> bool {
        !self.before.is_empty() || !self.after.is_empty()
    }
}

declare! {
    /// How a snapshot is kept consistent despite concurrent writes.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum Consistency [level 7] [wire Consistency, or default] {
        /// The writers are frozen while the last changes are copied.
        #[default]
        Freeze = "freeze",
        /// The writers are stopped while the last changes are copied.
        Stop = "stop",
        /// Writers keep running; consistency is left to the `before` and `after` hooks.
        Hook = "hook",
    }
}

declare! {
    /// Which snapshots are kept: the `last` most recent ones, and the newest snapshot of each of the last N hours,
    /// days, weeks, months and years that have a snapshot.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub struct Retention [level 7] [wire Retention] {
        pub last: u32,
        pub hourly: u32,
        pub daily: u32,
        pub weekly: u32,
        pub monthly: u32,
        pub yearly: u32,
    }
}

declare! {
    /// A backup in progress.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct BackupRun [level 7] [wire BackupRun] {
        /// The run's ID, unique among the volume's backup runs even after a restore.
        pub id: u64,
        /// The node that has the volume; `None` for the cluster, which the leader backs up.
        pub node: Option<NodeId>,
        /// The generation of the volume.
        pub generation: u64,
        /// When the run started.
        pub started_at: WallTime [wire started_at_ms],
        /// Whether the volume's tasks are stopped for the snapshot.
        pub stops_writers: bool,
    }
}

declare! {
    /// The result of a run.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct BackupResult [level 7] [wire BackupResult] {
        /// The [ID](BackupRun::id) of the run.
        pub run: u64,
        /// When the run started.
        pub started_at: WallTime [wire started_at_ms],
        /// When the run ended.
        pub finished_at: WallTime [wire finished_at_ms],
        /// Why the run failed, entirely or for one destination; empty if it succeeded.
        pub error: String,
        /// The snapshots that were stored.
        pub stored: Vec<StoredSnapshot>,
        /// How long the writers were frozen or stopped.
        pub paused: Duration [wire paused_ns],
    }
}

impl BackupResult {
    /// The result of a run that has stored nothing, without its ID and times.
    pub fn failed(error: impl Into<String>) -> Self {
        Self { error: error.into(), ..Self::default() }
    }
}

declare! {
    /// A complete snapshot in one destination.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct StoredSnapshot [level 7] [wire StoredSnapshot] {
        /// The destination, as the policy names it.
        pub destination: String,
        /// The snapshot's ID in that destination.
        pub id: String,
        /// The total size of the snapshot's files.
        pub total_bytes: u64,
        /// The bytes that were sent to the destination.
        pub sent_bytes: u64,
        /// Whether the repository had no other snapshot.
        pub is_first: bool,
        /// The number of corrupt pack files that were removed from the repository before the snapshot.
        pub corrupt_packs: u64,
    }
}

declare! {
    /// The result of restoring a snapshot and running a health check on it.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct BackupVerification [level 7] [wire BackupVerification] {
        /// The snapshot's ID.
        pub snapshot: String,
        /// The destination that the snapshot was read from.
        pub destination: String,
        /// When the verification ended.
        pub at: WallTime [wire at_ms],
        /// Why the verification failed; empty if it passed.
        pub error: String,
    }
}

declare! {
    /// The last known status of the backup repository in one of a policy's destinations.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct BackupRepository [level 7] [wire BackupRepository] {
        /// The destination, as the policy names it.
        pub destination: String,
        /// Whether a backup run has stored a snapshot in the repository.
        pub has_snapshots: bool,
        /// Whether the repository's snapshots or its node have gone missing since a snapshot was stored.
        pub is_lost: bool,
        /// When a failed verification or restore suggested corruption. Cleared once a backup run has checked the pack
        /// files.
        pub suspected_at: Option<WallTime> [wire suspected_at_ms],
        /// The repository's latest verification, if it failed.
        pub failure: Option<BackupVerification>,
        /// The damage found since a verification last passed; empty if there is none.
        pub damage: String,
        /// When the damage was found.
        pub damaged_at: WallTime [wire damaged_at_ms],
        /// The time of the newest snapshot, if a listing has found that it is not that of [`BackupPolicy::last_stored`].
        pub listed_newest: Option<WallTime> [level 8] [wire listed_newest_ms],
    }
}
