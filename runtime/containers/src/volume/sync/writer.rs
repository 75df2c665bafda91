//! The receiving side of a volume sync: applies changes to a directory tree to which it has exclusive access.

use super::writeback::Writeback;
use super::{Change, Entry, XATTR_MAX, error_with_path, is_portable_xattr};
use crate::volume::copy::{directory_flags, open_directory};
use rustix::fs::{
    AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, UTIME_OMIT,
    Uid, XattrFlags, chmodat, chownat, fallocate, fchmod, fchown, flistxattr, fremovexattr, fsetxattr,
    futimens, linkat, mkdirat, mknodat, openat, openat2, statat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

/// Applies the changes from a [`Scanner`](super::Scanner), which may be untrusted.
pub struct Writer {
    root: Arc<OwnedFd>,
    /// The last directory that was opened, with its path.
    cached_parent: Option<(Vec<u8>, Arc<OwnedFd>)>,
    /// The file that receives data. Its metadata is set last, because a write clears some of it.
    file: Option<(File, Entry)>,
    /// The directories whose metadata is applied at the end of the round, once their contents are complete.
    pending_directories: Vec<Entry>,
    xattr_name_buffer: Vec<u8>,
    /// `None` if the tree need not survive a crash.
    writeback: Option<Writeback>,
}

impl Writer {
    /// Opens the existing directory `root`.
    pub fn open(root: &Path) -> io::Result<Self> {
        let root = Arc::new(open_directory(root)?);
        let names = vec![0; XATTR_MAX];
        Ok(Self {
            root,
            cached_parent: None,
            file: None,
            pending_directories: Vec::new(),
            xattr_name_buffer: names,
            writeback: Some(Writeback::default()),
        })
    }

    /// Disables syncing to disk, for a tree that need not survive a crash.
    #[must_use]
    pub fn without_sync(self) -> Self {
        Self { writeback: None, ..self }
    }

    /// Applies one change.
    pub fn apply(&mut self, change: Change) -> io::Result<()> {
        match change {
            Change::Entry(entry) => {
                self.close_file()?;
                let path = entry.path.clone();
                self.create(entry).map_err(|error| error_with_path(&path, error))
            }
            Change::Data { offset, bytes } => {
                let (file, entry) = self.file_for_range(offset, bytes.len() as u64)?;
                file.write_all_at(&bytes, offset).map_err(|error| error_with_path(&entry.path, error))?;
                if let (Some(writeback), Some((file, _))) = (&mut self.writeback, &self.file) {
                    writeback.after_write(file, bytes.len() as u64)?;
                }
                Ok(())
            }
            Change::Hole { offset, length } => {
                let (file, entry) = self.file_for_range(offset, length.min(super::BLOCK_BYTES as u64))?;
                match fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)
                {
                    Err(Errno::OPNOTSUPP) => {
                        file.write_all_at(&vec![0; super::BLOCK_BYTES.min(length as usize)], offset)
                    }
                    punched => punched.map_err(Into::into),
                }
                .map_err(|error| error_with_path(&entry.path, error))
            }
            Change::Remove(path) => {
                self.close_file()?;
                let (parent, name) = split(&path)?;
                match self.open_directory(parent) {
                    // The file was already removed with its parent directory.
                    Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(()),
                    parent => self.remove(&*parent?, name).map_err(|error| error_with_path(&path, error)),
                }
            }
        }
    }

    /// Applies the pending file and directory metadata, then syncs the tree to disk unless syncing is disabled.
    pub fn finish_round(&mut self) -> io::Result<()> {
        self.close_file()?;
        while let Some(entry) = self.pending_directories.pop() {
            let opened = self.open_directory(&entry.path).map_err(io::Error::from);
            opened
                .and_then(|opened| self.set_metadata(&opened, &entry))
                .map_err(|error| error_with_path(&entry.path, error))?;
        }
        self.writeback.as_mut().map_or(Ok(()), |writeback| writeback.sync_all(&*self.root))
    }

    fn create(&mut self, entry: Entry) -> io::Result<()> {
        let kind = entry.file_type();
        if entry.path.is_empty() && kind == FileType::Directory && !entry.is_link {
            self.pending_directories.push(entry);
            return Ok(());
        }
        let (parent, name) = split(&entry.path)?;
        let parent = self.make_directory(parent)?;
        let existing = statat(&*parent, name, AtFlags::SYMLINK_NOFOLLOW)
            .ok()
            .map(|it| FileType::from_raw_mode(it.st_mode));
        let is_updated = existing == Some(kind)
            && !entry.is_link
            && matches!(kind, FileType::Directory | FileType::RegularFile);
        if existing.is_some() && !is_updated {
            self.remove(&parent, name)?;
        }
        let private = Mode::from_raw_mode(0o700);
        match kind {
            _ if entry.is_link => {
                let (directory, first) = split(&entry.target)?;
                return Ok(linkat(self.open_directory(directory)?, first, &*parent, name, AtFlags::empty())?);
            }
            FileType::Directory => {
                if !is_updated {
                    mkdirat(&*parent, name, private)?;
                }
                self.pending_directories.push(entry);
                return Ok(());
            }
            FileType::RegularFile => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let file = File::from(openat(&*parent, name, flags, private)?);
                file.set_len(entry.size)?;
                self.file = Some((file, entry));
                return Ok(());
            }
            FileType::Symlink => symlinkat(&entry.target[..], &*parent, name)?,
            FileType::Fifo | FileType::CharacterDevice | FileType::BlockDevice => {
                mknodat(&*parent, name, kind, private, entry.device)?;
            }
            FileType::Socket | FileType::Unknown => return Err(io::Error::other("the file type is unknown")),
        }
        let (uid, gid) = owner(&entry)?;
        chownat(&*parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        if kind != FileType::Symlink {
            chmodat(&*parent, name, permissions(&entry), AtFlags::empty())?;
        }
        Ok(utimensat(&*parent, name, &timestamps(&entry), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// The open file, if this range lies within it.
    fn file_for_range(&self, offset: u64, length: u64) -> io::Result<&(File, Entry)> {
        let contains_range =
            |(_, entry): &&(File, Entry)| offset.checked_add(length).is_some_and(|end| end <= entry.size);
        self.file
            .as_ref()
            .filter(contains_range)
            .ok_or_else(|| io::Error::other("received data outside the current file"))
    }

    fn close_file(&mut self) -> io::Result<()> {
        let Some((file, entry)) = self.file.take() else { return Ok(()) };
        self.set_metadata(&file, &entry).map_err(|error| error_with_path(&entry.path, error))?;
        self.writeback.as_mut().map_or(Ok(()), |writeback| writeback.after_file(&*self.root))
    }

    /// Sets owner, attributes, mode and time, in an order in which no step undoes another.
    fn set_metadata(&mut self, file: &impl AsFd, entry: &Entry) -> io::Result<()> {
        let (uid, gid) = owner(entry)?;
        fchown(file, Some(uid), Some(gid))?;
        let length = match flistxattr(file, &mut self.xattr_name_buffer[..]) {
            Err(Errno::OPNOTSUPP) => 0,
            listed => listed?,
        };
        for name in
            self.xattr_name_buffer[..length].split(|byte| *byte == 0).filter(|name| is_portable_xattr(name))
        {
            fremovexattr(file, name)?;
        }
        for (name, value) in entry.xattrs.iter().filter(|(name, _)| is_portable_xattr(name)) {
            fsetxattr(file, &name[..], value, XattrFlags::empty())
                .map_err(|error| error_with_path(name, error))?;
        }
        fchmod(file, permissions(entry))?;
        Ok(futimens(file, &timestamps(entry))?)
    }

    fn remove(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        match unlinkat(parent, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(Errno::ISDIR) => {
                self.cached_parent = None;
                let parent = format!("/proc/self/fd/{}", parent.as_raw_fd());
                std::fs::remove_dir_all(Path::new(&parent).join(OsStr::from_bytes(name)))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Opens a directory, and creates it if an archive has no entry for it.
    fn make_directory(&mut self, path: &[u8]) -> io::Result<Arc<OwnedFd>> {
        match self.open_directory(path) {
            Err(Errno::NOENT) => {}
            opened => return Ok(opened?),
        }
        let mut directory = self.root.clone();
        for name in path.split(|byte| *byte == b'/') {
            match mkdirat(&*directory, name, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            directory = Arc::new(openat(&*directory, name, directory_flags(), Mode::empty())?);
        }
        Ok(directory)
    }

    fn open_directory(&mut self, path: &[u8]) -> Result<Arc<OwnedFd>, Errno> {
        match &self.cached_parent {
            _ if path.is_empty() => return Ok(self.root.clone()),
            Some((known, directory)) if known == path => return Ok(directory.clone()),
            _ => {}
        }
        let resolve_flags = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let directory =
            Arc::new(openat2(&*self.root, path, directory_flags(), Mode::empty(), resolve_flags)?);
        self.cached_parent = Some((path.to_vec(), directory.clone()));
        Ok(directory)
    }
}

/// Splits a path into its parent directory and file name. Rejects paths that could escape the tree.
fn split(path: &[u8]) -> io::Result<(&[u8], &[u8])> {
    if path.split(|byte| *byte == b'/').any(|name| matches!(name, b"" | b"." | b"..")) {
        return Err(error_with_path(path, io::Error::other("the path is not inside the volume")));
    }
    Ok(path
        .iter()
        .rposition(|byte| *byte == b'/')
        .map_or((&[][..], path), |at| (&path[..at], &path[at + 1..])))
}

fn owner(entry: &Entry) -> io::Result<(Uid, Gid)> {
    if entry.uid == u32::MAX || entry.gid == u32::MAX {
        Err(io::Error::other("the file's owner is invalid"))
    } else {
        Ok((Uid::from_raw(entry.uid), Gid::from_raw(entry.gid)))
    }
}

fn permissions(entry: &Entry) -> Mode {
    Mode::from_raw_mode(entry.mode & 0o7777)
}

fn timestamps(entry: &Entry) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: entry.mtime.0, tv_nsec: entry.mtime.1.min(999_999_999).into() },
    }
}
