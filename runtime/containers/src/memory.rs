//! Files that are only in this machine's memory, and never on a disk: the bytes of secrets, configs and credentials,
//! and the sockets in containers.
//!
//! Their file system is a ramfs, because the kernel may write the pages of a tmpfs to the swap device. A ramfs has no
//! limit of its own; it holds what the callers put there. It outlives the daemon, and exists only while there are
//! files in it.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A directory of in-memory files, accessible only to root.
#[derive(Debug)]
pub struct MemoryDirectory {
    path: PathBuf,
    /// Held while files are written or removed. The first write mounts the ramfs, and the last removal unmounts it.
    write_lock: Mutex<()>,
}

/// The owner and the permissions of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileOwnership {
    /// The UID on the host.
    pub uid: u32,
    /// The GID on the host.
    pub gid: u32,
    /// The permission bits.
    pub mode: u32,
}

impl FileOwnership {
    /// Only root can read the file.
    pub const ROOT_ONLY: Self = Self { uid: 0, gid: 0, mode: 0o600 };
}

impl MemoryDirectory {
    /// Creates a handle for the directory at `path`, which need not exist yet. Nothing else may use that path.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), write_lock: Mutex::default() }
    }

    /// The path of the directory itself.
    pub fn directory(&self) -> &Path {
        &self.path
    }

    /// The full path of the file `name` in this directory.
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path.join(name)
    }

    /// Lists the names of the entries in this directory.
    pub fn list_names(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// Writes a new file, replacing any with the same name. Parent directories in `name` are created.
    pub fn write(&self, name: impl AsRef<Path>, bytes: &[u8], access: FileOwnership) -> io::Result<()> {
        let _guard = self.lock_writes();
        let path = self.prepare_path(name)?;
        let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(bytes)?;
        match fchown(&file, Some(access.uid), Some(access.gid)) {
            // Ignore unmapped IDs in a user namespace (a rootless lab cluster), where only root is mapped and owns all
            // files.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && rswarm_shim::in_user_namespace() => {
            }
            changed => changed?,
        }
        file.set_permissions(Permissions::from_mode(access.mode))
    }

    /// Listens on a new socket, replacing any with the same name. Any user who can reach it may connect.
    pub fn listen(&self, directory: impl AsRef<Path>, name: &str) -> io::Result<UnixListener> {
        let _guard = self.lock_writes();
        let path = self.prepare_path(directory.as_ref().join(name))?;
        // Bind through `/proc/self/fd`, because the real path may be too long for a Unix socket address.
        let directory = fs::File::open(self.path(directory))?;
        let address = format!("/proc/self/fd/{}/{name}", directory.as_raw_fd());
        let listener = UnixListener::bind(address)?;
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
        Ok(listener)
    }

    /// Appends to an existing file.
    pub fn append(&self, name: impl AsRef<Path>, bytes: &[u8]) -> io::Result<()> {
        fs::File::options().append(true).open(self.path(name))?.write_all(bytes)
    }

    /// Removes a file or a directory tree. Succeeds if it does not exist.
    pub fn remove(&self, name: impl AsRef<Path>) -> io::Result<()> {
        let _guard = self.lock_writes();
        let path = self.path(name);
        let removed = match fs::symlink_metadata(&path) {
            Ok(found) if found.is_dir() => fs::remove_dir_all(&path),
            Ok(_) => fs::remove_file(&path),
            Err(error) => Err(error),
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => self.unmount_if_empty(),
        }
    }

    /// Returns the path for a new file, after unlinking any existing one. Readers and containers that have the old file
    /// open or mounted still see its old contents.
    fn prepare_path(&self, name: impl AsRef<Path>) -> io::Result<PathBuf> {
        self.mount()?;
        let path = self.path(name);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(path),
        }
    }

    fn lock_writes(&self) -> MutexGuard<'_, ()> {
        self.write_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_mounted(&self) -> bool {
        let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
        let path_device = device(&self.path);
        path_device.is_some() && path_device != self.path.parent().and_then(device)
    }

    fn mount(&self) -> io::Result<()> {
        if self.is_mounted() {
            return Ok(());
        }
        fs::create_dir_all(&self.path)?;
        // Configs may be executables, so the mount is not `noexec`.
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        Ok(mount(Some("rswarm"), &self.path, Some("ramfs"), flags, Some("mode=0700"))?)
    }

    fn unmount_if_empty(&self) -> io::Result<()> {
        if !self.is_mounted() || !self.list_names()?.is_empty() {
            return Ok(());
        }
        umount2(&self.path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
        fs::remove_dir(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_file_system_stays_mounted_while_it_has_files() {
        if !rustix::process::geteuid().is_root() {
            rswarm_testing::skip!("a mount needs root");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let memory = MemoryDirectory::new(directory.path().join("memory"));
        memory.remove("absent").unwrap();
        assert_eq!(memory.list_names().unwrap(), Vec::<String>::new());
        memory.write("a/b", b"one", FileOwnership { uid: 7, gid: 8, mode: 0o440 }).unwrap();
        memory.write("c", b"two", FileOwnership::ROOT_ONLY).unwrap();
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
        let mark = format!("{} ramfs ", memory.path.display());
        assert!(mounts.contains(&mark), "it could be swapped: {mounts}");
        let found = fs::metadata(memory.path("a/b")).unwrap();
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o7777), (7, 8, 0o440));

        // A restarted daemon finds the files, and replaces one that a reader has open.
        let memory = MemoryDirectory::new(directory.path().join("memory"));
        let mut held = fs::File::open(memory.path("c")).unwrap();
        memory.write("c", b"thr", FileOwnership::ROOT_ONLY).unwrap();
        memory.append("c", b"ee").unwrap();
        assert!(memory.append("d", b"x").is_err());
        assert_eq!(io::read_to_string(&mut held).unwrap(), "two");
        assert_eq!(fs::read(memory.path("c")).unwrap(), b"three");

        memory.remove("a").unwrap();
        assert!(memory.is_mounted());

        let first = memory.listen("s", "api").unwrap();
        let second = memory.listen("s", "api").unwrap();
        drop(first);
        std::os::unix::net::UnixStream::connect(memory.path("s/api")).unwrap();
        drop(second);
        memory.remove("s").unwrap();
        memory.remove("c").unwrap();
        assert!(!directory.path().join("memory").exists(), "the mount is left");
    }
}
