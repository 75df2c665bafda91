//! Confines paths with `openat2`, and refers to files with `O_PATH` descriptors.

use super::backend::{Backend, READ_FLAGS};
use super::invalid_input;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, mknodat, openat, openat2, readlinkat,
    unlinkat,
};
use rustix::io::{Errno, Result};
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

const RESOLVE_FLAGS: ResolveFlags =
    ResolveFlags::BENEATH.union(ResolveFlags::NO_SYMLINKS).union(ResolveFlags::NO_MAGICLINKS);

pub struct Linux;

impl Backend for Linux {
    type Handle = OwnedFd;

    const DIRECTORY_FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

    fn find(root: &OwnedFd, path: &Path, flags: OFlags) -> Result<OwnedFd> {
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        openat2(root, path, OFlags::PATH | OFlags::CLOEXEC | flags, Mode::empty(), resolve)
    }

    fn find_entry(directory: &OwnedFd, name: &CStr) -> Result<OwnedFd> {
        openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
    }

    fn stat(file: &OwnedFd) -> Result<Stat> {
        fstat(file)
    }

    fn read_link(file: &OwnedFd) -> Result<CString> {
        readlinkat(file, c"", Vec::new())
    }

    fn open(file: &OwnedFd, flags: OFlags) -> Result<OwnedFd> {
        // Reopen the `O_PATH` descriptor through `/proc`, so that the file's path is not resolved again.
        openat(CWD, format!("/proc/self/fd/{}", file.as_raw_fd()), READ_FLAGS | flags, Mode::empty())
    }

    fn into_directory(file: OwnedFd) -> Result<OwnedFd> {
        Ok(file)
    }

    fn open_beneath(directory: &OwnedFd, path: &[u8], flags: OFlags, mode: Mode) -> Result<OwnedFd> {
        openat2(directory, path, flags, mode, RESOLVE_FLAGS)
    }

    fn create_fifo(parent: &OwnedFd, name: &[u8], mode: Mode) -> io::Result<()> {
        Ok(mknodat(parent, name, FileType::Fifo, mode, 0)?)
    }

    fn remove_tree(parent: &OwnedFd, name: &[u8], depth_max: usize) -> io::Result<()> {
        let depth_max = depth_max
            .checked_sub(1)
            .ok_or_else(|| invalid_input("the directories to remove are nested too deeply"))?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory =
            match openat2(parent, name, flags, Mode::empty(), RESOLVE_FLAGS | ResolveFlags::NO_XDEV) {
                Err(Errno::XDEV) => return Err(invalid_input("cannot overwrite a mount point")),
                opened => opened?,
            };
        for entry in rustix::fs::Dir::read_from(&directory)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if name != b"." && name != b".." {
                match unlinkat(&directory, name, AtFlags::empty()) {
                    Err(Errno::ISDIR) => Self::remove_tree(&directory, name, depth_max)?,
                    removed => removed?,
                }
            }
        }
        Ok(unlinkat(parent, name, AtFlags::REMOVEDIR)?)
    }
}
