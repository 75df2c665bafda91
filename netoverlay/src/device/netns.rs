//! Network namespaces: pinned at a path by a bind mount, and entered only by short-lived threads.

use std::{
    fmt, fs, io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd},
    path::Path,
    sync::Arc,
    thread,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
};

use super::{Error, Result};

/// The magic number of the file system on which namespaces live.
const NSFS_MAGIC: i64 = 0x6e73_6673;

/// An open network namespace. It exists as long as a handle, a bind mount or a process refers to it.
#[derive(Clone)]
pub struct Netns {
    file: Arc<fs::File>,
    location: Arc<str>,
}

impl Netns {
    /// Creates a namespace and pins it at `path`, creating missing parent directories.
    /// Fails with `EEXIST` if a namespace is pinned there; a plain file left by a crash is reused.
    pub fn create(path: &Path) -> Result<Self> {
        Self::create_with_sysctls(path, &[])
    }

    /// Like [`Netns::create`], but applies these sysctls before the namespace becomes visible.
    pub fn create_with_sysctls(path: &Path, settings: &[(&str, &str)]) -> Result<Self> {
        let failed =
            |source: io::Error| Error::new("create a network namespace", describe_location(path), source);
        if is_pinned(path) {
            return Err(failed(io::Error::from_raw_os_error(libc::EEXIST)));
        }
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent).map_err(failed)?;
        }
        fs::OpenOptions::new().create(true).append(true).open(path).map_err(failed)?;
        run_on_new_thread("netns-create", || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            for (key, value) in settings {
                write_sysctl(key, value)?;
            }
            mount(Some("/proc/thread-self/ns/net"), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
            Ok(())
        })
        .inspect_err(|_| {
            // Best effort: we created the file, and it is empty.
            let _ = fs::remove_file(path);
        })
        .map_err(failed)?;
        Self::open(path)
    }

    /// Creates an unpinned namespace, which is destroyed when its last handle and socket are closed.
    pub fn anonymous() -> Result<Self> {
        let location = "a scratch netns";
        let file = run_on_new_thread("netns-create", || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            fs::File::open("/proc/thread-self/ns/net")
        });
        let file = file.map_err(|source| Error::new("create a network namespace", location, source))?;
        Ok(Self { file: Arc::new(file), location: location.into() })
    }

    /// Opens the namespace at `path`: a bind mount, or a `/proc/…/ns/net` link.
    pub fn open(path: &Path) -> Result<Self> {
        let location = describe_location(path);
        let file =
            fs::File::open(path).map_err(|source| Error::new("open the namespace", &location, source))?;
        if !is_nsfs(&file) {
            let source = io::Error::new(io::ErrorKind::NotFound, "the file is not a namespace");
            return Err(Error::new("open the namespace", location, source));
        }
        Ok(Self { file: Arc::new(file), location: location.into() })
    }

    /// Opens the namespace pinned at `path`, creating it if necessary.
    pub fn open_or_create(path: &Path) -> Result<Self> {
        Self::open_or_create_with_sysctls(path, &[])
    }

    /// Like [`Netns::open_or_create`], but applies these sysctls to a new namespace. An existing one is left unchanged.
    pub fn open_or_create_with_sysctls(path: &Path, settings: &[(&str, &str)]) -> Result<Self> {
        match Self::open(path) {
            Err(error) if error.is_missing() => Self::create_with_sysctls(path, settings),
            opened => opened,
        }
    }

    /// The namespace of the calling thread.
    pub fn current() -> Result<Self> {
        let location = "the current netns";
        let file = fs::File::open("/proc/thread-self/ns/net")
            .map_err(|source| Error::new("open the namespace", location, source))?;
        Ok(Self { file: Arc::new(file), location: location.into() })
    }

    /// Removes the namespace's bind mount at `path`, if any. The namespace is destroyed once nothing else references
    /// it. The kernel does that asynchronously, so its link names may stay in use for a few more milliseconds.
    pub fn remove(path: &Path) -> Result<()> {
        let failed = |source: io::Error| Error::new("remove the bind mount", describe_location(path), source);
        while is_pinned(path) {
            match umount2(path, MntFlags::MNT_DETACH) {
                Ok(()) => {}
                Err(nix::Error::EINVAL | nix::Error::ENOENT) => break,
                Err(error) => return Err(failed(error.into())),
            }
        }
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(error)),
            _ => Ok(()),
        }
    }

    /// Runs `operation` on a fresh thread inside the namespace and waits for it. The thread exits afterward, so
    /// no other code ever runs in the wrong namespace. Sockets made by `operation` stay in this namespace.
    ///
    /// Blocks the caller, and propagates a panic in `operation`.
    pub fn run<T: Send>(&self, operation: impl FnOnce() -> T + Send) -> Result<T> {
        run_on_new_thread("netns", || {
            setns(&*self.file, CloneFlags::CLONE_NEWNET)?;
            Ok(operation())
        })
        .map_err(|source| Error::new("enter the namespace", self, source))
    }

    /// Like [`Netns::run`], but needs no thread if the caller is inside the namespace. `open` must leave the thread as it
    /// is.
    pub(crate) fn open_inside<T: Send>(&self, open: impl FnOnce() -> T + Send) -> Result<T> {
        if Self::current().is_ok_and(|current| current.is_same(self)) { Ok(open()) } else { self.run(open) }
    }

    /// Writes settings below `/proc/sys`, such as `("net/ipv4/ip_forward", "1")`, where they differ.
    pub fn set_sysctls(&self, settings: &[(&str, &str)]) -> Result<()> {
        self.run(|| {
            settings.iter().try_for_each(|(key, value)| {
                write_sysctl(key, value)
                    .map_err(|source| Error::new(format!("set {key} = {value}"), self, source))
            })
        })?
    }

    /// Reads the setting `key` below `/proc/sys`, without its final newline.
    pub fn sysctl(&self, key: &str) -> Result<String> {
        self.run(|| fs::read_to_string(Path::new("/proc/sys").join(key)))?
            .map(|value| value.trim_end().to_owned())
            .map_err(|source| Error::new(format!("read {key}"), self, source))
    }

    /// Whether both handles refer to the same namespace.
    pub fn is_same(&self, other: &Self) -> bool {
        use std::os::unix::fs::MetadataExt;
        match (self.file.metadata(), other.file.metadata()) {
            (Ok(a), Ok(b)) => (a.dev(), a.ino()) == (b.dev(), b.ino()),
            _ => false,
        }
    }
}

impl AsFd for Netns {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl AsRawFd for Netns {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

impl fmt::Display for Netns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl fmt::Debug for Netns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Netns({})", self.location)
    }
}

fn describe_location(path: &Path) -> String {
    format!("netns {}", path.display())
}

fn is_pinned(path: &Path) -> bool {
    fs::File::open(path).is_ok_and(|file| is_nsfs(&file))
}

fn is_nsfs(file: &fs::File) -> bool {
    nix::sys::statfs::fstatfs(file).is_ok_and(|stat| stat.filesystem_type().0 == NSFS_MAGIC)
}

/// Sets a sysctl in the calling thread's namespace, unless it already has that value.
fn write_sysctl(key: &str, value: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys").join(key);
    let now = fs::read_to_string(&path)?;
    if now.split_whitespace().eq(value.split_whitespace()) { Ok(()) } else { fs::write(&path, value) }
}

/// Runs `operation` on a dedicated thread, and joins it.
fn run_on_new_thread<T: Send>(name: &str, operation: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let worker = thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, operation)?;
        match worker.join() {
            Ok(done) => done,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}
