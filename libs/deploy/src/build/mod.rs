//! The client side of image builds. The daemon runs the steps; the client supplies files, secrets and SSH agents on
//! request.

mod agent;
mod context;
mod failure;
mod git;
mod inputs;
mod replies;
mod session;
pub mod text;

pub use session::explain_status;

use crate::{Client, pb};
use anyhow::{Context as _, Result, bail};
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use inputs::Inputs;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use tokio::sync::mpsc::Sender;

/// An image to build.
#[derive(Clone, Default, PartialEq)]
pub struct Job {
    /// The service's name in progress output, or empty.
    pub label: String,
    /// A directory, a Git URL, or `-` for standard input.
    pub context: String,
    /// The Dockerfile to build.
    pub dockerfile: Dockerfile,
    /// Directories, Git URLs or `docker-image://` references, by name.
    pub contexts: BTreeMap<String, String>,
    /// The secrets that steps can mount, by ID.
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
    /// The text itself.
    Inline(String),
}

/// The source of a secret.
#[derive(Clone, PartialEq)]
pub enum Secret {
    /// A file on this machine.
    File(PathBuf),
    /// The data itself.
    Value(Vec<u8>),
    /// The cluster's secret with this name.
    Cluster(String),
}

/// Receives the events of concurrent builds. A `label` is that of the [`Job`].
pub trait BuildObserver {
    /// The builder has a warning about a Dockerfile.
    fn warning(&mut self, label: &str, message: &str);

    /// A Git repository is about to be fetched.
    fn fetching(&mut self, _repository: &str) {}

    /// A step has appeared. Returns the number that identifies it in later events.
    fn step_added(&mut self) -> usize {
        0
    }

    /// A step has a new state.
    fn step_changed(&mut self, _number: usize, _label: &str, _step: pb::BuildStep) {}

    /// A step has written output.
    fn step_output(&mut self, _number: usize, _data: &[u8]) {}

    /// The daemon has opened the shell that the job requested, in the step that `failure` describes.
    fn shell_started(
        &mut self,
        _failure: &str,
        _input: Sender<pb::BuildInput>,
        _has_terminal: bool,
    ) -> Result<Box<dyn DebugShell>> {
        bail!("this client cannot attach to a shell")
    }
}

/// The user's end of a shell in a failed step. It is dropped when the build ends.
pub trait DebugShell {
    /// Shows output of the shell.
    fn write(&self, bytes: &[u8]);
}

/// Runs builds concurrently, and returns their results in order. The first failure cancels the rest.
pub async fn run_all(
    client: &Client,
    jobs: Vec<Job>,
    observer: &RefCell<dyn BuildObserver + '_>,
) -> Result<Vec<pb::BuildResult>> {
    let name = |error: anyhow::Error, label: &str| match label {
        "" => error,
        _ => error.context(format!("cannot build `{label}`")),
    };
    let builds = FuturesUnordered::new();
    // Inputs are loaded one at a time and before anything is drawn, because `git` may prompt for a password.
    for (index, job) in jobs.into_iter().enumerate() {
        let label = job.label.clone();
        let on_fetch = |repository: &str| observer.borrow_mut().fetching(repository);
        let inputs = Inputs::load(job, &on_fetch).await.map_err(|error| name(error, &label))?;
        builds.push(async move {
            let result = session::run(client, &label, inputs, observer).await;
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
