//! Checks the free space of the file systems that hold the daemon's state.

use super::{Check, failed_check, passed_check, skipped_check};
use crate::config::Config;
use rswarm_control::model::NodeCondition;
use rswarm_control::report::problems::Kind;
use rswarm_control::rules::disk::{DiskPressure, DiskUsage, Thresholds};
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CHECK_NAME: &str = "disk";
/// Subdirectories of the state directory that administrators may put on separate disks.
const STATE_SUBDIRECTORIES: [&str; 4] = ["raft", "images", "containers", "volumes"];
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run_checks(config: &Config, was_full: bool) -> Vec<Check> {
    let Ok(disks) = tokio::time::timeout(TIMEOUT, measure_disks(config)).await else {
        let message = format!("the file system of {} is not responding", config.state_dir.display());
        return vec![failed_check(
            CHECK_NAME,
            NodeCondition::new(Kind::Host, message, "look for I/O errors with `dmesg`"),
        )];
    };
    if disks.is_empty() {
        return vec![skipped_check(CHECK_NAME, format!("cannot measure {}", config.state_dir.display()))];
    }
    let check = |(path, usage): &(PathBuf, DiskUsage)| match pressure_condition(
        path,
        *usage,
        config.disk_thresholds,
        was_full,
    ) {
        Some(condition) => failed_check(CHECK_NAME, condition),
        None => {
            let gib = usage.available_bytes as f64 / f64::from(1 << 30);
            passed_check(
                CHECK_NAME,
                format!("{} is {}% full, with {gib:.1} GiB free", path.display(), usage.space_percent()),
            )
        }
    };
    disks.iter().map(check).collect()
}

/// The usage of each file system that holds a part of the state.
pub async fn measure_disks(config: &Config) -> Vec<(PathBuf, DiskUsage)> {
    let state_dir = config.state_dir.clone();
    let measured = crate::background::spawn_blocking(move || {
        // Measure the nearest existing ancestor, because the state directory does not exist before the first start.
        let nearest = state_dir.ancestors().find(|path| path.exists()).map(Path::to_path_buf);
        let mut devices = BTreeSet::new();
        let paths = nearest.into_iter().chain(STATE_SUBDIRECTORIES.map(|part| state_dir.join(part)));
        let distinct =
            paths.filter(|path| path.metadata().is_ok_and(|metadata| devices.insert(metadata.dev())));
        distinct.filter_map(|path| disk_usage(&path).map(|usage| (path, usage))).collect()
    });
    measured.await.unwrap_or_default()
}

/// The usage of the file system that holds `path`. This call blocks.
pub fn disk_usage(path: &Path) -> Option<DiskUsage> {
    let disk = rustix::fs::statvfs(path).ok()?;
    Some(DiskUsage {
        used_bytes: disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(disk.f_frsize),
        available_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        used_inodes: disk.f_files.saturating_sub(disk.f_ffree),
        available_inodes: disk.f_favail,
    })
}

/// Returns a node condition if the disk that holds `path` is low on space or inodes.
pub fn pressure_condition(
    path: &Path,
    usage: DiskUsage,
    thresholds: Thresholds,
    was_under_pressure: bool,
) -> Option<NodeCondition> {
    let (what, flag) = match thresholds.detect_pressure(usage, was_under_pressure)? {
        DiskPressure::Space => ("space", "-h"),
        DiskPressure::Inodes => ("inodes", "-i"),
    };
    let path = path.display();
    let percent = thresholds.pressure_percent();
    Some(NodeCondition::new(
        Kind::Disk,
        format!("the disk of {path} has reached {percent}% of its {what}, so the node receives no new tasks"),
        format!(
            "free or add {what} on that node (`df {flag} {path}`); `rswarm image prune --all` and `rswarm volume prune` \
             remove what is unused"
        ),
    ))
}

/// The condition of a node that has run out of space while it fetched an image.
pub fn image_disk_full_condition(image: &str) -> NodeCondition {
    NodeCondition::new(
        Kind::Disk,
        format!("there is not enough disk space for image {image}, so the node receives no new tasks"),
        "free or add space on that node; `rswarm image ls` and `rswarm volume ls` show what it stores",
    )
}
