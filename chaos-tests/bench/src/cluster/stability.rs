//! Counts what load must not cause: elections, nodes that seem to have failed, and broken sessions.

use crate::testbed::Testbed;
use anyhow::Result;
use std::collections::BTreeMap;

/// The Raft term, and when each node's status last changed with its session number.
pub(super) struct Stability {
    term: u64,
    nodes: BTreeMap<String, (u64, u64)>,
}

impl Stability {
    pub(super) async fn read(testbed: &Testbed) -> Result<Self> {
        let mut client = testbed.client(&testbed.managers()[0]).await?;
        let nodes =
            client.nodes().await?.nodes.into_iter().map(|it| (it.id, (it.status_since_ms, it.session)));
        Ok(Self { nodes: nodes.collect(), term: client.status().await?.term })
    }

    /// The number of elections since `earlier`, of nodes that were suspect or down, and of new sessions.
    pub(super) fn since(&self, earlier: &Self) -> [u64; 3] {
        let pairs = || self.nodes.iter().filter_map(|(id, new)| Some((earlier.nodes.get(id)?, new)));
        let suspected = pairs().filter(|(old, new)| old.0 != new.0).count() as u64;
        [self.term - earlier.term, suspected, pairs().map(|(old, new)| new.1 - old.1).sum()]
    }
}
