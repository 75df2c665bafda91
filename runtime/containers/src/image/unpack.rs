//! Unpacks layers into directories that overlayfs can stack.
//!
//! The kernel resolves every path beneath the layer's directory (`openat2`, `RESOLVE_IN_ROOT`), so no
//! symbolic link can lead out of the layer. The image format marks deletions with files named `.wh.*`; here
//! they become overlayfs whiteouts: a character device 0:0, or an `opaque` attribute.
//!
//! The rules follow containerd's `pkg/archive/tar.go`; docs/design/containers.md lists the differences.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::File;
use std::hash::BuildHasher as _;
use std::io::{self, BufWriter, Read, Seek as _, SeekFrom};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, Uid, XattrFlags, chownat,
    fchmod, fchown, fsetxattr, futimens, linkat, makedev, mkdirat, mknodat, openat2, readlinkat, statat,
    symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;

use super::compression::decompress;
use super::digest::LimitedHashReader;
use super::scratch::{LARGE_FILE_BYTES, discard_path, start_writeback};
use super::tarball::{Entry, Kind, Reader};
use super::{Digest, SizeLimits};

pub const WHITEOUT_PREFIX: &[u8] = b".wh.";
pub const OPAQUE_WHITEOUT: &[u8] = b".wh..wh..opq";
/// The directory in which aufs keeps the targets of hard links.
const AUFS_LINKS: &[u8] = b".wh..wh.plnk";
/// The kernel's limit for the symbolic links in one path.
const SYMLINKS_MAX: usize = 40;
/// The maximum number of directories whose modification time is restored. This is cosmetic, and costs memory.
const DIRECTORY_MTIMES_MAX: usize = 100_000;
/// The buffer size for copying a file, in bytes.
const COPY_BUFFER_BYTES: u64 = 1 << 17;
/// The major and minor numbers of `/dev/null`, `zero`, `full`, `random`, `urandom` and `tty`.
const COMMON_DEVICES: [(u32, u32); 6] = [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0)];
/// The maximum number of components in a path within a layer.
pub const DEPTH_MAX: usize = 512;

/// The xattr namespace that overlayfs uses on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XattrNamespace {
    /// `trusted.overlay.*`: needs `CAP_SYS_ADMIN` in the initial user namespace.
    Trusted,
    /// `user.overlay.*`: for mounts with the option `userxattr`, in a user namespace.
    User,
}

impl XattrNamespace {
    pub fn opaque_xattr_name(self) -> &'static str {
        match self {
            Self::Trusted => "trusted.overlay.opaque",
            Self::User => "user.overlay.opaque",
        }
    }
}

/// Unpacks the layer in `blob` into the empty directory `root`. Returns the digest of the uncompressed tar.
///
/// # Errors
/// An [`io::Error`] that names the rejected or truncated entry. `root` is then incomplete:
/// remove it.
pub fn unpack_layer(
    blob: impl Read,
    root: &Path,
    xattr_namespace: XattrNamespace,
    limits: &SizeLimits,
) -> io::Result<Digest> {
    unpack_tar(decompress(blob)?, root, xattr_namespace, limits)
}

/// Like [`unpack_layer`], for an archive that is not compressed.
pub fn unpack_tar(
    tar: Box<dyn Read + '_>,
    root: &Path,
    xattr_namespace: XattrNamespace,
    limits: &SizeLimits,
) -> io::Result<Digest> {
    let mut unpacker = Unpacker::new(root, xattr_namespace, limits)?;
    // Limit the tar stream to the maximum file data plus an allowance for each entry's header and padding.
    let max_bytes =
        limits.layer_bytes.saturating_add(limits.layer_entries.saturating_mul(2048)).saturating_add(1 << 20);
    let mut reader = Reader::for_layer(LimitedHashReader::new(tar, max_bytes));
    while let Some(entry) = reader.next()? {
        unpacker.unpack_entry(&entry, &mut reader).map_err(|error| {
            io::Error::new(error.kind(), format!("entry `{}`: {}", entry.name(), describe_error(&error)))
        })?;
    }
    remove_entry(&unpacker.root, AUFS_LINKS)?;
    unpacker.set_directory_times();
    reader.into_inner().finish()
}

fn invalid_layer_error(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// Formats an error, with a readable message for a truncated layer.
pub fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "unexpected end of data".into(),
        _ => error.to_string(),
    }
}

struct Unpacker<'a> {
    root: OwnedFd,
    xattr_namespace: XattrNamespace,
    limits: &'a SizeLimits,
    entries: u64,
    bytes: u64,
    directory_mtimes: Vec<(PathBuf, i64)>,
    /// The cached parent directory of the previous entry. Entries are usually sorted, so it is often reused.
    last_directory: Option<(Vec<u8>, OwnedFd)>,
    /// The hashed paths of the device entries, most of which are skipped, and with them their hard links.
    devices: HashSet<u64>,
}

impl<'a> Unpacker<'a> {
    fn new(root: &Path, xattr_namespace: XattrNamespace, limits: &'a SizeLimits) -> io::Result<Self> {
        let root = OwnedFd::from(File::open(root)?);
        fchmod(&root, Mode::from_raw_mode(0o755))?;
        Ok(Self {
            root,
            xattr_namespace,
            limits,
            entries: 0,
            bytes: 0,
            directory_mtimes: Vec::new(),
            last_directory: None,
            devices: HashSet::new(),
        })
    }

    fn unpack_entry(&mut self, entry: &Entry, data: &mut impl Read) -> io::Result<()> {
        self.entries += 1;
        if self.entries > self.limits.layer_entries {
            return Err(invalid_layer_error(format!(
                "the layer has more than {} entries",
                self.limits.layer_entries
            )));
        }
        let parts = split_components(&entry.path)?;
        let Some((name, parents)) = parts.split_last() else {
            return if entry.kind == Kind::Directory { self.apply_root_entry(entry) } else { Ok(()) };
        };
        let is_aufs_metadata = *name != OPAQUE_WHITEOUT && name.starts_with(b".wh..wh.");
        let is_deleted =
            parents != [AUFS_LINKS] && parents.iter().any(|part| part.starts_with(WHITEOUT_PREFIX));
        if is_aufs_metadata || is_deleted {
            return Ok(());
        }
        if entry.kind == Kind::Device && !name.starts_with(WHITEOUT_PREFIX) {
            self.devices.insert(self.devices.hasher().hash_one(&parts));
            // Each container mounts its own `/dev` over these, so they can never be opened.
            if parts[0] == b"dev" {
                return Ok(());
            }
        }
        if entry.kind == Kind::HardLink && self.links_to_skipped_device(entry)? {
            return Ok(());
        }
        let parent = self.open_or_create_dir(parents)?;
        if *name == OPAQUE_WHITEOUT {
            let directory = open_dir_nofollow(&parent, b".")?;
            return Ok(fsetxattr(
                directory,
                self.xattr_namespace.opaque_xattr_name(),
                b"y",
                XattrFlags::empty(),
            )?);
        }
        if let Some(hidden) = name.strip_prefix(WHITEOUT_PREFIX) {
            return self.create_whiteout(&parent, hidden);
        }
        self.create(entry, &parent, name, data)
    }

    /// Applies the owner and mode from the tar entry for the layer's root directory.
    fn apply_root_entry(&self, entry: &Entry) -> io::Result<()> {
        self.chown(|uid, gid| fchown(&self.root, uid, gid), entry)?;
        Ok(fchmod(&self.root, Mode::from_raw_mode(entry.mode))?)
    }

    /// Opens a directory beneath the root, creating it and its parents if missing.
    fn open_or_create_dir(&mut self, parts: &[&[u8]]) -> io::Result<OwnedFd> {
        let path = parts.join(&b'/');
        if let Some((last, directory)) = &self.last_directory
            && *last == path
        {
            return directory.try_clone();
        }
        // Only the slow path knows how deep a symbolic link leads.
        let directory = match self.open_directory_with(&path, ResolveFlags::NO_SYMLINKS) {
            Ok(directory) => directory,
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => self.make_directories(parts)?,
            Err(error) => return Err(error.into()),
        };
        self.last_directory = Some((path, directory.try_clone()?));
        Ok(directory)
    }

    fn open_directory(&self, path: &[u8]) -> Result<OwnedFd, Errno> {
        self.open_directory_with(path, ResolveFlags::NO_MAGICLINKS)
    }

    fn open_directory_with(&self, path: &[u8], resolve: ResolveFlags) -> Result<OwnedFd, Errno> {
        if path.is_empty() {
            return rustix::io::fcntl_dupfd_cloexec(&self.root, 3);
        }
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        openat2(&self.root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT | resolve)
    }

    /// Creates the missing directories of a path, including those that its symbolic links lead to.
    fn make_directories(&self, parts: &[&[u8]]) -> io::Result<OwnedFd> {
        let mut remaining: Vec<Vec<u8>> = parts.iter().rev().map(|part| part.to_vec()).collect();
        let mut resolved: Vec<Vec<u8>> = Vec::new();
        let mut directory = self.root.try_clone()?;
        let mut symlinks = 0;
        while let Some(name) = remaining.pop() {
            if name == b".." {
                // As for a container, the root is its own parent.
                resolved.pop();
                directory = self.open_directory(&resolved.join(&b'/'))?;
                continue;
            }
            match existing_kind(&directory, &name)? {
                None => make_directory(&directory, &name)?,
                Some(ExistingKind::Directory) => {}
                Some(ExistingKind::Whiteout) => self.replace_whiteout(&directory, &name)?,
                Some(ExistingKind::Other) => {
                    let target = symlink_target(&directory, &name)?;
                    symlinks += 1;
                    if symlinks > SYMLINKS_MAX {
                        return Err(Errno::LOOP.into());
                    }
                    if target.starts_with(b"/") {
                        resolved.clear();
                        directory = self.root.try_clone()?;
                    }
                    remaining.extend(components(&target).rev().map(<[u8]>::to_vec));
                    continue;
                }
            }
            directory = open_dir_nofollow(&directory, &name)?;
            resolved.push(name);
            check_depth(resolved.len())?;
        }
        Ok(directory)
    }

    /// Creates a directory in place of a whiteout. It is opaque, so the contents of lower layers stay hidden.
    fn replace_whiteout(&self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        unlinkat(parent, name, AtFlags::empty())?;
        make_directory(parent, name)?;
        Ok(fsetxattr(
            open_dir_nofollow(parent, name)?,
            self.xattr_namespace.opaque_xattr_name(),
            b"y",
            XattrFlags::empty(),
        )?)
    }

    /// Hides `name` in lower layers. If this layer has a file or directory of that name, it is kept.
    fn create_whiteout(&self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        if matches!(name, b"" | b"." | b"..") {
            return Err(invalid_layer_error("invalid whiteout name"));
        }
        match existing_kind(parent, name)? {
            None => Ok(mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0)?),
            Some(ExistingKind::Directory) => Ok(fsetxattr(
                open_dir_nofollow(parent, name)?,
                self.xattr_namespace.opaque_xattr_name(),
                b"y",
                XattrFlags::empty(),
            )?),
            Some(ExistingKind::Whiteout | ExistingKind::Other) => Ok(()),
        }
    }

    fn create(
        &mut self,
        entry: &Entry,
        parent: &OwnedFd,
        name: &[u8],
        data: &mut impl Read,
    ) -> io::Result<()> {
        let existing = existing_kind(parent, name)?;
        if existing.is_some() && entry.kind != Kind::Directory {
            // Invalidate the cached directory, because the entry being replaced may be one of its ancestors.
            self.last_directory = None;
        }
        match (existing, entry.kind) {
            (None, _) | (Some(ExistingKind::Directory), Kind::Directory) => {}
            (Some(ExistingKind::Whiteout), Kind::Directory) => self.replace_whiteout(parent, name)?,
            (Some(ExistingKind::Directory), _) => remove_entry(parent, name)?,
            (Some(ExistingKind::Whiteout | ExistingKind::Other), Kind::HardLink)
                if self.is_self_link(entry, parent, name)? =>
            {
                return Ok(());
            }
            (Some(ExistingKind::Whiteout | ExistingKind::Other), _) => {
                unlinkat(parent, name, AtFlags::empty())?
            }
        }
        match entry.kind {
            Kind::File => self.create_file(entry, parent, name, data),
            Kind::HardLink => self.create_hard_link(entry, parent, name),
            Kind::Directory => self.make_entry_directory(entry, parent, name),
            Kind::Symlink => {
                if entry.link.is_empty() {
                    return Err(invalid_layer_error("the link has no target"));
                }
                symlinkat(&entry.link[..], parent, name)?;
                self.set_owner_by_name(entry, parent, name)
            }
            Kind::Fifo => {
                mknodat(parent, name, FileType::Fifo, Mode::from_raw_mode(0o600), 0)?;
                self.set_owner_and_mode(entry, parent, name)
            }
            Kind::Device => self.create_device(entry, parent, name),
        }
    }

    fn create_file(
        &mut self,
        entry: &Entry,
        parent: &OwnedFd,
        name: &[u8],
        data: &mut impl Read,
    ) -> io::Result<()> {
        let size = entry.sparse.as_ref().map_or(entry.size, |map| map.size);
        self.bytes = self.bytes.saturating_add(size);
        if self.bytes > self.limits.layer_bytes {
            return Err(invalid_layer_error(format!(
                "the layer unpacks to more than {} bytes",
                self.limits.layer_bytes
            )));
        }
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(0o600);
        let file = openat2(parent, name, flags, mode, ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS)?;
        let file = File::from(file);
        write_data(entry, data, &file)?;
        // The owner is set before the mode, because changing it clears setuid.
        self.chown(|uid, gid| fchown(&file, uid, gid), entry)?;
        set_xattrs(entry, file.as_fd())?;
        fchmod(&file, Mode::from_raw_mode(entry.mode))?;
        Ok(futimens(&file, &timestamps(entry.mtime))?)
    }

    fn create_hard_link(&mut self, entry: &Entry, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        let (directory, target) = self.link_target(entry)?;
        match existing_kind(&directory, &target)? {
            Some(ExistingKind::Other) => {}
            Some(_) => return Err(invalid_layer_error("hard link to a directory or to a deleted file")),
            None => return Err(invalid_layer_error("hard link to a file that is not in this layer")),
        }
        Ok(linkat(&directory, &target[..], parent, name, AtFlags::empty())?)
    }

    fn links_to_skipped_device(&self, entry: &Entry) -> io::Result<bool> {
        let path = self.devices.hasher().hash_one(split_components(&entry.link)?);
        let exists =
            |(directory, name): (OwnedFd, Vec<u8>)| matches!(existing_kind(&directory, &name), Ok(Some(_)));
        Ok(self.devices.contains(&path) && !self.link_target(entry).is_ok_and(exists))
    }

    fn link_target(&self, entry: &Entry) -> io::Result<(OwnedFd, Vec<u8>)> {
        let parts = split_components(&entry.link)?;
        let (name, parents) =
            parts.split_last().ok_or_else(|| invalid_layer_error("the link has no target"))?;
        let directory = self
            .open_directory(&parents.join(&b'/'))
            .map_err(|_| invalid_layer_error("hard link to a file that is not in this layer"))?;
        Ok((directory, name.to_vec()))
    }

    /// Whether a hard link links a file to itself.
    fn is_self_link(&self, entry: &Entry, parent: &OwnedFd, name: &[u8]) -> io::Result<bool> {
        let (directory, target) = self.link_target(entry)?;
        let file_id = |directory: &OwnedFd, name: &[u8]| {
            statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).map(|stat| (stat.st_dev, stat.st_ino)).ok()
        };
        Ok(file_id(&directory, &target).is_some_and(|target| file_id(parent, name) == Some(target)))
    }

    fn make_entry_directory(&mut self, entry: &Entry, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        if existing_kind(parent, name)?.is_none() {
            make_directory(parent, name)?;
        }
        let directory = open_dir_nofollow(parent, name)?;
        self.chown(|uid, gid| fchown(&directory, uid, gid), entry)?;
        set_xattrs(entry, directory.as_fd())?;
        fchmod(&directory, Mode::from_raw_mode(entry.mode))?;
        if self.directory_mtimes.len() < DIRECTORY_MTIMES_MAX {
            self.directory_mtimes.push((
                PathBuf::from(OsStr::from_bytes(&split_components(&entry.path)?.join(&b'/'))),
                entry.mtime,
            ));
        }
        Ok(())
    }

    /// Creates the device node if it is a standard device such as `null`, for processes that chroot. Other devices are
    /// skipped, because containers are not allowed to open them.
    fn create_device(&self, entry: &Entry, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        if entry.character_device == Some((0, 0)) {
            return self.create_whiteout(parent, name);
        }
        let Some((major, minor)) = entry.character_device.filter(|numbers| COMMON_DEVICES.contains(numbers))
        else {
            return Ok(());
        };
        let mode = Mode::from_raw_mode(0o600);
        match mknodat(parent, name, FileType::CharacterDevice, mode, makedev(major, minor)) {
            Ok(()) => self.set_owner_and_mode(entry, parent, name),
            // Skip the device, since `mknod` is not permitted in a user namespace.
            Err(Errno::PERM) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn set_owner_and_mode(&self, entry: &Entry, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        self.set_owner_by_name(entry, parent, name)?;
        Ok(rustix::fs::chmodat(parent, name, Mode::from_raw_mode(entry.mode), AtFlags::empty())?)
    }

    fn set_owner_by_name(&self, entry: &Entry, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        self.chown(|uid, gid| chownat(parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW), entry)?;
        Ok(utimensat(parent, name, &timestamps(entry.mtime), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Sets the owner of an entry. If the ID is unmapped in this user namespace, the owner is left unchanged.
    fn chown(
        &self,
        chown: impl FnOnce(Option<Uid>, Option<Gid>) -> Result<(), Errno>,
        entry: &Entry,
    ) -> io::Result<()> {
        match chown(Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid))) {
            Err(Errno::PERM | Errno::INVAL) if self.xattr_namespace == XattrNamespace::User => Ok(()),
            result => Ok(result?),
        }
    }

    /// Sets the times of directories, last of all, because adding files changes them. Directories that have
    /// been removed are skipped.
    fn set_directory_times(&self) {
        for (path, mtime) in self.directory_mtimes.iter().rev() {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
            if let Ok(directory) = openat2(&self.root, path, flags, Mode::empty(), resolve) {
                let _ = futimens(directory, &timestamps(*mtime));
            }
        }
    }
}

/// Splits a path into components, and resolves `..` among them. An absolute path starts at the layer's root.
fn split_components(path: &[u8]) -> io::Result<Vec<&[u8]>> {
    let mut parts = Vec::new();
    for part in components(path) {
        if part == b".." {
            parts.pop().ok_or_else(|| invalid_layer_error("the path leaves the layer through `..`"))?;
        } else {
            parts.push(part);
        }
    }
    check_depth(parts.len())?;
    Ok(parts)
}

fn components(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."))
}

fn check_depth(depth: usize) -> io::Result<()> {
    if depth > DEPTH_MAX {
        return Err(invalid_layer_error(format!("the path is deeper than {DEPTH_MAX} directories")));
    }
    Ok(())
}

fn symlink_target(parent: &OwnedFd, name: &[u8]) -> io::Result<Vec<u8>> {
    match readlinkat(parent, name, Vec::new()) {
        Ok(target) => Ok(target.into_bytes()),
        Err(Errno::INVAL) => Err(invalid_layer_error(format!(
            "`{}` is not a directory or a symlink to one",
            String::from_utf8_lossy(name)
        ))),
        Err(error) => Err(error.into()),
    }
}

/// Removes a file or a whole directory, if it exists.
fn remove_entry(parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
    let parent = PathBuf::from(format!("/proc/self/fd/{}", parent.as_raw_fd()));
    discard_path(&parent.join(OsStr::from_bytes(name)))
}

fn write_data(entry: &Entry, data: &mut impl Read, file: &File) -> io::Result<()> {
    // The `BufWriter`'s capacity also sets the read size that `io::copy` uses.
    let mut writer = BufWriter::with_capacity(entry.size.min(COPY_BUFFER_BYTES) as usize, file);
    if let Some(map) = &entry.sparse {
        file.set_len(map.size)?;
        for extent in &map.extents {
            writer.seek(SeekFrom::Start(extent.start))?;
            io::copy(&mut data.take(extent.end - extent.start), &mut writer)?;
        }
    } else {
        io::copy(data, &mut writer)?;
    }
    writer.into_inner().map_err(io::IntoInnerError::into_error)?;
    if entry.size >= LARGE_FILE_BYTES {
        start_writeback(file);
    }
    Ok(())
}

enum ExistingKind {
    Directory,
    /// An overlayfs whiteout: a character device 0:0. No real device in an image has these numbers.
    Whiteout,
    Other,
}

fn existing_kind(parent: &OwnedFd, name: &[u8]) -> io::Result<Option<ExistingKind>> {
    match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok(Some(match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => ExistingKind::Directory,
            FileType::CharacterDevice if stat.st_rdev == 0 => ExistingKind::Whiteout,
            _ => ExistingKind::Other,
        })),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn make_directory(parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
    mkdirat(parent, name, Mode::from_raw_mode(0o755))?;
    Ok(fchmod(open_dir_nofollow(parent, name)?, Mode::from_raw_mode(0o755))?)
}

/// Opens a directory for modification, without following symlinks.
fn open_dir_nofollow(parent: &OwnedFd, name: &[u8]) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat2(parent, name, flags, Mode::empty(), ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS)?)
}

/// Applies the xattrs of users and those that affect a file's permissions. It skips the rest, including those that would
/// control overlayfs, which rootless Buildah and Podman leave in their layers (containers/storage#1847).
fn set_xattrs(entry: &Entry, file: BorrowedFd<'_>) -> io::Result<()> {
    for (key, value) in &entry.xattrs {
        let is_users = key.starts_with(b"user.") && !key.starts_with(b"user.overlay.");
        let is_permission = key == b"security.capability" || key.starts_with(b"system.posix_acl_");
        if !is_users && !is_permission {
            continue;
        }
        match fsetxattr(file, &key[..], value, XattrFlags::empty()) {
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn timestamps(mtime: i64) -> Timestamps {
    let time = Timespec { tv_sec: mtime, tv_nsec: 0 };
    Timestamps { last_access: time, last_modification: time }
}
