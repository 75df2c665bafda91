//! Clusters of real daemons whose managers are lost, crash and reconnect.
//!
//! Needs root; skipped without it.

mod backup;
#[path = "../machines/cluster.rs"]
#[allow(dead_code, reason = "shared with other tests, which use other parts of it")]
mod cluster;
mod commands;
mod crashes;
mod membership;
mod quorum;
mod reconnects;
mod reverts;
