//! The client side of image builds. The daemon runs the steps; the client supplies files, secrets and SSH agents on
//! request, and shows the progress.

mod agent;
mod cache;
pub mod command;
mod context;
mod flags;
mod git;
mod inputs;
mod interrupt;
mod progress;
mod replies;
mod session;
mod shell;

pub(crate) use session::explain_status;

use crate::{Client, ExitStatus, Failure, pb};
use anyhow::{Context as _, Result};
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use inputs::Inputs;
use interrupt::InterruptGuard;
use progress::Display;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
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

/// An image to build.
#[derive(Clone, Default, PartialEq)]
pub struct Job {
    /// The service's name in progress output, or empty.
    pub label: String,
    /// A directory, a Git URL, or `-` for standard input.
    pub context: String,
    pub dockerfile: Dockerfile,
    /// Directories, Git URLs or `docker-image://` references, by name.
    pub contexts: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, Secret>,
    /// Agent sockets by ID; `None` for `SSH_AUTH_SOCK`.
    pub ssh: BTreeMap<String, Option<PathBuf>>,
    /// The request that starts the build. Its `dockerfile`, `contexts`, `ssh_ids` and `cluster_secrets` are filled in
    /// from the job's other fields.
    pub start: pb::BuildStart,
}

/// Where the Dockerfile is.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Dockerfile {
    /// At the root of the context, under one of the usual names.
    #[default]
    Default,
    /// A path inside a Git or archive context, otherwise on this machine; `-` for standard input.
    Path(PathBuf),
    Inline(String),
}

/// The source of a secret.
#[derive(Clone, PartialEq)]
pub enum Secret {
    File(PathBuf),
    Value(Vec<u8>),
    /// The cluster's secret with this name.
    Cluster(String),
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

async fn run_all(
    client: &Client,
    jobs: Vec<Job>,
    display: &RefCell<Display>,
) -> Result<Vec<pb::BuildResult>> {
    let name = |error: anyhow::Error, label: &str| match label {
        "" => error,
        _ => error.context(format!("cannot build `{label}`")),
    };
    let builds = FuturesUnordered::new();
    // Inputs are loaded one at a time and before anything is drawn, because `git` may prompt for a password.
    for (index, job) in jobs.into_iter().enumerate() {
        let label = job.label.clone();
        let notify = |text: &str| display.borrow_mut().note(text);
        let inputs = Inputs::load(job, &notify).await.map_err(|error| name(error, &label))?;
        builds.push(async move {
            let result = session::run(client, &label, inputs, display).await;
            result.map(|result| (index, result)).map_err(|error| name(error, &label))
        });
    }
    Ok(builds.try_collect::<BTreeMap<_, _>>().await?.into_values().collect())
}

/// Runs blocking work on a detached thread. With `spawn_blocking`, a canceled command could not exit until the work
/// finished.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(work()))).context("cannot start a thread")?;
    receiver.await.context("a background thread panicked")?
}
