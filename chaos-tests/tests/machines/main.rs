//! Clusters of real daemons with real containers: services, nodes, and the faults that they survive.
//!
//! Needs root; skipped without it. One program for many subjects, because each program takes seconds to build.

mod cluster;
mod clusters;
mod compose;
mod doctor;
mod health;
mod image;
mod insight;
mod manual;
mod modes;
mod policy;
mod stopping;
