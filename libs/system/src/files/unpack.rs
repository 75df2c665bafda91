//! Unpacks an archive into a root directory.

use super::{Backend, DEPTH_MAX, IdRange, Native, Root, invalid_input};
use crate::tarball::{Entry, Kind, Reader};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, RawMode, Timespec, Timestamps, Uid, chownat, fchmod, fchown,
    futimens, linkat, mkdirat, renameat, statat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use std::ffi::OsString;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Options for how an archive is unpacked at its destination path.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// For an archive of a single file or directory: the name it gets when the destination is a directory.
    /// If `None`, the whole archive is unpacked into the destination directory.
    pub name: Option<OsString>,
    /// Only the contents of the archive's directory are unpacked, without the directory itself.
    pub contents_only: bool,
    /// Files keep their owners and special permissions. Otherwise they belong to the user that unpacks them.
    pub preserves_owners: bool,
    /// A file may replace a directory with all of its contents, and a directory may replace a file.
    pub replace: bool,
}

/// Unpacks an archive at `path` beneath `root`, as `cp` would: into an existing directory, or under the path's last
/// component.
///
/// # Errors
/// If the archive is damaged or contains paths that lead out of the target, if a directory is missing, or if
/// a system call fails.
pub fn unpack(root: &Root, path: &Path, target: &Target, archive: impl Read + Send) -> io::Result<()> {
    let Some(ids) = root.ids else { return unpack_with::<Native>(root, path, target, archive) };
    std::thread::scope(|scope| {
        let work = scope.spawn(|| {
            ids.create_files_as_root().and_then(|()| unpack_with::<Native>(root, path, target, archive))
        });
        work.join().unwrap_or_else(|_| Err(io::Error::other("the thread that unpacks the archive panicked")))
    })
}

pub(super) fn unpack_with<B: Backend>(
    root: &Root,
    path: &Path,
    target: &Target,
    archive: impl Read,
) -> io::Result<()> {
    let mut reader = Reader::new(archive);
    let Some(mut entry) = reader.next()? else {
        return Ok(());
    };
    let base = Destination::find::<B>(root, path, target, &entry)?;
    let mut directory_mtimes = Vec::new();
    loop {
        base.unpack_entry::<B>(&entry, &mut reader, target, &mut directory_mtimes)
            .map_err(|error| io::Error::new(error.kind(), format!("`{}`: {error}", entry.name())))?;
        match reader.next()? {
            Some(next) => entry = next,
            None => break,
        }
    }
    // Restore the directories' mtimes last, because adding a file to a directory changes its mtime.
    for (directory, mtime) in directory_mtimes.iter().rev() {
        let _ = futimens(directory, &timestamps(*mtime));
    }
    // Drain the input, so that the sender does not fail while writing the archive's last block.
    io::copy(&mut reader.into_inner(), &mut io::sink()).map(drop)
}

/// How to treat the first component of each path in the archive.
enum FirstComponent {
    Kept,
    Renamed(OsString),
    Dropped,
}

struct Destination {
    directory: OwnedFd,
    first: FirstComponent,
    /// The archive was created from a root directory, so its paths have no common first component.
    has_no_prefix: bool,
    ids: Option<IdRange>,
}

/// The maximum number of directories whose mtime is restored; each stays open until unpacking finishes.
const DIRECTORY_MTIMES_MAX: usize = 512;

impl Destination {
    /// Determines the base directory to unpack into. `entry` is the archive's first entry.
    fn find<B: Backend>(root: &Root, path: &Path, target: &Target, entry: &Entry) -> io::Result<Self> {
        let (root, ids) = (&root.directory, root.ids);
        let is_directory = entry.kind == Kind::Directory;
        let nameless = matches!(&entry.path[..], b"." | b"./" | b"/");
        let display_path = path.display();
        let as_directory = path.as_os_str().as_bytes().ends_with(b"/");
        let handle = match B::find(root, path, OFlags::empty()) {
            Ok(handle) => Some(handle),
            Err(Errno::NOENT) => None,
            Err(error) => return Err(error.into()),
        };
        let existing = handle.as_ref().map(B::stat).transpose()?;
        let existing = existing.map(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Directory);
        let directory = handle.filter(|_| existing == Some(true)).map(B::into_directory).transpose()?;
        match (directory, existing, &target.name) {
            (Some(directory), _, None) => {
                Ok(Self { directory, first: FirstComponent::Kept, has_no_prefix: nameless, ids })
            }
            (_, _, None) => {
                Err(invalid_input(format!("cannot unpack the archive: {display_path} is not a directory")))
            }
            (Some(directory), _, Some(_)) if target.contents_only => {
                Ok(Self { directory, first: FirstComponent::Dropped, has_no_prefix: nameless, ids })
            }
            (Some(directory), _, Some(name)) => Ok(Self {
                directory,
                first: FirstComponent::Renamed(name.clone()),
                has_no_prefix: nameless,
                ids,
            }),
            (_, Some(_), Some(_)) if is_directory || as_directory => {
                Err(invalid_input(format!("{display_path} is not a directory")))
            }
            (_, None, Some(_)) if as_directory && !is_directory => {
                Err(invalid_input(format!("no such directory: {display_path}")))
            }
            (_, _, Some(_)) => {
                let name = path
                    .file_name()
                    .ok_or_else(|| invalid_input(format!("{display_path} has no file name")))?;
                let parent = path.parent().unwrap_or(Path::new("/"));
                let directory =
                    B::find(root, parent, OFlags::DIRECTORY).and_then(B::into_directory).map_err(
                        |error| io::Error::new(error.kind(), format!("{}: {error}", parent.display())),
                    )?;
                Ok(Self {
                    directory,
                    first: FirstComponent::Renamed(name.to_owned()),
                    has_no_prefix: nameless,
                    ids,
                })
            }
        }
    }

    /// Splits an archive entry's path into components relative to the destination directory, renaming or dropping the
    /// first component as needed.
    fn components<'a>(&'a self, path: &'a [u8]) -> io::Result<Vec<&'a [u8]>> {
        let mut names: Vec<&[u8]> =
            path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
        if names.contains(&&b".."[..]) {
            return Err(invalid_input("the entry's path contains `..`"));
        }
        if names.len() > DEPTH_MAX {
            return Err(invalid_input(format!("the entry's path is deeper than {DEPTH_MAX} directories")));
        }
        // Archives of a file system root, or of a directory packed as `.`, have no top-level name.
        let has_name =
            !self.has_no_prefix && !matches!(path, b"." | b"./" | b"/") && !path.starts_with(b"./");
        match &self.first {
            FirstComponent::Kept => {}
            FirstComponent::Renamed(name) if has_name && !names.is_empty() => names[0] = name.as_bytes(),
            FirstComponent::Renamed(name) => names.insert(0, name.as_bytes()),
            FirstComponent::Dropped if has_name && !names.is_empty() => drop(names.remove(0)),
            FirstComponent::Dropped => {}
        }
        Ok(names)
    }

    fn unpack_entry<B: Backend>(
        &self,
        entry: &Entry,
        data: &mut impl Read,
        &Target { preserves_owners: archive, replace, .. }: &Target,
        directory_mtimes: &mut Vec<(OwnedFd, i64)>,
    ) -> io::Result<()> {
        let names = self.components(&entry.path)?;
        let Some((name, parents)) = names.split_last() else { return Ok(()) };
        let parent = self.open_parent::<B>(parents)?;
        let mut present = match statat(&parent, *name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Some(FileType::from_raw_mode(stat.st_mode)),
            Err(Errno::NOENT) => None,
            Err(error) => return Err(error.into()),
        };
        match (present, entry.kind) {
            (None, _) | (Some(FileType::Directory), Kind::Directory) => {}
            (Some(FileType::Directory), _) if replace => B::remove_tree(&parent, name, DEPTH_MAX)?,
            (Some(_), Kind::Directory) if replace => {
                unlinkat(&parent, *name, AtFlags::empty())?;
                present = None;
            }
            (Some(FileType::Directory), _) => {
                return Err(invalid_input("cannot overwrite a directory with a non-directory"));
            }
            (Some(_), Kind::Directory) => {
                return Err(invalid_input("cannot overwrite a non-directory with a directory"));
            }
            (Some(_), Kind::File) => {}
            (Some(_), _) => unlinkat(&parent, *name, AtFlags::empty())?,
        }
        let mode = Mode::from_raw_mode(entry.mode as RawMode & if archive { 0o7777 } else { 0o777 });
        let to_host = |id: u32| self.ids.filter(|_| archive).map_or(Ok(id), |ids| ids.host_id(id));
        let uid = Some(Uid::from_raw(to_host(entry.uid)?));
        let gid = Some(Gid::from_raw(to_host(entry.gid)?));
        match entry.kind {
            Kind::File => write_atomically::<B>(&parent, name, |mut file| {
                io::copy(data, &mut file)?;
                if archive {
                    fchown(&file, uid, gid)?;
                }
                fchmod(&file, mode)?;
                Ok(futimens(&file, &timestamps(entry.mtime))?)
            }),
            Kind::Directory => {
                if present.is_none() {
                    mkdirat(&parent, *name, Mode::from_raw_mode(0o700))?;
                }
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let directory = B::open_beneath(&parent, name, flags, Mode::empty())?;
                if archive {
                    fchown(&directory, uid, gid)?;
                }
                // As with `cp`, an existing directory keeps its permissions.
                if present.is_none() {
                    fchmod(&directory, mode)?;
                    if directory_mtimes.len() < DIRECTORY_MTIMES_MAX {
                        directory_mtimes.push((directory, entry.mtime));
                    }
                }
                Ok(())
            }
            Kind::Symlink => {
                symlinkat(&entry.link[..], &parent, *name)?;
                if archive {
                    chownat(&parent, *name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
                }
                Ok(utimensat(&parent, *name, &timestamps(entry.mtime), AtFlags::SYMLINK_NOFOLLOW)?)
            }
            Kind::HardLink => {
                let names = self.components(&entry.link)?;
                let (target, parents) =
                    names.split_last().ok_or_else(|| invalid_input("the link has no target"))?;
                Ok(linkat(&self.open_parent::<B>(parents)?, *target, &parent, *name, AtFlags::empty())?)
            }
            Kind::Fifo => B::create_fifo(&parent, name, mode),
            Kind::Device => Err(invalid_input("devices are not copied")),
        }
    }

    /// Opens a directory beneath the base, creating missing ones. Fails if the path contains a symlink.
    fn open_parent<B: Backend>(&self, names: &[&[u8]]) -> io::Result<OwnedFd> {
        let flags = B::DIRECTORY_FLAGS;
        let mut directory = rustix::io::fcntl_dupfd_cloexec(&self.directory, 3)?;
        if names.is_empty() {
            return Ok(directory);
        }
        match B::open_beneath(&directory, &names.join(&b'/'), flags, Mode::empty()) {
            Err(Errno::NOENT) => {}
            found => return Ok(found?),
        }
        for name in names {
            match mkdirat(&directory, *name, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            directory = B::open_beneath(&directory, name, flags, Mode::empty())?;
        }
        Ok(directory)
    }
}

/// Writes a file under a temporary name and renames it, so that an interrupted copy leaves the old file intact.
fn write_atomically<B: Backend>(
    parent: &OwnedFd,
    name: &[u8],
    write: impl FnOnce(File) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = format!(".rswarm-cp-{:016x}", RandomState::new().hash_one(name));
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = B::open_beneath(parent, temporary.as_bytes(), flags, Mode::from_raw_mode(0o600))?;
    write(file.into()).and_then(|()| Ok(renameat(parent, &temporary, parent, name)?)).inspect_err(|_| {
        // Ignore a failure to clean up, so that the original error is reported.
        let _ = unlinkat(parent, &temporary, AtFlags::empty());
    })
}

fn timestamps(mtime: i64) -> Timestamps {
    let time = Timespec { tv_sec: mtime, tv_nsec: 0 };
    Timestamps { last_access: time, last_modification: time }
}
