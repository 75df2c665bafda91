//! A context in a directory of this machine.

use super::{Entry, Kind, Stamp, Tree, components, split};
use rustix::fs::{Mode, OFlags, openat};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// `NONBLOCK` keeps a file that has been replaced by a FIFO from blocking the build.
const READ_FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK);

pub struct Directory {
    path: PathBuf,
    root: OwnedFd,
    checkout: Option<CheckoutView>,
}

/// Overrides the modes and modification times of a Git checkout, so that they do not depend on the umask or the clock.
#[derive(Clone, Copy)]
pub struct CheckoutView {
    pub committed_seconds: i64,
    pub keep_git_dir: bool,
}

impl Directory {
    pub fn new(path: &Path, checkout: Option<CheckoutView>) -> io::Result<Self> {
        let path = path.canonicalize()?;
        let root = rustix::fs::open(&path, READ_FLAGS | OFlags::DIRECTORY, Mode::empty())?;
        Ok(Self { path, root, checkout })
    }

    /// The canonical path of the root.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Tree for Directory {
    fn names(&self, directory: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let entries = fs::read_dir(self.path.join(OsStr::from_bytes(directory)))?;
        entries.map(|entry| Ok(entry?.file_name().into_vec())).collect()
    }

    fn entry(&self, path: &[u8]) -> io::Result<Option<Entry>> {
        if self.checkout.is_some_and(|view| !view.keep_git_dir && split(path).1 == b".git") {
            return Ok(None);
        }
        let path = self.path.join(OsStr::from_bytes(path));
        let metadata = match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            metadata => metadata?,
        };
        let kind = match metadata.file_type() {
            it if it.is_file() => Kind::File,
            it if it.is_dir() => Kind::Directory,
            it if it.is_symlink() => Kind::Symlink(fs::read_link(&path)?.into_os_string().into_vec()),
            _ => return Ok(None),
        };
        let (mode, modified_seconds) = match self.checkout {
            Some(view) => (if metadata.mode() & 0o100 == 0 { 0o644 } else { 0o755 }, view.committed_seconds),
            None => (metadata.mode() & 0o7777, metadata.mtime()),
        };
        let nanos =
            |seconds: i64, nanos| seconds.saturating_mul(1_000_000_000).saturating_add(nanos).max(0) as u64;
        let stamp = Stamp {
            size: if kind == Kind::File { metadata.len() } else { 0 },
            inode: metadata.ino(),
            modified_ns: nanos(metadata.mtime(), metadata.mtime_nsec()),
            changed_ns: nanos(metadata.ctime(), metadata.ctime_nsec()),
        };
        Ok(Some(Entry { kind, mode, modified_seconds, stamp, sha256: None }))
    }

    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        let mut opened = None;
        for name in components(path) {
            opened = Some(openat(opened.as_ref().unwrap_or(&self.root), name, READ_FLAGS, Mode::empty())?);
        }
        match opened.map(File::from) {
            Some(file) if file.metadata()?.is_file() => Ok(Box::new(file)),
            _ => Err(io::Error::other("the path is not a regular file")),
        }
    }
}
