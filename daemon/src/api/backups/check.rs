//! Tests the access to a policy's destinations, and records what [checks](rswarm_control::reconcile::backups::checks) find.

use super::policies::CHECK_TIMEOUT;
use crate::leader_runner::Term;
use anyhow::{Result, anyhow};
use rswarm_base::backups::{Access, Repository, resolve};
use rswarm_control::State;
use rswarm_control::admission::{BackupAction, Request};
use rswarm_control::model::BackupPolicy;
use rswarm_control::reconcile::backups::checks::{self, Finding};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// The time between the checks of a policy that fails them.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Each check needs tens of megabytes to derive a key, and an upgrade makes all of them due at once.
static PERMITS: Semaphore = Semaphore::const_new(2);

/// Checks a policy once. Any change to it, such as a run, ends a wait.
pub(super) async fn run(term: &Term, policy: &BackupPolicy) {
    let cluster = term.manager.cluster();
    let setup = checks::setup(&cluster.state(), policy);
    let is_same = |state: &State| {
        state.backup_policy(&policy.volume).is_some_and(|current| current.version == policy.version)
            && checks::setup(state, policy) == setup
    };
    let turn = async {
        if policy.checked_setup == setup {
            sleep(RETRY_DELAY).await;
        }
        PERMITS.acquire().await
    };
    let permit = tokio::select! {
        () = wait_while(term, Duration::ZERO, is_same) => return,
        permit = turn => permit,
    };
    // This is not interrupted, because it may be creating a repository.
    let finding = test_access(term, &cluster.state(), policy).await;
    drop(permit);
    if record(term, &policy.volume, finding).await.is_err() {
        let _ = timeout(RETRY_DELAY, wait_while(term, Duration::ZERO, is_same)).await;
    }
}

/// Tries to write to each destination.
pub(super) async fn test_access(term: &Term, state: &State, policy: &BackupPolicy) -> Finding {
    let mut errors = Vec::new();
    for name in &policy.spec.destinations {
        let test = async { repository(term, state, policy, name)?.check_writable().await };
        match timeout(CHECK_TIMEOUT, test).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => errors.push(format!("{name}: {error:#}")),
            Err(_) => errors.push(format!("{name}: no response within {} s", CHECK_TIMEOUT.as_secs())),
        }
    }
    Finding::Access { version: policy.version, setup: checks::setup(state, policy), errors }
}

/// The policy's repository in the destination `name`.
pub(super) fn repository(
    term: &Term,
    state: &State,
    policy: &BackupPolicy,
    name: &str,
) -> Result<Repository> {
    let member = &term.member;
    let destination = resolve::credentials(state, &policy.spec.credentials)
        .and_then(|credentials| resolve::destination_for_writing(state, &policy.volume, name, &credentials))
        .map_err(|status| anyhow!("{}", status.message()))?;
    let access =
        Access::new(&member.host_services().config.state_dir, Some((member.node, member.dialer().clone())));
    Ok(Repository::new(&access, &destination, &policy.volume))
}

/// Writes to the log only if the finding is news.
pub(super) async fn record(term: &Term, volume: &str, finding: Finding) -> Result<(), Status> {
    let request = Request::ChangeBackup {
        volume: volume.to_owned(),
        action: BackupAction::RecordCheck(Box::new(finding)),
        now: term.manager.wall_time().await?,
    };
    term.manager.cluster().admit(&request).await?;
    Ok(())
}

/// Waits for a state in which `condition` is false. It is evaluated at most once in each `interval`.
pub(super) async fn wait_while(term: &Term, interval: Duration, condition: impl Fn(&State) -> bool) {
    let cluster = term.manager.cluster();
    let mut applied = cluster.view().watch();
    while condition(&cluster.state()) && applied.changed().await.is_ok() {
        sleep(interval).await;
    }
}
