//! A commit of which only some files may have been fetched. A job that needs others names them instead of giving a
//! result, and runs again once they are there.

use super::process::{run_child, sanitize};
use super::protocol::{FetchRequest, Fetched, Job, Outcome};
use bytes::Bytes;
use rswarm_formats::files::repository::{ErrorKind, SourceError};
use rswarm_git::{Paths, ReadAhead};
use std::sync::Arc;
use tokio::sync::{Mutex, Semaphore};

/// Limits the concurrent fetches of all syncs.
static FETCH_PERMITS: Semaphore = Semaphore::const_new(8);
/// How often one job may ask for more files. Reading ahead covers a small commit in well under this many.
const ROUNDS_MAX: usize = 50;
/// How many jobs may read a commit at once. Each can hold its own version of the files.
const READERS_MAX: usize = 4;

/// A fetched commit. Its clones share their downloads.
#[derive(Clone)]
pub struct Commit {
    /// The full ID.
    pub id: String,
    /// The first line of the message.
    pub subject: String,
    shared: Arc<Shared>,
}

struct Shared {
    cgroup: String,
    request: FetchRequest,
    latest: Mutex<Download>,
    readers: Semaphore,
}

/// The output of a fetch, as in [`rswarm_git::Commit`].
struct Download {
    files: Bytes,
    packs: Bytes,
}

impl Commit {
    pub(super) async fn fetch(cgroup: &str, request: FetchRequest) -> Result<Self, SourceError> {
        let (fetched, download) =
            run_fetch(cgroup, &request, &Paths::default(), ReadAhead::default(), &[]).await?;
        let id = request.head.commit.clone();
        let shared = Shared {
            cgroup: cgroup.to_owned(),
            request,
            latest: Mutex::new(download),
            readers: Semaphore::new(READERS_MAX),
        };
        Ok(Self { id, subject: sanitize(&fetched.subject), shared: Arc::new(shared) })
    }

    /// What the commit was fetched with.
    pub fn request(&self) -> &FetchRequest {
        &self.shared.request
    }

    /// Runs `job` on the commit's files until it has all that it needs.
    pub async fn read<T, F>(&self, job: impl Fn(Bytes) -> F) -> Result<T, SourceError>
    where
        F: Future<Output = Result<Outcome<T>, SourceError>>,
    {
        let _permit = self.shared.readers.acquire().await;
        let mut files = self.shared.latest.lock().await.files.clone();
        // Each job has its own needs, so that the limits do not depend on the other stacks, or on their order.
        let mut needed = Paths::default();
        let mut read_ahead = ReadAhead::default();
        let mut rounds = 0;
        loop {
            let missing = match job(files).await? {
                Outcome::Done(result) => return Ok(result),
                Outcome::Needs(missing) => missing,
            };
            let failure = |kind: ErrorKind, cause: &dyn std::fmt::Display| {
                kind.error(sanitize(&format!("cannot fetch {missing}: {cause}")))
            };
            if rounds == ROUNDS_MAX {
                let cause = format!(
                    "the references outside --path take more than {ROUNDS_MAX} fetches; choose a --path that contains them"
                );
                return Err(failure(ErrorKind::Invalid, &cause));
            }
            rounds += 1;

            needed.add(&missing).map_err(|error| failure(ErrorKind::Invalid, &error))?;
            let fetched = self.shared.files_with(&needed, &mut read_ahead).await;
            files = fetched.map_err(|error| failure(error.kind, &error))?;
        }
    }
}

impl Shared {
    async fn files_with(&self, needed: &Paths, read_ahead: &mut ReadAhead) -> Result<Bytes, SourceError> {
        // Hold the lock during the fetch, because the other stacks often need the same files.
        let mut latest = self.latest.lock().await;
        if !needed.are_fetched(&latest.files) {
            let (fetched, download) =
                run_fetch(&self.cgroup, &self.request, needed, *read_ahead, &latest.packs).await?;
            *read_ahead = fetched.read_ahead;
            *latest = download;
        }
        Ok(latest.files.clone())
    }
}

async fn run_fetch(
    cgroup: &str,
    request: &FetchRequest,
    needed: &Paths,
    read_ahead: ReadAhead,
    packs: &[u8],
) -> Result<(Fetched, Download), SourceError> {
    let _permit = FETCH_PERMITS.acquire().await;
    let needed = needed.encode();
    let job = Job::Fetch { request: request.clone(), read_ahead, needed_bytes: needed.len() };
    let (fetched, mut packs) = run_child::<Fetched>(cgroup, job, &[&needed, packs], None).await?;
    let files = packs.split_to(fetched.files_bytes.min(packs.len()));
    Ok((fetched, Download { files, packs }))
}
