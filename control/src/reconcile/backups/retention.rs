//! Chooses the snapshots to remove, by the rules of `restic forget --keep-*`.

use crate::model::{BackupSpec, Retention};
use crate::schedule;
use crate::time::WallTime;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

/// How many earlier generations of a volume keep their newest snapshot.
const GENERATIONS_MAX: usize = 3;
/// The minimum time for which the newest snapshot of an earlier volume generation is kept, even if the policy retains
/// only a few recent snapshots.
const GENERATION_HOURS_MIN: u64 = 7 * 24;

/// A snapshot in a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The full ID.
    pub id: String,
    /// When the backup run that made the snapshot started.
    pub time: WallTime,
    /// The ID of the cluster that made the snapshot; empty if another tool made it.
    pub cluster: String,
    /// The generation of the volume.
    pub generation: u64,
    /// The hostname of the node that made the snapshot.
    pub hostname: String,
    /// The total size of the files in the snapshot.
    pub total_bytes: u64,
    /// The number of bytes that the snapshot added to the repository.
    pub added_bytes: u64,
}

/// The IDs of the snapshots to prune after storing a snapshot dated `now`. Snapshots of other clusters, and snapshots
/// dated in the future by a wrong clock, are neither removed nor counted.
pub fn expired(spec: &BackupSpec, cluster: &str, snapshots: &[SnapshotInfo], now: WallTime) -> Vec<String> {
    let mut own: Vec<_> = snapshots.iter().filter(|it| it.cluster == cluster && it.time <= now).collect();
    own.sort_by_key(|snapshot| Reverse((snapshot.time, &snapshot.id)));
    let Retention { last, hourly, daily, weekly, monthly, yearly } = spec.effective_retention();
    // The offset distinguishes the hour that is repeated when daylight saving time ends.
    let periods = [
        (hourly, "%F %H %z", 1),
        (daily, "%F", 24),
        (weekly, "%G %V", 7 * 24),
        (monthly, "%Y %m", 31 * 24),
        (yearly, "%Y", 366 * 24),
    ];
    let mut retained: BTreeSet<usize> = (0..own.len()).take(last.max(1) as usize).collect();
    let mut retention_hours = GENERATION_HOURS_MIN;
    for (count, format, hours) in periods {
        let mut seen = BTreeSet::new();
        // Like restic, also keep the oldest snapshot if a rule has not reached its count.
        let newest = (0..own.len()).filter(|at| {
            seen.insert(schedule::format_in_zone(&spec.schedule, own[*at].time, format))
                || at + 1 == own.len()
        });
        retained.extend(newest.take(count as usize));
        retention_hours = retention_hours.max(u64::from(count) * hours);
    }
    // Also keep the newest snapshot of recent generations. An emptied volume starts a new generation, whose snapshots
    // must not displace the last snapshot that has the data.
    let oldest = retained.last().copied();
    let reach = Duration::from_secs(retention_hours * 3600);
    let mut seen = BTreeSet::new();
    let newest = (0..own.len()).filter(|at| seen.insert(own[*at].generation)).take(1 + GENERATIONS_MAX);
    retained.extend(newest.filter(|at| Some(*at) <= oldest || now.since(own[*at].time) <= reach));
    (0..own.len()).filter(|at| !retained.contains(at)).map(|at| own[at].id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    /// A snapshot so many hours after Monday, January 1, 2024, 00:00 UTC.
    fn snapshot((hour, generation): (u64, u64)) -> SnapshotInfo {
        let time = WallTime(1_704_067_200_000 + hour * 3_600_000);
        SnapshotInfo {
            id: hour.to_string(),
            time,
            cluster: "own".into(),
            generation,
            ..SnapshotInfo::default()
        }
    }

    fn keeping(last: u32, hourly: u32, daily: u32, weekly: u32) -> BackupSpec {
        let retention = Some(Retention { last, hourly, daily, weekly, ..Retention::default() });
        BackupSpec { retention, ..BackupSpec::default() }
    }

    /// The hours of the snapshots that are left if retention is applied after each.
    fn survivors(spec: &BackupSpec, made: impl IntoIterator<Item = (u64, u64)>) -> Vec<u64> {
        let mut stored = Vec::new();
        for new in made.into_iter().map(snapshot) {
            stored.push(new.clone());
            let removed = expired(spec, "own", &stored, new.time);
            stored.retain(|it| !removed.contains(&it.id));
        }
        stored.iter().map(|it| it.id.parse().unwrap()).collect()
    }

    #[test]
    fn the_default_keeps_24_hours_7_days_and_4_weeks() {
        let days = [14, 21, 28, 29, 30, 31, 32, 33, 34].map(|day| day * 24 - 1);
        let expected: Vec<u64> = days.into_iter().chain(34 * 24..35 * 24).collect();
        assert_eq!(survivors(&BackupSpec::default(), (0..35 * 24).map(|hour| (hour, 1))), expected);
    }

    #[test]
    fn days_end_in_the_time_zone_of_the_schedule() {
        let mut spec = keeping(0, 0, 2, 0);
        spec.schedule.timezone = "Asia/Tokyo".into();
        assert_eq!(survivors(&spec, (0..30).map(|hour| (hour, 1))), [14, 29]);
    }

    #[test]
    fn an_emptied_volume_does_not_displace_the_last_snapshot_with_data() {
        let until = |end| (0..=end).map(|hour| (hour, u64::from(hour > 5)));
        assert_eq!(survivors(&keeping(2, 0, 0, 0), until(100)), [5, 99, 100]);
        assert_eq!(survivors(&keeping(2, 0, 0, 0), until(200)), [199, 200]);
        assert!(survivors(&BackupSpec::default(), until(27 * 24)).contains(&5));
    }

    proptest! {
        #[test]
        fn retention_is_bounded_stable_and_ignores_foreign_and_future_snapshots(
            made in btree_map(0..2000u64, 0..6u64, 1..40),
            (last, hourly, daily, weekly) in (0..4u32, 0..4u32, 0..4u32, 0..4u32),
        ) {
            let spec = keeping(last, hourly, daily, weekly);
            let mut own: Vec<_> = made.into_iter().map(snapshot).collect();
            let now = own[own.len() - 1].time;
            let removed = expired(&spec, "own", &own, now);
            prop_assert!(own.iter().rev().take(last.max(1) as usize).all(|it| !removed.contains(&it.id)));

            let foreign = own.iter().map(|it| SnapshotInfo { id: "x".into(), cluster: "other".into(), ..it.clone() });
            let future = (20..30).map(|at| snapshot((at * 100, at)));
            let mixed: Vec<_> = foreign.chain(future).chain(own.iter().rev().cloned()).collect();
            prop_assert_eq!(&expired(&spec, "own", &mixed, now), &removed);

            own.retain(|it| !removed.contains(&it.id));
            prop_assert!(own.len() <= (last.max(1) + hourly + daily + weekly) as usize + GENERATIONS_MAX);
            prop_assert!(expired(&spec, "own", &own, now).is_empty());
        }
    }
}
