//! The rswarm daemon: the long-running process on every node. This crate has its API and its membership in a cluster,
//! and starts the agent and the manager.

mod address_change;
pub mod api;
pub mod api_listener;
mod cluster_backup;
pub mod daemon;
mod leader_runner;
pub mod member;
mod membership;
mod oidc;
mod scoped_names;
pub mod shutdown;
pub mod sync;
pub mod systemd;
pub mod web_ui;
