//! Makes a Git sync poll its repository now, and waits for the newest commit to be deployed.

use crate::service::wait::{WaitOptions, WaitTarget, wait_for_all};
use crate::waiting::{RetryTimer, Waiting};
use crate::{Client, Context, ExitStatus, Failure, pb};
use anyhow::Result;
use rswarm_control::leader::sync::{
    RollbackProgress, has_succeeded, is_busy, is_rolled_back, rollback_progress, synced_stack_of,
};
use rswarm_control::model::{GitSync, Service, SyncState, local_name, short_commit};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn poll(
    cx: &mut Context,
    client: &mut Client,
    request: pb::PollSyncRequest,
    waiting: &Waiting,
) -> Result<()> {
    let name = request.name.clone();
    let work = async {
        let before = client.git_sync(&name).await?;
        let mut retries = RetryTimer::default();
        while let Err(status) = client.syncs.poll_sync(request.clone()).await {
            retries.wait(status.into()).await?;
        }
        if waiting.detach { Ok(()) } else { wait_for_deployment(cx, client, &name, &before).await }
    };
    waiting.run_with_timeout(work, "the sync continues; see `rswarm sync ls`").await
}

async fn wait_for_deployment(
    cx: &mut Context,
    client: &mut Client,
    name: &str,
    before: &GitSync,
) -> Result<()> {
    let mut printed = BTreeSet::new();
    let mut retries = RetryTimer::default();
    loop {
        let (sync, services) = match read_progress(client, name).await {
            Ok(progress) => progress,
            Err(error) => {
                retries.wait(error).await?;
                continue;
            }
        };
        retries = RetryTimer::default();
        for (name, stack) in &sync.stacks {
            let status = sync.status_of(stack);
            let commit = short_commit(&stack.commit);
            let line = match stack.deadline.filter(|_| status == SyncState::Deploying.word()) {
                Some(deadline) if deadline.awaits_run => format!("{status} {commit}, {}", stack.message),
                Some(deadline) if deadline.since.is_none() => {
                    format!("waiting for the promotion of a canary {commit}")
                }
                _ => format!("{status} {commit}"),
            };
            let line = format!("{}: {line}", local_name(name));
            if printed.insert(line.clone()) {
                writeln!(cx.out, "{}", line.trim_end())?;
            }
        }
        for name in before.stacks.keys().filter(|it| !sync.stacks.contains_key(*it)) {
            let outcome = if sync.spec.prune { "removed" } else { "no longer synced" };
            if printed.insert(name.clone()) {
                writeln!(cx.out, "{}: {outcome}", local_name(name))?;
            }
        }
        cx.out.flush()?;
        if !is_busy(&sync) {
            match rollback_progress(&sync, &services) {
                RollbackProgress::Failed(service, status) => {
                    let name = &service.spec.name;
                    let reason =
                        sync_failure(&sync).map(|failure| format!("{failure}\n")).unwrap_or_default();
                    let message =
                        format!("{reason}the rollback of {name} has failed too: {}", status.message);
                    return Err(Failure::general(message)
                        .with_help(format!("see `rswarm why {name}`"))
                        .into());
                }
                RollbackProgress::Finished => {
                    return match sync_failure(&sync) {
                        Some(failure) => Err(failure.into()),
                        None => wait_for_services(cx, client, &sync).await,
                    };
                }
                RollbackProgress::InProgress => {}
            }
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

/// Waits for the services of the synced stacks, as a repeated `stack deploy` would.
async fn wait_for_services(cx: &mut Context, client: &mut Client, sync: &GitSync) -> Result<()> {
    let services = rswarm_client::lists::services(client).await?;
    let synced = services.iter().filter(|service| synced_stack_of(sync, service).is_some());
    let targets = synced.map(|service| WaitTarget::for_deployment(&service.spec.name, 0, 0));
    wait_for_all(cx, client, targets.collect(), &WaitOptions::quiet()).await
}

/// Reads a sync, and the services if they have to tell how far its rollback is.
async fn read_progress(
    client: &mut Client,
    name: &str,
) -> Result<(GitSync, Vec<Service>), rswarm_client::Error> {
    let sync = client.git_sync(name).await?;
    let has_rollback = !is_busy(&sync) && sync.stacks.values().any(is_rolled_back);
    let services = if has_rollback { rswarm_client::lists::services(client).await? } else { Vec::new() };
    Ok((sync, services))
}

/// The error that explains why the newest commit is not deployed, if any. Stacks that a user has held or paused are
/// ignored.
fn sync_failure(sync: &GitSync) -> Option<Failure> {
    if has_succeeded(sync) {
        return None;
    }
    let name = &sync.name;
    if sync.paused {
        return Some(Failure::new(ExitStatus::Paused, format!("sync {name} was paused")));
    }
    if !sync.confirmation.is_empty() {
        let help = format!(
            "review it with `rswarm sync diff {name}`, and approve it with `rswarm sync now --confirm {name}`"
        );
        return Some(Failure::new(ExitStatus::NotConverged, &sync.confirmation).with_help(help));
    }
    let in_state = |state| sync.stacks.iter().filter(move |(_, it)| !it.paused && it.state == state);
    let stacks =
        in_state(SyncState::Failed).chain(in_state(SyncState::Waiting)).chain(in_state(SyncState::Deploying));
    let mut lines: Vec<_> =
        stacks.map(|(name, it)| format!("stack {}: {}", local_name(name), it.message)).collect();
    lines.extend(sync.rejected.iter().map(|(path, why)| format!("{path}: {why}")));
    let retry = format!("push a fix, or run `rswarm sync now --retry {name}`");
    let (status, help) = match in_state(SyncState::Failed).next() {
        Some((_, stack)) if is_rolled_back(stack) => (ExitStatus::RolledBack, retry),
        None if sync.rejected.is_empty() && in_state(SyncState::Deploying).next().is_some() => (
            ExitStatus::NotConverged,
            "the sync continues once you promote the canary or roll it back".into(),
        ),
        None if sync.rejected.is_empty() => (ExitStatus::NotConverged, "the sync keeps trying".into()),
        _ => (ExitStatus::Failed, retry),
    };
    Some(Failure::new(status, lines.join("\n")).with_help(help))
}
