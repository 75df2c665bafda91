//! The state that the overlay's components share: the current table, and the nodes that this node suspects.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    decide::names::NameTable,
    table::{Binding, NodeId, Protocol, PublishedPort, Table},
};

/// A snapshot of the overlay's state. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The current table.
    pub table: Arc<Table>,
    /// Its DNS names.
    pub names: Arc<NameTable>,
    /// Unresponsive nodes.
    pub suspects: Arc<BTreeSet<NodeId>>,
}

impl View {
    /// A view of `table` without suspects.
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
