//! The decisions of a cluster's managers, as pure functions of `(state, heartbeats, now)`.
//!
//! ```text
//! a request ──► admission::admit(state, request, now) ──► changes | Rejection
//!                                                            │
//!                     (a quorum agrees on a Proposal)        ▼
//!      ┌─────────────────────────────────────────── State::apply ──► events, for clients that watch
//!      ▼                                                     ▲
//! tick(state, heartbeats, now) ──► Plan { changes, wake_at } ┤   the leader only
//!      liveness → reaper → orchestrator (slots, restart, update) → allocator → scheduler → reaper
//!                                                            │
//! Assignment::for_node, endpoints::table_for_node ◄──────────┘   sent to each node, where
//!      worker::Worker turns assignments and the executor's observations into effects, and
//!      reports go back as Change::Report
//! ```
//!
//! The modules form layers, each of which uses only earlier ones: [`util`], [`model`], [`state`], [`rules`],
//! [`dispatch`], [`reconcile`], [`admission`], [`leader`] and [`report`]. [`worker`] runs on each node.
//!
//! This crate performs no I/O and has no clock, threads or randomness (`clippy.toml` forbids them). So a
//! whole cluster can run in a simulator from a seed, and a new leader can continue where the old one stopped:
//! a delay is a [`Timestamp`] in the state and a `wake_at`, never a timer.
//!
//! The objects ([`model`]): a *service* is the user's desired state, a *slot* is one of its replicas, a *task* is
//! one attempt to fill a slot, and a *node* is a machine. The flow of decisions: a *change* is one state mutation, a
//! *plan* holds the changes of one reconcile pass (also called a *turn*), an *assignment* is what a node should run,
//! and an *effect* is what the node does about it.

#![forbid(unsafe_code)]

#[macro_use]
mod declare;
#[macro_use]
mod field;
#[macro_use]
mod named_enum;

pub mod admission;
pub mod dispatch;
pub mod ids;
pub mod leader;
pub mod level;
pub mod model;
pub mod reconcile;
mod rejection;
pub mod report;
pub mod rules;
pub mod schedule;
pub mod state;
#[cfg(test)]
mod testing;
pub mod time;
pub mod util;
pub mod worker;

pub use ids::{ClusterId, FileObjectId, NetworkId, NodeId, PayloadId, RaftId, ServiceId, TaskId};
pub use leader::control_loop::{ControlLoop, tick};
pub use reconcile::allocator::{cluster_ips::cluster_ip_holder, free_port};
pub use reconcile::liveness::Heartbeats;
pub use reconcile::plan::Plan;
pub use report::service_warnings::{
    canary_only_warning, cron_job_warnings, service_warnings, warnings_by_service,
};
pub use report::set_report::SetReport;
pub use rules::support::check_http_options as supports_http_options;
pub use state::events;
pub use state::{
    ApplyResult, Change, NewTask, Proposal, Report, RequestCache, RequestId, Rollback, Snapshot,
    StaleProposal, State,
};
pub use time::{Timestamp, WallTime};
