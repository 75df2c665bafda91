//! Tracks the health of the managers' disks, and decides when a leader transfers leadership because of its disk.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::RaftId;

/// The state of a manager's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStatus {
    /// Whether there is no space for the next segment of the log.
    pub full: bool,
    /// How long the sync in progress has been running.
    pub current_sync: Duration,
    /// Median duration of the last syncs.
    pub median_sync: Duration,
}

/// Describes a lack of disk space in the Raft log's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFull {
    /// The directory of the log.
    pub dir: PathBuf,
    /// The number of bytes needed.
    pub needed_bytes: u64,
}

/// A leader transfers leadership if a sync takes longer than this.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// A leader whose median sync time is below this never transfers leadership for speed, however fast other disks are.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(50);
/// Factor by which another disk must be faster to justify a change of leader.
const SPEEDUP_MIN: u32 = 4;
/// Minimum time as leader before transferring leadership because of a slow disk.
const TENURE_MIN: Duration = Duration::from_secs(10);

/// Chooses the manager to transfer leadership to. `tenure` is the time spent as leader, and `peer_disks` are the responsive
/// voters. To avoid a transfer back, the successor's disk must have space, must not be stalled, and must be much faster
/// if speed is the reason.
pub(crate) fn choose_successor(
    local_disk: DiskStatus,
    peer_disks: &BTreeMap<RaftId, DiskStatus>,
    tenure: Duration,
) -> Option<RaftId> {
    let eligible =
        peer_disks.iter().filter(|(_, disk)| !disk.full && disk.current_sync < STALL_THRESHOLD / 2);
    let (best, disk) = eligible.min_by_key(|(_, disk)| disk.median_sync)?;
    let much_faster = disk.median_sync * SPEEDUP_MIN <= local_disk.median_sync;
    let slow = local_disk.median_sync >= SLOW_SYNC_THRESHOLD && much_faster && tenure >= TENURE_MIN;
    (local_disk.full || local_disk.current_sync >= STALL_THRESHOLD || slow).then_some(*best)
}

/// Number of syncs from which the median is computed.
const SYNC_SAMPLES: usize = 15;

/// The disk metrics of the log's writer; clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskGauge(Arc<Mutex<DiskMetrics>>);

#[derive(Debug, Default)]
struct DiskMetrics {
    sync_started: Option<Instant>,
    recent_syncs: VecDeque<Duration>,
    full: Option<DiskFull>,
}

impl DiskGauge {
    /// Records the start of a disk sync, unless a sync is already in progress.
    pub(crate) fn begin_sync(&self) {
        self.lock_metrics().sync_started.get_or_insert_with(Instant::now);
    }

    /// Records the end of a sync.
    pub(crate) fn end_sync(&self) {
        let mut metrics = self.lock_metrics();
        let Some(since) = metrics.sync_started.take() else { return };
        if metrics.recent_syncs.len() == SYNC_SAMPLES {
            metrics.recent_syncs.pop_front();
        }
        metrics.recent_syncs.push_back(since.elapsed());
    }

    /// Records that there is no space for `wanted` bytes, and logs it once.
    pub(crate) fn record_full(&self, dir: &Path, wanted: u64) {
        let mut metrics = self.lock_metrics();
        if metrics.full.is_none() {
            tracing::error!(dir = %dir.display(), wanted, "no space left for the log; rejecting proposals until space is freed");
            metrics.full = Some(DiskFull { dir: dir.to_owned(), needed_bytes: wanted });
        }
    }

    pub(crate) fn clear(&self) {
        if let Some(full) = self.lock_metrics().full.take() {
            tracing::info!(dir = %full.dir.display(), "there is space for the log again");
        }
    }

    /// The directory and the space it needs, if the disk is full.
    pub(crate) fn full(&self) -> Option<DiskFull> {
        self.lock_metrics().full.clone()
    }

    /// The current state of the disk.
    pub(crate) fn disk_status(&self) -> DiskStatus {
        let metrics = self.lock_metrics();
        let mut last: Vec<Duration> = metrics.recent_syncs.iter().copied().collect();
        last.sort_unstable();
        DiskStatus {
            full: metrics.full.is_some(),
            current_sync: metrics.sync_started.map_or(Duration::ZERO, |since| since.elapsed()),
            median_sync: last.get(last.len() / 2).copied().unwrap_or_default(),
        }
    }

    fn lock_metrics(&self) -> MutexGuard<'_, DiskMetrics> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses "full", "stuck 1500" (the current sync) and "5" (the median), in milliseconds.
    fn disk(message: &str) -> DiskStatus {
        let millis = |text: &str| Duration::from_millis(text.parse().unwrap());
        match message.split_once(' ') {
            Some(("stuck", time)) => DiskStatus { current_sync: millis(time), ..DiskStatus::default() },
            Some(_) => panic!("{message}"),
            None if message == "full" => DiskStatus { full: true, ..DiskStatus::default() },
            None => DiskStatus { median_sync: millis(message), ..DiskStatus::default() },
        }
    }

    #[rustfmt::skip]
    #[test]
    fn leadership_moves_to_a_better_disk_and_not_back() {
        let cases = [
            // own disk, those of managers 2 and 3, seconds as leader, successor
            ("1",          &["1", "1"][..],               3600, None),
            ("49",         &["1", "1"],                   3600, None),
            ("200",        &["5", "3"],                   60,   Some(3)),
            ("200",        &["5", "3"],                   9,    None),
            ("200",        &["60", "200"],                60,   None),
            ("200",        &["200", "200"],               60,   None),
            ("200",        &["full", "5"],                60,   Some(3)),
            ("200",        &["full", "stuck 800"],        60,   None),
            ("stuck 900",  &["1", "1"],                   60,   None),
            ("stuck 1000", &["2", "1"],                   0,    Some(3)),
            ("stuck 1000", &["stuck 500", "90"],          0,    Some(3)),
            ("stuck 1000", &["stuck 500", "full"],        60,   None),
            ("full",       &["300", "400"],               0,    Some(2)),
            ("full",       &["full", "full"],             60,   None),
            ("full",       &[],                           60,   None),
        ];
        for (mine, others, led, expected) in cases {
            let others = (2..).map(RaftId).zip(others.iter().map(|message| disk(message))).collect();
            let chosen = choose_successor(disk(mine), &others, Duration::from_secs(led));
            assert_eq!(chosen, expected.map(RaftId), "{mine} among {others:?} after {led} s");
        }
    }

    #[test]
    fn the_gauge_separates_typical_from_current_sync_time() {
        let gauge = DiskGauge::default();
        assert_eq!(gauge.disk_status(), DiskStatus::default());
        for _ in 0..SYNC_SAMPLES {
            gauge.begin_sync();
            gauge.end_sync();
        }
        gauge.begin_sync();
        std::thread::sleep(Duration::from_millis(20));
        let disk = gauge.disk_status();
        assert!(
            disk.current_sync >= Duration::from_millis(20) && disk.median_sync < disk.current_sync,
            "{disk:?}"
        );
        gauge.record_full(Path::new("/somewhere"), 7);
        assert_eq!(gauge.full(), Some(DiskFull { dir: "/somewhere".into(), needed_bytes: 7 }));
        gauge.clear();
        assert!(!gauge.disk_status().full);
    }
}
