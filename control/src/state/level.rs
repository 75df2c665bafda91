//! Which changes the managers of a cluster understand. See [`level`](crate::level).

use super::{Change, State};
use crate::field::Field;
use crate::level;

impl Change {
    /// The level from which a change may be written: its own, or that of the latest field that is set in it.
    pub fn level(&self) -> u32 {
        self.needs()
    }
}

impl State {
    /// The level that these changes need, if the cluster has not reached it. An older manager would skip such
    /// changes, and its state would diverge from that of the others.
    pub fn beyond(&self, changes: &[Change]) -> Option<u32> {
        let needed = changes.iter().map(Change::level).max().unwrap_or(level::OLDEST);
        let founding = matches!(changes.first(), Some(Change::Init(_)));
        // The turn that raises the level may already use it.
        let raises =
            changes.iter().any(|it| matches!(it, Change::SetLevel { level, .. } if *level >= needed));
        (!founding && !raises && needed > self.level()).then_some(needed)
    }
}
