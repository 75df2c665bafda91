//! restic's lock files: shared for backups, exclusive for pruning.
//!
//! Clocks only decide when a lock counts as stale. Whoever finds it stale removes it before continuing, and a holder
//! checks that its file still exists at each step that depends on the lock.

use crate::encoding::{Id, Time};
use crate::error::{Error, Result, printable};
use crate::storage::{FileKind, ignore_not_found};
use crate::store::Store;
use serde::{Deserialize, Serialize};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The hostname in rswarm's lock files. It is deliberately invalid, because restic sends SIGHUP to lock holders on its
/// own host.
pub const LOCK_HOSTNAME: &str = "an rswarm node";
const REFRESH_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 20_000 });
const RETRY_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 2000 });
/// How long to wait for a shared lock: long enough for the lock of a crashed process to become stale.
const WAIT_MAX: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 160_000 });
const LISTINGS_MAX: usize = 10;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockFile {
    pub time: Time,
    pub exclusive: bool,
    pub hostname: String,
    pub pid: u32,
}

impl LockFile {
    pub fn new(exclusive: bool) -> Self {
        Self { time: Time::now(), exclusive, hostname: LOCK_HOSTNAME.to_owned(), pid: std::process::id() }
    }

    /// Our own locks are also stale if they are dated in the future, so that a wrong clock cannot block for long.
    fn is_stale(&self) -> bool {
        let age_seconds = Time::now().0.as_second() - self.time.0.as_second();
        if self.hostname == LOCK_HOSTNAME {
            !(-50..100).contains(&age_seconds)
        } else {
            age_seconds > 30 * 60
        }
    }
}

/// A lock that is refreshed until it is dropped.
pub struct Lock {
    store: Store,
    file: Arc<Mutex<Id>>,
    refresher: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Lock {
    /// Acquires a shared lock, waiting for any exclusive lock to be released.
    pub fn shared(store: &Store) -> Result<Self> {
        let start = Instant::now();
        loop {
            match Self::acquire(store, false) {
                Err(Error::Locked(_)) if start.elapsed() < WAIT_MAX => thread::sleep(RETRY_INTERVAL),
                result => return result,
            }
        }
    }

    /// Acquires an exclusive lock. Fails immediately if any other lock is held.
    pub fn exclusive(store: &Store) -> Result<Self> {
        Self::acquire(store, true)
    }

    /// Fails if the last refresh found the lock removed. This makes no request.
    pub fn ensure_not_lost(&self) -> Result<()> {
        let is_lost = self.refresher.as_ref().is_some_and(|(_, thread)| thread.is_finished());
        if is_lost { Err(Error::LockLost) } else { Ok(()) }
    }

    /// Confirms with the storage that the lock has been held without interruption.
    pub fn confirm(&self) -> Result<()> {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        confirm(&self.store, *file)
    }

    fn acquire(store: &Store, exclusive: bool) -> Result<Self> {
        check_conflicts(store, None, exclusive)?;
        let (id, _) = store.save(FileKind::Lock, &LockFile::new(exclusive))?;
        let mut lock = Self { store: store.clone(), file: Arc::new(Mutex::new(id)), refresher: None };
        check_conflicts(store, Some(id), exclusive)?;
        let (stop, stopped) = mpsc::channel();
        let store = store.clone();
        let file = lock.file.clone();
        let thread = thread::Builder::new().name("backup-lock".to_owned()).spawn(move || {
            while stopped.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
                if matches!(refresh(&store, &mut file, exclusive), Err(Error::LockLost)) {
                    break;
                }
            }
        })?;
        lock.refresher = Some((stop, thread));
        Ok(lock)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.refresher.take() {
            drop(stop);
            let _ = thread.join();
        }
        // Ignore errors: a lock file that is left behind eventually becomes stale.
        let _ = self.store.remove(FileKind::Lock, *self.file.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

fn confirm(store: &Store, id: Id) -> Result<()> {
    ignore_not_found(store.storage.read(&FileKind::Lock.path(id)))?.map(drop).ok_or(Error::LockLost)
}

fn refresh(store: &Store, current: &mut Id, exclusive: bool) -> Result<()> {
    let (new, _) = store.save(FileKind::Lock, &LockFile::new(exclusive))?;
    let confirmed = confirm(store, *current);
    let obsolete = if confirmed.is_ok() { std::mem::replace(current, new) } else { new };
    confirmed.and(store.remove(FileKind::Lock, obsolete))
}

fn check_conflicts(store: &Store, own_id: Option<Id>, exclusive: bool) -> Result<()> {
    for _ in 0..LISTINGS_MAX {
        // If a listed lock file is gone, its holder may have refreshed it under a new name, so the locks must be listed
        // again.
        let mut is_complete = true;
        for id in store.list(FileKind::Lock)?.into_iter().filter(|id| Some(*id) != own_id) {
            match store.load::<LockFile>(FileKind::Lock, id) {
                Ok(other) if other.is_stale() => {
                    store.remove(FileKind::Lock, id)?;
                    is_complete = false;
                }
                Ok(other) if exclusive || other.exclusive => {
                    return Err(Error::Locked(format!(
                        "process {} on {}",
                        other.pid,
                        printable(&other.hostname)
                    )));
                }
                // A partially written lock file can be ignored: its writer has yet to check for conflicts, and will
                // then find our lock.
                Ok(_) | Err(Error::Damaged(_)) => {}
                Err(error) if error.is_not_found() => is_complete = false,
                Err(error) => return Err(error),
            }
        }
        if is_complete {
            return Ok(());
        }
    }
    Err(Error::Locked("another process".to_owned()))
}
