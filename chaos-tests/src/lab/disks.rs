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

use super::{Lab, orders::order, record::NodeRecord, running, vm};

/// The minimum disk size of a node, in bytes: enough for its image and two Raft log segments.
pub const DISK_MIN: u64 = 256 << 20;

/// The state of a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    /// Without a fault.
    Well,
    /// The node's daemon can make at most so many writes a second.
    Slow(u32),
    /// No space is left.
    Full,
    /// Every write fails.
    Failing,
}

/// The space that remains on a full disk, in bytes.
const LEFT: u64 = 64 << 10;
/// The file that fills a disk, beside the state directory or in it.
const BALLAST: &str = "ballast";
/// `lab-ballast FILE [gone]`: fills the file system of that file, or frees it again.
pub(super) const FILL: &str = "lab-ballast";

impl Lab {
    /// Sets a node's disk to this state, in place of the last one. Switching the node off ends every fault
    /// except a full disk.
    pub fn set_disk(&self, name: &str, disk: Disk) -> Result<()> {
        self.change(|record| {
            let (node, backend) = (record.node(name)?, record.backend);
            let init = running(node)?;
            let own = self.directory.join(name);
            if disk == Disk::Slow(0) {
                bail!("the write limit must be at least 1 per second");
            }
            if backend.is_vm() {
                let writes = if let Disk::Slow(writes) = disk { writes } else { 0 };
                order(init, &format!("throttle {writes}"))?;
                order(init, if disk == Disk::Failing { "disk fails" } else { "disk works" })?;
                let (ballast, note) = (format!("{}/{BALLAST}", vm::inside::DISK_POINT), own.join(BALLAST));
                let request = |words: &[&str]| self.node(name).rswarm(&[&[FILL, &ballast], words].concat())?.ok();
                if disk == Disk::Full {
                    File::create(&note).with_context(|| format!("cannot write {}", note.display()))?;
                    request(&[])?;
                } else if note.exists() {
                    request(&["gone"])?;
                    empty(&note)?;
                }
                return Ok(());
            }
            let groups = self.groups().node(name);
            groups.unthrottle()?;
            let ballast = own.join("state").join(BALLAST);
            empty(&ballast)?;
            match disk {
                Disk::Well => Ok(()),
                Disk::Slow(writes) => groups.throttle(&disk_of(&own.join("state"))?, writes),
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

/// See [`FILL`].
pub(super) fn obey(arguments: &[OsString]) -> Result<ExitCode> {
    match arguments {
        [ballast] => fill(Path::new(ballast))?,
        [ballast, gone] if gone == "gone" => empty(Path::new(ballast))?,
        _ => bail!("usage: {FILL} FILE [gone]"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Fills the file system in which `ballast` lies, except for a little.
fn fill(ballast: &Path) -> Result<()> {
    let take = || -> Result<()> {
        let file = File::create(ballast)?;
        let there = fstatvfs(file.as_fd())?;
        let room = (there.f_bavail * there.f_frsize).saturating_sub(LEFT);
        Ok(fallocate(file.as_fd(), FallocateFlags::empty(), 0, room)?)
    };
    take().with_context(|| format!("cannot fill the disk with {}", ballast.display()))
}

fn empty(ballast: &Path) -> Result<()> {
    match fs::remove_file(ballast) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", ballast.display()))
        }
        _ => Ok(()),
    }
}

/// The device number of the disk that holds a directory. cgroup I/O limits apply to whole disks, not partitions.
fn disk_of(directory: &Path) -> Result<String> {
    let device =
        fs::metadata(directory).with_context(|| format!("cannot stat {}", directory.display()))?.dev();
    let number = format!("{}:{}", major(device), minor(device));
    let known = PathBuf::from(format!("/sys/dev/block/{number}"));
    if major(device) == 0 || !known.exists() {
        bail!(
            "cannot throttle {}: it is not on a block device; set RSWARM_LAB_DIR to a directory that is",
            directory.display()
        );
    }
    if !known.join("partition").exists() {
        return Ok(number);
    }
    let whole = known.join("../dev");
    let whole = fs::read_to_string(&whole).with_context(|| format!("cannot read {}", whole.display()))?;
    Ok(whole.trim().to_owned())
}

/// Gives a node a disk of its own, if it is to have one and has none yet.
pub(super) fn insert(state: &Path, node: &NodeRecord) -> Result<()> {
    let Some(size) = node.disk else { return Ok(()) };
    if mounted(state)?.iter().any(|point| point == state) {
        return Ok(());
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let options = format!("size={size},mode=700");
    mount(Some("rswarm-lab"), state, Some("tmpfs"), flags, Some(options.as_str()))
        .with_context(|| format!("cannot create a {} MiB disk at {}", size >> 20, state.display()))
}

/// Removes the disks that lie below a directory, with their content.
pub(super) fn remove(directory: &Path) -> Result<()> {
    for point in mounted(directory)? {
        match umount2(&point, MntFlags::MNT_DETACH) {
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(error) => return Err(error).with_context(|| format!("cannot unmount {}", point.display())),
        }
    }
    Ok(())
}

/// The mount points at or below a directory, the innermost first.
fn mounted(directory: &Path) -> Result<Vec<PathBuf>> {
    let table = fs::read_to_string("/proc/self/mountinfo").context("cannot read the mounts")?;
    let points = table.lines().filter_map(|line| line.split(' ').nth(4)).map(PathBuf::from);
    let mut below: Vec<PathBuf> = points.filter(|point| point.starts_with(directory)).collect();
    below.reverse();
    Ok(below)
}

/// Detaches the disks of other nodes in a node's mount namespace: a copy there would keep them after their
/// removal.
pub(super) fn unmount_other_disks(lab: &Path, own: &Path) -> Result<()> {
    for point in mounted(lab.parent().unwrap_or(lab))? {
        if !point.starts_with(own) {
            // Best effort: a disk that stays costs memory for as long as this node runs.
            let _ = umount2(&point, MntFlags::MNT_DETACH);
        }
    }
    Ok(())
}
