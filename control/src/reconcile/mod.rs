//! The stages of a reconcile pass, each of which adds changes to a plan. Admission asks them what a request would
//! cause, so those that submit requests themselves are in [`leader`](crate::leader).

pub mod address_pools;
pub(crate) mod agenda;
pub(crate) mod allocator;
pub mod autoscale;
pub mod backups;
pub mod canary;
pub mod conditions;
pub mod convergence;
pub(crate) mod gateways;
pub mod history;
pub mod liveness;
pub mod namespaces;
pub(crate) mod orchestrator;
pub(crate) mod payloads;
pub(crate) mod plan;
pub(crate) mod quota;
pub(crate) mod reaper;
pub(crate) mod rebalance;
pub mod root_ca;
pub(crate) mod scheduler;
mod selection;
pub(crate) mod unchanged;
pub mod volumes;
