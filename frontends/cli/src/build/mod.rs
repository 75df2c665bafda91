//! The commands that build images, and the display of a build on the terminal. `rswarm_deploy::build` talks to the
//! daemon.

mod cache;
pub mod command;
mod flags;
mod interrupt;
mod progress;
mod shell;

use crate::{Client, ExitStatus, Failure, pb};
use anyhow::Result;
use interrupt::InterruptGuard;
use progress::Display;
use rswarm_deploy::build::{Job, run_all};
use std::cell::RefCell;
use std::time::Duration;

/// How often the progress is redrawn and signals are checked.
const TICK: Duration = Duration::from_millis(100);

group! {
    /// Manage this node's build cache
    BuilderCommand {
        Du(cache::Du),
        Prune(cache::Prune),
    }
}

/// How progress is written to standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Progress {
    Auto,
    Tty,
    Plain,
    #[value(alias = "none")]
    Quiet,
}

/// Runs builds concurrently, and returns their results in order. The first failure cancels the rest.
pub async fn run_jobs(client: &Client, jobs: Vec<Job>, progress: Progress) -> Result<Vec<pb::BuildResult>> {
    let interrupt = InterruptGuard::install()?;
    let display = RefCell::new(Display::on_stderr(progress));
    let redraw = async {
        while !interrupt.was_received() {
            display.borrow_mut().draw();
            tokio::time::sleep(TICK).await;
        }
    };
    let results = tokio::select! {
        results = Box::pin(run_all(client, jobs, &display)) => Some(results),
        () = redraw => None,
    };
    // After a signal, report a cancellation even if there is a result: Ctrl-C also kills `git`, whose error can arrive
    // first.
    let Some(results) = results.filter(|_| !interrupt.was_received()) else {
        display.borrow_mut().finish("CANCELED");
        return Err(Failure::new(ExitStatus::Interrupted, "the build was canceled").into());
    };
    let mut display = display.into_inner();
    display.finish(if results.is_ok() { "FINISHED" } else { "FAILED" });
    results.inspect_err(|_| display.keep_log())
}

/// `NAME:TAG@DIGEST`, or the ID of an image without a name.
pub fn pinned_reference(image: &pb::BuildResult) -> String {
    image.tags.first().map_or_else(|| image.image_id.clone(), |tag| format!("{tag}@{}", image.digest))
}
