//! Follows requests from a gateway's counters to the leader's decisions.

mod cluster;
mod requests;
mod simulation;
mod site;
