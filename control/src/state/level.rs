//! Which changes the managers of a cluster support. See [`level`](crate::level).

use super::{Change, State};
use crate::field::Field;
use crate::level;

impl Change {
    /// The feature level that a change requires: the highest among the variant's own level and the levels of the fields
    /// that have a value.
    pub fn required_level(&self) -> u32 {
        self.needs()
    }
}

impl State {
    /// Whether the log and all nodes that are not lost support a feature level.
    pub fn all_nodes_support(&self, level: u32) -> bool {
        let mut present = self.nodes().filter(|node| !node.status.is_lost());
        self.feature_level() >= level
            && present.all(|node| crate::level::reported_by_node(&node.description) >= level)
    }

    /// Whether the cluster stores the records of revisions, and follows the rules that need them.
    pub(crate) fn stores_history(&self) -> bool {
        self.feature_level() >= level::HISTORY
    }

    /// Whether the cluster has reached [`level::WRITE_THROUGH`].
    pub fn writes_through(&self) -> bool {
        self.feature_level() >= level::WRITE_THROUGH
    }

    /// The feature level that these changes need, if the cluster has not reached it. An older manager would skip such
    /// changes, and its state would diverge from the other managers'.
    pub fn unmet_feature_level(&self, changes: &[Change]) -> Option<u32> {
        let needed = changes.iter().map(Change::required_level).max().unwrap_or(level::OLDEST);
        let is_init = matches!(changes.first(), Some(Change::Init(_)));
        // A proposal that raises the feature level may also contain changes that need the new level.
        let raises =
            changes.iter().any(|it| matches!(it, Change::SetLevel { level, .. } if *level >= needed));
        (!is_init && !raises && needed > self.feature_level()).then_some(needed)
    }
}
