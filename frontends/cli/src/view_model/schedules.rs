//! The view model of cron jobs and backups, for the web UI and the dashboard.

use super::DisplayStatus;
use crate::backup::text;
use crate::output::units::format_schedule;
use rswarm_client::BackupPolicies;
use rswarm_control::leader::cron::next_start;
use rswarm_control::model::{self, CronRunState};
use serde::Serialize;

const RUNS_SHOWN_MAX: usize = 30;

/// A cron job.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CronJob {
    name: String,
    schedule: String,
    /// When the next run is due; `None` while the cron job is suspended.
    next_ms: Option<u64>,
    /// The latest runs, oldest first.
    runs: Vec<Run>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct Run {
    at_ms: u64,
    state: &'static str,
    status: DisplayStatus,
    message: String,
    /// The ID of the service created for this run, for as long as its logs are retained.
    service: Option<String>,
}

/// The backups of a volume, or of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Backup {
    /// The volume's name; empty for the backup of the cluster itself.
    pub volume: String,
    /// The state, as `volume backup ls` shows it.
    pub state: &'static str,
    /// The display status.
    pub status: DisplayStatus,
    /// When the newest backup started.
    pub last_ms: Option<u64>,
    /// When the next backup is due.
    pub next_ms: Option<u64>,
    /// The size of the last stored backup.
    pub bytes: u64,
    /// The repositories that backups are written to, separated by commas.
    pub destinations: String,
    /// Why the last backup failed.
    pub error: String,
}

impl CronJob {
    pub(super) fn new(job: &model::CronJob) -> Self {
        let runs = job.history[job.history.len().saturating_sub(RUNS_SHOWN_MAX)..].iter().map(|run| Run {
            at_ms: run.scheduled_at.0,
            state: run.state.word(),
            status: match run.state {
                CronRunState::Queued => DisplayStatus::Waiting,
                CronRunState::Running => DisplayStatus::Busy,
                CronRunState::Succeeded => DisplayStatus::Good,
                CronRunState::Failed | CronRunState::Missed => DisplayStatus::Bad,
                CronRunState::Replaced | CronRunState::Skipped => DisplayStatus::Ended,
            },
            message: run.message.clone(),
            service: run.service.map(|id| id.to_string()),
        });
        Self {
            name: job.name.clone(),
            schedule: format_schedule(&job.spec.schedule),
            next_ms: next_start(job).map(|at| at.0),
            runs: runs.collect(),
        }
    }
}

/// Builds a row for each backup policy, failed ones first, followed by the volumes that have no policy.
pub(super) fn backups(response: BackupPolicies) -> Vec<Backup> {
    let policies = response.policies.iter().map(|policy| {
        let error = policy.last.as_ref().map(|last| last.error.clone()).unwrap_or_default();
        let newest = policy.newest_backup();
        let last = policy.last_stored.as_ref();
        Backup {
            volume: policy.volume.clone(),
            state: text::state(policy),
            status: match newest {
                _ if policy.run.is_some() => DisplayStatus::Busy,
                _ if !error.is_empty() || policy.is_lost() => DisplayStatus::Bad,
                Some(_) if policy.suspended.is_empty() => DisplayStatus::Good,
                _ => DisplayStatus::Waiting,
            },
            last_ms: newest.map(|newest| newest.0),
            next_ms: policy.next.map(|at| at.0),
            bytes: last.and_then(|last| last.stored.first()).map_or(0, |stored| stored.total_bytes),
            destinations: policy.spec.destinations.join(", "),
            error,
        }
    });
    let unprotected = |volume| Backup { volume, state: "unprotected", ..Backup::default() };
    let mut rows = Vec::from_iter(policies.chain(response.unprotected.into_iter().map(unprotected)));
    rows.sort_by_key(|backup| backup.status);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::time::WallTime;

    #[test]
    fn lost_backups_are_shown_as_a_failure_and_without_an_age() {
        let destination = "node:n2".to_owned();
        let stored = vec![model::StoredSnapshot { destination: destination.clone(), ..Default::default() }];
        let last = Some(model::BackupResult { started_at: WallTime(5), stored, ..Default::default() });
        let mut policy = model::BackupPolicy { last_stored: last.clone(), last, ..Default::default() };
        policy.spec.destinations.push(destination.clone());
        let shown = |policy: &model::BackupPolicy| {
            let row =
                backups(BackupPolicies { policies: vec![policy.clone()], unprotected: Vec::new() }).remove(0);
            (row.state, row.status, row.last_ms)
        };
        assert_eq!(shown(&policy), ("ok", DisplayStatus::Good, Some(5)));

        policy.repositories.push(model::BackupRepository {
            destination,
            is_lost: true,
            ..Default::default()
        });
        assert_eq!(shown(&policy), ("lost", DisplayStatus::Bad, None));
    }
}
