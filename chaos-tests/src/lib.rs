//! Tests that break rswarm on purpose, and check that it keeps its promises.

pub mod command;
pub mod drill;
pub mod history;
pub mod invariants;
pub mod lab;
pub mod process;
pub mod vm;
pub mod world;
