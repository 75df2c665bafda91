//! File ownership in a container with a user namespace: a range of host IDs is mapped to container IDs from 0.

use super::invalid_input;
use serde::{Deserialize, Serialize};
use std::io;

/// The ID shown for a file whose owner is outside the mapped range, as in the kernel.
pub(super) const NOBODY: u32 = 65534;

/// The range of host user and group IDs that is mapped into a container's user namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// The host ID for container ID 0.
    pub first: u32,
    /// The number of ids.
    pub count: u32,
}

impl IdRange {
    /// Maps a host ID to a container ID.
    pub(super) fn container_id(self, id: u32) -> Option<u32> {
        id.checked_sub(self.first).filter(|id| *id < self.count)
    }

    /// Maps a container ID to a host ID.
    pub fn host_id(self, id: u32) -> io::Result<u32> {
        if id < self.count {
            Ok(self.first + id)
        } else {
            Err(invalid_input(format!("user or group {id} is not mapped in the container")))
        }
    }

    /// Makes this thread create files as the container's root user, while keeping its capabilities. The thread must
    /// exit afterward.
    #[cfg(target_os = "linux")]
    pub(super) fn create_files_as_root(self) -> io::Result<()> {
        use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
        setfsgid(Gid::from_raw(self.first));
        // Changing the id removes the file capabilities from the effective set; they are restored below.
        setfsuid(Uid::from_raw(self.first));
        let mut sets = rustix::thread::capabilities(None)?;
        sets.effective = sets.permitted;
        Ok(rustix::thread::set_capabilities(None, sets)?)
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn create_files_as_root(self) -> io::Result<()> {
        Err(super::needs_linux("mapping user IDs"))
    }
}
