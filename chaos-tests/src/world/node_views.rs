//! What each node is sent for a state. Deriving it dominates the cost of a run, and the same state is asked for after
//! one entry, before the next, and when the leader sends updates.

use rswarm_control::assignment::{self, Assignment};
use rswarm_control::endpoints::{self, EndpointTable};
use rswarm_control::{NodeId, State};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The assignment and the table that were last derived for each node.
#[derive(Default)]
pub(super) struct NodeViews {
    assignments: Cache<Assignment>,
    tables: Cache<EndpointTable>,
}

impl NodeViews {
    pub(super) fn assignment(&mut self, state: &State, node: NodeId) -> Rc<Assignment> {
        self.assignments.get(state, node, assignment::for_node)
    }

    pub(super) fn table(&mut self, state: &State, node: NodeId) -> Rc<EndpointTable> {
        self.tables.get(state, node, endpoints::table_for_node)
    }
}

/// One value for each node, with the index of its state. The index identifies a state, because replicas agree.
#[derive(Default)]
struct Cache<T>(BTreeMap<NodeId, (u64, Rc<T>)>);

impl<T> Cache<T> {
    fn get(&mut self, state: &State, node: NodeId, derive: fn(&State, NodeId) -> T) -> Rc<T> {
        if let Some((index, value)) = self.0.get(&node)
            && *index == state.applied_index()
        {
            return value.clone();
        }
        let value = Rc::new(derive(state, node));
        self.0.insert(node, (state.applied_index(), value.clone()));
        value
    }
}
