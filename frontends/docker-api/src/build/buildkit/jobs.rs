//! Connects the concurrent calls that make up one build.
//!
//! buildx calls `Control.Solve` with the outputs, `Control.Status` for progress, and `LLBBridge.Solve` with the
//! Dockerfile's options, in any order. BuildKit evaluates lazily, so the last of these can return at once. The build
//! then runs in `Control.Solve`, after `LLBBridge.Return`.

use super::messages::{FrontendRequest, StatusResponse};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

const PENDING_JOBS_MAX: usize = 256;

/// The outcome of `LLBBridge.Return`: the frontend request to build, or `None` if the client only queried our
/// capabilities.
type FrontendOutcome = Result<Option<FrontendRequest>, Status>;

/// The builds on one connection that are still waiting for a `Solve`, `Status` or `Return` call, by build ID.
#[derive(Default)]
pub(super) struct Jobs(Mutex<BTreeMap<String, Job>>);

/// The channels that link one build's `Solve`, `Status` and `Return` calls. Each call takes its own channel ends when
/// it arrives.
struct Job {
    solve: Option<(oneshot::Receiver<FrontendOutcome>, mpsc::Sender<StatusResponse>)>,
    status: Option<mpsc::Receiver<StatusResponse>>,
    returned: Option<oneshot::Sender<FrontendOutcome>>,
    frontend: Option<FrontendRequest>,
}

impl Jobs {
    pub(super) fn join_solve(
        &self,
        id: &str,
    ) -> Result<(oneshot::Receiver<FrontendOutcome>, mpsc::Sender<StatusResponse>), Status> {
        self.update(id, |job| job.solve.take())
    }

    pub(super) fn join_status(&self, id: &str) -> Result<mpsc::Receiver<StatusResponse>, Status> {
        self.update(id, |job| job.status.take())
    }

    pub(super) fn set_frontend(&self, id: &str, request: FrontendRequest) -> Result<(), Status> {
        self.update(id, |job| job.frontend.replace(request).is_none().then_some(()))
    }

    /// Lets the build start, or fails it with the client's error.
    pub(super) fn release(&self, id: &str, error: Option<Status>) -> Result<(), Status> {
        let (sender, frontend) = self.update(id, |job| Some((job.returned.take()?, job.frontend.take())))?;
        // The receiver is gone if the client has canceled the build.
        let _ = sender.send(error.map_or(Ok(frontend), Err));
        Ok(())
    }

    fn update<T>(&self, id: &str, change: impl FnOnce(&mut Job) -> Option<T>) -> Result<T, Status> {
        let mut jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if jobs.len() >= PENDING_JOBS_MAX && !jobs.contains_key(id) {
            return Err(Status::resource_exhausted(format!(
                "at most {PENDING_JOBS_MAX} builds can start at once"
            )));
        }
        let job = jobs.entry(id.to_owned()).or_insert_with(Job::new);
        let result = change(job);
        if job.solve.is_none() && job.status.is_none() && job.returned.is_none() {
            jobs.remove(id);
        }
        result.ok_or_else(|| Status::already_exists("rswarm supports this call only once in a build"))
    }
}

impl Job {
    fn new() -> Self {
        let (returned, released) = oneshot::channel();
        let (progress, status) = mpsc::channel(16);
        Self {
            solve: Some((released, progress)),
            status: Some(status),
            returned: Some(returned),
            frontend: None,
        }
    }
}
