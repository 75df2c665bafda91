//! Deployment from git, on the leader. This module polls and reads repositories, and commits what
//! [`rswarm_control::leader::sync`] decides.

mod planned;
mod poller;
mod reader;
pub mod source;
pub mod webhook;

pub(crate) use reader::{ApplySetChecks, Reader};

use crate::leader_runner::{Controller, Due, Term};
use rswarm_base::clock;
use rswarm_control::leader::sync::{ComposeOnly, Context};
use rswarm_control::model::{GitSync, namespace_of};
use rswarm_control::state::{Change, State};
use rswarm_control::time::Timestamp;
use rswarm_manager::Leadership;
use rswarm_manager::cluster::{Cluster, WriteError};
use std::sync::Arc;
use std::time::Duration;

const EVALUATION_INTERVAL: Duration = Duration::from_millis(500);

/// Runs each sync.
pub(crate) struct SyncController(Reader);

impl SyncController {
    pub(crate) fn new(term: &Term, checks: Arc<dyn ApplySetChecks>) -> Self {
        Self(Reader::new(&term.member, term.manager.cluster().clone(), checks))
    }
}

impl Controller for SyncController {
    type Work = Arc<GitSync>;

    fn due(state: &State, _: Timestamp) -> Due<Self::Work> {
        Due { work: state.syncs().map(|sync| (sync.name.clone(), sync.clone())).collect(), wake_at: None }
    }

    async fn execute(&self, term: &Term, _: &str, sync: Self::Work) {
        run_sync(&self.0, &term.leadership, sync).await;
    }
}

/// Runs one Git sync until it is removed, paused, resumed or reconfigured, which cancels any fetch or build in
/// progress.
async fn run_sync(reader: &Reader, leadership: &Leadership, sync: Arc<GitSync>) {
    let cluster = &reader.cluster;
    let name = &sync.name;
    let polls = &leadership.sync_polls;
    let is_same =
        |now: &GitSync| (&now.spec, &now.secrets, now.paused) == (&sync.spec, &sync.secrets, sync.paused);
    tokio::select! {
        biased;
        () = wait_while(cluster, name, |_, sync| is_same(sync)) => {}
        () = evaluate(reader, name) => {}
        () = poller::run(reader, polls, &sync), if !sync.paused => {}
    }
    if cluster.state().sync(name).is_none_or(|sync| sync.paused) {
        polls.remove(name);
    }
}

async fn evaluate(reader: &Reader, name: &str) {
    loop {
        wait_while(&reader.cluster, name, |state, sync| !sync.is_active(state)).await;
        match propose(reader, name, |state, cx| rswarm_control::leader::sync::evaluate(state, name, cx)).await
        {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, sync = name, "cannot record the progress of a sync"),
        }
        tokio::time::sleep(EVALUATION_INTERVAL).await;
    }
}

/// Waits while a sync exists and meets a condition.
async fn wait_while(cluster: &Cluster, name: &str, condition: impl Fn(&State, &GitSync) -> bool) {
    let mut applied = cluster.view().watch();
    let holds = |state: &State| state.sync(name).is_some_and(|sync| condition(state, sync));
    while holds(&cluster.state()) {
        if applied.changed().await.is_err() {
            // The manager is stopping, so wait for this future to be canceled along with the leader's term.
            std::future::pending::<()>().await;
        }
    }
}

/// Calls `decide` on the current state and proposes the resulting changes of the sync `name`. Returns whether there were
/// any, in which case the caller should evaluate again.
async fn propose(
    reader: &Reader,
    name: &str,
    mut decide: impl FnMut(&State, Context<'_>) -> Vec<Change>,
) -> Result<bool, ProposalError> {
    let cluster = &reader.cluster;
    let mut namespace_lock = None;
    let mut id_lock = None;
    loop {
        let mut planner = None;
        if has_manifests(&cluster.state(), name) {
            planner = Some(reader.checks.planner().await?);
        }
        let state = cluster.state();
        let now = clock::cluster_time_after(state.cluster_time());
        let changes = match &planner {
            Some(planner) => decide(&state, Context { planner, now }),
            None => decide(&state, Context { planner: &ComposeOnly, now }),
        };
        if changes.is_empty() {
            return Ok(false);
        }

        // The locks are taken in the same order as for a client's write.
        let changes_objects = changes.iter().any(|change| !matches!(change, Change::SetSync { .. }));
        if planner.is_some() && changes_objects && namespace_lock.is_none() {
            id_lock = None;
            namespace_lock = Some(reader.checks.lock_namespace(namespace_of(name)).await?);
        } else if id_lock.is_none() && changes.iter().any(Change::creates_object) {
            id_lock = Some(cluster.lock_id_allocation().await);
        } else {
            cluster.commit(changes, now).await?;
            return Ok(true);
        }
    }
}

/// Whether a sync's decisions may concern Kubernetes objects.
fn has_manifests(state: &State, name: &str) -> bool {
    state.sync(name).is_some_and(|sync| sync.spec.reads_manifests())
        || state.manifests_in(namespace_of(name)).next().is_some()
}

/// Why a sync's decision was not committed.
#[derive(Debug, thiserror::Error)]
enum ProposalError {
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error("{}", .0.message())]
    Unavailable(#[from] tonic::Status),
}
