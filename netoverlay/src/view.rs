//! The state that the overlay's components share: the current table, and the nodes that this node considers
//! unresponsive.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    decide::names::NameTable,
    table::{Binding, NodeId, Protocol, PublishedPort, Table},
};

/// A snapshot of the overlay's state. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The current table of nodes, networks, endpoints and services.
    pub table: Arc<Table>,
    /// The DNS names derived from `table`.
    pub names: Arc<NameTable>,
    /// Unresponsive nodes.
    pub suspects: Arc<BTreeSet<NodeId>>,
}

impl View {
    /// Creates a view of `table` in which no node is marked as unresponsive.
    pub fn new(table: Table) -> Self {
        Self { names: Arc::new(NameTable::new(&table)), table: Arc::new(table), suspects: Arc::default() }
    }

    /// Looks up a published port by protocol and binding.
    pub fn port(&self, protocol: Protocol, port: Binding) -> Option<&PublishedPort> {
        self.table
            .ports
            .iter()
            .find(|published| published.protocol == protocol && published.binding() == port)
    }
}
