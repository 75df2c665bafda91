//! Polls one repository, and deploys its new commits.

use super::reader::{Checkout, Reader};
use super::source::{ErrorKind, Head, SourceError};
use super::{ProposalError, propose};
use rswarm_base::clock;
use rswarm_control::leader::sync::{Blocker, Commit, deploy, evaluate, needs_commit, record_error, sanitize};
use rswarm_control::model::{GitSync, short_commit};
use rswarm_control::state::Change;
use rswarm_manager::cluster::WriteError;
use rswarm_manager::interpreted_secrets;
use rswarm_manager::sync_polls::SyncPolls;
use rswarm_proto::secret::random_bytes;
use rswarm_raft::ProposeError;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How many consecutive polls must fail before the error is recorded in the sync's status.
const FAILURE_REPORT_THRESHOLD: u32 = 3;
/// The shortest time between polls that webhooks cause.
const WEBHOOK_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum poll interval while a recently fetched commit is waiting to be deployed, or after a failure that has not
/// been recorded yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long after it was fetched a commit that cannot be deployed yet is retried at the shorter [`RETRY_INTERVAL`].
const RETRY_PERIOD: Duration = Duration::from_secs(15 * 60);

/// Polls a sync's Git repository in a loop, and deploys new commits. Never returns.
pub(super) async fn run(reader: &Reader, polls: &SyncPolls, sync: &GitSync) {
    let (name, mut poller) = (&sync.name, Poller { reader, name: &sync.name, fetched: None });
    let mut failures = 0_u32;
    let mut next_webhook = Instant::now();
    loop {
        let status = polls.update(name, |it| (it.has_webhook, it.next_ms) = (false, None));
        let is_requested = status.requested > status.completed;
        let error = poller.poll(sync, is_requested).await.err();
        failures = if error.is_some() { failures.saturating_add(1) } else { 0 };
        // Record an outage only when the failure count reaches the threshold, so that a varying message does not cause
        // a write on every poll.
        let is_recorded = error.as_ref().is_none_or(|it| it.kind == ErrorKind::Invalid)
            || is_requested
            || failures == FAILURE_REPORT_THRESHOLD;
        let error = error.map(|it| sanitize(&it.message)).unwrap_or_default();
        while is_recorded
            && matches!(propose(reader, name, |state, _| record_error(state, name, &error)).await, Ok(true))
        {
        }
        // Bring the sync's status up to date before completing a requested poll: the user reads it next, and it must
        // reflect a canary that was just promoted.
        while is_requested
            && matches!(propose(reader, name, |state, cx| evaluate(state, name, cx)).await, Ok(true))
        {
        }

        let is_waiting =
            poller.fetched.as_ref().is_some_and(|it| it.result.is_ok() && it.at.elapsed() < RETRY_PERIOD);
        let is_retry = is_waiting || (1..FAILURE_REPORT_THRESHOLD).contains(&failures);
        let delay =
            with_jitter(if is_retry { sync.spec.interval.min(RETRY_INTERVAL) } else { sync.spec.interval });
        let now = clock::now();
        polls.update(name, |it| {
            it.completed = status.requested;
            it.error = error;
            it.last_ms = Some(now.0);
            it.next_ms = Some(now.after(delay).0);
        });
        let webhook = async move {
            polls.wait_for(name, |it| it.has_webhook).await;
            sleep_until(next_webhook).await;
        };
        tokio::select! {
            () = sleep(delay) => {}
            () = polls.wait_for(name, |it| it.requested > it.completed) => {}
            () = webhook => next_webhook = Instant::now() + WEBHOOK_INTERVAL,
        }
    }
}

/// Shortens a delay by up to a fifth, which staggers the polls that a new leader starts together.
fn with_jitter(delay: Duration) -> Duration {
    delay.mul_f64(1.0 - f64::from(random_bytes::<1>()[0]) / 255.0 / 5.0)
}

struct Poller<'a> {
    reader: &'a Reader,
    name: &'a str,
    /// The newest commit, cached while it is invalid or waiting to be deployed, so that it is not downloaded again.
    fetched: Option<FetchedCommit>,
}

struct FetchedCommit {
    head: Head,
    at: Instant,
    result: Result<Checkout, SourceError>,
}

impl Poller<'_> {
    async fn poll(&mut self, settings: &GitSync, is_requested: bool) -> Result<(), SourceError> {
        let reader = self.reader;
        let name = self.name;
        let head = reader.poll(settings).await?;
        let cached = self.fetched.take().filter(|it| it.head == head && !is_requested);
        let Some(sync) = reader.cluster.state().sync(name).cloned() else { return Ok(()) };
        // On a manual poll, retry rejected stacks, because another sync that owned them may have released them.
        let retries_claims = is_requested && !sync.rejected.is_empty();
        if !needs_commit(&sync, &head.commit) && !retries_claims {
            return Ok(());
        }
        let fetched = match cached {
            Some(cached) => cached,
            None => match reader.fetch(settings, &head, false).await {
                Err(error) if error.kind != ErrorKind::Invalid => return Err(error),
                result => FetchedCommit { head: head.clone(), at: Instant::now(), result },
            },
        };
        let checkout = self.fetched.insert(fetched).result.as_ref().map_err(|error| SourceError {
            kind: ErrorKind::Invalid,
            message: format!("cannot deploy {}: {error}", short_commit(&head.commit)),
        })?;
        let mut current = Some(sync);
        while let Some(sync) = current.take() {
            let (commit, _) = reader.read(&sync, checkout, false).await;
            let has_waiting_manifests = commit.stacks.iter().any(|stack| {
                stack.manifests.is_some() && matches!(stack.blocker, Some(Blocker::Unavailable(_)))
            });
            let has_released =
                deploy_commit(reader, settings, commit).await.map_err(|error| SourceError {
                    kind: ErrorKind::Unavailable,
                    message: format!("cannot record the deployment: {error}"),
                })?;
            // They may refer to objects of the stacks that were just deployed.
            if has_waiting_manifests && has_released {
                current = reader.cluster.state().sync(name).cloned();
            }
        }
        if reader.cluster.state().sync(name).is_none_or(|sync| !needs_commit(sync, &head.commit)) {
            self.fetched = None;
        }
        Ok(())
    }
}

/// Deploys the stacks of a Git commit one at a time. Each stack's uploads and certificates are checked after admission
/// accepts its release, and before the release is committed. Returns whether any stack got a release.
async fn deploy_commit(reader: &Reader, sync: &GitSync, mut commit: Commit) -> Result<bool, ProposalError> {
    let mut checked = BTreeSet::new();
    let mut has_released = false;
    loop {
        let mut released = None;
        let mut unusable_secret = None;
        let proposed = propose(reader, &sync.name, |state, cx| {
            let changes = deploy(state, &sync.name, &commit, cx);
            released = changes.iter().find_map(|change| match change {
                Change::AddRelease(release) => Some(release.set.owner.clone()),
                _ => None,
            });
            let is_current = state.sync(&sync.name).is_some_and(|it| it.spec == sync.spec);
            if is_current && released.as_ref().is_none_or(|it| checked.contains(it)) {
                changes
            } else {
                unusable_secret = interpreted_secrets::check(state, &changes, cx.now).err();
                Vec::new()
            }
        })
        .await;
        let stack = commit.stacks.iter_mut().find(|it| Some(&it.name) == released.as_ref());
        match (proposed, stack) {
            (Ok(true), _) => has_released |= released.is_some(),
            (Ok(false), Some(stack)) if checked.insert(stack.name.clone()) => {
                stack.blocker = unusable_secret.map(|error| Blocker::Invalid(error.to_string()));
                if let Some(set) =
                    stack.set.as_ref().filter(|_| stack.blocker.is_none() && stack.manifests.is_none())
                {
                    stack.blocker = reader.checks.check_files(sync, set).await.err();
                }
            }
            (Ok(false), _) => return Ok(has_released),
            (
                Err(ProposalError::Write(error @ WriteError::Propose(ProposeError::TooLarge { .. }))),
                Some(stack),
            ) => {
                stack.blocker = Some(Blocker::Invalid(tonic::Status::from(error).message().to_owned()));
            }
            (Err(error), _) => return Err(error),
        }
    }
}
