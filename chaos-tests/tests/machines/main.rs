//! Clusters of real daemons with real containers: services, nodes, and the faults that they survive.
//!
//! Needs root; skipped without it. All modules share one test binary, because each takes seconds to build.

mod bare;
mod cluster;
mod compose;
mod doctor;
mod failures;
mod health;
mod insight;
mod manual;
mod modes;
mod nodes;
mod policy;
mod remote;
mod saved;
mod services;
mod stopping;
