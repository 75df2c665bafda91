//! Reads and changes the files of a volume without following symbolic links, which a container controls.

use super::manifest::{Content, Entry, Manifest, hash, split};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, RenameFlags, ResolveFlags, Uid, fchmod, fchown, open,
    openat, openat2, readlinkat, renameat, renameat_with, statat, syncfs, unlinkat,
};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::Path;

/// The maximum directory depth when searching for changed files.
const DEPTH_MAX: usize = 400;
const DIRECTORY_FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// Flags for opening a file. `NONBLOCK` prevents a hang if the file has been replaced by a FIFO.
const FILE_FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

pub(super) struct Tree(OwnedFd);

impl Tree {
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        Ok(Self(open(root, DIRECTORY_FLAGS, Mode::empty())?))
    }

    /// The entry at a path. A file is hashed only if its size matches one of the `expected` entries. Other files,
    /// including special files, get a placeholder content that matches no manifest.
    pub(super) fn find(&self, path: &str, expected: &[Option<&Entry>]) -> io::Result<Option<Entry>> {
        let Some((parent, name)) = self.open_parent(path)? else { return Ok(None) };
        let stat = match statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => return Ok(None),
            stat => stat?,
        };
        let size = stat.st_size.cast_unsigned();
        let has_size =
            |entry: &&Entry| matches!(entry.content, Content::File { size: known, .. } if known == size);
        let content = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Content::Directory,
            FileType::Symlink => Content::Link {
                target: readlinkat(&parent, name, Vec::new())?.to_string_lossy().into_owned(),
            },
            FileType::RegularFile if expected.iter().flatten().any(has_size) => {
                hash(io::Read::take(File::from(openat(&parent, name, FILE_FLAGS, Mode::empty())?), size + 1))?
            }
            _ => Content::File { digest: String::new(), size },
        };
        Ok(Some(Entry { content, mode: stat.st_mode & 0o7777, owner: (stat.st_uid, stat.st_gid) }))
    }

    /// The names in a directory.
    pub(super) fn list_names(&self, path: &str) -> io::Result<Vec<String>> {
        let Some(directory) = self.open_directory(path)? else { return Ok(Vec::new()) };
        let names = Dir::new(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut names = names.collect::<io::Result<Vec<String>>>()?;
        names.retain(|name| name != "." && name != "..");
        names.sort();
        Ok(names)
    }

    /// Calls `visit` for each file at or below `path` that differs from `base`.
    pub(super) fn visit_changed_files(
        &self,
        base: &Manifest,
        path: &str,
        visit: &mut dyn FnMut(&str),
    ) -> io::Result<()> {
        let base_entry = base.entries.get(path);
        match self.find(path, &[base_entry])? {
            Some(entry) if entry.is_directory() && path.split('/').count() < DEPTH_MAX => {
                for name in self.list_names(path)? {
                    self.visit_changed_files(base, format!("{path}/{name}").trim_start_matches('/'), visit)?;
                }
            }
            Some(entry) if base_entry.is_none_or(|base_entry| base_entry.content != entry.content) => {
                visit(path)
            }
            // Report a non-UTF-8 name as changed. It was listed lossily, which is why the lookup found nothing.
            None if path.contains(char::REPLACEMENT_CHARACTER) => visit(path),
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Removes a file, or a directory with its contents.
    pub(super) fn remove(&self, path: &str) -> io::Result<()> {
        let Some((parent, name)) = self.open_parent(path)? else { return Ok(()) };
        match unlinkat(&parent, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(Errno::ISDIR) => {
                std::fs::remove_dir_all(format!("/proc/self/fd/{}/{name}", parent.as_raw_fd()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Removes a directory unless it still has files.
    pub(super) fn remove_if_empty(&self, path: &str) -> io::Result<()> {
        let Some((parent, name)) = self.open_parent(path)? else { return Ok(()) };
        match unlinkat(&parent, name, AtFlags::REMOVEDIR) {
            Ok(()) | Err(Errno::NOENT | Errno::NOTEMPTY | Errno::NOTDIR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Moves a file of the same file system to `path`.
    pub(super) fn move_into_place(&self, staged: &Path, path: &str) -> io::Result<()> {
        let (parent, name) = self.open_parent(path)?.ok_or(Errno::NOENT)?;
        Ok(renameat(CWD, staged, parent, name)?)
    }

    /// Gives a file the contents of `staged`, and keeps its inode, which running containers may have mounted. While that
    /// is rewritten, the staged file takes its place, so that a crash leaves a complete version at `path`.
    pub(super) fn overwrite(&self, staged: &Path, path: &str, entry: &Entry) -> io::Result<()> {
        let (parent, name) = self.open_parent(path)?.ok_or(Errno::NOENT)?;
        let mut contents = File::open(staged)?;
        let exchange = || renameat_with(CWD, staged, &parent, name, RenameFlags::EXCHANGE);
        match exchange() {
            // There is no file yet, or the file system cannot exchange two.
            Err(Errno::NOENT | Errno::INVAL) => return self.move_into_place(staged, path),
            exchanged => exchanged?,
        }
        if !staged.symlink_metadata()?.is_file() {
            return Ok(());
        }

        let mut mounted = match File::options().write(true).open(staged) {
            // A running program keeps its old file.
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => return Ok(()),
            opened => opened?,
        };
        let size = io::copy(&mut contents, &mut mounted)?;
        mounted.set_len(size)?;
        set_metadata(&mounted, entry)?;
        mounted.sync_all()?;
        Ok(exchange()?)
    }

    /// Gives a file or a directory the entry's mode and owner.
    pub(super) fn update(&self, path: &str, entry: &Entry) -> io::Result<()> {
        let (parent, name) = self.open_parent(path)?.ok_or(Errno::NOENT)?;
        set_metadata(openat(parent, name, FILE_FLAGS, Mode::empty())?, entry)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        Ok(syncfs(&self.0)?)
    }

    fn open_parent<'a>(&self, path: &'a str) -> io::Result<Option<(OwnedFd, &'a str)>> {
        let (parent, name) = if path.is_empty() { ("", ".") } else { split(path) };
        Ok(self.open_directory(parent)?.map(|parent| (parent, name)))
    }

    pub(super) fn open_directory(&self, path: &str) -> io::Result<Option<OwnedFd>> {
        let path = if path.is_empty() { "." } else { path };
        let resolve_flags = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        match openat2(&self.0, path, DIRECTORY_FLAGS, Mode::empty(), resolve_flags) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }
}

pub(super) fn set_metadata(file: impl AsFd, entry: &Entry) -> io::Result<()> {
    match fchown(&file, Some(Uid::from_raw(entry.owner.0)), Some(Gid::from_raw(entry.owner.1))) {
        // Ignore `EINVAL`, which means that the UID or GID is not mapped in this user namespace.
        Ok(()) | Err(Errno::INVAL) => Ok(fchmod(file, Mode::from_raw_mode(entry.mode))?),
        Err(error) => Err(error.into()),
    }
}
