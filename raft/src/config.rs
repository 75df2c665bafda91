//! The configuration of a Raft log, and its conversion to openraft's configuration.

use std::path::PathBuf;
use std::time::Duration;

use openraft::SnapshotPolicy;

use crate::disk::DiskGauge;
use crate::storage::medium::StorageBackend;
use crate::{ClusterEpoch, ClusterTag, OpenError, RaftId, WrappingKey};

/// The settings of a log. [`Config::new`] has the defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for the log, the snapshots and the key. Created with mode 0700 if missing; only one log
    /// may use it at a time.
    pub dir: PathBuf,
    /// The key-encryption key that protects the log's data key on disk. See [`crate::wrap_new_key`].
    pub wrapping_key: Option<WrappingKey>,
    /// The id of this manager.
    pub id: RaftId,
    /// Identifies the cluster that this manager belongs to.
    pub cluster: ClusterTag,
    /// The latest known cluster epoch. A log from an earlier epoch is rejected; a log from a later epoch is accepted.
    /// Default [`ClusterEpoch::FIRST`].
    pub epoch: ClusterEpoch,
    /// Interval of a leader's heartbeats. Default 100 ms.
    pub heartbeat_interval: Duration,
    /// Minimum time that a follower waits after its leader's lease has ended before it stands for election.
    /// Default 200 ms.
    pub election_min: Duration,
    /// Maximum time that a follower waits before it stands for election, and also the length of the leader's lease.
    /// Default 400 ms. Replacing a lost leader takes between `election_max + election_min` and twice `election_max`.
    pub election_max: Duration,
    /// On a slow network or machine, the three times above grow in proportion until `election_max` reaches this
    /// limit. Default 3 s.
    pub election_limit: Duration,
    /// Number of entries after which a snapshot is taken. Default 50,000.
    pub snapshot_after_entries: u64,
    /// Number of entries that stay in the log although a snapshot covers them, for followers that are slightly behind.
    /// Default 10,000. Use smaller values only in tests: they make an unfixed openraft bug more likely, in which an
    /// entry is purged before its queued apply runs.
    pub keep_entries: u64,
    /// Total size of the in-memory log entries above which a snapshot is taken early. The newest 1000 snapshotted
    /// entries are kept, or fewer if they exceed half this size. The effective limit is at least a quarter of the last
    /// snapshot's size. Default 32 MiB.
    pub log_bytes_max: u64,
    /// Time without a new entry after which the log counts as idle. Default 30 s.
    pub quiet_after: Duration,
    /// Replaces `log_bytes_max` while the log is idle. Default 4 MiB.
    pub quiet_bytes_max: u64,
    /// Size of a log segment, 64 KiB to 1 GiB. The next segment is preallocated. Default 16 MiB.
    pub segment_bytes: u64,
    /// Time after which a proposal or a read is abandoned, with an unknown outcome. Default 5 s.
    pub request_timeout: Duration,
    /// Maximum number of proposals in progress; further ones wait. Default 8192.
    pub proposals_max: usize,
    /// Time without a response from a follower after which its stream is restarted. Default 2 s.
    pub append_timeout: Duration,
    /// Time without progress after which sending a snapshot to a follower is abandoned. Default 30 s.
    pub snapshot_timeout: Duration,
    /// How long the applied index can be stuck behind the commit index before [`crate::Status::stalled`] is set.
    /// Default 5 s.
    pub stall_timeout: Duration,
    /// The simulated disk and injected faults.
    #[cfg(feature = "sim")]
    pub sim: crate::sim::Sim,
}

impl Config {
    /// The defaults, for managers on a local network.
    pub fn new(dir: impl Into<PathBuf>, id: RaftId, cluster: ClusterTag) -> Self {
        Self {
            dir: dir.into(),
            wrapping_key: None,
            id,
            cluster,
            epoch: ClusterEpoch::FIRST,
            heartbeat_interval: Duration::from_millis(100),
            election_min: Duration::from_millis(200),
            election_max: Duration::from_millis(400),
            election_limit: Duration::from_secs(3),
            snapshot_after_entries: 50_000,
            keep_entries: 10_000,
            log_bytes_max: 32 << 20,
            quiet_after: Duration::from_secs(30),
            quiet_bytes_max: 4 << 20,
            segment_bytes: 16 << 20,
            request_timeout: Duration::from_secs(5),
            proposals_max: 8192,
            append_timeout: Duration::from_secs(2),
            snapshot_timeout: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(5),
            #[cfg(feature = "sim")]
            sim: crate::sim::Sim::default(),
        }
    }

    /// Long timings from the start: heartbeat 500 ms, election timeout 1.5 to 3 s.
    pub fn wide_area(mut self) -> Self {
        self.heartbeat_interval = Duration::from_millis(500);
        self.election_min = Duration::from_millis(1500);
        self.election_max = Duration::from_millis(3000);
        self.append_timeout = Duration::from_secs(10);
        self.request_timeout = Duration::from_secs(15);
        self
    }

    /// The storage backend for the log's files.
    pub(crate) fn storage_backend(&self, gauge: DiskGauge) -> StorageBackend {
        StorageBackend {
            gauge,
            #[cfg(feature = "sim")]
            sim: self.sim.clone(),
        }
    }

    pub(crate) fn to_openraft(&self) -> Result<openraft::Config, OpenError> {
        let invalid = |reason: String| Err(OpenError::Config(reason));
        if self.heartbeat_interval < Duration::from_millis(10)
            || self.heartbeat_interval * 2 > self.election_min
        {
            return invalid(format!(
                "heartbeat is {:?}; it must be at least 10 ms and at most half of election_min, {:?}",
                self.heartbeat_interval, self.election_min
            ));
        }
        if self.election_min >= self.election_max {
            return invalid(format!(
                "election_min, {:?}, must be less than election_max, {:?}",
                self.election_min, self.election_max
            ));
        }
        if !(64 << 10..=1 << 30).contains(&self.segment_bytes) {
            return invalid(format!("segment_bytes is {}; it must be 64 KiB to 1 GiB", self.segment_bytes));
        }
        if self.snapshot_after_entries == 0 || self.proposals_max == 0 {
            return invalid("snapshot_after_entries and proposals_max must not be 0".into());
        }
        let election_max = millis(self.election_max);
        let config = openraft::Config {
            cluster_name: self.cluster.to_string(),
            heartbeat_interval: millis(self.heartbeat_interval),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: election_max,
            install_snapshot_timeout: millis(self.snapshot_timeout),
            max_payload_entries: 1024,
            // Set high enough that a lagging follower gets log entries rather than a snapshot, as long as the entries
            // still exist.
            replication_lag_threshold: 2 * (self.snapshot_after_entries + self.keep_entries),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after_entries),
            max_in_snapshot_log_to_keep: self.keep_entries,
            purge_batch_size: (self.snapshot_after_entries / 10).clamp(1, 1000),
            // A leader cut off from its quorum pauses its heartbeats for this long at a time: they would
            // otherwise suppress an election.
            quorum_loss_probe_interval: Some(2 * election_max + election_max / 2),
            enable_pre_vote: Some(true),
            // Disabled, because a quickly restarted leader whose disk is slower than its followers' disks could resume
            // leading with committed entries missing from its own log.
            enable_leader_restore: Some(false),
            backoff: "20ms 40ms ...500ms".into(),
            ..openraft::Config::default()
        };
        #[cfg(feature = "sim")]
        let config = openraft::Config {
            enable_leader_restore: Some(self.sim.injected_faults.restore_leader),
            ..config
        };
        config.validate().map_err(|error| OpenError::Config(error.to_string()))
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
