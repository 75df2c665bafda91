//! Caches the Git commit from the most recent sync plan, so that deploying it needs no second download.

use super::source::{Commit, Head, Remote};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long a user may take to confirm a plan before the commit is downloaded again.
const RETENTION: Duration = Duration::from_secs(120);

static PLANNED_COMMIT: Mutex<Option<PlannedCommit>> = Mutex::new(None);

/// The cache key: all inputs of a Git fetch. It includes the access token, so that a cached commit is never given to a
/// sync that could not have fetched it.
#[derive(PartialEq)]
pub(super) struct FetchKey {
    pub(super) remote: Remote,
    pub(super) head: Head,
    pub(super) allowed_signers: String,
}

struct PlannedCommit {
    key: FetchKey,
    commit: Commit,
    expires_at: Instant,
}

pub(super) fn keep(key: FetchKey, commit: Commit) {
    let expires_at = Instant::now() + RETENTION;
    *planned() = Some(PlannedCommit { key, commit, expires_at });
    tokio::spawn(async move {
        sleep_until(expires_at).await;
        planned().take_if(|it| it.expires_at <= expires_at);
    });
}

pub(super) fn take(key: &FetchKey) -> Option<Commit> {
    planned().take_if(|it| it.key == *key).map(|it| it.commit)
}

fn planned() -> MutexGuard<'static, Option<PlannedCommit>> {
    PLANNED_COMMIT.lock().unwrap_or_else(PoisonError::into_inner)
}
