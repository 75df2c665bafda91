//! Sandboxes hold the resources, other than the network, that a task's containers share: an IPC namespace, `/dev/shm`
//! and scratch volumes. Mounts keep these alive, so they need no pause process and survive container and daemon
//! restarts.

use super::entry::{ContainerEntry, remove_directory};
use super::{Config, ContainerRequest, Executor, Result, io_error, run_blocking, run_to_completion};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// The subdirectory that holds the sandboxes, under both the root directory and the run directory. The leading dot
/// prevents a collision with a container ID.
const SANDBOXES_DIR: &str = ".sandboxes";
/// Held while the files and mounts of a sandbox are created.
static SETUP_LOCK: Mutex<()> = Mutex::new(());

/// The parts of a sandbox that one container uses.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Sandbox {
    pub(super) id: String,
    /// False if the sandbox only holds the scratch volumes of a container that runs once.
    pub(super) is_shared: bool,
    shm_bytes: u64,
    /// For each scratch volume, whether it is in memory, and its size limit or zero.
    scratch: BTreeMap<String, (bool, u64)>,
    group: Option<u32>,
    disk_dir: PathBuf,
    memory_dir: PathBuf,
}

impl Sandbox {
    pub(super) fn for_request(config: &Config, request: &ContainerRequest) -> Option<Box<Self>> {
        let options = &request.options;
        let id = request.sandbox.as_ref().or((!options.scratch.is_empty()).then_some(&request.id))?;
        let [disk_dir, memory_dir] = parent_directories(config).map(|parent| parent.join(id));
        Some(Box::new(Self {
            id: id.clone(),
            is_shared: request.sandbox.is_some(),
            shm_bytes: options.shm_bytes.unwrap_or(super::bundle::DEFAULT_SHM_BYTES),
            scratch: options
                .scratch
                .iter()
                .map(|it| (it.name.clone(), (it.in_memory, it.size_bytes)))
                .collect(),
            group: options.fs_group,
            disk_dir,
            memory_dir,
        }))
    }

    pub(super) fn ipc_path(&self) -> PathBuf {
        self.memory_dir.join(".ipc")
    }

    pub(super) fn shm_path(&self) -> PathBuf {
        self.memory_dir.join(".shm")
    }

    pub(super) fn scratch_path(&self, name: &str, in_memory: bool) -> PathBuf {
        if in_memory { self.memory_dir.join(name) } else { self.disk_dir.join(name) }
    }

    /// Creates the sandbox's directories, IPC namespace, `/dev/shm` and scratch volumes, unless they already exist.
    fn set_up_mounts(&self, shm_bytes: u64) -> io::Result<()> {
        let _guard = SETUP_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        for directory in [&self.disk_dir, &self.memory_dir] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        if self.is_shared {
            pin_ipc_namespace(&self.ipc_path())?;
            mount_tmpfs(&self.shm_path(), shm_bytes)?;
        }
        for (name, &(in_memory, size_bytes)) in &self.scratch {
            // Set a volume's owner and mode only once, because containers may change them afterwards.
            let path = self.scratch_path(name, in_memory);
            let initialized = path.with_extension("initialized");
            if in_memory {
                mount_tmpfs(&path, size_bytes)?;
            }
            if !initialized.exists() {
                fs::create_dir_all(&path)?;
                std::os::unix::fs::chown(&path, None, self.group)?;
                fs::set_permissions(&path, Permissions::from_mode(self.group.map_or(0o777, |_| 0o2777)))?;
                fs::write(initialized, "")?;
            }
        }
        Ok(())
    }
}

impl Executor {
    /// Deletes the shared memory and scratch volumes of a sandbox, and [finishes](Self::finish) its containers.
    pub async fn close_sandbox(&self, sandbox: &str) -> Result<()> {
        let members = self.sandbox_members(sandbox);
        for entry in &members {
            self.finish(&entry.id).await;
        }
        if members.is_empty() { Ok(()) } else { self.delete_sandbox(sandbox).await }
    }

    /// Returns an error message if one of the container's on-disk scratch volumes exceeds its size limit.
    pub async fn scratch_overflow(&self, id: &str) -> Option<String> {
        let sandbox = self.entry(id).ok()?.meta.sandbox.clone()?;
        run_blocking(move || {
            let mut limited = sandbox.scratch.iter().filter(|(_, (in_memory, limit))| !in_memory && *limit > 0);
            limited.find_map(|(name, (_, limit))| {
                let used = crate::volume::sync::measure_tree(&sandbox.scratch_path(name, false)).ok()?.bytes;
                (used > *limit).then(|| {
                    format!("scratch volume {name} holds {used} bytes, more than its limit of {limit}: raise its size")
                })
            })
        })
        .await
    }

    pub(super) fn sandbox_members(&self, sandbox: &str) -> Vec<Arc<ContainerEntry>> {
        let is_member =
            |entry: &&Arc<ContainerEntry>| entry.meta.sandbox.as_ref().is_some_and(|it| it.id == sandbox);
        self.lock_entries().values().filter(is_member).cloned().collect()
    }

    /// Prepares a container's sandbox. This precedes every start, because a reboot removes the mounts.
    pub(super) fn set_up_sandbox(&self, entry: &ContainerEntry) -> io::Result<()> {
        let Some(sandbox) = &entry.meta.sandbox else { return Ok(()) };
        let members = self.sandbox_members(&sandbox.id);
        let largest = members.iter().filter_map(|entry| Some(entry.meta.sandbox.as_ref()?.shm_bytes)).max();
        let result = sandbox.set_up_mounts(largest.unwrap_or(sandbox.shm_bytes));
        result.map_err(|error| {
            io::Error::other(format!("cannot set up scratch volumes and shared memory: {error}"))
        })
    }

    pub(super) async fn delete_sandbox(&self, sandbox: &str) -> Result<()> {
        let [disk_dir, memory_dir] =
            parent_directories(&self.inner.config).map(|parent| parent.join(sandbox));
        let inner = self.inner.clone();
        let deleted = run_to_completion(async move {
            let trash = inner.trash.reserve_path().await;
            run_blocking(move || {
                let _guard = SETUP_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
                for dir_entry in fs::read_dir(&memory_dir).into_iter().flatten().flatten() {
                    // Ignore errors, since not every entry is a mount point. If a mount remains, the removal below
                    // fails.
                    let _ = umount2(&dir_entry.path(), MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
                }
                remove_directory(&memory_dir)?;
                trash.move_here(&disk_dir)?;
                for parent in parent_directories(&inner.config) {
                    // Ignore the error: the parent directory is not empty while other sandboxes exist.
                    let _ = fs::remove_dir(parent);
                }
                drop(tokio::task::spawn_blocking(move || trash.clear()));
                Ok(())
            })
            .await
        });
        deleted.await.map_err(io_error(format!("cannot remove the scratch volumes of {sandbox}")))
    }

    /// Deletes a sandbox unless one of its containers can still run.
    pub(super) async fn delete_sandbox_if_unused(&self, sandbox: &str) {
        if self.sandbox_members(sandbox).iter().all(|entry| entry.is_finished())
            && let Err(error) = self.delete_sandbox(sandbox).await
        {
            tracing::warn!(%error, "cannot delete a sandbox");
        }
    }

    /// Deletes the sandboxes that a previous daemon left behind.
    pub(super) async fn delete_unused_sandboxes(&self) {
        let parents = parent_directories(&self.inner.config);
        let sandbox_names: BTreeSet<String> = run_blocking(move || {
            let dir_entries = parents.iter().flat_map(fs::read_dir).flatten().flatten();
            dir_entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
        })
        .await;
        for sandbox in sandbox_names {
            self.delete_sandbox_if_unused(&sandbox).await;
        }
    }
}

fn parent_directories(config: &Config) -> [PathBuf; 2] {
    [config.root_dir.join(SANDBOXES_DIR), config.run_dir.join(SANDBOXES_DIR)]
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    device(path).is_some_and(|path_device| Some(path_device) != path.parent().and_then(device))
}

fn mount_tmpfs(path: &Path, size_bytes: u64) -> io::Result<()> {
    if is_mount_point(path) {
        return Ok(());
    }
    fs::create_dir_all(path)?;
    let size = (size_bytes > 0).then(|| format!("size={size_bytes}"));
    Ok(mount(Some("rswarm"), path, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, size.as_deref())?)
}

fn pin_ipc_namespace(path: &Path) -> io::Result<()> {
    if nix::sys::statfs::statfs(path).is_ok_and(|it| it.filesystem_type() == nix::sys::statfs::NSFS_MAGIC) {
        return Ok(());
    }
    fs::write(path, "")?;
    // Use a dedicated thread, because it stays in the new namespace.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            unshare(CloneFlags::CLONE_NEWIPC)?;
            mount(Some("/proc/thread-self/ns/ipc"), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        })?;
        Ok(thread
            .join()
            .map_err(|_| io::Error::other("the thread that creates the IPC namespace panicked"))??)
    })
}
