//! Caches the Git commit from the most recent sync plan, so that deploying it needs no second download.

use super::source::{Commit, FetchRequest};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long a user may take to confirm a plan before the commit is downloaded again.
const RETENTION: Duration = Duration::from_secs(120);

static PLANNED_COMMIT: Mutex<Option<PlannedCommit>> = Mutex::new(None);

struct PlannedCommit {
    commit: Commit,
    expires_at: Instant,
}

pub(super) fn keep(commit: Commit) {
    let expires_at = Instant::now() + RETENTION;
    *planned() = Some(PlannedCommit { commit, expires_at });
    tokio::spawn(async move {
        sleep_until(expires_at).await;
        planned().take_if(|it| it.expires_at <= expires_at);
    });
}

/// The request includes the access token, so a cached commit is never given to a sync that could not have fetched it.
pub(super) fn take(request: &FetchRequest) -> Option<Commit> {
    planned().take_if(|planned| planned.commit.request() == request).map(|planned| planned.commit)
}

fn planned() -> MutexGuard<'static, Option<PlannedCommit>> {
    PLANNED_COMMIT.lock().unwrap_or_else(PoisonError::into_inner)
}
