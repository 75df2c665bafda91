//! Turns Compose files and Kubernetes manifests into requests, for the CLI, the web UI and Git syncs.
//!
//! This crate reads files, builds images and uploads data. It prints nothing: its caller receives [`Warning`] and
//! [`Progress`] values.

pub mod anonymous_volumes;
mod author;
pub mod build;
pub mod failure;
pub mod manifests;
mod progress;
pub mod registry;
pub mod stack;
pub mod sync;
mod warning;

pub use author::change_author;
pub use progress::Progress;
pub use warning::{Level, Reporter, Warning};

use failure::{Failure, IntoMessage, failure_from_status};
use rswarm_client::Client;
use rswarm_proto::v1 as pb;

/// What a request is prepared for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Changing the cluster.
    Apply,
    /// Showing what would change.
    DryRun,
    /// A dry run whose plan is saved, to be applied later.
    PlanFile,
}

impl Purpose {
    /// Whether the request is only simulated.
    pub fn is_dry_run(self) -> bool {
        self != Self::Apply
    }
}
