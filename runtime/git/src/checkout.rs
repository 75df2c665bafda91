//! Writes a list of files to a directory, and tells afterwards which of its placeholders a program has used.
//!
//! The kernel does the detection, so it holds for every reader of every file format. A placeholder starts with an access
//! time of zero, which changes when a file is read, a link is read or followed, or a directory is listed. The directory
//! must therefore not be on a `noatime` mount.

use crate::files::{FileKind, ListedFile};
use crate::selection::Paths;
use anyhow::{Context as _, Result};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/v1\n";

/// The entries of a checkout that stand for something that has not been fetched.
#[derive(Debug)]
pub struct Placeholders {
    root: PathBuf,
    paths: Vec<PathBuf>,
    /// The placeholders of directories, by parent. They are links, because a lookup in a real directory leaves no trace.
    /// A listing of the parent shows that wrong type, so it counts as a use too.
    directories: BTreeMap<PathBuf, Vec<PathBuf>>,
}

/// Writes a commit's files into an empty directory. Git LFS pointers and submodules get no permissions, so that an
/// unprivileged process fails if it needs one, instead of using the wrong contents.
///
/// The list is not validated again, so a caller that does not trust it must be in a chroot.
pub fn check_out(mut files: &[u8], root: &Path) -> Result<Placeholders> {
    let mut placeholders =
        Placeholders { root: root.to_owned(), paths: Vec::new(), directories: BTreeMap::new() };
    while let Some(file) = ListedFile::take(&mut files)? {
        let path = Path::new(OsStr::from_bytes(file.path));
        let created = match file.contents {
            Some(contents) => create(&root.join(path), file.kind, contents),
            None => placeholders.create(path, file.kind),
        };
        created.with_context(|| format!("cannot create {}", file.path.escape_ascii()))?;
    }
    for parent in placeholders.directories.keys() {
        clear_access_time(&root.join(parent))?;
    }
    Ok(placeholders)
}

impl Placeholders {
    /// Whether the checkout has the whole commit.
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// The placeholders that have been used. Unless there are none, anything derived from the checkout may be wrong.
    pub fn used(&self) -> Paths {
        let accessed = self.paths.iter().filter(|path| self.was_accessed(path));
        let parents = self.directories.iter().filter(|(parent, _)| self.was_accessed(parent));
        let listed = parents.flat_map(|(_, directories)| directories);
        accessed.chain(listed).map(|path| path.as_os_str().as_bytes()).collect()
    }

    fn was_accessed(&self, path: &Path) -> bool {
        !self.root.join(path).symlink_metadata().is_ok_and(|metadata| metadata.atime() == 0)
    }

    fn create(&mut self, path: &Path, kind: FileKind) -> io::Result<()> {
        let location = self.root.join(path);
        match kind {
            // Not empty, because a reader may skip an empty file without reading it.
            FileKind::Regular | FileKind::Executable => create_file(&location, mode(kind))?.set_len(1)?,
            // A link to itself is an error for whoever follows it.
            FileKind::Directory | FileKind::Submodule | FileKind::Link => {
                symlink(path.file_name().unwrap_or_default(), &location)?
            }
        }
        if kind == FileKind::Directory {
            let parent = path.parent().unwrap_or(path);
            self.directories.entry(parent.to_owned()).or_default().push(path.to_owned());
        }
        self.paths.push(path.to_owned());
        clear_access_time(&location)
    }
}

fn create(path: &Path, kind: FileKind, contents: &[u8]) -> io::Result<()> {
    match kind {
        FileKind::Directory | FileKind::Submodule => DirBuilder::new().mode(mode(kind)).create(path),
        FileKind::Link => symlink(OsStr::from_bytes(contents), path),
        FileKind::Regular | FileKind::Executable => {
            let mode = if contents.starts_with(LFS_POINTER) { 0o000 } else { mode(kind) };
            create_file(path, mode)?.write_all(contents)
        }
    }
}

fn mode(kind: FileKind) -> u32 {
    match kind {
        FileKind::Submodule => 0o000,
        FileKind::Regular => 0o644,
        FileKind::Directory | FileKind::Executable | FileKind::Link => 0o755,
    }
}

fn create_file(path: &Path, mode: u32) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(mode).open(path)
}

fn clear_access_time(path: &Path) -> io::Result<()> {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: 0 },
        last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
