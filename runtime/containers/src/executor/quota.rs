//! Limits the size of a container's writable layer with project quotas (ext4 and XFS, mounted with `prjquota`).

use nix::libc;
use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

/// The unit of quotas, in bytes.
const QUOTA_BLOCK_BYTES: u64 = 1024;
/// `PRJQUOTA` of `linux/quota.h`.
const PRJQUOTA: c_int = 2;
/// `FS_XFLAG_PROJINHERIT` of `linux/fs.h`.
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// `struct fsxattr` of `linux/fs.h`.
#[repr(C)]
#[derive(Default)]
pub struct FsXattr {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    copied_extent_size: u32,
    padding: [u8; 8],
}

nix::ioctl_read!(get_attributes, b'X', 31, FsXattr);
nix::ioctl_write_ptr!(set_attributes, b'X', 32, FsXattr);

/// Limits the total size of these directories, which must be empty, to `bytes`.
///
/// # Errors
/// If their file system has no project quotas.
pub fn set_project_quota(directories: &[PathBuf], bytes: u64) -> io::Result<()> {
    let opened: Vec<File> = directories.iter().map(File::open).collect::<io::Result<_>>()?;
    let Some(first) = opened.first() else { return Ok(()) };
    let inode = first.metadata()?.ino();
    // Derive the project ID by folding the unique 64-bit inode number to 32 bits, then skip IDs that are in use.
    let mut project = ((inode ^ (inode >> 32)) as u32).max(1);
    while is_project_in_use(first, project).map_err(explain_error)? {
        project = project.wrapping_add(1).max(1);
    }
    let mut quota = empty_quota();
    quota.dqb_bhardlimit = bytes.div_ceil(QUOTA_BLOCK_BYTES);
    quota.dqb_valid = libc::QIF_BLIMITS;
    quotactl(first, libc::Q_SETQUOTA, project, &mut quota).map_err(explain_error)?;
    opened.iter().try_for_each(|directory| assign_project(directory, project)).map_err(explain_error)?;
    // Verify that the limit is enforced, since accounting-only file systems accept limits too. With enforcement,
    // `statvfs` on the directory reports the limit as the file system's size.
    let stats = rustix::fs::fstatvfs(first)?;
    let is_enforced = stats.f_blocks.saturating_mul(stats.f_frsize) <= bytes.saturating_add(stats.f_frsize);
    if is_enforced { Ok(()) } else { Err(explain_error(io::Error::from_raw_os_error(libc::ESRCH))) }
}

/// Whether any file belongs to the project.
fn is_project_in_use(directory: &File, project: u32) -> io::Result<bool> {
    let mut quota = empty_quota();
    match quotactl(directory, libc::Q_GETQUOTA, project, &mut quota) {
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(false),
        result => result.map(|()| quota.dqb_curinodes > 0),
    }
}

/// Assigns a directory to a project. Files created in it inherit the project.
fn assign_project(directory: &File, project: u32) -> io::Result<()> {
    let mut attributes = FsXattr::default();
    // SAFETY: `attributes` is a valid `struct fsxattr` for the kernel to write.
    unsafe { get_attributes(directory.as_raw_fd(), &raw mut attributes) }?;
    attributes.project = project;
    attributes.flags |= FS_XFLAG_PROJINHERIT;
    // SAFETY: `attributes` is a valid `struct fsxattr`, which the kernel only reads.
    unsafe { set_attributes(directory.as_raw_fd(), &raw const attributes) }?;
    Ok(())
}

fn empty_quota() -> libc::dqblk {
    libc::dqblk {
        dqb_bhardlimit: 0,
        dqb_bsoftlimit: 0,
        dqb_curspace: 0,
        dqb_ihardlimit: 0,
        dqb_isoftlimit: 0,
        dqb_curinodes: 0,
        dqb_btime: 0,
        dqb_itime: 0,
        dqb_valid: 0,
    }
}

fn quotactl(directory: &File, operation: c_int, project: u32, quota: &mut libc::dqblk) -> io::Result<()> {
    // `QCMD` of `linux/quota.h`.
    let command = (operation << 8) | PRJQUOTA;
    // SAFETY: the kernel reads or writes only `quota`, which is a valid `dqblk`.
    let result = unsafe {
        libc::syscall(
            libc::SYS_quotactl_fd,
            directory.as_raw_fd(),
            command,
            project,
            std::ptr::from_mut(quota),
        )
    };
    nix::errno::Errno::result(result).map(drop).map_err(Into::into)
}

/// Replaces the various errnos that mean "project quotas are not supported" with one helpful message.
fn explain_error(error: io::Error) -> io::Error {
    let unsupported =
        [libc::ESRCH, libc::ENOSYS, libc::EOPNOTSUPP, libc::EINVAL, libc::ENOTTY, libc::ENOTBLK];
    if error.raw_os_error().is_some_and(|code| unsupported.contains(&code)) {
        io::Error::other(
            "cannot limit the writable layer: the file system has no project quotas (ext4 and XFS support them \
             if mounted with prjquota)",
        )
    } else {
        error
    }
}
