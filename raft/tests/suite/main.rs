//! Integration tests of the public API, using complete managers with real files and an in-memory network.
//!
//! They share one test binary, because each binary that opens a log recompiles most of openraft.

mod cluster;
mod corpus;
mod handover;
mod journal;
mod large_entries;
mod recovery;

use std::time::Duration;

/// The time limit of any step, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);
