//! Turns Compose files into one request, which the managers apply atomically. `rswarm_formats::compose` interprets
//! the files; this module does the I/O around it.

mod activity;
pub mod build;
pub mod builtin;
mod deployed;
mod existing;
mod former_projects;
pub mod one_off;
mod overrides;
mod prepare;
pub mod project;
pub mod pull;
pub mod refresh;
mod request;
mod scan;
pub mod source;
mod specs;
mod stored;
mod uncopied;
mod upload;
mod validate;

pub use activity::new_file_warnings;
pub use existing::Existing;
pub use overrides::{Overrides, Scope};
pub use prepare::{Caller, Options, Prepared, prepare};
pub use request::{ResolveImage, request};
pub use specs::all_specs;
pub use stored::StoredSource;
pub use uncopied::uncopied_edits;
pub use upload::ConflictAction;
pub use validate::validate;

use crate::build::Job;
use crate::{Client, Progress, Reporter, pb};
use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use std::io;
use std::time::Duration;

/// What the deployment of a stack needs from the program that runs it.
pub trait Frontend: Reporter {
    /// Connects to the daemon. This is called late, so that mistakes in the files are reported without a daemon.
    fn connect(&self) -> LocalBoxFuture<'_, Result<Client>>;

    /// Calls [`run_all`](crate::build::run_all) with the program's own observer and handling of signals.
    fn run_builds<'a>(
        &'a mut self,
        client: &'a Client,
        jobs: Vec<Job>,
    ) -> LocalBoxFuture<'a, Result<Vec<pb::BuildResult>>>;

    /// Receives the state of a slow step.
    fn progress(&mut self, _progress: Progress<'_>) -> io::Result<()> {
        Ok(())
    }

    /// Called when a scan or an upload has ended.
    fn clear_progress(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// The time between two reports about a scan or an upload.
    fn progress_interval(&self) -> Duration {
        Duration::from_secs(2)
    }
}
