//! Access to paths that users supply, whose file system may never respond, such as an NFS mount without its server.
//!
//! A system call on such a path cannot be canceled. It therefore runs on a dedicated thread, outside of tokio's
//! blocking pool, with at most [`THREADS_MAX`] threads per file system. Further callers wait without a thread, and
//! other file systems are not affected. The process can exit while threads are blocked.

mod mount_table;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

pub(crate) use mount_table::MountTable;
pub use mount_table::network_mounts;
use tokio::sync::{Semaphore, oneshot};

/// The maximum number of threads that one file system can block.
pub const THREADS_MAX: usize = 4;
/// A file system that takes longer than this to respond is reported as unresponsive.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of symbolic links in a path, as in the kernel.
const LINKS_MAX: usize = 40;

/// The semaphore that limits the threads of each file system.
static SEMAPHORES_BY_FS: Mutex<BTreeMap<String, Weak<Semaphore>>> = Mutex::new(BTreeMap::new());
/// The unresponsive paths, with the number of callers that wait for each.
static STALLED_PATHS: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// Checks that a path exists and that its file system responds. Waits for as long as that takes.
pub async fn probe(path: &Path) -> io::Result<()> {
    let mounts = Arc::new(run("/proc", MountTable::read).await?);
    let mut walk = PathResolver { resolved: "/".into(), remaining: Vec::new(), symlink_count: 0 };
    walk.push(&std::path::absolute(path)?);
    // Resolve the path one file system at a time, so that a symlink to a hung mount does not use up a thread of the
    // healthy file system that contains the symlink.
    loop {
        let mount = mounts.mount_point_of(&walk.next_path()).to_owned();
        let mounts = mounts.clone();
        let pool = mount.to_string_lossy().into_owned();
        match crate::host_path::run(&pool, move || walk.resolve_within(&mount, &mounts)).await?? {
            Some(rest) => walk = rest,
            None => return Ok(()),
        }
    }
}

/// Fails if the file system of a path does not respond in time. The path need not exist.
pub async fn ensure_responsive(path: &Path) -> io::Result<()> {
    tokio::time::timeout(STALL_TIMEOUT * 2, probe(path)).await.map(drop).map_err(|_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("the file system of {} is not responding", path.display()),
        )
    })
}

/// Runs blocking work on one of the threads for `file_system`. If the caller stops waiting, work that has begun
/// continues, and its result is dropped.
pub async fn run<T: Send + 'static>(
    file_system: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let permit = semaphore_for(file_system).acquire_owned().await.map_err(io::Error::other)?;
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().name("host-path".into()).spawn(move || {
        let _permit = permit;
        let _ = sender.send(work());
    })?;
    result.await.map_err(|_| io::Error::other(format!("the thread that accesses {file_system} panicked")))
}

/// Awaits an access to `path`. Once that takes too long, calls `on_stall` and lists the path in [`stalled_paths`].
pub async fn watch<T>(path: &str, access: impl Future<Output = T>, on_stall: impl FnOnce()) -> T {
    let mut access = std::pin::pin!(access);
    if let Ok(result) = tokio::time::timeout(STALL_TIMEOUT, &mut access).await {
        return result;
    }
    *lock(&STALLED_PATHS).entry(path.into()).or_default() += 1;
    let _listed = StallGuard(path);
    on_stall();
    access.await
}

/// The unresponsive paths that callers are waiting for.
pub fn stalled_paths() -> Vec<String> {
    lock(&STALLED_PATHS).keys().cloned().collect()
}

/// Decrements a path's waiter count in [`STALLED_PATHS`] on drop.
struct StallGuard<'a>(&'a str);

impl Drop for StallGuard<'_> {
    fn drop(&mut self) {
        lock(&STALLED_PATHS).retain(|path, callers| {
            *callers -= usize::from(path == self.0);
            *callers > 0
        });
    }
}

fn semaphore_for(file_system: &str) -> Arc<Semaphore> {
    let mut pools = lock(&SEMAPHORES_BY_FS);
    pools.retain(|_, pool| pool.strong_count() > 0);
    pools.get(file_system).and_then(Weak::upgrade).unwrap_or_else(|| {
        let pool = Arc::new(Semaphore::new(THREADS_MAX));
        pools.insert(file_system.into(), Arc::downgrade(&pool));
        pool
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Path resolution (`path_resolution(7)`), one component at a time.
struct PathResolver {
    /// The prefix resolved so far, which contains no symbolic links.
    resolved: PathBuf,
    /// The remaining components, in reverse order.
    remaining: Vec<OsString>,
    symlink_count: usize,
}

impl PathResolver {
    /// Prepends the components of `path` to those that remain to be resolved.
    fn push(&mut self, path: &Path) {
        if path.is_absolute() {
            self.resolved = "/".into();
        }
        let names =
            path.components().filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
        self.remaining.extend(names.rev().map(|name| name.as_os_str().to_owned()));
    }

    /// The path that will be accessed when the next component is resolved.
    fn next_path(&self) -> PathBuf {
        match self.remaining.last() {
            Some(name) if name == ".." => self.resolved.parent().unwrap_or(&self.resolved).to_owned(),
            Some(name) => self.resolved.join(name),
            None => self.resolved.clone(),
        }
    }

    /// Resolves components until the path leaves `mount`, and returns the remainder; `None` if it is fully resolved.
    fn resolve_within(mut self, mount: &Path, mounts: &MountTable) -> io::Result<Option<Self>> {
        loop {
            let next = self.next_path();
            if mounts.mount_point_of(&next) != mount {
                return Ok(Some(self));
            }
            if self.remaining.pop().is_none() {
                // Use `statfs` to reach the file server, since `stat` may be served from a cache. Even an error shows
                // that it responds.
                let _ = rustix::fs::statfs(&next);
                return Ok(None);
            }
            // Magic links in /proc cannot be resolved as ordinary paths.
            if !fs::symlink_metadata(&next)?.is_symlink() || mount == Path::new("/proc") {
                self.resolved = next;
            } else if self.symlink_count < LINKS_MAX {
                self.symlink_count += 1;
                self.push(&fs::read_link(&next)?);
            } else {
                return Err(rustix::io::Errno::LOOP.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn a_probe_follows_links_as_the_kernel_does() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("a/b")).unwrap();
        for (link, target) in [("deep", "a/b"), ("dev", "/dev"), ("dangling", "nowhere"), ("loop", "loop")] {
            symlink(target, path(link)).unwrap();
        }
        for name in ["a/b", "deep/../b", "dev/null", "deep/../deep", "dangling", "loop", "dev/null/x"] {
            let ours = probe(&path(name)).await;
            let kernel = fs::metadata(path(name)).map(drop);
            assert_eq!(ours.map_err(|e| e.raw_os_error()), kernel.map_err(|e| e.raw_os_error()), "{name}");
        }
    }

    #[tokio::test]
    async fn a_hung_file_system_blocks_few_threads_and_no_other_file_system() {
        let server = Arc::new(std::sync::RwLock::new(()));
        let begun = Arc::new(AtomicUsize::new(0));
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (hanging, hangs) = oneshot::channel();
        let held = server.clone();
        std::thread::spawn(move || {
            let _down = held.write();
            hanging.send(()).unwrap();
            let _ = released.recv();
        });
        hangs.await.unwrap();
        for _ in 0..50 {
            let server = server.clone();
            let begun = begun.clone();
            let work = move || (begun.fetch_add(1, Ordering::Relaxed), server.read().is_ok());
            assert!(tokio::time::timeout(Duration::from_millis(1), run("hung", work)).await.is_err());
        }
        assert_eq!(run("healthy", || 7).await.unwrap(), 7);
        drop(release);
        run("hung", || ()).await.unwrap();
        assert!(begun.load(Ordering::Relaxed) <= THREADS_MAX);
    }
}
