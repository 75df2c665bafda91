//! Small in-memory node disks, and disk faults.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::ErrorKind,
    os::{fd::AsFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, Result, bail};
use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::stat::{major, minor},
};

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

use super::{Lab, control::send_command, record::NodeRecord, running_init, vm};

/// The minimum disk size of a node, in bytes: enough for its image and two Raft log segments.
pub const DISK_MIN: u64 = 256 << 20;

/// The state of a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    /// Without a fault.
    Healthy,
    /// The node's daemon is limited to this many writes per second.
    Slow(u32),
    /// No space is left.
    Full,
    /// Every write fails.
    Failing,
}

/// The space that remains on a full disk, in bytes.
const FULL_DISK_FREE_BYTES: u64 = 64 << 10;
/// The file that fills a disk, beside the state directory or in it.
const BALLAST: &str = "ballast";
/// `lab-ballast FILE [gone]`: fills the file system of that file, or frees it again.
pub(super) const FILL_COMMAND: &str = "lab-ballast";

impl Lab {
    /// Replaces the state of a node's disk. Powering the node off clears every fault except a full disk.
    pub fn set_disk(&self, name: &str, disk: Disk) -> Result<()> {
        self.update_record(|record| {
            let node = record.node(name)?;
            let backend = record.backend;
            let init = running_init(node)?;
            let node_dir = self.directory.join(name);
            if disk == Disk::Slow(0) {
                bail!("the write limit must be at least 1 per second");
            }
            if backend.is_vm() {
                let writes = if let Disk::Slow(writes) = disk { writes } else { 0 };
                send_command(init, &format!("throttle {writes}"))?;
                send_command(init, if disk == Disk::Failing { "disk fails" } else { "disk works" })?;
                let ballast = format!("{}/{BALLAST}", vm::guest_init::DISK_MOUNT_POINT);
                let marker = node_dir.join(BALLAST);
                let request = |args: &[&str]| self.node(name).rswarm(&[&[FILL_COMMAND, &ballast], args].concat())?.ok();
                if disk == Disk::Full {
                    File::create(&marker).with_context(|| format!("cannot write {}", marker.display()))?;
                    request(&[])?;
                } else if marker.exists() {
                    request(&["gone"])?;
                    remove_ballast(&marker)?;
                }
                return Ok(());
            }
            let cgroups = self.cgroups().node(name);
            cgroups.unthrottle()?;
            let ballast = node_dir.join("state").join(BALLAST);
            remove_ballast(&ballast)?;
            match disk {
                Disk::Healthy => Ok(()),
                Disk::Slow(writes) => cgroups.throttle(&block_device_of(&node_dir.join("state"))?, writes),
                Disk::Full if node.disk.is_some() => fill(&ballast),
                Disk::Full => bail!(
                    "cannot fill the disk of {name}, which is shared with the host: create the lab with --disk 1g"
                ),
                Disk::Failing => bail!(
                    "cannot fail the disk of {name}, which is shared with the host: create the lab with --backend vm"
                ),
            }
        })
    }
}

/// See [`FILL_COMMAND`].
pub(super) fn run_fill_command(arguments: &[OsString]) -> Result<ExitCode> {
    match arguments {
        [ballast] => fill(Path::new(ballast))?,
        [ballast, gone] if gone == "gone" => remove_ballast(Path::new(ballast))?,
        _ => bail!("usage: {FILL_COMMAND} FILE [gone]"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Fills the file system that contains `ballast`, leaving [`FULL_DISK_FREE_BYTES`].
fn fill(ballast: &Path) -> Result<()> {
    let allocate = || -> Result<()> {
        let file = File::create(ballast)?;
        let stats = fstatvfs(file.as_fd())?;
        let size_bytes = (stats.f_bavail * stats.f_frsize).saturating_sub(FULL_DISK_FREE_BYTES);
        Ok(fallocate(file.as_fd(), FallocateFlags::empty(), 0, size_bytes)?)
    };
    allocate().with_context(|| format!("cannot fill the disk with {}", ballast.display()))
}

fn remove_ballast(ballast: &Path) -> Result<()> {
    match fs::remove_file(ballast) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", ballast.display()))
        }
        _ => Ok(()),
    }
}

/// The device number of the disk that holds a directory. cgroup I/O limits apply to whole disks, not partitions.
fn block_device_of(directory: &Path) -> Result<String> {
    let device =
        fs::metadata(directory).with_context(|| format!("cannot stat {}", directory.display()))?.dev();
    let number = format!("{}:{}", major(device), minor(device));
    let sysfs_path = PathBuf::from(format!("/sys/dev/block/{number}"));
    if major(device) == 0 || !sysfs_path.exists() {
        bail!(
            "cannot throttle {}: it is not on a block device; set RSWARM_LAB_DIR to a directory that is",
            directory.display()
        );
    }
    if !sysfs_path.join("partition").exists() {
        return Ok(number);
    }
    let parent_device = sysfs_path.join("../dev");
    let parent_device = fs::read_to_string(&parent_device)
        .with_context(|| format!("cannot read {}", parent_device.display()))?;
    Ok(parent_device.trim().to_owned())
}

/// Mounts a node's tmpfs disk, if it is configured with one and it is not mounted yet.
pub(super) fn ensure_mounted(state: &Path, node: &NodeRecord) -> Result<()> {
    let Some(size) = node.disk else { return Ok(()) };
    if mount_points_under(state)?.iter().any(|mount_point| mount_point == state) {
        return Ok(());
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let options = format!("size={size},mode=700");
    mount(Some("rswarm-lab"), state, Some("tmpfs"), flags, Some(options.as_str()))
        .with_context(|| format!("cannot create a {} MiB disk at {}", size >> 20, state.display()))
}

/// Unmounts the disks below a directory, which discards their contents.
pub(super) fn remove(directory: &Path) -> Result<()> {
    for mount_point in mount_points_under(directory)? {
        match umount2(&mount_point, MntFlags::MNT_DETACH) {
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(error) => {
                return Err(error).with_context(|| format!("cannot unmount {}", mount_point.display()));
            }
        }
    }
    Ok(())
}

/// The mount points at or below a directory, the innermost first.
fn mount_points_under(directory: &Path) -> Result<Vec<PathBuf>> {
    let table = fs::read_to_string("/proc/self/mountinfo").context("cannot read the mounts")?;
    let points = table.lines().filter_map(|line| line.split(' ').nth(4)).map(PathBuf::from);
    let mut nested: Vec<PathBuf> = points.filter(|mount_point| mount_point.starts_with(directory)).collect();
    nested.reverse();
    Ok(nested)
}

/// Detaches the disks of other nodes in a node's mount namespace: a copy there would keep them after their
/// removal.
pub(super) fn unmount_other_disks(lab: &Path, node_dir: &Path) -> Result<()> {
    for mount_point in mount_points_under(lab.parent().unwrap_or(lab))? {
        if !mount_point.starts_with(node_dir) {
            // Best effort: a disk that stays costs memory for as long as this node runs.
            let _ = umount2(&mount_point, MntFlags::MNT_DETACH);
        }
    }
    Ok(())
}
