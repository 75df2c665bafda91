//! A container's secrets and configs, which are bind mounts of in-memory files. The container's socket to the daemon
//! is mounted in the same way.
//!
//! Their targets can be anywhere in the container, and a bind mount always refers to the same inode. If that file were
//! updated in place, a reader could see a partial write. So an update creates a new file, whose mount replaces the old
//! one in the running container. A process that has the old file open keeps reading it, and gets the new one when it
//! reopens the path.

use super::{Error, Executor, Result, State, io_error, run_blocking, run_to_completion};
use crate::files::{self, IdRange};
use crate::memory::{FileOwnership, MemoryDirectory};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rswarm_control::model::RedactedBytes;
use rswarm_shim::protocol::{ProcessOverrides, Request, RunningRecord, start_ticks};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fstat, openat2};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

/// The name prefix of each container's directory of in-memory files. The bare container ID is already used for volume
/// mounts.
const DIRECTORY_PREFIX: &str = "of-";
/// The file name of a container's API socket, in the same directory as its secrets and configs.
const SOCKET_NAME: &str = "api";

/// A read-only file in a container, stored only in the host's memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryFile {
    /// An absolute path in the container; created if missing.
    pub target: String,
    /// The owner's UID in the container.
    pub uid: u32,
    /// The GID in the container.
    pub gid: u32,
    /// The permission bits.
    pub mode: u32,
    /// The file's contents.
    pub bytes: RedactedBytes,
    /// The signal that notifies the container's main process of a [change](Executor::change_files).
    pub signal: Option<i32>,
}

impl MemoryFile {
    /// The sentinel target of the process overrides file. The NUL byte keeps it from colliding with a real path.
    const OVERRIDES_TARGET: &str = "\0overrides";

    /// Creates the file from which the shim reads environment and argument overrides at startup. It is not mounted in
    /// the container.
    pub fn with_overrides(overrides: &ProcessOverrides) -> Self {
        let bytes = RedactedBytes(serde_json::to_vec(overrides).expect("strings can be serialized").into());
        Self { target: Self::OVERRIDES_TARGET.into(), mode: 0o600, bytes, ..Self::default() }
    }

    pub(super) fn has_overrides(&self) -> bool {
        self.target == Self::OVERRIDES_TARGET
    }
}

pub(super) struct MemoryFiles(MemoryDirectory);

impl MemoryFiles {
    pub(super) fn new(run_dir: &Path) -> Self {
        // `.memory` cannot collide with a container ID.
        Self(MemoryDirectory::new(run_dir.join(".memory")))
    }

    /// The host path of a container's file, by its index in the request.
    pub(super) fn host_path(&self, container: &str, number: usize) -> PathBuf {
        self.0.path(name(container, number))
    }

    /// The path on this machine of a container's socket.
    pub(super) fn socket_path(&self, container: &str) -> PathBuf {
        self.0.path(directory_name(container)).join(SOCKET_NAME)
    }

    /// Listens on a container's socket, and mounts it at these paths if the container is running.
    pub(super) fn listen(
        &self,
        container: &str,
        targets: &[String],
        running: Option<&RunningRecord>,
    ) -> io::Result<UnixListener> {
        if running.is_some() {
            self.set_aside(&format!("{}/{SOCKET_NAME}", directory_name(container)))?;
        }
        let listener = self.0.listen(directory_name(container), SOCKET_NAME)?;
        if let Some(running) = running {
            let mounts: Vec<_> =
                targets.iter().map(|target| (self.socket_path(container), target.as_str())).collect();
            mount_into_container(running, self.0.directory(), &mounts)?;
        }
        Ok(listener)
    }

    /// Writes the files of a new container, whose user namespace maps to the host range `ids`.
    pub(super) fn write(
        &self,
        container: &str,
        memory_files: &[MemoryFile],
        ids: Option<IdRange>,
    ) -> io::Result<()> {
        let mut numbered = memory_files.iter().enumerate();
        numbered.try_for_each(|(number, file)| self.put(&name(container, number), file, ids))
    }

    fn put(&self, name: &str, file: &MemoryFile, ids: Option<IdRange>) -> io::Result<()> {
        let to_host = |id| ids.map_or(Ok(id), |ids| ids.host_id(id));
        let written = || {
            let access =
                FileOwnership { uid: to_host(file.uid)?, gid: to_host(file.gid)?, mode: file.mode & 0o7777 };
            self.0.write(name, &file.bytes.0, access)
        };
        written().map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", file.target)))
    }

    /// Writes the files whose content has changed, and mounts them in the container if it is running. Returns their
    /// indexes, for [`Self::commit_update`].
    fn update_files(
        &self,
        container: &str,
        memory_files: &[MemoryFile],
        ids: Option<IdRange>,
        running: Option<&RunningRecord>,
    ) -> io::Result<Vec<usize>> {
        let mut changed = Vec::new();
        let mut mounts = Vec::new();
        for (number, file) in memory_files.iter().enumerate() {
            let present = fs::read(self.host_path(container, number));
            if present.is_ok_and(|bytes| bytes[..] == file.bytes.0[..]) {
                continue;
            }
            let new = staged_name(container, number);
            // Move aside any file left by an update that a daemon restart interrupted.
            self.set_aside(&new)?;
            self.put(&new, file, ids)?;
            changed.push(number);
            mounts.extend((!file.has_overrides()).then(|| (self.0.path(new), file.target.as_str())));
        }
        if let Some(running) = running.filter(|_| !mounts.is_empty())
            && mount_into_container(running, self.0.directory(), &mounts)?
        {
            changed.iter().try_for_each(|number| self.set_aside(&name(container, *number)))?;
        }
        Ok(changed)
    }

    /// Renames an old file, if it exists, and keeps it until the container exits. It cannot be deleted: if its
    /// replacement is mounted on top of it, the kernel would unmount the replacement too.
    fn set_aside(&self, name: &str) -> io::Result<()> {
        let path = self.0.path(name);
        match fs::symlink_metadata(&path) {
            Ok(found) => fs::rename(&path, self.0.path(format!("{name}.{}", found.ino()))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Marks an update as complete. An interrupted update is repeated by the next daemon.
    fn commit_update(&self, container: &str, changed: &[usize]) -> io::Result<()> {
        let mut changed = changed.iter();
        changed.try_for_each(|number| {
            fs::rename(self.0.path(staged_name(container, *number)), self.host_path(container, *number))
        })
    }

    pub(super) fn remove(&self, container: &str) {
        if let Err(error) = self.0.remove(directory_name(container)) {
            tracing::warn!(container, %error, "cannot remove the container's secrets and configs");
        }
    }

    /// Removes the files of all containers for which `is_needed` returns false.
    pub(super) fn retain(&self, is_needed: impl Fn(&str) -> bool) -> io::Result<()> {
        for name in self.0.list_names()? {
            if !name.strip_prefix(DIRECTORY_PREFIX).is_some_and(&is_needed) {
                self.0.remove(name)?;
            }
        }
        Ok(())
    }
}

fn directory_name(container: &str) -> String {
    format!("{DIRECTORY_PREFIX}{container}")
}

fn name(container: &str, number: usize) -> String {
    format!("{DIRECTORY_PREFIX}{container}/{number}")
}

fn staged_name(container: &str, number: usize) -> String {
    format!("{DIRECTORY_PREFIX}{container}/{number}.new")
}

impl Executor {
    /// Updates a container's secret and config files. `files` must list them in the order of the original request. Each
    /// file is replaced atomically. The main process then receives the configured signal of each changed file.
    pub async fn change_files(&self, id: &str, files: Vec<MemoryFile>) -> Result<()> {
        let executor = self.clone();
        let entry = self.entry(id)?;
        run_to_completion(async move {
            // The lock prevents a concurrent start or removal.
            let _operation = entry.operation_lock.lock().await;
            let running = match entry.state() {
                State::Created => None,
                State::Running(running) => Some(running),
                State::Exited(_) => return Ok(()),
            };
            let runs = running.is_some();
            let inner = executor.inner.clone();
            let container = entry.id.clone();
            let users = entry.meta.users;
            let (files, changed) = run_blocking(move || {
                let changed = inner.memory_files.update_files(&container, &files, users, running.as_ref());
                (files, changed)
            })
            .await;
            let update = async {
                let failed = || io_error(format!("cannot update the secrets and configs of {}", entry.id));
                let changed = changed.map_err(failed())?;
                let signals = changed.iter().filter_map(|number| files.get(*number)?.signal);
                let signals: BTreeSet<i32> = signals.filter(|_| runs).collect();
                for signal in signals {
                    entry.call(&Request::Kill { signal }).await?;
                }
                executor.inner.memory_files.commit_update(&entry.id, &changed).map_err(failed())
            };
            let update: Result<()> = update.await;
            if matches!(entry.state(), State::Exited(_)) {
                // Remove the files again: they were removed when the container exited, but this update may have written
                // new ones since.
                if entry.is_finished() {
                    executor.inner.memory_files.remove(&entry.id);
                }
                return Ok(());
            }
            update
        })
        .await
    }

    /// Listens on a container's API socket, mounted at `targets` (the paths in the container's request). In a running
    /// container, the new socket replaces the old socket, whose listener may be gone.
    pub async fn listen(&self, id: &str, targets: Vec<String>) -> Result<UnixListener> {
        let executor = self.clone();
        let entry = self.entry(id)?;
        run_to_completion(async move {
            // Hold the lock to prevent a concurrent start or removal. The socket is deleted when the container exits.
            let _operation = entry.operation_lock.lock().await;
            let running = match entry.state() {
                State::Created => None,
                State::Running(running) => Some(running),
                State::Exited(_) => return Err(Error::Ended(entry.id.clone())),
            };
            let inner = executor.inner.clone();
            let container = entry.id.clone();
            let listener =
                run_blocking(move || inner.memory_files.listen(&container, &targets, running.as_ref())).await;
            let listener =
                listener.map_err(io_error(format!("cannot create the socket in container {}", entry.id)))?;
            if entry.is_finished() {
                executor.inner.memory_files.remove(&entry.id);
            }
            Ok(listener)
        })
        .await
    }
}

/// Mounts files from the directory `memory` at their targets in a running container, replacing the existing mounts.
/// Returns `true` if the new mounts had to be stacked on top of the existing mounts instead.
fn mount_into_container(
    running: &RunningRecord,
    memory: &Path,
    mounts: &[(PathBuf, &str)],
) -> io::Result<bool> {
    let container = File::open(format!("/proc/{}/ns/mnt", running.pid))?;
    if start_ticks(running.pid) != Some(running.start_ticks) {
        // The container's PID has been reused by another process.
        return Err(io::Error::new(io::ErrorKind::NotFound, "the container has exited"));
    }
    // Use a dedicated thread, because it never leaves the container's mount namespace.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("mounts".into());
        let thread = thread.spawn_scoped(scope, || replace_mounts(&container, memory, mounts))?;
        thread
            .join()
            .map_err(|_| io::Error::other("the thread that replaces the container's mounts panicked"))?
    })
}

fn replace_mounts(container: &File, memory: &Path, mounts: &[(PathBuf, &str)]) -> io::Result<bool> {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    // Remount the directory read-only, so that the mounts cloned from it below are read-only too.
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(none, memory, none, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | flags, none)?;
    let clone = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let mut trees = Vec::new();
    for (source, target) in mounts {
        trees.push((open_tree(CWD, source, clone)?, *target));
    }
    // Unmount by descriptor, because the container could redirect the path in the meantime.
    let descriptors = files::open_directory(Path::new("/proc/self/fd"))?;
    move_into_link_name_space(container.as_fd(), Some(LinkNameSpaceType::Mount))?;
    rustix::process::fchdir(&descriptors)?;
    let root = files::open_directory(Path::new("/"))?;
    trees
        .iter()
        .try_fold(false, |is_stacked, (tree, target)| Ok(replace_mount(&root, tree, target)? || is_stacked))
}

/// Replaces the mount at `target`, or stacks on top of it and returns `true`. The thread's working directory must be
/// `/proc/self/fd`.
fn replace_mount(root: &OwnedFd, tree: &OwnedFd, target: &str) -> io::Result<bool> {
    let resolve_flags = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let old = openat2(root, target, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve_flags)?;
    // The container may have rearranged its directories. It must not trick us into unmounting something else.
    if fstat(&old)?.st_dev != fstat(tree)?.st_dev {
        return Err(io::Error::other(format!("{target} has been replaced inside the container")));
    }
    let onto = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    match move_mount(tree, "", &old, "", onto | MoveMountFlags::MOVE_MOUNT_BENEATH) {
        Ok(()) => {
            unmount(old.as_raw_fd().to_string(), UnmountFlags::DETACH)?;
            Ok(false)
        }
        // Before Linux 6.5, the new mount can only be stacked on the old one, which stays until the container exits.
        Err(Errno::INVAL) => {
            move_mount(tree, "", &old, "", onto)?;
            Ok(true)
        }
        Err(error) => Err(error.into()),
    }
}
