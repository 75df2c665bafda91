//! What the leader sends to each node: its tasks, and the tables of its networks.

pub mod affected_nodes;
pub mod assignment;
pub mod endpoints;
pub mod shutdown;
