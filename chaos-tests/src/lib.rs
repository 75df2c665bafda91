//! Chaos tests: inject faults into rswarm and verify its guarantees.

pub mod command;
pub mod drill;
pub mod git_server;
pub mod history;
pub mod image;
pub mod invariants;
pub mod lab;
mod output;
pub mod process;
pub mod vm;
pub mod world;
