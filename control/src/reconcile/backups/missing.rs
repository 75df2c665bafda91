//! Restoring a cluster: which snapshot is used, and which data a new machine lacks afterward.

use super::SnapshotInfo;
use crate::model::{VolumeKind, VolumeScope};
use crate::rules::volume_use::list;
use crate::schedule::format_utc;
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};

/// The number of snapshots that an error lists.
const LISTED_SNAPSHOTS_MAX: usize = 50;

/// The snapshot of a cluster whose ID starts with `requested`, or the latest if that is empty or `latest`.
///
/// # Errors
/// A message that lists the candidates, unless there is exactly one.
pub fn choose_cluster_snapshot<'a>(
    snapshots: &'a [SnapshotInfo],
    requested: &str,
) -> Result<&'a SnapshotInfo, String> {
    let mut sorted: Vec<&SnapshotInfo> = snapshots.iter().collect();
    sorted.sort_by_key(|snapshot| snapshot.time);
    let (candidates, ambiguity): (Vec<_>, _) = if matches!(requested, "" | "latest") {
        let latest: BTreeMap<_, _> = sorted.iter().map(|snapshot| (&snapshot.cluster, *snapshot)).collect();
        (latest.into_values().collect(), "the destination has backups of several clusters")
    } else {
        (
            sorted.iter().copied().filter(|it| it.id.starts_with(requested)).collect(),
            "several snapshots match that ID",
        )
    };
    let (reason, listed) = match candidates[..] {
        [only] => return Ok(only),
        [] if sorted.is_empty() => {
            return Err(
                "the destination has no cluster backup: specify it as it was given to `rswarm backup set`"
                    .into(),
            );
        }
        [] => ("no snapshot has that ID", sorted),
        _ => (ambiguity, candidates),
    };
    let lines = listed.iter().rev().take(LISTED_SNAPSHOTS_MAX).map(|snapshot| {
        format!(
            "{:.8} ({}, cluster {})",
            snapshot.id,
            format_utc(snapshot.time),
            snapshot.cluster.escape_debug()
        )
    });
    Err(format!("{reason}; pass --snapshot with one of: {}", lines.collect::<Vec<_>>().join(", ")))
}

/// Describes the volumes and host paths on the former nodes, and says whether they have backups.
pub fn missing_volumes(backup: &State) -> Vec<String> {
    let mut holders: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
    for (node, names) in backup.volumes() {
        for name in names {
            holders.entry(name).or_default().extend(backup.node(node).map(|node| node.hostname.as_str()));
        }
    }
    for volume in backup.cluster_volumes() {
        if volume.scope == VolumeScope::Shared {
            holders.remove(&volume.name);
        } else if let Some(home) = volume.single_scope_home_node().and_then(|home| backup.node(home)) {
            holders.insert(&volume.name, vec![&home.hostname]);
        }
    }
    let describe = |(name, nodes): (&String, Vec<&str>)| {
        let host_path = backup.volume(name).filter(|volume| volume.kind == VolumeKind::HostPath);
        let subject = host_path.map_or_else(|| format!("volume {name}"), |volume| volume.describe());
        let backups = match backup.backup_policy(name) {
            Some(policy) => format!("its backups go to {}", list(&policy.spec.destinations)),
            None => "it had no backup policy at the time of this backup".into(),
        };
        format!("{subject}, which was on {}: {backups}", list(nodes))
    };
    // Remove duplicates, because each stack or service that mounts a host path has its own record of it.
    let mut seen = BTreeSet::new();
    holders.into_iter().map(describe).filter(|line| seen.insert(line.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::WallTime;

    fn snapshot(id: &str, time: u64, cluster: &str) -> SnapshotInfo {
        SnapshotInfo {
            id: id.into(),
            time: WallTime(time),
            cluster: cluster.into(),
            ..SnapshotInfo::default()
        }
    }

    #[test]
    fn the_latest_snapshot_is_chosen_only_among_those_of_one_cluster() {
        let all = [snapshot("aa", 2, "one"), snapshot("ab", 1, "one"), snapshot("cc", 3, "two")];
        let choose =
            |count: usize, wanted| choose_cluster_snapshot(&all[..count], wanted).map(|it| it.id.as_str());
        assert_eq!((choose(2, ""), choose(3, "ab")), (Ok("aa"), Ok("ab")));
        for (count, wanted, expected) in [
            (3, "", "several clusters"),
            (3, "a", "several snapshots"),
            (3, "d", "ab ("),
            (0, "", "no cluster backup"),
        ] {
            assert!(choose(count, wanted).is_err_and(|error| error.contains(expected)), "{expected}");
        }
    }
}
