//! A tree of files on the disk: one directory, or several layers mounted as one.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use rswarm_containers::image::{is_image_xattr, read_xattrs};
use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, Timespec, openat2, readlinkat};
use rustix::io::Errno;

use super::{Data, Entry, Kind, Tree};

/// A file tree on disk. The [`Data`] of its files stays readable as long as this value exists and the files are not
/// modified.
pub struct DiskTree(OwnedFd);

impl DiskTree {
    pub fn open(directory: &Path) -> Result<Self> {
        Ok(Self(rswarm_system::files::open_directory(directory)?))
    }

    /// Mounts layers, topmost first.
    pub fn mount(layers: &[PathBuf], tmp: &Path) -> Result<Self> {
        Ok(Self(rswarm_containers::layer_tree::open(layers, tmp).context("cannot mount the layers")?))
    }

    fn find(&self, path: &Path) -> Result<Option<File>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        match openat2(&self.0, Path::new(".").join(path), flags, Mode::empty(), resolve) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            opened => Ok(Some(opened.with_context(|| format!("cannot read /{}", path.display()))?.into())),
        }
    }
}

impl Tree for DiskTree {
    fn get(&self, path: &Path) -> Result<Option<Entry>> {
        let Some(file) = self.find(path)? else { return Ok(None) };
        let metadata = file.metadata()?;
        let kind = match FileType::from_raw_mode(metadata.mode()) {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => Kind::File {
                data: Data::Disk(descriptor_path(&self.0).join(path)),
                size: metadata.len(),
                inode: (metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino())),
            },
            FileType::Symlink => {
                Kind::Symlink(OsString::from_vec(readlinkat(&file, c"", Vec::new())?.into_bytes()).into())
            }
            other => Kind::Special(other, metadata.rdev()),
        };
        let mut entry = Entry::new(kind, metadata.mode() & 0o7777);
        entry.owner = (metadata.uid(), metadata.gid());
        entry.modified = Some(Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() });
        if metadata.is_file() || metadata.is_dir() {
            entry.xattrs = read_xattrs(&descriptor_path(&file))?;
            entry.xattrs.retain(|(name, _)| is_image_xattr(name));
        }
        Ok(Some(entry))
    }

    fn names(&self, directory: &Path) -> Result<Vec<OsString>> {
        let Some(directory) = self.find(directory)? else { return Ok(Vec::new()) };
        let names = fs::read_dir(descriptor_path(&directory))?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }
}

pub fn descriptor_path(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
