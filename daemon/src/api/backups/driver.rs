//! Executes the backup runs in the replicated state while this node is the leader, and records their results. A new
//! leader reattaches to volume backups in progress, but restarts a backup of the cluster state.

use super::volume_run;
use crate::leader_runner::{Controller, Due, Term};
use crate::member::Member;
use rswarm_base::backups::resolve;
use rswarm_control::admission::{BackupAction, Request};
use rswarm_control::model::{BackupPolicy, BackupResult, BackupRun};
use rswarm_control::reconcile::backups::{check_backup_is_off_node, checks, needs_repair};
use rswarm_control::{State, Timestamp};
use rswarm_manager::{Leadership, Manager};
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The delay after a failed write or call.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Executes pending backups and checks. A volume's next one does not start until its node has heard of any cancellation.
pub(crate) struct BackupController;

impl Controller for BackupController {
    type Work = Arc<BackupPolicy>;

    fn due(state: &State, _: Timestamp) -> Due<Self::Work> {
        let due =
            state.backup_policies().filter(|policy| policy.run.is_some() || checks::is_due(state, policy));
        Due { work: due.map(|policy| (policy.volume.clone(), policy.clone())).collect(), wake_at: None }
    }

    async fn execute(&self, term: &Term, _: &str, policy: Self::Work) {
        let Some(run) = policy.run.clone() else { return super::check::run(term, &policy).await };
        let Term { member, manager, leadership } = term;
        RunDriver { member, manager, leadership, policy, run }.drive().await;
    }
}

/// Drives one backup run, using its policy as this leader first saw it.
pub(super) struct RunDriver<'a> {
    pub(super) member: &'a Arc<Member>,
    pub(super) manager: &'a Manager,
    leadership: &'a Arc<Leadership>,
    pub(super) policy: Arc<BackupPolicy>,
    pub(super) run: BackupRun,
}

impl RunDriver<'_> {
    /// Commits a change to the backup run's state. Retries for as long as this node leads, because stopped tasks may be
    /// waiting for the change.
    pub(super) async fn record(&self, action: BackupAction) {
        loop {
            let attempt = async {
                let volume = self.policy.volume.clone();
                let now = self.manager.wall_time().await?;
                let request = Request::ChangeBackup { volume, action: action.clone(), now };
                self.manager.cluster().admit(&request).await.map_err(Status::from)
            };
            let Err(error) = attempt.await else { return };
            tracing::debug!(error = error.message(), "cannot record the state of a backup yet");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns a function that publishes progress to the clients that watch the run.
    pub(super) fn progress_reporter(&self) -> Arc<dyn Fn(pb::BackupProgress) + Send + Sync> {
        let sender = self.leadership.backup_progress.clone();
        let volume = self.policy.volume.clone();
        Arc::new(move |progress| {
            sender.send_modify(|by_volume| drop(by_volume.insert(volume.clone(), progress)))
        })
    }

    /// Executes the backup until it finishes or is canceled, and records any result.
    async fn drive(self) {
        let volume = self.policy.volume.clone();
        let result = tokio::select! {
            result = self.execute() => Some(result),
            () = self.wait_until_ended() => None,
        };
        let may_be_running = result.as_ref().is_none_or(|result| result.stored.is_empty());
        if let Some(result) = result {
            self.record(BackupAction::Finish(BackupResult { run: self.run.id, ..result })).await;
        }
        self.leadership.backup_progress.send_modify(|by_volume| drop(by_volume.remove(&volume)));
        if may_be_running && let Some(node) = self.run.node {
            volume_run::cancel(&self, node).await;
        }
    }

    async fn wait_until_ended(&self) {
        let cluster = self.manager.cluster();
        let mut applied = cluster.view().watch();
        let is_running =
            || cluster.state().backup_run(&self.policy.volume).is_some_and(|run| run.id == self.run.id);
        while is_running() && applied.changed().await.is_ok() {}
    }

    async fn execute(&self) -> BackupResult {
        let mut destinations = Vec::new();
        let mut unusable = Vec::new();
        for name in &self.policy.spec.destinations {
            match self.resolve_destination(name) {
                Ok(destination) => destinations.push(destination),
                Err(error) => unusable.push((name, error)),
            }
        }
        let result = match self.run.node {
            _ if destinations.is_empty() => BackupResult::default(),
            Some(node) => {
                volume_run::run_on_node(self, node, destinations).await.unwrap_or_else(BackupResult::failed)
            }
            None => {
                let member = self.member.clone();
                let spec = self.policy.spec.clone();
                let progress = self.progress_reporter();
                crate::cluster_backup::run(member, spec, destinations, self.run.started_at, progress).await
            }
        };
        // Do not report an unusable destination that has stored the snapshot anyway, as can happen under an earlier
        // leader.
        unusable.retain(|(name, _)| result.stored.iter().all(|stored| stored.destination != **name));
        let mut errors: Vec<_> =
            unusable.iter().map(|(name, error)| format!("{name}: {}", error.message())).collect();
        errors.extend(Some(result.error).filter(|error| !error.is_empty()));
        BackupResult { error: errors.join("; "), ..result }
    }

    fn resolve_destination(&self, name: &str) -> Result<pb::BackupDestination, Status> {
        let state = self.manager.cluster().state();
        let destination = resolve::destination_for_writing(
            &state,
            &self.policy.volume,
            name,
            &resolve::credentials(&state, &self.policy.spec.credentials)?,
        )?;
        if let Some(node) = destination.node.parse().ok().and_then(|id| state.node(id))
            && destination.directory.is_empty()
        {
            check_backup_is_off_node(&state, &self.policy.volume, node)
                .map_err(Status::failed_precondition)?;
        }
        let needs_check = needs_repair(&self.policy, name, self.run.started_at);
        Ok(pb::BackupDestination { needs_check, ..destination })
    }
}
