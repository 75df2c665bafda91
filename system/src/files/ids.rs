//! Ids of files in a container that has user ids of its own: they are a range of the machine's ids, and are
//! numbered from 0 in the container.

use super::bad;
use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use serde::{Deserialize, Serialize};
use std::io;

/// The owner that is shown for files of ids outside the range, as in the kernel.
const NOBODY: u32 = 65534;

/// A range of the machine's ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ids {
    /// The machine's id for the container's id 0.
    pub first: u32,
    /// The number of ids.
    pub count: u32,
}

impl Ids {
    /// The container's id for one of the machine's ids.
    pub(super) fn there(self, id: u32) -> u32 {
        id.checked_sub(self.first).filter(|id| *id < self.count).unwrap_or(NOBODY)
    }

    /// The machine's id for one of the container's ids.
    pub fn here(self, id: u32) -> io::Result<u32> {
        match id < self.count {
            true => Ok(self.first + id),
            false => Err(bad(format!("there is no user or group {id} in the container"))),
        }
    }

    /// Makes this thread create files as the container's root, while it keeps its capabilities. The thread
    /// must end afterwards.
    pub(super) fn make_as_root(self) -> io::Result<()> {
        setfsgid(Gid::from_raw(self.first));
        // Changing the id removes the file capabilities from the effective set; they are restored below.
        setfsuid(Uid::from_raw(self.first));
        let mut sets = rustix::thread::capabilities(None)?;
        sets.effective = sets.permitted;
        Ok(rustix::thread::set_capabilities(None, sets)?)
    }
}
