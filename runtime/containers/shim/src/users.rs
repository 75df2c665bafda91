//! A container's user namespace, which maps its IDs to a range of host IDs. Files on disk keep the container's IDs;
//! an ID-mapped mount translates them.
//!
//! The container's other namespaces and its mounts are owned by the host's user namespace, so the capabilities of
//! the container's root user do not apply to them. Processes enter the user namespace last.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use crate::bundle::{IdMapping, Linux};
use crate::child::kill_and_reap;
use crate::sys::{self, ForkResult, Result, StartFailure, check};

/// A user namespace and its range of host IDs.
pub struct UserNamespace {
    namespace: OwnedFd,
    first_host_id: u32,
    count: u32,
}

impl UserNamespace {
    /// Creates the user namespace if the specification requests one.
    pub fn from_spec(linux: &Linux) -> Result<Option<Self>> {
        if !linux.namespaces.iter().any(|namespace| namespace.kind == "user") {
            return Ok(None);
        }
        let ([users], [groups]) = (&linux.uid_mappings[..], &linux.gid_mappings[..]) else {
            return Err(StartFailure::setup_error(
                "a user namespace needs exactly one UID mapping and one GID mapping",
            ));
        };
        if users != groups || users.container_id != 0 || users.size == 0 {
            return Err(StartFailure::setup_error(
                "the UID and GID mappings must be identical and start at container ID 0",
            ));
        }
        if sys::in_user_namespace() {
            return Err(StartFailure::setup_error(
                "cannot create a user namespace: this node already runs in one",
            ));
        }
        Self::create(users).map(Some)
    }

    fn create(ids: &IdMapping) -> Result<Self> {
        let (read_end, write_end) = sys::pipe()?;
        let child = match sys::clone_process(libc::CLONE_NEWUSER, None)? {
            ForkResult::Child => {
                drop(write_end);
                let mut byte = [0_u8; 1];
                // SAFETY: the buffer holds the one requested byte, which is never sent; then this process exits without
                // running the shim's exit handlers or destructors.
                unsafe {
                    libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                    libc::read(read_end.as_raw_fd(), byte.as_mut_ptr().cast(), 1);
                    libc::_exit(0)
                }
            }
            ForkResult::Parent(child) => child,
        };
        let IdMapping { host_id: first, size: count, .. } = *ids;
        let map = || {
            for name in ["uid_map", "gid_map"] {
                let path = format!("/proc/{}/{name}", child.pid);
                fs::write(&path, format!("0 {first} {count}\n"))
                    .map_err(|error| StartFailure::from_io(format_args!("write {path}"), &error))?;
            }
            sys::open(Path::new(&format!("/proc/{}/ns/user", child.pid)), libc::O_RDONLY)
        };
        let namespace = map();
        kill_and_reap(&child);
        Ok(Self { namespace: namespace?, first_host_id: first, count })
    }

    /// Maps a UID or GID in the container to the corresponding ID on the host.
    pub fn host_id(&self, id: u32) -> Result<u32> {
        if id < self.count {
            return Ok(self.first_host_id + id);
        }
        Err(StartFailure::setup_error(format!(
            "user or group {id} is not mapped in the container (the highest ID is {})",
            self.count - 1
        )))
    }

    /// From now on, files that this process creates belong to the container's root. The process keeps its
    /// privileges.
    pub fn create_files_as_root(&self) -> Result<()> {
        const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
        let header: [u32; 2] = [CAPABILITY_VERSION_3, 0];
        // The effective, permitted and inheritable sets: first their low 32 bits, then their high 32 bits.
        let mut data = [0_u32; 6];
        // SAFETY: the calls affect only this process; `header` and `data` have the layout of capability ABI version 3,
        // and outlive the calls.
        unsafe {
            libc::setfsgid(self.first_host_id);
            // Changing the file system UID clears the file-related capabilities from the effective set; `capset` below
            // restores them.
            libc::setfsuid(self.first_host_id);
            check(libc::syscall(libc::SYS_capget, header.as_ptr(), data.as_mut_ptr()), "capget")?;
            (data[0], data[3]) = (data[1], data[4]);
            check(libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()), "capset").map(drop)
        }
    }

    /// ID-maps a detached mount, so that the IDs on disk appear as the same IDs in the container.
    pub fn idmap_mount(&self, mount: &OwnedFd, recursive: bool) -> Result<()> {
        sys::map_ids(mount, &self.namespace, recursive)
    }

    /// Mounts an id-mapped view of a directory over it, in this mount namespace.
    pub fn mount_idmapped_view(&self, path: &Path) -> Result<()> {
        let tree = sys::open_tree(libc::AT_FDCWD, &path.to_string_lossy(), false)?;
        let failed = |failure: StartFailure| {
            StartFailure::setup_error(format!(
                "{}: cannot create an ID-mapped mount for the user namespace ({}); this needs \
                 for example ext4 or XFS",
                path.display(),
                failure.message
            ))
        };
        self.idmap_mount(&tree, false).map_err(failed)?;
        sys::move_mount(&tree, &sys::open(path, libc::O_PATH | libc::O_DIRECTORY)?)
    }

    /// Moves this process into the user namespace. It has all capabilities there and none outside.
    pub fn enter(&self) -> Result<()> {
        // SAFETY: `namespace` is an open descriptor, and the process is single-threaded.
        let result = unsafe { libc::setns(self.namespace.as_raw_fd(), libc::CLONE_NEWUSER) };
        check(result, "enter the user namespace").map(drop)
    }
}
