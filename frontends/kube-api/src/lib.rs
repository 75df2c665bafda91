//! The Kubernetes API on `api-addr`, for kubectl, Helm and k9s.
//!
//! It stores and decides nothing. Reads are derived from the caller's view of the cluster's state, and writes are calls
//! to the daemon with the caller's identity.

#![forbid(unsafe_code)]

mod call;
mod connection;
mod denials;
mod detect;
mod discovery;
mod error;
mod filter;
mod operate;
mod pods;
mod read;
mod response;
mod reviews;
mod routes;
mod scale;
mod store;
mod usage;
mod versions;
mod watch;
mod write;

pub use connection::{Authenticator, serve};
pub use detect::detect_client;
