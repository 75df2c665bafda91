//! Clusters of real daemons with real containers: services, nodes, and the faults that they survive.
//!
//! Needs root; skipped without it. All modules share one test binary, because each takes seconds to build.

mod cluster;
mod clusters;
mod compose;
mod doctor;
mod health;
mod insight;
mod manual;
mod modes;
mod policy;
mod stopping;
