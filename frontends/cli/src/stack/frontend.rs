//! Shows the warnings and the progress of a stack's deployment on standard error.

use crate::build::{self, run_jobs};
use crate::output::progress::ProgressDisplay;
use crate::{Client, Context, pb};
use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use rswarm_deploy::build::Job;
use rswarm_deploy::stack::Frontend;
use rswarm_deploy::{Level, Progress, Reporter, Warning};
use std::io::{self, Write as _};
use std::time::Duration;

/// The interval between progress updates on a terminal.
const TERMINAL_PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
const PLAIN_PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub struct TerminalFrontend<'a> {
    cx: &'a mut Context,
    /// How builds are displayed. `Quiet` also hides informational notes.
    mode: build::Progress,
    display: ProgressDisplay,
}

impl<'a> TerminalFrontend<'a> {
    pub fn new(cx: &'a mut Context, mode: build::Progress) -> Self {
        Self { display: cx.new_progress(), cx, mode }
    }
}

impl Reporter for TerminalFrontend<'_> {
    fn warn(&mut self, warning: Warning) -> io::Result<()> {
        match warning.level() {
            Level::Info if self.mode == build::Progress::Quiet => Ok(()),
            _ => self.cx.warn(warning),
        }
    }
}

impl Frontend for TerminalFrontend<'_> {
    fn connect(&self) -> LocalBoxFuture<'_, Result<Client>> {
        Box::pin(self.cx.client())
    }

    fn run_builds<'a>(
        &'a mut self,
        client: &'a Client,
        jobs: Vec<Job>,
    ) -> LocalBoxFuture<'a, Result<Vec<pb::BuildResult>>> {
        Box::pin(run_jobs(client, jobs, self.mode))
    }

    fn progress(&mut self, progress: Progress<'_>) -> io::Result<()> {
        match progress {
            Progress::ReplicatingImage { .. } => writeln!(self.cx.err, "{progress}"),
            Progress::Scanning { .. } | Progress::Uploading { .. } | Progress::ReplicatingUpload { .. } => {
                self.display.redraw(&mut self.cx.err, vec![progress.to_string()])
            }
        }
    }

    fn clear_progress(&mut self) -> io::Result<()> {
        self.display.clear(&mut self.cx.err)
    }

    fn progress_interval(&self) -> Duration {
        if self.cx.is_terminal { TERMINAL_PROGRESS_INTERVAL } else { PLAIN_PROGRESS_INTERVAL }
    }
}
