//! Keeps containers from writing to a volume while a backup copies it. A freeze ends at its deadline whatever the caller
//! does, and after a crash, a marker file lets the container's shim or the next daemon end it.

use super::entry::ContainerEntry;
use super::exited_mounts::is_mounted_read_only;
use super::{Error, Executor, Result, State, io_error, run_blocking};
use crate::volume::LABEL_PREFIX;
use rswarm_shim::cgroup::Cgroup;
use rswarm_shim::protocol::Request;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// The marker in the run directory of a container that is frozen for a backup.
const FROZEN_FILE: &str = "frozen";
/// How long to wait for stopping containers to exit before a freeze, which would otherwise use up their grace period.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(60);

/// How long after a freeze's deadline the shim ends it.
const SHIM_THAW_DELAY: Duration = Duration::from_secs(2);

/// The running containers that can write to a volume. No other container with the volume starts while this is held.
pub struct VolumeWriters {
    entries: Vec<Arc<ContainerEntry>>,
    _start_lock: OwnedRwLockWriteGuard<()>,
}

/// A guard that keeps the containers that write to a volume frozen, and thaws them when dropped.
pub struct Freeze {
    frozen: Arc<Mutex<Option<FrozenWriters>>>,
    _watchdog: mpsc::Sender<()>,
}

struct FrozenWriters {
    writers: VolumeWriters,
    /// The containers to thaw afterward, which excludes any that a user had already paused.
    to_thaw: Vec<Arc<ContainerEntry>>,
    since: Instant,
    _exclusive: OwnedMutexGuard<()>,
}

#[derive(Default)]
pub(super) struct FreezeLocks {
    by_volume: Mutex<BTreeMap<String, Weak<RwLock<()>>>>,
    /// Serializes freezes, because one container can write to several volumes.
    exclusive: Arc<tokio::sync::Mutex<()>>,
}

impl Executor {
    /// Returns the running containers that can write to `volume`, including any that are just starting. `data` is the
    /// volume's data directory.
    pub async fn volume_writers(&self, volume: &str, data: &Path) -> VolumeWriters {
        let starts = self.volume_lock(volume).write_owned().await;
        let mut entries = self.running_with_volume(volume);
        let data = data.to_owned();
        run_blocking(move || {
            entries.retain(|entry| !is_mounted_read_only(&entry.directory, &data));
            VolumeWriters { entries, _start_lock: starts }
        })
        .await
    }

    /// Freezes the containers that can write to a volume, for at most `limit`. Returns `None` if they are not all
    /// frozen by then.
    pub async fn freeze_writers(&self, volume: &str, data: &Path, limit: Duration) -> Result<Option<Freeze>> {
        for entry in self.running_with_volume(volume) {
            if let Some(sent) = entry.stop_signal_sent.get() {
                let _ =
                    tokio::time::timeout_at((*sent + STOPPING_TIMEOUT).into(), entry.wait_for_exit()).await;
            }
        }
        let exclusive = self.inner.freeze_locks.exclusive.clone().lock_owned().await;
        let writers = self.volume_writers(volume, data).await;
        let after_ms = limit.saturating_add(SHIM_THAW_DELAY).as_millis().try_into().unwrap_or(u32::MAX);
        for entry in &writers.entries {
            let marker = entry.run_directory.join(FROZEN_FILE).display().to_string();
            // The shim of an older version does not know the request, and leaves this to the next daemon.
            let _ = entry.call(&Request::ThawLater { after_ms, marker }).await;
        }
        run_blocking(move || {
            let frozen =
                FrozenWriters { writers, to_thaw: Vec::new(), since: Instant::now(), _exclusive: exclusive };
            frozen.begin(limit)
        })
        .await
    }

    /// Whether a backup has frozen the container at any time after `since`.
    pub fn was_frozen_since(&self, id: &str, since: Instant) -> bool {
        self.entry(id).is_ok_and(|entry| locked(&entry.frozen_until).is_some_and(|until| until >= since))
    }

    /// Waits until none of a container's volumes is frozen, and delays further freezes while the result is held.
    pub(super) async fn delay_freezes(&self, entry: &ContainerEntry) -> Vec<OwnedRwLockReadGuard<()>> {
        let mut guards = Vec::new();
        for volume in mounted_volumes(entry) {
            guards.push(self.volume_lock(volume).read_owned().await);
        }
        guards
    }

    fn running_with_volume(&self, volume: &str) -> Vec<Arc<ContainerEntry>> {
        let entries = self.lock_entries();
        let running = entries.values().filter(|entry| matches!(entry.state(), State::Running(_)));
        running.filter(|entry| mounted_volumes(entry).contains(volume)).cloned().collect()
    }

    fn volume_lock(&self, volume: &str) -> Arc<RwLock<()>> {
        let mut locks = locked(&self.inner.freeze_locks.by_volume);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(volume).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(volume.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

impl VolumeWriters {
    /// Whether no container can write to the volume.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn are_frozen(&self) -> bool {
        self.entries.iter().all(|entry| entry.meta.cgroup.as_ref().is_some_and(Cgroup::is_frozen))
    }
}

impl Freeze {
    /// Thaws the containers, and returns how long they were frozen. Returns `None` if one may have run in the meantime,
    /// because the time limit expired or the container was stopped.
    pub fn finish(self) -> Option<Duration> {
        let frozen = locked(&self.frozen).take().filter(|frozen| frozen.writers.are_frozen());
        frozen.map(|frozen| frozen.since.elapsed())
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        // Thaw here instead of relying on the watchdog thread, which might not run again if the daemon is exiting.
        locked(&self.frozen).take();
    }
}

impl FrozenWriters {
    fn begin(mut self, limit: Duration) -> Result<Option<Freeze>> {
        let deadline = self.since + limit;
        for entry in &self.writers.entries {
            let Some(cgroup) = &entry.meta.cgroup else {
                return Err(Error::Shim {
                    id: entry.id.clone(),
                    message: "cannot freeze the container: it has no cgroup".into(),
                });
            };
            if cgroup.is_frozen() {
                continue;
            }
            self.to_thaw.push(entry.clone());
            *locked(&entry.frozen_until) = Some(deadline);
            match fs::write(entry.run_directory.join(FROZEN_FILE), "").and_then(|()| cgroup.freeze()) {
                // The container has just exited.
                Err(_) if cgroup.pids().is_empty() => return Ok(None),
                result => result.map_err(io_error(format!("container {}", entry.id)))?,
            }
        }
        while !self.writers.are_frozen() {
            if Instant::now() >= deadline {
                return Ok(None);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let frozen = Arc::new(Mutex::new(Some(self)));
        let (sender, dropped) = mpsc::channel();
        let freeze = Freeze { frozen: frozen.clone(), _watchdog: sender };
        let watchdog = std::thread::Builder::new().name("thaw".into()).spawn(move || {
            let _ = dropped.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            locked(&frozen).take();
        });
        watchdog.map(|_| Some(freeze)).map_err(io_error("cannot start the thread that thaws containers"))
    }
}

impl Drop for FrozenWriters {
    fn drop(&mut self) {
        self.to_thaw.iter().for_each(|entry| thaw_if_marked(entry));
    }
}

/// Thaws a container if a backup has frozen it.
pub(super) fn thaw_if_marked(entry: &ContainerEntry) {
    let marker = entry.run_directory.join(FROZEN_FILE);
    let Some(cgroup) = entry.meta.cgroup.as_ref().filter(|_| marker.exists()) else { return };
    match cgroup.thaw() {
        Err(error) if cgroup.is_frozen() => {
            tracing::error!(container = entry.id, %error, "cannot thaw the container")
        }
        _ => drop(fs::remove_file(marker)),
    }
    *locked(&entry.frozen_until) = Some(Instant::now());
}

fn mounted_volumes(entry: &ContainerEntry) -> BTreeSet<&str> {
    let labels = entry.meta.labels.iter().filter(|(label, _)| label.starts_with(LABEL_PREFIX));
    labels.map(|(_, volume)| volume.as_str()).collect()
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
