//! What each node is sent for a state. Deriving it dominates the cost of a run, and the same state is asked for after
//! one entry, before the next, and when the leader sends updates.

use rswarm_control::dispatch::assignment::{self, Assignment};
use rswarm_control::dispatch::endpoints::{self, DirectoryPart, EndpointDirectory, EndpointTable, PartDelta};
use rswarm_control::{NodeId, State};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The assignment and the table that were last derived for each node.
#[derive(Default)]
pub(super) struct NodeViews {
    assignments: Cache<NodeId, Assignment>,
    snapshots: Cache<DirectoryPart, PartDelta>,
    tables: BTreeMap<NodeId, DerivedTable>,
}

/// A table, with all that it was derived from.
struct DerivedTable {
    /// The index of the last state for which it was valid.
    index: u64,
    snapshots: Vec<Rc<PartDelta>>,
    table: Rc<EndpointTable>,
}

impl NodeViews {
    pub(super) fn assignment(&mut self, state: &State, node: NodeId) -> Rc<Assignment> {
        self.assignments.get(state, node, assignment::for_node)
    }

    /// The result of [`endpoints::table_for_node`]. Most entries change no part of the directory that a node needs.
    pub(super) fn table(&mut self, state: &State, node: NodeId) -> Rc<EndpointTable> {
        let index = state.applied_index();
        if let Some(derived) = self.tables.get(&node).filter(|derived| derived.index == index) {
            return derived.table.clone();
        }
        let assignment = self.assignment(state, node);
        let parts =
            endpoints::required_parts(assignment.networks.keys().copied(), endpoints::is_published(state));
        let snapshot = |part| self.snapshots.get(state, part, endpoints::full_snapshot);
        let snapshots: Vec<_> = parts.into_iter().map(snapshot).collect();
        let table = match self.tables.get(&node) {
            Some(derived) if derived.snapshots == snapshots => derived.table.clone(),
            _ => Rc::new(derive_table(&snapshots, node)),
        };
        self.tables.insert(node, DerivedTable { index, snapshots, table: table.clone() });
        table
    }
}

fn derive_table(snapshots: &[Rc<PartDelta>], node: NodeId) -> EndpointTable {
    let mut directory = EndpointDirectory::default();
    for snapshot in snapshots {
        directory
            .apply_delta(PartDelta::clone(snapshot))
            .expect("a full snapshot applies to an empty directory");
    }
    directory.table_for_node(node)
}

/// One value for each key, with the index of its state. The index identifies a state, because replicas agree.
struct Cache<K, T>(BTreeMap<K, (u64, Rc<T>)>);

impl<K, T> Default for Cache<K, T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Copy + Ord, T> Cache<K, T> {
    fn get(&mut self, state: &State, key: K, derive: fn(&State, K) -> T) -> Rc<T> {
        if let Some((index, value)) = self.0.get(&key)
            && *index == state.applied_index()
        {
            return value.clone();
        }
        let value = Rc::new(derive(state, key));
        self.0.insert(key, (state.applied_index(), value.clone()));
        value
    }
}
